//! The leader's end of a stream: sends what is new in the partitions of this shard to one shard of a follower's broker.
//!
//! Batches go out by gather from where the log has them. Each partition has its turn, with a bounded part of what it has; what a follower
//! does not take stays in its socket, so a slow one keeps nobody waiting but itself.

mod reconcile;
mod refusals;
mod repair;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::level::Level;
use foldhash::HashMap;
use smallvec::SmallVec;
use wire::{Reader, Records, Scratch};

use super::divergence::History;
use super::invariants;
use super::leader::{Feed, REFUSED_PAUSE_MS, Step};
use super::link::Link;
use super::outbound::Outbound;
use super::protocol::{ProtocolError, Refusal, Slot, ToFollower, ToLeader};
use super::receiver::StreamError;
use super::repair::Repair;
use super::throttle::{Credit, Rates, Throttle};
use crate::io::{Gather, Instant, Io};
use crate::limits::SEND_BYTES_MAX;
use crate::log::{Bound, Offset, ReadError};
use crate::metrics::health::ReplicaEvent;
use crate::partition::leader::stream_updates::{News, Subscription};
use crate::partition::leader::watermark::Stored;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::{Partition, prefetch};
use crate::shard::Shard;
use crate::task::log_limit::LogLimit;
use crate::task::owner::TaskOwner;
use crate::task::select;

/// A limit may have been changed or lifted by then.
const LIMITS_REVIEW_MS: u64 = 1_000;

/// A new high watermark goes with the partition's next batches. If there are none, it is sent after one to two of these intervals.
const PROGRESS_INTERVAL_MS: u64 = 25;

/// The partitions of this shard that have their follower on one shard of another broker.
pub struct Sender<I: Io> {
    io: I,
    shard: Rc<Shard<I>>,
    follower: BrokerId,
    throttle: Rc<Throttle>,
    fed: RefCell<HashMap<u32, Rc<Fed<I>>>>,
    /// The newest number of each partition.
    numbers: RefCell<BTreeMap<PartitionKey, u32>>,
    /// Which of them the follower knows by a slot.
    slots: RefCell<HashMap<Slot, Rc<Fed<I>>>>,
    news: Rc<News>,
    next_number: Cell<u32>,
    /// Encoded frames that wait to be sent.
    orders: RefCell<Vec<u8>>,
    /// When is who to be looked at again, by number.
    paused: RefCell<BTreeSet<(Instant, u32)>>,
    failure_lines: LogLimit,
}

/// Gives a partition to the stream to another shard of the follower.
type Redirect<'a, I> = &'a dyn Fn(&Fed<I>, u32) -> Result<(), ProtocolError>;

/// A partition in one leader epoch.
pub struct Fed<I: Io> {
    pub key: PartitionKey,
    pub partition: Rc<Partition<I>>,
    pub epoch: LeaderEpoch,
    feed: Cell<Feed>,
    slot: Cell<Slot>,
    subscription: Rc<Subscription>,
    paused_until: Cell<Option<Instant>>,
    credit: Credit,
    refused_since: Cell<Option<Instant>>,
    /// The follower wants the batches from this offset on again.
    resend_from: Cell<Option<Offset>>,
    /// The follower's log extends what this leader had at its election.
    is_extended: Cell<bool>,
    repair: Repair,
    is_repairing: Cell<bool>,
}

impl<I: Io> Fed<I> {
    /// Whether this broker still leads the partition in that epoch, and the other one follows.
    pub fn is_current(&self, follower: BrokerId) -> bool {
        let partition = &self.partition;
        partition.leads()
            && partition.epoch() == self.epoch
            && partition.leader().has_follower(follower)
    }

    fn change<R>(&self, change: impl FnOnce(&mut Feed) -> R) -> R {
        let mut feed = self.feed.get();
        let result = change(&mut feed);
        self.feed.set(feed);
        result
    }
}

