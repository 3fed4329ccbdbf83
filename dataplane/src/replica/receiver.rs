//! The follower's end of a stream: takes what the leader pushes into the logs of this shard, and tells what they have stored.
//!
//! Two loops share a [`Receiver`]: one takes frames in order, the other sends answers and, whenever logs have moved, one frame for all of
//! them. Both end with the connection; the leader opens another.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use foldhash::HashMap;
use smallvec::SmallVec;
use wire::{BatchHeader, Reader, Scratch};

use super::fencing::Following;
use super::followed::{Followed, standing};
use super::invariants;
use super::link::Link;
use super::protocol::{
    Frames, ProtocolError, Refusal, STORED_MAX, Slot, ToFollower, ToLeader, read_append_header,
};
use super::repair::read_for_repair;
use crate::connection::frame::{BatchFinder, FrameError};
use crate::io::{BufferLoan, Gather, GatherPart, Io};
use crate::limits::FRAME_BYTES_HELD_MAX;
use crate::log::Offset;
use crate::metrics::health::ReplicaEvent;
use crate::partition::leader::stream_updates::News;
use crate::partition::leader::successors::Successor;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::{Permission, prefetch};
use crate::shard::Shard;
use crate::shard::backup_port::has_served_since_load;
use crate::task::log_limit::LogLimit;
use crate::task::select;

#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the peer closed the connection")]
    Closed,
    #[error("no data from the peer for {0} s")]
    Silent(u64),
    #[error("a newer connection or process has replaced this one")]
    Replaced,
    #[error("the follower advertises another address now")]
    Moved,
    #[error("a cluster secret was removed, so the peer must authenticate again")]
    Revoked,
}

type Slots<I> = Rc<RefCell<HashMap<Slot, Rc<Followed<I>>>>>;

/// Finds the first batch of an `Append`. A leader sends each large batch in one of its own.
struct AppendedBatch<I: Io> {
    slots: Slots<I>,
}

impl<I: Io> BatchFinder for AppendedBatch<I> {
    fn first(&mut self, received: &[u8]) -> Option<BufferLoan> {
        let mut reader = Reader::new(received);
        let slot = read_append_header(&mut reader)?;
        let received_bytes = reader.remaining();
        let header = BatchHeader::parse(&reader.read_array().ok()?);
        let bytes = header
            .batch_bytes()
            .ok()
            .filter(|it| *it >= FRAME_BYTES_HELD_MAX)?;
        let followed = self.slots.borrow().get(&slot).cloned()?;
        let appender = followed.partition.log().appender();
        appender.lend_buffers(bytes, received_bytes)
    }
}

struct Receiver<I: Io> {
    shard: Rc<Shard<I>>,
    slots: Slots<I>,
    news: Rc<News>,
    /// Encoded answers that wait to be sent.
    answers: RefCell<Vec<u8>>,
    repair_lines: LogLimit,
}

/// Serves an authenticated stream until it fails.
pub(super) async fn run<I: Io>(shard: &Rc<Shard<I>>, link: &Link<I>) -> StreamError {
    let receiver = Receiver {
        shard: shard.clone(),
        slots: Rc::default(),
        news: Rc::default(),
        answers: RefCell::default(),
        repair_lines: LogLimit::default(),
    };
    let telling = async { Ok(receiver.tell(link).await?) };
    let ended = select::either(receiver.take_frames(link), telling).await;
    ended.err().unwrap_or(StreamError::Closed)
}

impl<I: Io> Drop for Receiver<I> {
    fn drop(&mut self) {
        self.slots.take().values().for_each(|it| it.end());
        self.news.clear();
    }
}

