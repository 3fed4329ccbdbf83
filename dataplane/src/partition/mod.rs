//! One partition as its shard knows it: its log, and what this broker is to it (`leadership.rs`).
//!
//! Handlers append to it and read from it; `reconcile.rs` tells it of leaders and settings. It never answers a client itself.

mod adding_replicas;
pub mod answer_memory;
pub mod append;
pub mod batch_checks;
mod cleaned_offsets;
mod compaction;
mod completeness;
mod deferred;
mod deletion;
mod errors;
pub mod fetch_watch;
mod follower_log;
pub mod foreign_appends;
pub mod inspection;
mod integrity;
pub mod interruption;
mod key;
mod leadership;
pub mod lease;
pub mod news;
mod offsets;
pub mod partitions;
pub(crate) mod prefetch;
mod producer_state;
pub mod read;
pub(crate) mod recompression;
mod roll_call;
pub mod routes;
pub mod scrub;
pub mod tickets;
mod transactional_append;
pub(crate) mod transactions;
mod truncation_guard;
pub mod watermark;
pub(crate) mod worklist;

pub use crate::log::ActiveProducer;

pub use self::cleaned_offsets::CleaningProgress;
pub use self::leadership::{FetchWaiter, Followers, Leadership};
pub use self::offsets::{EpochEnd, EpochQuery, Isolation, ListedOffset, OffsetQuery};
pub use self::truncation_guard::Permission;

use crate::io::{Instant, Io};
use crate::log::limits::{CHECKPOINT_BYTES_MIN, SHORTAGE_RETRY_MS};
use crate::log::{
    AppendError, Appended, Bound, EpochStart, Level, Log, LogConfig, LogError, LogShared, Offset,
    Read, ReadError, Supply, WaitError,
};
use crate::metrics::partitions::{PartitionFamilies, PartitionMetrics, PartitionOffsets};
use crate::partition::cleaned_offsets::CleaningState;
use crate::partition::deferred::DeferredBatches;
use crate::partition::interruption::Interruption;
use crate::partition::leadership::SuccessorDeletion;
use crate::partition::news::Subscription;
use crate::partition::roll_call::RollCall;
use crate::partition::truncation_guard::TruncationGuard;
use crate::partition::watermark::{Follower, Stored, Watermark};
use crate::partition::worklist::{Membership, Task};
use crate::task::event::Event;
use crate::task::lasting::lasting;
use crate::task::select;
use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
use std::cell::Cell;
use std::fmt;
use std::future::poll_fn;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use wire::{Batch, ErrorCode};

/// Which partition it is, as clients and logs name it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionIdentity {
    pub topic: String,
    pub partition: i32,
}

impl fmt::Display for PartitionIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

#[repr(C)]
pub struct Partition<I: Io> {
    log: Log<I>,
    leadership: Rc<Leadership>,
    /// It takes nothing more; what it has taken is still answered.
    closing: Cell<bool>,
    roll_call: RollCall,
    interruption: Interruption,

    // A plain append uses none of the following.
    io: I,
    identity: PartitionIdentity,
    directory: PathBuf,
    deferred: DeferredBatches,
    guard: TruncationGuard,
    /// The log has not been compared with a leader's since this process opened it.
    is_unverified: Cell<bool>,
    successor_deletion: Cell<Option<SuccessorDeletion>>,
    elected_at: Cell<Instant>,
    /// As a leader: DeleteRecords may have been acknowledged up to here.
    deleted_before: Cell<Offset>,
    cleaning: CleaningState,
    metrics: Arc<PartitionMetrics>,
}

impl<I: Io> Partition<I> {
    const HOT_BYTES: usize = std::mem::offset_of!(Self, interruption) + Interruption::HOT_BYTES;