impl<I: Io> Sender<I> {
    pub fn new(shard: Rc<Shard<I>>, follower: BrokerId, throttle: Rc<Throttle>) -> Rc<Sender<I>> {
        Rc::new(Sender {
            io: shard.io.clone(),
            shard,
            follower,
            throttle,
            fed: RefCell::default(),
            numbers: RefCell::default(),
            slots: RefCell::default(),
            news: Rc::default(),
            next_number: Cell::new(0),
            orders: RefCell::default(),
            paused: RefCell::default(),
            failure_lines: LogLimit::default(),
        })
    }

    /// From now on the follower gets what the partition has, in the epoch in which this broker leads it.
    pub fn feed(&self, key: PartitionKey, partition: Rc<Partition<I>>) {
        let epoch = partition.epoch();
        let mut fed = self.fed.borrow_mut();
        let known = self.numbers.borrow().get(&key).and_then(|it| fed.get(it));
        let known = known.filter(|known| Rc::ptr_eq(&known.partition, &partition));
        if let Some(known) = known.filter(|known| known.epoch == epoch) {
            // It was taken away from the partition and given back.
            if !partition.leader().has_heard(self.follower) {
                known.change(Feed::forgotten);
                known.subscription.tell();
            }
            return;
        }
        let number = self.next_number();
        let subscription = self.news.subscription(number);
        partition.subscribe(subscription.clone());
        subscription.tell();
        let new = Fed {
            key,
            partition,
            epoch,
            feed: Cell::default(),
            slot: Cell::new(Slot(number)),
            subscription,
            paused_until: Cell::new(None),
            credit: Credit::default(),
            refused_since: Cell::new(None),
            resend_from: Cell::new(None),
            is_extended: Cell::new(false),
            repair: Repair::default(),
            is_repairing: Cell::new(false),
        };
        fed.insert(number, Rc::new(new));
        self.numbers.borrow_mut().insert(key, number);
    }

    /// From now on producers may wait for what the follower has of the partition.
    pub fn hurry(&self, key: PartitionKey) {
        let number = self.numbers.borrow().get(&key).copied();
        let fed = number.and_then(|number| self.fed.borrow().get(&number).cloned());
        if let Some(fed) = fed {
            fed.subscription.set_awaited(true);
        }
    }

    /// Takes all partitions off this stream.
    pub fn take_all(&self) -> Vec<Rc<Fed<I>>> {
        self.numbers.take();
        self.slots.take();
        let all = self.in_order();
        self.fed.take();
        all.iter().for_each(|fed| fed.subscription.end());
        all
    }

    fn in_order(&self) -> Vec<Rc<Fed<I>>> {
        let mut all: Vec<_> = self.fed.borrow().values().cloned().collect();
        all.sort_unstable_by_key(|fed| fed.subscription.number);
        all
    }

    pub fn is_idle(&self) -> bool {
        self.fed.borrow().is_empty()
    }

    /// Resolves once there is a partition to send.
    pub async fn wanted(&self) {
        loop {
            let seen = self.news.changed.generation();
            if !self.is_idle() {
                return;
            }
            self.news.changed.changed_since(seen).await;
        }
    }

    /// Feeds the follower over this connection until it ends.
    pub async fn run(&self, link: &Link<I>, redirect: Redirect<'_, I>) -> StreamError {
        self.begin_anew();
        let sending = async { Ok(self.send(link).await?) };
        let tasks = TaskOwner::default();
        tasks.spawn(
            &self.io,
            release_progress(self.io.clone(), self.news.clone()),
        );
        let ended = select::either(self.hear(link, redirect), sending).await;
        ended.err().unwrap_or(StreamError::Closed)
    }

    /// Numbers of slots and of partitions: none is used twice.
    fn next_number(&self) -> u32 {
        let number = self.next_number.get();
        self.next_number.set(number.wrapping_add(1));
        number
    }

