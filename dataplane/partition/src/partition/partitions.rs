//! The partitions of one shard, and what all requests to them share, whichever shard their clients are on.

use crate::io::{Instant, Io};
use crate::log::remote::tier::RemoteTier;
use crate::log::{Offset, index_memory};
use crate::metrics::tiering::TieringMetrics;
use crate::metrics::transactions::TransactionMetrics;
use crate::partition::admission::compressed_records::Inspector;
use crate::partition::admission::interruption::{EarlyBatches, Gap, Latest};
use crate::partition::admission::lease::Lease;
use crate::partition::admission::min_isr::MinIsr;
use crate::partition::leader::linger::Linger;
use crate::partition::leader::unflushed::WantedMarkers;
use crate::partition::maintenance::cut_gate::CutGate;
use crate::partition::maintenance::deletion::{LeaderDeletion, UncommittedDeletions};
use crate::partition::maintenance::tiering::TierInbox;
use crate::partition::placement::move_gate::MoveGate;
use crate::partition::placement::routes::{PartitionKey, Place, Readable, Routes, TopicRoute};
use crate::partition::reading::response_memory::AnswerMemory;
use crate::partition::{EpochEnd, EpochQuery, ListedOffset, OffsetQuery, Partition};
use crate::partition::{errors, reading::remote_offsets};
use crate::task::lock::{LocalSemaphore, semaphore};
use crate::task::select;
use control_api::ids::TopicId;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use wire::{Batch, ErrorCode};

/// Searches by time in the local logs of a shard. Each holds a chunk or a batch.
const SEARCHES_AT_ONCE: usize = 16;

pub struct Partitions<I: Io> {
    pub io: I,
    /// Until when this process may append and acknowledge.
    pub lease: Lease,
    pub early: EarlyBatches,
    pub answer_memory: AnswerMemory,
    pub remote: RemoteTier<I>,
    pub tier_inbox: TierInbox,
    pub(crate) inspector: Inspector,
    searches: LocalSemaphore,
    pub linger: Linger,
    pub min_isr: MinIsr,
    pub move_gate: MoveGate,
    pub cut_gate: CutGate,
    pub routes: RefCell<Routes<I>>,
    pub transaction_metrics: TransactionMetrics,
    pub wanted_markers: WantedMarkers,
    pub uncommitted_deletions: Rc<UncommittedDeletions>,
    pub(super) next_eviction_warning: Cell<Instant>,
}

impl<I: Io> Partitions<I> {
    /// Without an object store.
    pub fn new(
        io: I,
        lease: Lease,
        early: EarlyBatches,
        answer_memory: AnswerMemory,
        transaction_metrics: TransactionMetrics,
    ) -> Self {
        let metrics = TieringMetrics::new(&Default::default()).expect("the names should be valid");
        let remote = RemoteTier::new(io.clone(), Default::default(), &Default::default(), metrics);
        Self::with_remote(io, lease, early, answer_memory, transaction_metrics, remote)
    }

    pub fn with_remote(
        io: I,
        lease: Lease,
        early: EarlyBatches,
        answer_memory: AnswerMemory,
        transaction_metrics: TransactionMetrics,
        remote: RemoteTier<I>,
    ) -> Self {
        Partitions {
            io,
            lease,
            early,
            answer_memory,
            remote,
            tier_inbox: TierInbox::default(),
            uncommitted_deletions: Rc::default(),
            inspector: Inspector::default(),
            searches: semaphore(SEARCHES_AT_ONCE),
            linger: Linger::default(),
            min_isr: MinIsr::default(),
            move_gate: MoveGate::default(),
            cut_gate: CutGate::default(),
            routes: RefCell::default(),
            transaction_metrics,
            wanted_markers: WantedMarkers::default(),
            next_eviction_warning: Cell::default(),
        }
    }

    pub fn topic_named(&self, name: &str) -> Option<Rc<TopicRoute<I>>> {
        self.routes.borrow().named(name).cloned()
    }

    pub fn topic_with_id(&self, id: TopicId) -> Option<Rc<TopicRoute<I>>> {
        self.routes.borrow().with_id(id).cloned()
    }

    /// What a producer is told that the partition does not know, and whose first batches may have been refused.
    pub(crate) fn expects_earlier(
        &self,
        route: &TopicRoute<I>,
        partition: &Partition<I>,
        batch: &Batch<'_>,
    ) -> Option<ErrorCode> {
        let latest = self.latest_interruption(route, partition);
        let begins = (batch.header.producer_id, batch.header.base_sequence);
        let is_known = |producer| partition.log.producer_table().knows_next_sequence(producer);
        (partition.interruption).refusal_of_stranger(begins, latest, is_known, self.io.now())
    }

    /// The retriable error for a sequence gap, while the missing batches may have been rejected or be with another leader.
    pub(super) fn doubts_gap(
        &self,
        route: &TopicRoute<I>,
        partition: &Partition<I>,
        gap: Gap,
    ) -> Option<ErrorCode> {
        let latest = self.latest_interruption(route, partition);
        let is_replicated = !partition.leadership.is_alone();
        let confirmed_at = is_replicated.then(|| self.lease.confirmed_at());
        (partition.interruption).refusal_of_gap(gap, latest, confirmed_at, self.io.now())
    }

    fn latest_interruption(&self, route: &TopicRoute<I>, partition: &Partition<I>) -> Latest {
        let number = partition.identity().partition;
        let by_id = self.early.refused_at(route.id, number);
        let early = by_id.max(self.early.refused_at(route.name(), number));
        partition.interruption.latest(&self.lease, early)
    }