    /// Opens or creates the partition in `directory`. It leads nothing until [`Partition::lead`].
    pub async fn open(
        io: I,
        directory: PathBuf,
        identity: PartitionIdentity,
        config: LogConfig,
        shared: Rc<LogShared>,
        shown: &PartitionFamilies,
    ) -> Result<Rc<Partition<I>>, LogError> {
        let leadership = Rc::new(Leadership::default());
        leadership.forget_replicas();
        let owner = Rc::clone(&leadership);
        let log = Log::open(io.clone(), shared, &directory, config, owner).await?;
        log.set_name(identity.to_string());
        leadership.set(false, log.latest_epoch().unwrap_or_default());
        let metrics = shown.add(&identity.topic, identity.partition);
        Ok(Rc::new(Partition {
            io,
            identity,
            directory,
            log,
            leadership,
            closing: Cell::new(false),
            interruption: Interruption::default(),
            deferred: DeferredBatches::default(),
            guard: TruncationGuard::default(),
            is_unverified: Cell::new(true),
            roll_call: RollCall::default(),
            successor_deletion: Cell::new(None),
            elected_at: Cell::default(),
            deleted_before: Cell::default(),
            cleaning: CleaningState::default(),
            metrics,
        }))
    }

    pub fn identity(&self) -> &PartitionIdentity {
        &self.identity
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn set_config(&self, config: LogConfig) {
        self.log.set_config(config);
        self.worklists().join_all();
    }

    /// This broker leads from `epoch` on, and is the only replica. An epoch older than the known one changes nothing.
    pub fn lead(&self, epoch: LeaderEpoch) {
        let starts = self.starts(epoch);
        if self.leadership.set(true, epoch) {
            self.take_over(starts);
            self.leadership.has_no_others();
            self.log.begin_epoch(epoch);
            self.log.tell_owner();
        }
    }

    /// The only replica is here, and does not lead from `epoch` on: answers still open end with an error.
    pub fn resign(&self, epoch: LeaderEpoch) {
        if self.leadership.set(false, epoch) {
            self.leadership.has_no_others();
            self.log.tell_owner();
        }
    }

    /// This broker leads other replicas from `epoch` on, or they have changed in it.
    pub fn lead_others(&self, epoch: LeaderEpoch, followers: &Followers) {
        let starts = self.starts(epoch);
        let had_enough = self.leadership.has_enough_in_sync();
        self.estimate_adding_replicas(followers);
        if self.leadership.set(true, epoch) {
            self.take_over(starts);
            self.log.begin_epoch(epoch);
            let log_end = self.log.log_end();
            self.leadership.has_followers(followers, starts, log_end);
            if !had_enough && self.leadership.has_enough_in_sync() {
                let refused = ErrorCode::NotEnoughReplicas;
                self.interruption.over(refused, self.io.now());
            }
            self.log.tell_owner();
        }
    }

    fn starts(&self, epoch: LeaderEpoch) -> bool {
        !self.leadership.leads() || epoch != self.leadership.epoch()
    }

    /// Batches that others had refused may be under way again.
    fn take_over(&self, starts: bool) {
        if starts && self.leadership.epoch() > LeaderEpoch(0) {
            self.elected_at.set(self.io.now());
            self.deleted_before.set(self.log_start());
            self.lead_cleaning();
            let refused = ErrorCode::NotLeaderOrFollower;
            self.interruption.over(refused, self.io.now());
        }
    }

    /// Another broker, or none, leads from `epoch` on. Where that epoch begins is the leader's to say, and how far consumers see.
    pub fn follow(&self, epoch: LeaderEpoch) {
        if self.leadership.set(false, epoch) {
            self.leadership.has_leader();
        }
    }

    /// As a leader: a follower has stored the log so far, in this leader epoch.
    pub fn acknowledged(&self, epoch: LeaderEpoch, follower: BrokerId, stored: Stored) {
        if epoch == self.leadership.epoch() {
            let note = |watermark: &mut Watermark| watermark.acknowledged(follower, stored);
            if self.leadership.with_watermark(note).is_some() {
                self.log.tell_owner();
            }
        }
    }

    /// As a leader: nobody knows any more what a follower has stored.
    pub fn unheard(&self, epoch: LeaderEpoch, follower: BrokerId) {
        if epoch == self.leadership.epoch() {
            let forget = |watermark: &mut Watermark| watermark.forget(follower);
            self.leadership.with_watermark(forget);
            self.worklists().join(Task::Isr);
        }
    }

    /// As a leader: what is known of the followers; `None` if there are none.
    pub fn with_followers<R>(&self, look: impl FnOnce(&Watermark) -> R) -> Option<R> {
        self.leadership.with_watermark(|watermark| look(watermark))
    }

    /// Whether this broker leads a replica of that one.
    pub fn has_follower(&self, broker: BrokerId) -> bool {
        self.follower(broker).is_some()
    }

    /// As a leader: whether the other broker's replica is in sync, or may be at any moment, so that producers wait for it.
    pub fn counts_on(&self, broker: BrokerId) -> bool {
        self.follower(broker)
            .is_some_and(|follower| follower.in_sync || follower.proposed)
    }

    /// As a leader: whether the follower's removal from the ISR was proposed.
    pub fn is_lagging(&self, broker: BrokerId) -> bool {
        self.follower(broker).is_some_and(|it| it.lagging)
    }

    /// As a leader: the followers in the ISR that are not among these are proposed for removal.
    pub fn keep_only(&self, members: &[BrokerId]) {
        self.leadership.with_watermark(|it| it.keep_only(members));
    }

    /// Whether it is known what a follower has stored.
    pub fn has_heard(&self, broker: BrokerId) -> bool {
        let follower = self.follower(broker);
        follower.is_some_and(|follower| follower.stored.is_some())
    }

    /// As a leader: one of these brokers from which a client can go on at this offset. What is in the oldest segment others may have
    /// deleted already.
    pub fn nearer_replica(&self, near: &[BrokerId], offset: Offset) -> Option<BrokerId> {
        if near.is_empty() || self.log.is_in_oldest_segment(offset) {
            return None;
        }
        let best = |known: &Watermark| {
            let followers = known.followers().iter();
            let there = followers.filter(|it| it.in_sync && near.contains(&it.broker));
            let has_it = there.filter_map(|it| Some((it.stored?.written, it.broker)));
            has_it.filter(|(end, _)| *end >= offset).max()
        };
        let (_, broker) = self.with_followers(best).flatten()?;
        Some(broker)
    }

    fn follower(&self, broker: BrokerId) -> Option<Follower> {
        let find = |known: &Watermark| {
            let mut followers = known.followers().iter();
            followers.find(|it| it.broker == broker).copied()
        };
        self.with_followers(find).flatten()
    }

    /// Of a leader.
    pub fn followers(&self) -> Vec<BrokerId> {
        let brokers = |known: &Watermark| known.followers().iter().map(|it| it.broker).collect();
        self.with_followers(brokers).unwrap_or_default()
    }

    /// Where the epoch of a leader with followers began, and the partition epoch that it knows.
    pub fn led_since(&self) -> Option<(Offset, PartitionEpoch)> {
        self.leadership.led_since()
    }

    /// These may join the in-sync set at any moment, so they count from now on.
    pub fn propose(&self, joining: &[BrokerId]) {
        let propose = |watermark: &mut Watermark| {
            joining.iter().for_each(|broker| watermark.propose(*broker))
        };
        self.leadership.with_watermark(propose);
    }

    /// The control plane has refused what was proposed in this leader epoch.
    pub fn refused(&self, epoch: LeaderEpoch, is_temporary: bool) {
        if epoch == self.leadership.epoch() {
            self.end_hand_over(is_temporary);
            self.leadership.with_watermark(Watermark::refused);
            self.log.tell_owner();
        }
    }

    pub fn write_caching(&self) -> bool {
        self.log.config().write_caching
    }

    /// As a follower: the leader says how far consumers see.
    pub fn hear_high_watermark(&self, high_watermark: Offset) {
        if !self.leadership.leads() {
            self.leadership.hear(high_watermark);
            self.log.tell_owner();
        }
    }

    /// Says so whenever the log may have failed.
    pub fn tell_when_hindered(&self, event: &Rc<Event>) {
        self.leadership.tell_when_hindered(event);
    }

    /// Tells a stream whenever the log or the high watermark has moved, or who leads.
    pub fn subscribe(&self, stream: Rc<Subscription>) {
        self.leadership.subscribe(stream);
    }

    /// How far the log has come on this broker.
    pub fn stored(&self) -> Stored {
        Stored {
            written: self.log.kept(),
            flushed: self.log.flushed(),
        }
    }

    /// Whether this broker leads it, and goes on doing so as far as it knows.
    pub fn leads(&self) -> bool {
        self.takes_from_clients()
    }

    pub fn epoch(&self) -> LeaderEpoch {
        self.leadership.epoch()
    }

    /// Every leader epoch that the log knows.
    pub fn epochs(&self) -> Vec<EpochStart> {
        self.log.epochs()
    }

    pub fn leader_epoch(&self) -> i32 {
        self.leadership.epoch().0
    }

    fn takes_from_clients(&self) -> bool {
        self.leadership.leads() && !self.closing.get()
    }

    /// Appends a batch of the leader's log as it is.
    pub fn append_as_follower(&self, batch: &Batch<'_>) -> Result<Appended, AppendError> {
        if self.leadership.leads() {
            return Err(AppendError::Closed);
        }
        let appended = self.log.append_as_follower(batch);
        if batch.header.attributes.is_control() {
            self.flush_markers();
        }
        appended
    }

    /// Whether the log has a batch of its leader's already: in one leader epoch there is one at an offset.
    pub fn has(&self, batch: &Batch<'_>) -> bool {
        let header = &batch.header;
        let epoch = || self.log.epoch_at(Offset(header.base_offset));
        header.last_offset() < self.log_end().0
            && epoch() == Some(LeaderEpoch(header.partition_leader_epoch))
    }

    /// As a follower: removes what ends behind `to`, which the leader's log does not have; returns where the log ends then.
    pub async fn truncate(self: &Rc<Self>, to: Offset) -> Result<Offset, LogError> {
        self.cut(async move |log| log.truncate(to).await).await
    }

    /// As a follower: removes everything and begins at `at`, since the leader has nothing of what is missing before it.
    pub async fn begin_at(self: &Rc<Self>, at: Offset) -> Result<Offset, LogError> {
        self.cut(async move |log| log.begin_at(at).await).await
    }

    /// One cut follows the other, and each goes on to its end although nobody may wait for it any more. A leader's log is not cut.
    async fn cut(
        self: &Rc<Self>,
        change: impl AsyncFnOnce(&Log<I>) -> Result<Offset, LogError> + 'static,
    ) -> Result<Offset, LogError> {
        let partition = Rc::clone(self);
        let cutting = async move {
            partition.log.cut_has_ended().await;
            if partition.leadership.leads() {
                return Ok(partition.log_end());
            }
            let end = change(&partition.log).await;
            partition.begin_epoch_anew();
            end
        };
        lasting(&self.io, cutting).await
    }

    /// Whether what its log does not have is nowhere. A replica that follows, or did when this process began, may be behind; one that is being
    /// cut has more than there is.
    pub fn knows_its_end(&self) -> bool {
        self.leadership.leads() && !self.is_being_cut() && !self.may_be_replaced()
    }

    /// Whether an earlier leader's order to cut the log is still being carried out. Whoever was elected meanwhile does not know yet what it has.
    pub fn is_being_cut(&self) -> bool {
        self.log.is_being_cut()
    }

    /// It may have been elected while its log was cut: its epoch begins where the log ends now, and what was read again of the epochs does not
    /// have this one.
    fn begin_epoch_anew(&self) {
        if self.leadership.leads() {
            self.log.begin_epoch(self.leadership.epoch());
            self.leadership.epoch_begins_at(self.log_end());
        }
    }

    /// Where a batch stands that was appended before.
    pub fn appended_before(&self, batch: &Batch<'_>) -> Option<Appended> {
        let takes = self.takes_from_clients() && !self.is_being_cut();
        self.log.appended_before(batch).ok()?.filter(|_| takes)
    }

    /// Waits until there may be memory for a batch of `bytes` bytes.
    pub async fn room(&self, bytes: usize) {
        self.log.room(bytes).await;
    }

    /// How safe a batch must be before it is acknowledged; `None` when `acks` asks for no answer.
    pub fn level_for(&self, acks: i16, batch: &Appended) -> Option<Level> {
        let must_flush = acks != 0 && self.log.flush_if_due(batch.next_offset);
        match acks {
            0 => None,
            -1 if !self.leadership.is_alone() && must_flush => Some(Level::FlushedAndVisible),
            -1 if !self.leadership.is_alone() => Some(Level::Visible),
            _ if must_flush => Some(Level::Flushed),
            -1 if !self.log.config().write_caching => Some(Level::Flushed),
            _ => Some(Level::Kept),
        }
    }

    /// Waits until a batch has reached `level`; where the system is short of what that takes, until `deadline`. Any other wait is for the
    /// disk, which has no deadline.
    pub async fn wait_until(
        &self,
        batch: &Appended,
        level: Level,
        deadline: Instant,
    ) -> Result<(), WaitError> {
        if level.needs_followers() {
            // Whether other brokers store it, and when, is not for this one to say.
            let waited = select::until(&self.io, deadline, self.wait(batch, level));
            return waited.await.unwrap_or(Err(WaitError::Stalled));
        }
        loop {
            let waited = self.wait(batch, level).await;
            let now = self.io.now();
            if waited != Err(WaitError::Stalled) || now >= deadline {
                return waited;
            }
            let again = deadline.min(now.after_ms(SHORTAGE_RETRY_MS));
            self.io.sleep_until(again).await;
        }
    }

    /// As [`Partition::wait_until`], with [`WaitError::Stalled`] as soon as the system is short of something.
    async fn wait(&self, batch: &Appended, level: Level) -> Result<(), WaitError> {
        poll_fn(|context| {
            if self.has_reached(batch, level) {
                return Poll::Ready(Ok(()));
            }
            if !self.is_enough(level) && self.leads_with(batch) {
                return Poll::Ready(Err(WaitError::TooFewReplicas));
            }
            if !self.leads_with(batch) {
                return Poll::Ready(Err(WaitError::LeaderEpochChanged));
            }
            if let Err(error) = self.log.may_be_reached(Supply::Short) {
                return Poll::Ready(Err(error));
            }
            let (leadership, waker) = (&self.leadership, context.waker());
            leadership.wake_at(batch.next_offset, level, waker);
            Poll::Pending
        })
        .await
    }

    /// Whether [`Partition::wait_until`] would return at once with success.
    pub fn has_reached(&self, batch: &Appended, level: Level) -> bool {
        let reached = self.log.has_reached(batch.next_offset, level);
        reached && self.leads_with(batch) && self.is_enough(level)
    }

    /// Whether as many replicas are in sync as the topic wants, if that is asked for.
    fn is_enough(&self, level: Level) -> bool {
        !level.needs_followers() || self.leadership.has_enough_in_sync()
    }

    /// Whether this broker leads a log that has the batch. Of an offset of another epoch nobody knows whose batch is there.
    fn leads_with(&self, batch: &Appended) -> bool {
        let in_log = |epoch| self.log.epoch_at(batch.base_offset) == Some(epoch);
        let epoch = batch.leader_epoch;
        let is_deleted = batch.duplicate && batch.base_offset < self.log_start();
        self.leadership.leads() && (epoch == self.leadership.epoch() || in_log(epoch) || is_deleted)
    }

    /// Whole batches from `from` on, up to `bound`.
    pub async fn read(
        &self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        bound: Bound,
    ) -> Result<Read, ReadError> {
        if self.is_being_cut() {
            return Err(ReadError::NotKnownYet);
        }
        let read = self.log.read(from, bytes_max, at_least_one, bound).await;
        read.map_err(|error| match error {
            // Only a leader knows that there is no such offset: this log may lack what others have.
            ReadError::OffsetOutOfRange { from, log_end, .. }
                if from > log_end && !self.knows_its_end() =>
            {
                ReadError::NotKnownYet
            }
            error => error,
        })
    }

    /// Notifies `event` when the high watermark moves past `beyond`, and when the partition stops, until the waiter is dropped.
    pub fn watch(&self, beyond: Offset, event: &Rc<Event>) -> FetchWaiter {
        self.leadership.register_fetch(beyond, event)
    }

    /// Fetches that wait for what comes next.
    pub fn parked_fetches(&self) -> usize {
        self.leadership.parked_fetches()
    }

    pub fn high_watermark(&self) -> Offset {
        self.log.high_watermark()
    }

    pub fn log_start(&self) -> Offset {
        self.log.log_start()
    }

    pub fn log_end(&self) -> Offset {
        self.log.log_end()
    }

    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    /// How much is stored from an offset on, about.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        self.log.bytes_from(offset)
    }