    fn begin_anew(&self) {
        self.orders.borrow_mut().clear();
        self.paused.borrow_mut().clear();
        self.slots.borrow_mut().clear();
        let all = self.in_order();
        for fed in &all {
            fed.feed.set(Feed::default());
            fed.paused_until.set(None);
            fed.partition.leader().unheard(fed.epoch, self.follower);
            fed.subscription.tell();
        }
        let later: Vec<_> = all.iter().filter(|fed| self.can_wait(fed)).collect();
        let feeds = Feed::staggered(later.len(), self.io.now());
        for (fed, feed) in later.iter().zip(feeds) {
            fed.feed.set(feed);
        }
    }

    /// Whether the partition serves its clients without this follower.
    fn can_wait(&self, fed: &Fed<I>) -> bool {
        let topic = self.shard.partitions.topic_with_id(fed.key.topic);
        !fed.partition.leader().counts_on(self.follower)
            && topic.is_some_and(|topic| {
                self.shard
                    .partitions
                    .min_isr
                    .is_met(&topic, fed.key.partition)
            })
    }

    async fn send(&self, link: &Link<I>) -> io::Result<()> {
        let mut spent = Gather::default();
        loop {
            let now = self.io.now();
            self.end_pauses();
            // Consumers that read from followers wait for the high watermark.
            if self.shard.replication.selects_replicas.get() {
                self.news.release_deferred();
            }
            let seen = self.news.changed.generation();
            if let Some(deadline) = self.news.deadline() {
                if now < deadline && self.orders.borrow().is_empty() {
                    select::until(&self.io, deadline, self.wait(seen)).await;
                    continue;
                }
                self.shard.metrics.families.replicas.rounds.inc();
            }
            if self.news.is_empty() && self.orders.borrow().is_empty() {
                spent.clear();
                self.wait(seen).await;
                continue;
            }
            let mut message = Outbound::new(spent, &mut self.orders.borrow_mut());
            let (mut bytes, mut is_awaited) = (0, false);
            // What producers wait for is on its way before the disk is asked for what others lack.
            for turn in 0.. {
                if bytes >= SEND_BYTES_MAX || is_awaited && !self.news.is_awaited() {
                    break;
                }
                if turn % prefetch::WINDOW == 0 {
                    let (fed, numbers) = (self.fed.borrow(), self.news.upcoming());
                    let upcoming = numbers.iter().filter_map(|it| fed.get(it));
                    prefetch::for_sends(upcoming, |it| &it.partition);
                }
                let Some(number) = self.news.next() else {
                    break;
                };
                let fed = self.fed.borrow().get(&number).cloned();
                if let Some(fed) = fed {
                    let appended = self.serve(number, &fed, now, &mut message).await;
                    bytes += appended;
                    is_awaited |= appended > 0 && fed.subscription.is_awaited();
                }
            }
            spent = message.finish();
            if spent.parts.is_empty() {
                self.wait(seen).await;
                continue;
            }
            let sent;
            (sent, spent) = link.send(spent).await;
            sent?;
        }
    }

    /// Until something is new, or a pause is over.
    async fn wait(&self, seen: u64) {
        let pause_end = self.paused.borrow().first().map(|(until, _)| *until);
        let changed = self.news.changed.changed_since(seen);
        match pause_end {
            Some(deadline) => drop(select::until(&self.io, deadline, changed).await),
            None => changed.await,
        }
    }

    fn end_pauses(&self) {
        if self.paused.borrow().is_empty() {
            return;
        }
        let now = self.io.now();
        let mut paused = self.paused.borrow_mut();
        let fed = self.fed.borrow();
        while let Some((until, number)) = paused.first().copied()
            && until <= now
        {
            paused.pop_first();
            if let Some(fed) = fed.get(&number) {
                fed.paused_until.set(None);
                fed.subscription.tell();
            }
        }
    }

