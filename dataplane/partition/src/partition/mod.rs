//! One replica of a partition: its log, its role, and the parts that work on them.
//!
//! [`Partition`] changes roles, appends and reads. Everything else is a part, such as [`Partition::leader`] or [`Partition::compaction`],
//! which borrows the log, the [`Leadership`] and its own state. A part's state is private to its module.
//!
//! The parts are grouped by role. A batch passes [`admission`], is appended by [`leader`], is
//! copied by [`follower`], and is served by [`reading`].

pub mod admission;
pub mod copier;
mod errors;
pub mod follower;
mod identity;
mod key;
pub mod leader;
mod leadership;
pub mod maintenance;
pub mod partitions;
pub mod placement;
pub mod prefetch;
pub mod reading;

pub use crate::log::ActiveProducer;

pub use self::follower::completeness::Completeness;
pub use self::follower::role::FollowerRole;
pub use self::follower::truncation_guard::{Permission, TruncationGuard};
pub use self::identity::PartitionIdentity;
pub use self::leader::acks::Acks;
pub use self::leader::role::LeaderRole;
pub use self::leader::verification::Verification;
pub use self::leadership::{FetchWaiter, Followers, Leadership};
pub use self::maintenance::cleaned_offsets::CleaningProgress;
pub use self::maintenance::compaction::Compaction;
pub use self::maintenance::deletion::{Deletion, LeaderDeletion, UncommittedDeletions};
pub use self::maintenance::upkeep::Upkeep;
pub use self::reading::offsets::{
    EpochEnd, EpochQuery, Isolation, ListedOffset, OffsetQueries, OffsetQuery,
};

use self::admission::deferred::DeferredBatches;
use self::admission::interruption::Interruption;
use self::follower::completeness::CompletenessState;
use self::follower::truncation_guard::GuardState;
use self::leader::stream_updates::Subscription;
use self::leader::verification::VerificationState;
use self::leader::watermark::{Stored, Watermark};
use self::maintenance::cleaned_offsets::CleaningState;
use self::maintenance::deletion::DeletionState;
use self::maintenance::tiering::{NO_REMOTE_START, TierState, Tiering};
use self::maintenance::worklist::{Membership, Task};
use self::placement::move_gate::Mobility;
use crate::io::Io;
use crate::log::{
    Acknowledgement, AppendError, Appended, Bound, EpochStart, Log, LogConfig, LogError, LogShared,
    Offset, Read, ReadError,
};
use crate::metrics::partitions::{PartitionFamilies, PartitionMetrics, PartitionOffsets};
use crate::task::event::Event;
use control_api::ids::LeaderEpoch;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use wire::{Batch, ErrorCode};

#[repr(C)]
pub struct Partition<I: Io> {
    log: Log<I>,
    leadership: Rc<Leadership>,
    remote_start: Cell<Offset>,
    verification: VerificationState,
    interruption: Interruption,