impl<I: Io> Receiver<I> {
    async fn take_frames(&self, link: &Link<I>) -> Result<(), StreamError> {
        let frames = &mut link.reader();
        let slots = Rc::clone(&self.slots);
        frames.receive_in_place(AppendedBatch { slots });
        while let Some(frame) = link.receive(frames).await? {
            let parts: SmallVec<[&[u8]; 8]> = frame.parts().collect();
            let scratch = Scratch::new();
            let mut contained = Frames::new(Reader::fragments(&parts, &scratch));
            let mut window: SmallVec<[ToFollower<'_>; prefetch::WINDOW]> = SmallVec::new();
            loop {
                for frame in contained.by_ref().take(prefetch::WINDOW) {
                    window.push(frame?);
                }
                if window.is_empty() {
                    break;
                }
                self.prefetch(&window);
                for frame in window.drain(..) {
                    let slot = frame.slot();
                    if let Err(refusal) = self.take(frame).await {
                        if refusal == Refusal::Superseded
                            && let Some(followed) = self.slots.borrow().get(&slot)
                        {
                            self.write_new_leader(
                                slot,
                                followed.key,
                                &mut self.answers.borrow_mut(),
                            );
                        }
                        self.close(slot);
                        self.answer(&ToLeader::Refused { slot, refusal });
                    }
                }
            }
            drop(window);
            drop(parts);
            frames.recycle(frame);
        }
        Ok(())
    }

    fn prefetch(&self, frames: &[ToFollower<'_>]) {
        let slots = self.slots.borrow();
        let appends = frames.iter().filter_map(|frame| {
            let ToFollower::Append { slot, records, .. } = frame else {
                return None;
            };
            Some((
                &slots.get(slot)?.partition,
                prefetch::producer_of(Some(*records)),
            ))
        });
        prefetch::for_follower_appends(&appends.collect::<SmallVec<[_; prefetch::WINDOW]>>());
    }

    /// The rare steps are boxed, because this future is built and moved for every frame.
    async fn take(&self, frame: ToFollower<'_>) -> Result<(), Refusal> {
        let slot = frame.slot();
        if let ToFollower::Open {
            topic,
            partition,
            leader_epoch,
            ..
        } = frame
        {
            let partition = i32::try_from(partition).map_err(|_| Refusal::Failed)?;
            let key = PartitionKey { topic, partition };
            let holder = self.shard.placement.get(key);
            if let Some(holder) = holder.filter(|holder| *holder != self.shard.id) {
                let shard = holder.0 as u32;
                self.answer(&ToLeader::Redirect { slot, shard });
                return Ok(());
            }
            let opened = self.open(slot, key, leader_epoch);
            if opened == Err(Refusal::Superseded) {
                self.write_new_leader(slot, key, &mut self.answers.borrow_mut());
            }
            return opened;
        }
        let followed = self.slots.borrow().get(&slot).cloned();
        let Some(followed) = followed else {
            // The leader has not heard yet that it was refused.
            return Ok(());
        };
        match frame {
            ToFollower::Cut { to, .. } => Box::pin(self.reconcile(slot, &followed, to, None)).await,
            ToFollower::Begin { at, producers, .. } => {
                Box::pin(self.reconcile(slot, &followed, at, Some(producers))).await
            }
            ToFollower::Append {
                high_watermark,
                records,
                ..
            } => {
                followed
                    .partition
                    .log()
                    .appender()
                    .expect_history_until(high_watermark);
                followed.append(&records).await?;
                followed.hear_high_watermark(high_watermark).await
            }
            ToFollower::Progress { high_watermark, .. } => {
                followed.check_append()?;
                followed.hear_high_watermark(high_watermark).await
            }
            ToFollower::Delete { before, .. } => {
                let log_start = Box::pin(followed.delete(before)).await?;
                self.answer(&ToLeader::Deleted { slot, log_start });
                Ok(())
            }
            ToFollower::Repair { records, .. } => {
                followed.check_append()?;
                let partition = &followed.partition;
                if let Err(error) = Box::pin(followed.repair.apply(partition, &records)).await {
                    (self.shard.metrics.families.replicas.health).count(ReplicaEvent::RepairFailed);
                    if let Some(suppressed) = self.repair_lines.allow(self.shard.io.now()) {
                        tracing::warn!(partition = %partition.identity(), %error, suppressed, "cannot repair corrupt batches; retrying");
                    }
                }
                Ok(())
            }
            ToFollower::Resend { from, .. } => {
                // A replica that lacks the batches, or whose own are corrupt, does not answer.
                if followed.check_append().is_ok()
                    && let Ok(read) = Box::pin(read_for_repair(&followed.partition, from)).await
                    && read.bytes > 0
                    && followed.check_append().is_ok()
                {
                    let batches =
                        Vec::from_iter(read.slices.iter().map(|slice| &slice[..])).concat();
                    self.answer(&ToLeader::Repair { slot, batches });
                }
                Ok(())
            }
            ToFollower::Cleaning { progress, .. } => {
                followed.check_append()?;
                let _pin = followed.partition.mobility().pin();
                if !followed
                    .done(Box::pin(followed.partition.follower().follow_cleaning(progress)).await)?
                {
                    (self.shard.metrics.families.replicas.health).count(ReplicaEvent::Discarded);
                    return Err(Refusal::NotYet);
                }
                followed.reports_cleaned.set(true);
                followed.subscription.tell();
                Ok(())
            }
            ToFollower::Arrivals { arrivals, .. } => {
                followed.check_append()?;
                followed.done(
                    followed
                        .partition
                        .log()
                        .retention()
                        .adopt_arrivals(arrivals),
                )
            }
            ToFollower::Close { .. } => {
                self.close(slot);
                Ok(())
            }
            ToFollower::Open { .. } => unreachable!("Open is handled earlier"),
        }
    }

    fn open(&self, slot: Slot, key: PartitionKey, epoch: LeaderEpoch) -> Result<(), Refusal> {
        let partition = self.shard.open_partition(key).ok_or(Refusal::NotYet)?;
        let is_moving = self.shard.partitions.move_gate.is_closed_for(key);
        if partition.is_being_cut() || is_moving || self.shard.stopping.get() {
            return Err(Refusal::NotYet);
        }
        let following = Following::open(epoch, Some(standing(&partition)))?;
        let subscription = self.news.subscription(slot.0);
        partition.subscribe(subscription.clone());
        self.answer(&ToLeader::Opened {
            slot,
            log_start: partition.log_start(),
            log_end: partition.log_end(),
            epochs: partition.epochs(),
            lacks_prefix: partition.completeness().lacks_prefix(),
        });
        let followed = Followed::new(key, partition, following, subscription);
        self.slots.borrow_mut().insert(slot, Rc::new(followed));
        Ok(())
    }

    /// Removes what the log has from `to` on, and tells the leader where to continue. With `restart` it removes everything and
    /// takes that producer state.
    async fn reconcile(
        &self,
        slot: Slot,
        followed: &Followed<I>,
        to: Offset,
        restart: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        followed.check()?;
        let partition = &followed.partition;
        let _pin = partition.mobility().pin();
        let (identity, high_watermark) = (partition.identity(), partition.high_watermark());
        let loses_committed = partition.truncation_guard().holds_committed_from(to);
        if loses_committed {
            self.may_lose_committed(followed)?;
        }
        let kept = if restart.is_some() { Offset(0) } else { to };
        if to < high_watermark && !partition.truncation_guard().lower_stored_watermark(kept) {
            return Err(Refusal::NotYet);
        }
        if loses_committed {
            tracing::warn!(partition = %identity, %to, %high_watermark, "truncating committed records that the leader lacks");
            (self.shard.metrics.families.replicas.cuts_below_watermark).inc();
        }
        if followed.done(partition.follower().discard_if_prefix_is_lost().await)? {
            return Err(Refusal::NotYet);
        }
        if partition.log().pending_compaction().is_some() {
            return self.discard_partial_load(followed).await;
        }
        match partition.truncation_guard().must_copy_again(to) {
            Permission::Denied => {}
            Permission::Pending => return Err(Refusal::NotYet),
            Permission::Granted
                if !partition
                    .truncation_guard()
                    .lower_stored_watermark(Offset(0)) =>
            {
                return Err(Refusal::NotYet);
            }
            Permission::Granted => {
                tracing::warn!(partition = %identity, %to, "an unclean election gave up records that this log was compacted for; discarding it and replicating from scratch");
                (self.shard.metrics.families.replicas.health).count(ReplicaEvent::Discarded);
                followed.done(partition.follower().begin_at(Offset(0)).await)?;
                return Err(Refusal::NotYet);
            }
        }
        followed.check_current()?;
        let end = if restart.is_some() || to < partition.log_start() {
            tracing::info!(partition = %identity, %to, "the log does not overlap the leader's; discarding it and replicating from scratch");
            let producers = restart.unwrap_or_default().to_vec();
            partition
                .follower()
                .begin_with_producers(to, producers)
                .await
        } else {
            partition.follower().truncate(to).await
        };
        let end = followed.done(end)?;
        followed.check()?;
        followed.done(partition.log().clear_loss().await)?;
        followed.stored_copy(partition.follower().forget_earlier_leaders().await)?;
        self.agree(slot, followed, end)
    }

    /// Another replica has finished the load, and removed superseded values that this log may have.
    /// A member of the ISR has its records from such a replica. The leader then opens it again.
    async fn discard_partial_load(&self, followed: &Followed<I>) -> Result<(), Refusal> {
        let partition = &followed.partition;
        let is_in_sync = self.shard.with_image(|image| {
            let topic = image.topics.get(&followed.key.topic);
            let record = topic.and_then(|it| it.partitions.get(followed.key.partition as usize));
            record.is_some_and(|it| it.in_sync.contains(&self.shard.broker))
        });
        if !is_in_sync && !has_served_since_load(partition) {
            if !partition
                .truncation_guard()
                .lower_stored_watermark(Offset(0))
            {
                return Err(Refusal::NotYet);
            }
            followed.check_current()?;
            tracing::info!(partition = %partition.identity(), "another replica has finished the load from the backup; discarding this log and replicating from scratch");
            followed.done(partition.follower().begin_at(Offset(0)).await)?;
            // An election meanwhile leaves the log as it was.
            followed.check()?;
        }
        followed.done(partition.log().set_pending_compaction(None).await)?;
        Err(Refusal::NotYet)
    }

    /// Whether the follower may remove committed records that the leader lacks. They may be the only copy.
    fn may_lose_committed(&self, followed: &Followed<I>) -> Result<(), Refusal> {
        let partition = &followed.partition;
        let topic = self.shard.partitions.topic_with_id(followed.key.topic);
        // The leader gets its chance to hand the partition over first.
        let has_waited = partition.truncation_guard().is_diverged();
        if has_waited && topic.is_some_and(|topic| topic.config.unclean_leader_election_enable) {
            return Ok(());
        }
        match partition.truncation_guard().may_lose_committed() {
            Permission::Granted => Ok(()),
            Permission::Pending => Err(Refusal::NotYet),
            Permission::Denied => Err(Refusal::Committed),
        }
    }

    /// The logs are the same up to `log_end`.
    fn agree(&self, slot: Slot, followed: &Followed<I>, log_end: Offset) -> Result<(), Refusal> {
        let mut following = followed.following.get();
        following.check(Some(standing(&followed.partition)))?;
        let stored = followed.partition.stored();
        invariants::acknowledging(&followed.partition, stored);
        following.agree(stored);
        followed.partition.follower().agreed_with_leader();
        (followed.partition.completeness()).note_valid_in(followed.partition.epoch());
        followed.following.set(following);
        self.answer(&ToLeader::Ready {
            slot,
            log_end,
            stored,
        });
        Ok(())
    }

    fn repair_request(&self, followed: &Followed<I>) -> Option<Offset> {
        let from = (followed.repair).request(&followed.partition, &self.shard.io)?;
        followed.check_append().is_ok().then_some(from)
    }

    fn close(&self, slot: Slot) {
        let followed = self.slots.borrow_mut().remove(&slot);
        followed.iter().for_each(|it| it.end());
    }

    #[cold]
    fn write_new_leader(&self, slot: Slot, key: PartitionKey, bytes: &mut Vec<u8>) {
        let image = self.shard.image();
        if let Some(topic) = image.topics.get(&key.topic)
            && let Some(record) = topic.partitions.get(key.partition as usize)
            && let Some(broker) = record.leader
        {
            let successor = Successor {
                broker,
                epoch: record.leader_epoch,
            };
            ToLeader::NewLeader { slot, successor }.write(bytes);
        }
    }

    fn answer(&self, answer: &ToLeader) {
        answer.write(&mut self.answers.borrow_mut());
        self.news.changed.notify();
    }

    /// Sends answers, and what logs have stored, as soon as there is any: all of it at once.
    async fn tell(&self, link: &Link<I>) -> io::Result<()> {
        let mut message = Gather::default();
        let mut stored = Vec::new();
        loop {
            let seen = self.news.changed.generation();
            message.clear();
            message.inline.append(&mut self.answers.borrow_mut());
            for turn in 0.. {
                if stored.len() == STORED_MAX {
                    break;
                }
                if turn % prefetch::WINDOW == 0 {
                    let (slots, numbers) = (self.slots.borrow(), self.news.upcoming());
                    let upcoming = numbers.iter().filter_map(|it| slots.get(&Slot(*it)));
                    prefetch::for_stream(upcoming, |it| &it.partition);
                }
                let Some(number) = self.news.next() else {
                    break;
                };
                let slot = Slot(number);
                let followed = self.slots.borrow().get(&slot).cloned();
                let Some(followed) = followed else { continue };
                if followed.partition.is_poisoned() {
                    // It stores nothing more, and what it has stored does not count.
                    self.close(slot);
                    let refusal = Refusal::Failed;
                    ToLeader::Refused { slot, refusal }.write(&mut message.inline);
                } else if let Err(refusal @ Refusal::Superseded) = followed.check() {
                    // The leader may be cut off from the controllers, and must stop acknowledging.
                    self.write_new_leader(slot, followed.key, &mut message.inline);
                    self.close(slot);
                    ToLeader::Refused { slot, refusal }.write(&mut message.inline);
                } else if let Err(refusal) = followed.check_current() {
                    self.close(slot);
                    ToLeader::Refused { slot, refusal }.write(&mut message.inline);
                } else {
                    stored.extend(followed.report().map(|news| (slot, news)));
                    if let Some(cleaned) = followed.report_cleaned() {
                        ToLeader::Cleaned { slot, cleaned }.write(&mut message.inline);
                    }
                    if let Some(from) = self.repair_request(&followed) {
                        ToLeader::Resend { slot, from }.write(&mut message.inline);
                    }
                }
            }
            if !stored.is_empty() {
                let frame = ToLeader::Stored(std::mem::take(&mut stored));
                frame.write(&mut message.inline);
                if let ToLeader::Stored(told) = frame {
                    stored = told;
                    stored.clear();
                }
            }
            if message.inline.is_empty() {
                self.news.changed.changed_since(seen).await;
                continue;
            }
            let all = GatherPart::Inline(0..message.inline.len());
            message.parts.push(all);
            let (sent, returned) = link.send(message).await;
            sent?;
            message = returned;
        }
    }
}