    /// Adds what is next for one partition; returns how many bytes that is.
    async fn serve(
        &self,
        number: u32,
        fed: &Rc<Fed<I>>,
        now: Instant,
        message: &mut Outbound,
    ) -> usize {
        if !fed.is_current(self.follower) {
            self.leave(number, fed, message);
            return 0;
        }
        let partition = &fed.partition;
        if partition.is_being_cut() {
            let until = self.io.now().after_ms(REFUSED_PAUSE_MS);
            self.pause(until, fed);
            return 0;
        }
        fed.subscription
            .set_awaited(partition.leader().counts_on(self.follower));
        if let Some(from) = fed.resend_from.take() {
            return Box::pin(self.resend(fed, from, message)).await;
        }
        if partition.needs_repair() {
            self.request_repair(fed, message);
        }
        let high_watermark = partition.high_watermark();
        let log_start = partition.log_start();
        if fed.feed.get().lacks_start(log_start) {
            fed.change(|feed| feed.told_start(log_start));
            let (slot, before) = (fed.slot.get(), log_start);
            message.add(&ToFollower::Delete { slot, before });
        }
        let mut progress = partition.compaction().cleaning_progress();
        if let Some(progress) = &mut progress
            && progress.forgotten_end > Offset(0)
            && self.shard.image().feature_level < Level::GUARDED_RESTORES
        {
            progress.forgotten_end = Offset(0);
        }
        if let Some(progress) = progress
            && fed.change(|feed| feed.tells_cleaning(progress))
        {
            let slot = fed.slot.get();
            message.add(&ToFollower::Cleaning { slot, progress });
        }
        let next = (fed.feed.get()).next(partition.log_end(), high_watermark, now);
        match next {
            Step::Open => {
                let slot = Slot(self.next_number());
                let before = fed.slot.replace(slot);
                let mut slots = self.slots.borrow_mut();
                slots.remove(&before);
                slots.insert(slot, Rc::clone(fed));
                fed.change(Feed::opening);
                fed.credit.reset();
                partition
                    .compaction()
                    .note_cleaned(fed.epoch, self.follower, None);
                let open = ToFollower::Open {
                    slot,
                    topic: fed.key.topic,
                    partition: fed.key.partition as u32,
                    leader_epoch: fed.epoch,
                };
                message.add(&open);
            }
            Step::Progress => {
                fed.change(|feed| feed.sent(None, high_watermark));
                let slot = fed.slot.get();
                let progress = ToFollower::Progress {
                    slot,
                    high_watermark,
                };
                message.add(&progress);
            }
            Step::Append { from } => {
                let rates = self.rates(fed);
                let is_free = fed.credit.is_available(rates, || partition.log().bytes());
                if !is_free && let Some(until) = self.throttled_until(rates) {
                    self.pause(until, fed);
                    return 0;
                }
                let slot = fed.slot.get();
                let bulk =
                    (rates != Rates::default()).then(|| partition.log().reader().begin_bulk_read());
                let read = partition.read(from, rates.read_bytes_max(), true, Bound::LogEnd);
                let read = read.await;
                drop(bulk);
                if !fed.is_current(self.follower) {
                    self.leave(number, fed, message);
                    return 0;
                }
                // The follower may have refused meanwhile.
                if fed.slot.get() != slot || !fed.feed.get().is_sending(from) {
                    fed.subscription.tell();
                    return 0;
                }
                return match read {
                    Ok(mut read) if read.bytes > 0 => {
                        invariants::sending(partition, from..read.next_offset);
                        let high_watermark = partition.high_watermark();
                        fed.change(|feed| feed.sent(Some(read.next_offset), high_watermark));
                        let append = ToFollower::Append {
                            slot,
                            high_watermark,
                            records: Records::external(read.bytes),
                        };
                        message.add_with_records(&append, read.slices.drain(..), read.bytes);
                        self.shard.log_shared.slice_lists.recycle(read.slices);
                        if read.next_offset < partition.log_end() {
                            // The rest follows after the other partitions have had their turn.
                            fed.subscription.tell();
                        }
                        if is_free {
                            fed.credit.spend(read.bytes);
                        } else if rates != Rates::default() {
                            self.throttle.record(rates, read.bytes, self.io.now());
                        }
                        read.bytes
                    }
                    Ok(_) => 0,
                    Err(error) => {
                        self.pause_after(fed, &error);
                        0
                    }
                };
            }
            Step::Wait => {}
            Step::Pause { until } => self.pause(until, fed),
        }
        0
    }