    /// Where the partition is on this broker.
    pub fn place_of(&self, key: PartitionKey) -> Result<Place<I>, ErrorCode> {
        let route = self.topic_with_id(key.topic);
        let route = route.ok_or(ErrorCode::UnknownTopicId)?;
        route.leader(key.partition)
    }

    /// The partition, where this shard holds it and this broker leads it.
    pub fn held_here(&self, key: PartitionKey) -> Result<Rc<Partition<I>>, ErrorCode> {
        self.readable_here(key, &Readable::Leader)
    }

    /// The partition, where this shard holds a replica that may be read.
    pub fn readable_here(
        &self,
        key: PartitionKey,
        readable: &Readable,
    ) -> Result<Rc<Partition<I>>, ErrorCode> {
        let route = self.topic_with_id(key.topic);
        let route = route.ok_or(ErrorCode::UnknownTopicId)?;
        match route.replica(key.partition, readable)? {
            Place::Here(partition) => Ok(partition),
            // The partition has moved since the request was sent here.
            Place::There(_) => Err(ErrorCode::NotLeaderOrFollower),
        }
    }

    /// Answers one partition of ListOffsets.
    pub async fn list_offset(
        &self,
        key: PartitionKey,
        query: OffsetQuery,
    ) -> Result<ListedOffset, ErrorCode> {
        let is_local_search = OffsetQuery::is_search(query.timestamp)
            && self.held_here(key)?.tiering().remote().is_none();
        // The checks follow the wait, during which the partition may move or get another leader.
        let _permit = if is_local_search {
            Some(self.searches.acquire(1).await)
        } else {
            None
        };
        let partition = self.held_here(key)?;
        errors::check_leader_epoch(query.current_leader_epoch, partition.leader_epoch())?;
        if let Some(remote) = partition.tiering().remote() {
            let listing = remote_offsets::list_offset(&self.remote, &partition, remote, query);
            return Box::pin(listing).await;
        }
        let listed = partition.offsets().list_offset(query).await;
        listed.map_err(|error| errors::read_error_code(&error))
    }

    /// Answers one partition of DeleteRecords: where its log starts then.
    pub async fn delete_records(
        &self,
        key: PartitionKey,
        mut before: i64,
        deadline: Instant,
    ) -> Result<i64, ErrorCode> {
        self.cut_gate.pass(&self.io).await;
        let partition = self.held_here(key)?;
        let _pin = partition.mobility().pin();
        if !self.lease.holds(self.io.now()) {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        if before == -1 {
            before = partition.high_watermark().0;
        }
        if partition.log().config().is_tiered && partition.leads() {
            if !(0..=partition.high_watermark().0).contains(&before) {
                return Err(ErrorCode::OffsetOutOfRange);
            }
            let (tiering, wake_task) = (partition.tiering(), || self.tier_inbox.push(key));
            (tiering.advance_start(Offset(before), wake_task, deadline)).await?;
        }
        let deletion = partition.deletion();
        let wanted = LeaderDeletion {
            epoch: partition.epoch(),
            before: Offset(before),
        };
        let followed = deletion.delete_records(before, deadline).await;
        // After a timeout the leader has deleted too. Committing now lets the partitions of one
        // request share a call to the controllers.
        let has_deleted = matches!(followed, Ok(_) | Err(ErrorCode::RequestTimedOut));
        if has_deleted && !deletion.is_committed(wanted) {
            self.uncommitted_deletions.add(key, wanted);
        }
        followed?;
        let committed = select::until(&self.io, deadline, deletion.wait_for_commit(wanted));
        committed.await.unwrap_or(Err(ErrorCode::RequestTimedOut))?;
        Ok(partition.earliest_offset().0)
    }

    /// Answers one partition of OffsetForLeaderEpoch.
    pub fn epoch_end(&self, key: PartitionKey, query: EpochQuery) -> Result<EpochEnd, ErrorCode> {
        let partition = self.held_here(key)?;
        errors::check_leader_epoch(query.current_leader_epoch, partition.leader_epoch())?;
        match partition.verification().knows_its_end() {
            true => remote_offsets::epoch_end(&self.remote, &partition, query.epoch),
            false => Err(ErrorCode::OffsetNotAvailable),
        }
    }
}

/// Keeps the indexes of a shard within their budget, and visits all partitions only when they may be over it.
#[derive(Default)]
pub struct IndexTrimmer {
    /// The last exact total, plus the whole index of each partition every time that it has changed since.
    bytes_at_most: usize,
}

impl IndexTrimmer {
    pub fn note_changed<I: Io>(&mut self, partition: &Partition<I>) {
        self.bytes_at_most += index_memory::bytes_of(&partition.log);
    }

    /// See [`index_memory::trim`].
    pub fn trim<I: Io>(
        &mut self,
        all: impl FnOnce() -> Vec<Rc<Partition<I>>>,
        bytes_max: usize,
    ) -> u64 {
        if self.bytes_at_most <= index_memory::threshold(bytes_max) {
            return 0;
        }
        let all = all();
        self.bytes_at_most = all.iter().map(|it| index_memory::bytes_of(&it.log)).sum();
        let mut logs: Vec<_> = all.iter().map(|it| &it.log).collect();
        index_memory::trim(&mut logs, bytes_max)
    }
}