    /// How much is kept and not flushed, about.
    pub fn unflushed_bytes(&self) -> u64 {
        match (self.log.flushed(), self.log.kept()) {
            (flushed, kept) if flushed < kept => self.bytes_from(flushed) - self.bytes_from(kept),
            _ => 0,
        }
    }

    /// The idempotent producers that the log remembers.
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.log.producers()
    }

    pub fn is_poisoned(&self) -> bool {
        self.log.is_poisoned()
    }

    pub fn is_stalled(&self) -> bool {
        self.log.is_stalled()
    }

    pub(crate) fn metrics(&self) -> &PartitionMetrics {
        &self.metrics
    }

    pub(crate) fn worklists(&self) -> &Membership {
        &self.leadership.worklists
    }

    /// Makes the log's offsets and size visible.
    pub fn publish_metrics(&self) {
        self.metrics.set(PartitionOffsets {
            log_end: self.log_end().0,
            log_start: self.log_start().0,
            high_watermark: self.high_watermark().0,
            log_bytes: self.log_bytes() as i64,
        });
    }

    /// Whether recovery would have to read so much that a checkpoint should not wait for its turn.
    pub fn has_outgrown_checkpoint(&self) -> bool {
        self.log.bytes_since_checkpoint() >= CHECKPOINT_BYTES_MIN
    }

    /// Whether a checkpoint is worth its flushes.
    pub fn wants_checkpoint(&self) -> bool {
        self.log.wants_checkpoint()
    }

    /// Stores how far recovery need not read, if that is wanted.
    pub async fn checkpoint(&self) -> Result<(), LogError> {
        if !self.log.wants_checkpoint() {
            return Ok(());
        }
        self.log.checkpoint().await
    }

    /// Whether retention is worth looking at often.
    pub fn fills_segments(&self) -> bool {
        self.log.fills_segments()
    }

    /// Deletes closed segments that are too old or too many; returns how many.
    pub async fn enforce_retention(&self, now_ms: i64) -> Result<usize, LogError> {
        self.log.enforce_retention(now_ms).await
    }

    /// Takes no more and flushes, so that the next opening is quick.
    pub async fn close(&self) -> Result<(), LogError> {
        self.closing.set(true);
        self.log.close().await
    }

    /// Closes it before its directory is moved away.
    pub async fn close_for_move(&self) {
        // An error on the way to a clean end costs a recovery, and what only the journal has.
        if self.close().await.is_err()
            && let Err(error) = self.log.mark_if_incomplete().await
        {
            tracing::error!(partition = %self.identity, %error, "cannot mark the partition as incomplete");
        }
    }

    /// The partition leaves this broker. Followers store nothing more, so producers that wait for them get an error at once.
    pub fn stop_leading(&self) {
        if !self.leadership.is_alone() {
            self.leadership.set(false, self.epoch());
        }
    }

    /// Removes the partition's files.
    pub async fn delete(&self) -> Result<(), LogError> {
        self.closing.set(true);
        self.log.delete().await
    }
}