    /// Each partition has one pause at most.
    fn pause(&self, until: Instant, fed: &Fed<I>) {
        let number = fed.subscription.number;
        let mut paused = self.paused.borrow_mut();
        if let Some(before) = fed.paused_until.replace(Some(until)) {
            paused.remove(&(before, number));
        }
        paused.insert((until, number));
    }

    /// A follower that producers may wait for is not throttled.
    fn rates(&self, fed: &Fed<I>) -> Rates {
        match fed.partition.leader().counts_on(self.follower) {
            true => Rates::default(),
            false => self.throttle.rates(&self.shard, fed.key),
        }
    }

    /// When to check the throttle again, if nothing may be sent now.
    fn throttled_until(&self, rates: Rates) -> Option<Instant> {
        let now = (rates != Rates::default()).then(|| self.io.now())?;
        let free_at = self.throttle.free_at(rates, now);
        (free_at > now).then(|| free_at.min(now.after_ms(LIMITS_REVIEW_MS)))
    }

    fn leave(&self, number: u32, fed: &Fed<I>, message: &mut Outbound) {
        if let Some(slot) = self.remove(number, fed) {
            message.add(&ToFollower::Close { slot });
        }
    }

    /// Takes a partition off this stream. Returns its slot if the follower knows it.
    fn remove(&self, number: u32, fed: &Fed<I>) -> Option<Slot> {
        fed.subscription.end();
        self.fed.borrow_mut().remove(&number);
        let mut numbers = self.numbers.borrow_mut();
        if numbers.get(&fed.key) == Some(&number) {
            numbers.remove(&fed.key);
        }
        drop(numbers);
        let slot = fed.slot.get();
        self.slots.borrow_mut().remove(&slot).map(|_| slot)
    }

    /// What the follower needs was deleted, or cannot be read: it is asked anew where its log ends.
    fn pause_after(&self, fed: &Fed<I>, error: &ReadError) {
        let refusal = match error {
            ReadError::OffsetOutOfRange { .. } | ReadError::NotKnownYet => Refusal::NotYet,
            _ => {
                self.note_failure(fed, error);
                Refusal::Failed
            }
        };
        fed.change(|feed| feed.refused(refusal, self.io.now()));
        fed.subscription.tell();
    }

    /// Takes the follower's answers.
    async fn hear(&self, link: &Link<I>, redirect: Redirect<'_, I>) -> Result<(), StreamError> {
        let frames = &mut link.reader();
        while let Some(frame) = link.receive(frames).await? {
            let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
            let scratch = Scratch::new();
            let mut reader = Reader::fragments(&parts, &scratch);
            self.answered(ToLeader::read(&mut reader)?, redirect)?;
            drop(parts);
            frames.recycle(frame);
        }
        Ok(())
    }