    // A plain append uses none of the following.
    io: I,
    identity: PartitionIdentity,
    directory: PathBuf,
    deferred: DeferredBatches,
    adding_replicas: Cell<usize>,
    completeness: CompletenessState,
    deletion: DeletionState,
    truncation_guard: GuardState,
    compaction: CleaningState,
    tier: TierState,
    mobility: Mobility,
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
            interruption: Interruption::default(),
            deferred: DeferredBatches::default(),
            adding_replicas: Cell::new(0),
            completeness: CompletenessState::default(),
            deletion: DeletionState::default(),
            verification: VerificationState::default(),
            truncation_guard: GuardState::default(),
            compaction: CleaningState::default(),
            remote_start: Cell::new(NO_REMOTE_START),
            tier: TierState::default(),
            mobility: Mobility::default(),
            metrics,
        }))
    }

    pub fn identity(&self) -> &PartitionIdentity {
        &self.identity
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    #[inline]
    pub fn log(&self) -> &Log<I> {
        &self.log
    }

    #[inline]
    pub fn leader(&self) -> LeaderRole<'_, I> {
        LeaderRole {
            log: &self.log,
            leadership: &self.leadership,
        }
    }

    /// The replicas that a reassignment is adding. They do not make it under-replicated (KIP-352).
    pub fn adding_replica_count(&self) -> usize {
        if self.leadership.is_alone() {
            0
        } else {
            self.adding_replicas.get()
        }
    }

    pub fn set_adding_replica_count(&self, count: usize) {
        if self.adding_replicas.replace(count) != count {
            self.leadership.tell_shard();
        }
    }

    #[inline]
    pub fn acks(&self) -> Acks<'_, I> {
        Acks {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
        }
    }

    #[inline]
    pub fn deletion(&self) -> Deletion<'_, I> {
        Deletion {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            state: &self.deletion,
            leader: self.leader(),
        }
    }

    #[inline]
    pub fn completeness(&self) -> Completeness<'_, I> {
        Completeness {
            state: &self.completeness,
            log: &self.log,
            leadership: &self.leadership,
        }
    }

    #[inline]
    pub fn verification(&self) -> Verification<'_, I> {
        Verification {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            state: &self.verification,
            leader: self.leader(),
            deletion: self.deletion(),
        }
    }

    #[inline]
    pub fn truncation_guard(&self) -> TruncationGuard<'_, I> {
        TruncationGuard {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            state: &self.truncation_guard,
            completeness: self.completeness(),
        }
    }

    #[inline]
    pub fn follower(&self) -> FollowerRole<'_, I> {
        FollowerRole {
            io: &self.io,
            identity: &self.identity,
            log: &self.log,
            leadership: &self.leadership,
            deletion: self.deletion(),
            completeness: self.completeness(),
            verification: self.verification(),
            truncation_guard: self.truncation_guard(),
        }
    }

    #[inline]
    pub fn compaction(&self) -> Compaction<'_, I> {
        Compaction {
            io: &self.io,
            identity: &self.identity,
            log: &self.log,
            leadership: &self.leadership,
            state: &self.compaction,
            leader: self.leader(),
        }
    }

    #[inline]
    pub fn offsets(&self) -> OffsetQueries<'_, I> {
        OffsetQueries {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            verification: self.verification(),
        }
    }

    #[inline]
    pub fn tiering(&self) -> Tiering<'_, I> {
        Tiering {
            io: &self.io,
            log: &self.log,
            leadership: &self.leadership,
            state: &self.tier,
            remote_start: &self.remote_start,
            follower: self.follower(),
        }
    }

    #[inline]
    pub fn upkeep(&self) -> Upkeep<'_, I> {
        Upkeep { log: &self.log }
    }

    pub fn mobility(&self) -> &Mobility {
        &self.mobility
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
            self.verification().note_election();
            self.deletion().note_election();
            self.compaction().lead_cleaning();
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

    /// The control plane has refused what was proposed in this leader epoch.
    pub fn refused(&self, epoch: LeaderEpoch) {
        if epoch == self.leadership.epoch() {
            self.verification().end_hand_over();
            self.leadership.with_watermark(Watermark::refused);
            self.log.tell_owner();
        }
    }

    /// The partition leaves this broker. Followers store nothing more, so producers that wait for them get an error at once.
    pub fn stop_leading(&self) {
        if !self.leadership.is_alone() {
            self.leadership.set(false, self.epoch());
        }
    }

    /// Appends a batch that was checked. After [`AppendError::Busy`], await [`Partition::room`] and try again.
    #[inline]
    pub fn append(
        &self,
        batch: &Batch<'_>,
        acknowledgement: Acknowledgement,
    ) -> Result<Appended, AppendError> {
        if !self.leads() {
            return Err(AppendError::Closed);
        }
        let appended = self
            .log
            .appender()
            .append_as_leader(batch, self.epoch(), acknowledgement);
        self.leadership.add_load(batch.bytes.len());
        if let Err(AppendError::Stalled) = appended {
            let refused = ErrorCode::KafkaStorageError;
            self.interruption.over(refused, self.io.now());
        }
        match acknowledgement {
            _ if self.leadership.is_alone() => {}
            Acknowledgement::Delayed(deadline) => self.leadership.tell_streams_by(deadline),
            Acknowledgement::FromMemory | Acknowledgement::AfterFlush => {
                self.leadership.tell_streams();
            }
        }
        appended
    }

    /// As the leader: appends a mirror's batch, whose header has its final offsets, timestamps and leader epoch.
    pub fn append_mirrored(&self, batch: &Batch<'_>) -> Result<Appended, AppendError> {
        if !self.leads() || batch.header.partition_leader_epoch != self.leader_epoch() {
            return Err(AppendError::Closed);
        }
        let appended = self
            .log
            .appender()
            .append_as_follower(batch, Acknowledgement::AfterFlush)?;
        self.leadership.add_load(batch.bytes.len());
        if !self.leadership.is_alone() {
            self.leadership.tell_streams();
        }
        Ok(appended)
    }

    /// Where a batch stands that was appended before.
    pub fn appended_before(&self, batch: &Batch<'_>) -> Option<Appended> {
        let takes = self.leads() && !self.is_being_cut();
        self.log
            .appender()
            .appended_before(batch)
            .ok()?
            .filter(|_| takes)
    }

    /// Waits until there may be memory for a batch of `bytes` bytes.
    pub async fn room(&self, bytes: usize) {
        let _blocked = self.leadership.blocked_appends.clone();
        self.leadership.worklists.join_for_offsets();
        self.log.appender().room(bytes).await;
    }

    pub fn has_blocked_appends(&self) -> bool {
        Rc::strong_count(&self.leadership.blocked_appends) > 1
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
        let read = self
            .log
            .reader()
            .read(from, bytes_max, at_least_one, bound)
            .await;
        if let Ok(read) = &read {
            // A read copies nothing, but its bytes are checked or sent.
            self.leadership.add_load(read.bytes / 2);
            self.worklists().join(Task::Metrics);
        }
        read.map_err(|error| match error {
            // Only a leader knows that there is no such offset: this log may lack what others have.
            ReadError::OffsetOutOfRange { from, log_end, .. }
                if from > log_end && !self.verification().knows_its_end() =>
            {
                ReadError::NotKnownYet
            }
            error => error,
        })
    }

    pub fn write_caching(&self) -> bool {
        self.log.config().write_caching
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
        self.leadership.is_serving()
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

    /// Whether an earlier leader's order to cut the log is still being carried out. Whoever was elected meanwhile does not know yet what it has.
    pub fn is_being_cut(&self) -> bool {
        self.log.truncation().is_being_cut()
    }

    /// Notifies `event` when the high watermark moves past `beyond`, and when the partition stops, until the waiter is dropped.
    pub fn watch(&self, beyond: Offset, event: &Rc<Event>) -> FetchWaiter {
        self.leadership.register_fetch(beyond, event)
    }

    /// The watch reports the next change of what consumers may read, and of the leadership.
    pub fn add_watch(&self, watch: reading::fetch_watch::Watch) {
        self.leadership.watches.add(watch);
    }

    /// Fetches that wait for what comes next.
    pub fn parked_fetches(&self) -> usize {
        self.leadership.parked_fetches()
    }

    pub fn high_watermark(&self) -> Offset {
        self.log.high_watermark()
    }

    /// `read_committed` consumers read below this offset.
    pub fn last_stable_offset(&self) -> Offset {
        self.log
            .producer_table()
            .last_stable_offset(self.high_watermark())
    }

    /// The start of the local log.
    pub fn log_start(&self) -> Offset {
        self.log.log_start()
    }

    /// The log start that clients see. In a tiered partition it covers both tiers.
    #[inline]
    pub fn earliest_offset(&self) -> Offset {
        match self.remote_start.get() {
            NO_REMOTE_START => self.log.log_start(),
            start => start,
        }
    }

    pub fn log_end(&self) -> Offset {
        self.log.log_end()
    }

    /// Runs [`crate::log::Truncation::rescan`] if it is needed. A leader serves nothing meanwhile.
    pub async fn rescan(self: Rc<Self>) {
        self.log.truncation().cut_has_ended().await;
        // The log reports its own failure.
        if self.log.truncation().needs_rescan()
            && self.log.truncation().rescan().await.is_ok()
            && self.leadership.leads()
        {
            // The reloaded epochs lack one without records.
            self.log.begin_epoch(self.epoch());
        }
    }

    /// It may be true for a while after the repair.
    #[inline]
    pub fn needs_repair(&self) -> bool {
        self.leadership.needs_repair.get()
    }

    pub fn is_poisoned(&self) -> bool {
        self.log.is_poisoned()
    }

    pub fn is_stalled(&self) -> bool {
        self.log.is_stalled()
    }

    pub fn metrics(&self) -> &PartitionMetrics {
        &self.metrics
    }

    pub fn worklists(&self) -> &Membership {
        &self.leadership.worklists
    }

    /// Makes the log's offsets and size visible.
    pub fn publish_metrics(&self) {
        self.metrics.set(PartitionOffsets {
            log_end: self.log_end().0,
            log_start: self.earliest_offset().0,
            high_watermark: self.high_watermark().0,
            log_bytes: self.log.bytes() as i64,
        });
    }

    /// Takes no more and flushes, so that the next opening is quick.
    pub async fn close(&self) -> Result<(), LogError> {
        self.leadership.begin_closing();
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

    /// Removes the partition's files.
    pub async fn delete(&self) -> Result<(), LogError> {
        self.leadership.begin_closing();
        self.log.delete().await
    }
}