    fn answered(&self, answer: ToLeader, redirect: Redirect<'_, I>) -> Result<(), ProtocolError> {
        match answer {
            ToLeader::Stored(slots) => {
                for window in slots.chunks(prefetch::WINDOW) {
                    self.note_stored(window);
                }
            }
            ToLeader::Opened {
                slot,
                log_start,
                log_end,
                epochs,
                lacks_prefix,
            } => {
                let theirs = History {
                    log_start,
                    log_end,
                    epochs: &epochs,
                };
                if let Some(fed) = self.with_slot(slot)
                    && fed.is_current(self.follower)
                    && fed.change(Feed::cutting)
                {
                    self.reconcile(&fed, theirs, lacks_prefix);
                }
            }
            ToLeader::Ready {
                slot,
                log_end,
                stored,
            } => {
                if let Some(fed) = self.with_slot(slot)
                    && fed.change(|feed| feed.ready(log_end))
                {
                    if self.shard.image().feature_level >= Level::SAFE_DEFAULTS {
                        let arrivals = &fed.partition.log().retention().arrivals();
                        ToFollower::Arrivals { slot, arrivals }
                            .write(&mut self.orders.borrow_mut());
                    }
                    fed.refused_since.set(None);
                    fed.partition
                        .leader()
                        .acknowledged(fed.epoch, self.follower, stored);
                    fed.subscription.tell();
                }
            }
            ToLeader::Deleted { slot, log_start } => {
                if let Some(fed) = self.with_slot(slot) {
                    fed.partition
                        .deletion()
                        .deleted(fed.epoch, self.follower, log_start);
                }
            }
            ToLeader::Cleaned { slot, cleaned } => {
                if let Some(fed) = self.with_slot(slot) {
                    (fed.partition).compaction().note_cleaned(
                        fed.epoch,
                        self.follower,
                        Some(cleaned),
                    );
                }
            }
            ToLeader::Resend { slot, from } => {
                if let Some(fed) = self.with_slot(slot) {
                    fed.resend_from.set(Some(from));
                    fed.subscription.tell();
                }
            }
            ToLeader::Repair { slot, batches } => {
                if let Some(fed) = self.with_slot(slot) {
                    self.apply_repair(fed, batches);
                }
            }
            ToLeader::Redirect { slot, shard } => {
                if let Some(fed) = self.with_slot(slot)
                    && fed.is_current(self.follower)
                {
                    redirect(&fed, shard)?;
                    self.remove(fed.subscription.number, &fed);
                }
            }
            ToLeader::NewLeader { slot, successor } => self.record_successor(slot, successor),
            ToLeader::Refused { slot, refusal } => {
                if let Some(fed) = self.with_slot(slot) {
                    self.handle_refusal(&fed, refusal);
                }
            }
        }
        Ok(())
    }

    fn note_stored(&self, window: &[(Slot, Stored)]) {
        let slots = self.slots.borrow();
        let known = (window.iter()).filter_map(|(slot, stored)| Some((slots.get(slot)?, *stored)));
        let known: SmallVec<[_; prefetch::WINDOW]> = known.collect();
        prefetch::for_acks(known.iter().map(|(fed, _)| &fed.partition));
        for (fed, stored) in known {
            (fed.partition.leader()).acknowledged(fed.epoch, self.follower, stored);
        }
    }

    fn note_failure(&self, fed: &Fed<I>, cause: impl std::fmt::Display) {
        (self.shard.metrics.families.replicas.health).count(ReplicaEvent::ReplicationFailed);
        if let Some(suppressed) = self.failure_lines.allow(self.io.now()) {
            let (partition, follower) = (fed.partition.identity(), self.follower);
            tracing::warn!(%partition, %follower, %cause, suppressed, "cannot replicate the partition; retrying");
        }
    }

    fn with_slot(&self, slot: Slot) -> Option<Rc<Fed<I>>> {
        self.slots.borrow().get(&slot).cloned()
    }
}

/// A task of its own, so that the stream does not set a timer for each of its waits.
async fn release_progress<I: Io>(io: I, news: Rc<News>) {
    loop {
        if !news.has_deferred() {
            let seen = news.first_deferred.generation();
            news.first_deferred.changed_since(seen).await;
        }
        io.sleep_until(io.now().after_ms(PROGRESS_INTERVAL_MS))
            .await;
        news.release_old();
    }
}
