//! One partition's place in its source, in one local leader epoch, and the appends that advance it.
//!
//! The position is the log end. The last batch has its source epoch, or the metadata does if that batch was deleted.

use super::batches::{self, Walk};
use super::configs;
use super::epoch::SourceEpoch;
use super::source::Source;
use crate::io::{Instant, Io};
use crate::log::{AppendError, Appended, Bound, Level, Offset};
use crate::partition::Partition;
use crate::partition::copier::{Attempt, Copier};
use crate::partition::placement::routes::{PartitionKey, TopicRoute};
use crate::task::pace::Pace;
use crate::task::select;
use config_tables::topic_config::Origin;
use control_api::ids::TopicId;
use control_api::mirror::StopReason;
use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use wire::messages::fetch::{FetchPartition, PartitionData};
use wire::{BATCH_HEADER_BYTES, Batch, BatchError, BatchHeader, ErrorCode};

/// The source's topic id and the partition number.
pub(super) type SourceKey = (TopicId, i32);

type Writable<I> = (Rc<TopicRoute<I>>, Rc<Partition<I>>);

/// A partition that has no memory for this long lets the others of its response go first.
const ROOM_MS_MAX: u64 = 2_000;

/// Why a partition leaves its fetcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Setback {
    /// An election on either side, or a local log that cannot take records now.
    Transient,
    /// The source's offsets tell whether it has expired or was truncated.
    OutOfRange,
    /// The source has cleaned offsets, but the copy is not compacted. Its config may be stale.
    UnexpectedGap,
    /// Anybody could read the copy, although the source protects the topic.
    Exposed,
    /// The partition stops if this happens several times in a row.
    Fault(StopReason),
}

/// What the source has said about its tombstones. The copy's configs may be older.
#[derive(Clone, Copy)]
pub(super) struct SourceRetention {
    /// `None` if its gaps are those of a mirror, and not of compaction.
    pub(super) delete_retention_ms: Option<u64>,
    pub(super) valid_until_ms: i64,
}

pub(super) struct Cursor<I: Io> {
    source: Rc<Source<I>>,
    pub(super) key: PartitionKey,
    pub(super) source_key: SourceKey,
    pub(super) topic: String,
    pub(super) leader_epoch: i32,
    /// It appends nothing more.
    pub(super) is_retired: Cell<bool>,
    /// The local log end. `None` until it is loaded.
    end: Cell<Option<i64>>,
    /// Of the batch before `end`.
    source_epoch: Cell<SourceEpoch>,
    /// The source's log start, if the next fetch begins there instead of at `end`.
    skips_to: Cell<Option<i64>>,
    pub(super) source_leader_epoch: Cell<i32>,
    pub(super) source_start: Cell<i64>,
    /// The last response had everything that the source had committed.
    is_caught_up: Cell<bool>,
    /// The wall clock when that was last true.
    current_as_of_ms: Cell<i64>,
    pub(super) source_retention: Cell<Option<SourceRetention>>,
    unacknowledged: Cell<Option<(Appended, Level)>>,
    /// In a row.
    pub(super) faults: Cell<u32>,
}

impl<I: Io> Cursor<I> {
    pub(super) fn new(
        source: Rc<Source<I>>,
        key: PartitionKey,
        source_id: TopicId,
        partition: &Partition<I>,
    ) -> Self {
        Cursor {
            source,
            key,
            source_key: (source_id, key.partition),
            topic: partition.identity().topic.to_string(),
            leader_epoch: partition.leader_epoch(),
            is_retired: Cell::new(false),
            end: Cell::new(None),
            source_epoch: Cell::new(SourceEpoch::Unknown),
            skips_to: Cell::new(None),
            source_leader_epoch: Cell::new(-1),
            source_start: Cell::new(0),
            is_caught_up: Cell::new(false),
            current_as_of_ms: Cell::new(0),
            source_retention: Cell::new(None),
            unacknowledged: Cell::new(None),
            faults: Cell::new(0),
        }
    }

    pub(super) fn position(&self) -> i64 {
        self.skips_to.get().or(self.end.get()).unwrap_or(0)
    }

    pub(super) fn source_epoch(&self) -> i32 {
        self.source_epoch.get().number()
    }

    /// The partition, if it may take the mirror's records. The conditions are those of `acks=all`.
    fn writable(&self) -> Result<Writable<I>, Setback> {
        let partitions = &self.source.shard.partitions;
        let route = partitions
            .topic_with_id(self.key.topic)
            .ok_or(Setback::Transient)?;
        let partition = partitions
            .held_here(self.key)
            .map_err(|_| Setback::Transient)?;
        let may_append = route.config.origin == Origin::Mirror
            && !self.is_retired.get()
            && !partitions.lease.is_revoked()
            && !partitions.move_gate.is_closed_for(self.key)
            && partitions.min_isr.is_met(&route, self.key.partition)
            && partition.leader_epoch() == self.leader_epoch
            && partition.leads()
            && !partition.is_being_cut()
            && !partition.is_poisoned()
            && !partition.is_stalled();
        may_append
            .then_some((route, partition))
            .ok_or(Setback::Transient)
    }

    /// Takes the position from the log, unless it is known.
    pub(super) async fn load(&self) -> Result<(), Setback> {
        let (_, partition) = self.writable()?;
        let end = partition.log_end();
        if self.end.get() == Some(end.0) {
            return Ok(());
        }
        let source_epoch = self.epoch_before(end.0).await?;
        if source_epoch == SourceEpoch::Unknown && end.0 > 0 {
            let (mirror, topic, partition) = (&self.source.name, &self.topic, self.key.partition);
            tracing::warn!(
                mirror,
                topic,
                partition,
                offset = end.0,
                "the last copied batch is lost, so a truncation at the source cannot be detected until the next one is copied"
            );
        }
        self.end.set(Some(end.0));
        self.source_epoch.set(source_epoch);
        self.skips_to.set(None);
        self.unacknowledged.set(None);
        Ok(())
    }

    /// The source epoch of the batch that ends at `end`.
    pub(super) async fn epoch_before(&self, end: i64) -> Result<SourceEpoch, Setback> {
        let partition = self.source.shard.partitions.held_here(self.key);
        let partition = partition.map_err(|_| Setback::Transient)?;
        let stored = self.stored_epoch(end);
        if end <= partition.earliest_offset().0 {
            return Ok(stored.unwrap_or(SourceEpoch::Unknown));
        }
        let last = Offset(end - 1);
        let header = if last < partition.log_start() {
            let reader = partition
                .tiering()
                .reader(&self.source.shard.partitions.remote);
            let loaded = reader.ok_or(Setback::Transient)?.load(last, last).await;
            match loaded.map_err(|_| Setback::Transient)? {
                Some(bytes) => bytes,
                None => return Ok(stored.unwrap_or(SourceEpoch::Unknown)),
            }
        } else {
            let read = partition.read(last, 1, true, Bound::LogEnd).await;
            let read = read.map_err(|_| Setback::Transient)?;
            let bytes = read.slices.iter().flat_map(|it| it.iter().copied());
            Vec::from_iter(bytes.take(BATCH_HEADER_BYTES))
        };
        let header = BatchHeader::parse(header.first_chunk().ok_or(Setback::Transient)?);
        let rewind = self.source.shard.with_image(|image| {
            let topic = image.mirrors.topics.get(&self.key.topic)?;
            topic.rewind(self.key.partition.unsigned_abs())
        });
        // A batch from before a reversal has a producer's sequence number in that field.
        if rewind.is_some_and(|it| header.partition_leader_epoch < it.epoch.0) {
            return Ok(stored.unwrap_or(SourceEpoch::Unknown));
        }
        Ok(SourceEpoch::decode(header.base_sequence))
    }

    /// The same from the metadata.
    pub(super) fn stored_epoch(&self, end: i64) -> Option<SourceEpoch> {
        self.source.shard.with_image(|image| {
            let topic = image.mirrors.topics.get(&self.key.topic)?;
            let last = topic.last_epochs.get(&self.key.partition.unsigned_abs())?;
            (last.end == end).then(|| SourceEpoch::decode(last.source_epoch))
        })
    }

    /// The source's log start when the copy began.
    fn first_offset(&self) -> i64 {
        let stored = self.source.shard.with_image(|image| {
            let topic = image.mirrors.topics.get(&self.key.topic)?;
            topic
                .first_offsets
                .get(&self.key.partition.unsigned_abs())
                .copied()
        });
        stored.unwrap_or(0)
    }

    /// Decides about a position that the source has called out of range.
    pub(super) fn find_place(&self, source_start: i64) -> Result<(), Setback> {
        let end = self.end.get().ok_or(Setback::Transient)?;
        if source_start <= end {
            self.skips_to.set(None);
            return Err(Setback::Fault(StopReason::Truncated));
        }
        if source_start > self.first_offset()
            && self.source.with_record(|it| it.skips_expired) != Some(true)
        {
            return Err(Setback::Fault(StopReason::Expired));
        }
        if !batches::is_reachable(end, source_start) {
            return Err(Setback::Fault(StopReason::InvalidBatch));
        }
        self.skips_to.set(Some(source_start));
        Ok(())
    }

    /// The source checks the last fetched epoch on every fetch, and so reports a truncation (KIP-595).
    pub(super) fn request(&self, bytes_max: i32) -> FetchPartition {
        FetchPartition {
            partition: self.key.partition,
            current_leader_epoch: self.source_leader_epoch.get(),
            fetch_offset: self.position(),
            last_fetched_epoch: match self.skips_to.get() {
                Some(_) => SourceEpoch::Unknown.number(),
                None => self.source_epoch(),
            },
            partition_max_bytes: bytes_max,
            ..Default::default()
        }
    }

    /// The source had nothing new for this partition at that time, unless it has said so.
    pub(super) fn note_quiet_until(&self, wall_clock_ms: i64) {
        if self.is_caught_up.take() {
            self.current_as_of_ms.set(wall_clock_ms);
        }
    }

    /// Appends what the response has. It first waits for the previous appends, until `deadline`, so that followers keep up.
    pub(super) async fn take(
        &self,
        data: &PartitionData<'_>,
        deadline: Instant,
    ) -> Result<(), Setback> {
        match ErrorCode::from_i16(data.error_code) {
            Some(ErrorCode::None) if data.diverging_epoch.end_offset >= 0 => {
                let lowered = self
                    .source_epoch
                    .get()
                    .lowered(&data.diverging_epoch, self.position());
                self.source_epoch
                    .set(lowered.ok_or(Setback::Fault(StopReason::Truncated))?);
                return Ok(());
            }
            Some(ErrorCode::None) => {}
            Some(ErrorCode::OffsetOutOfRange) => return Err(Setback::OutOfRange),
            Some(ErrorCode::TopicAuthorizationFailed) => {
                return Err(Setback::Fault(StopReason::Denied));
            }
            Some(ErrorCode::CorruptMessage) => {
                return Err(Setback::Fault(StopReason::InvalidBatch));
            }
            _ => return Err(Setback::Transient),
        }
        if data.records.is_some_and(|it| !it.is_empty()) {
            self.wait_for_replicas(deadline).await?;
            self.append_all(data).await?;
        } else if let Some(start) = self.skips_to.get().filter(|it| *it == data.high_watermark) {
            // Only an empty log is known to start between two batches.
            self.skip(start, SourceEpoch::at_most(self.source_leader_epoch.get()))
                .await?;
        }
        if self.skips_to.get().is_none() {
            self.source_start
                .set(data.log_start_offset.min(self.position()));
            self.is_caught_up
                .set(self.position() >= data.last_stable_offset);
        }
        self.faults.set(0);
        Ok(())
    }

    async fn wait_for_replicas(&self, deadline: Instant) -> Result<(), Setback> {
        let (io, (_, partition)) = (&self.source.shard.io, self.writable()?);
        let Some((appended, level)) = self.unacknowledged.get() else {
            return Ok(());
        };
        let acks = partition.acks();
        let reached =
            select::until(io, deadline, acks.wait_until(&appended, level, deadline)).await;
        reached.and_then(Result::ok).ok_or(Setback::Transient)
    }

    async fn append_all(&self, data: &PartitionData<'_>) -> Result<(), Setback> {
        let gap_setback = self.setback_at_gap()?;
        let (mut walk, mut pace) = (Walk::new(data, self.position()), Pace::default());
        // The end and the source epoch of the dropped batches that have no filler yet.
        let mut dropped = None;
        let outcome = loop {
            let fetched = match walk.next() {
                Ok(Some(fetched)) => fetched,
                other => break other.map(drop).map_err(Setback::Fault),
            };
            if let Some(setback) = gap_setback.filter(|_| fetched.is_cleaned) {
                break Err(setback);
            }
            pace.steps(1 + fetched.batch.bytes.len() / 1024).await;
            let (Range { start, end }, epoch) = (fetched.offsets(), fetched.source_epoch());
            if self.skips_to.get().is_some() {
                self.skip(start, epoch).await?;
            }
            if !fetched.is_kept {
                dropped = Some((end, epoch));
                continue;
            }
            if start < dropped.map_or(self.position(), |(end, _)| end) {
                break Err(Setback::Fault(StopReason::Truncated));
            }
            if !batches::has_valid_records(&fetched.batch).await {
                break Err(Setback::Fault(StopReason::InvalidBatch));
            }
            self.fill(start, epoch).await?;
            self.append(&batches::copy_of(&fetched, self.leader_epoch))
                .await?;
            dropped = None;
        };
        if let Some((end, epoch)) = dropped {
            self.fill(end, epoch).await?;
        }
        outcome
    }

    pub(super) fn is_compacted(&self) -> bool {
        let route = self.source.shard.partitions.topic_with_id(self.key.topic);
        route.is_some_and(|it| it.config.compaction.is_some())
    }

    /// Why the copy may not pass cleaned offsets now, if it may not. The source may have removed a
    /// tombstone there, even if it no longer compacts the topic.
    fn setback_at_gap(&self) -> Result<Option<Setback>, Setback> {
        let shard = &self.source.shard;
        let (route, partition) = self.writable()?;
        let now_ms = shard.io.wall_clock_ms();
        if self.skips_to.get().is_some() || partition.log_end() <= partition.earliest_offset() {
            self.current_as_of_ms.set(now_ms);
        }
        // It counts for one response after it expires, so that the copy advances even with a
        // `delete.retention.ms` of 0.
        let told = self.source_retention.get();
        self.source_retention
            .set(told.filter(|it| now_ms < it.valid_until_ms));
        let told_ms = match told.map(|it| it.delete_retention_ms) {
            Some(Some(ms)) => ms,
            _ if route.config.compaction.is_some() => u64::MAX,
            Some(None) => return Ok(None),
            None => return Ok(Some(Setback::UnexpectedGap)),
        };
        let is_safe = shard.with_image(|image| {
            let retention_ms =
                told_ms.min(configs::delete_retention_ms(image, &route.record.configs));
            // A time far in the future came from a wrong clock, and proves nothing.
            let is_recent = |ms: i64| now_ms.abs_diff(ms) <= retention_ms;
            let stored = image.mirrors.topics.get(&self.key.topic);
            is_recent(self.current_as_of_ms.get())
                || stored.is_some_and(|it| is_recent(it.current_as_of_ms))
        });
        Ok((!is_safe).then_some(Setback::Fault(StopReason::TombstonesMissed)))
    }

    /// Fills the offsets below the source's first batch.
    async fn skip(&self, to: i64, source_epoch: SourceEpoch) -> Result<(), Setback> {
        let from = self
            .end
            .get()
            .ok_or(Setback::Transient)?
            .max(self.first_offset());
        self.fill(to, source_epoch).await?;
        if from < to {
            self.source
                .metrics()
                .skipped_offsets
                .inc_by(from.abs_diff(to));
            let (mirror, topic, partition) = (&self.source.name, &self.topic, self.key.partition);
            tracing::warn!(
                mirror,
                topic,
                partition,
                from,
                to,
                "skipped records that the source deleted before they were copied"
            );
        }
        self.skips_to.set(None);
        Ok(())
    }

    async fn fill(&self, to: i64, source_epoch: SourceEpoch) -> Result<(), Setback> {
        let Some(from) = self.end.get().filter(|it| *it < to) else {
            return Ok(());
        };
        let (_, partition) = self.writable()?;
        let copier = Copier::new(&partition, |batch: &Batch<'_>| {
            self.try_append(&partition, batch)
        });
        self.in_time(copier.fill(from..to, self.leader_epoch, source_epoch.encode()))
            .await
    }

    async fn append(&self, batch: &Batch<'_>) -> Result<(), Setback> {
        let (_, partition) = self.writable()?;
        let copier = Copier::new(&partition, |batch: &Batch<'_>| {
            self.try_append(&partition, batch)
        });
        self.in_time(copier.append(batch)).await
    }

    async fn in_time(
        &self,
        append: impl Future<Output = Result<(), Setback>>,
    ) -> Result<(), Setback> {
        let io = &self.source.shard.io;
        let appended = select::until(io, io.now().after_ms(ROOM_MS_MAX), append).await;
        appended.ok_or(Setback::Transient)?
    }

    fn try_append(&self, partition: &Partition<I>, batch: &Batch<'_>) -> Result<Attempt, Setback> {
        let (route, _) = self.writable()?;
        let appended = match partition.append_mirrored(batch) {
            Ok(appended) => appended,
            Err(AppendError::Busy) => return Ok(Attempt::NoRoom),
            Err(_) => return Err(Setback::Transient),
        };
        self.end.set(Some(appended.next_offset.0));
        self.source_epoch
            .set(SourceEpoch::decode(batch.header.base_sequence));
        let level = partition.acks().level_for(-1, &appended);
        self.unacknowledged
            .set(level.map(|level| (appended, level)));
        let bytes = batch.bytes.len() as u64;
        let records = batch.header.records_count.unsigned_abs();
        route.metrics.bytes_in.inc_by(bytes);
        route.metrics.messages_in.inc_by(records.into());
        self.source.metrics().copied_bytes.inc_by(bytes);
        Ok(Attempt::Appended)
    }
}

impl From<BatchError> for Setback {
    fn from(_: BatchError) -> Setback {
        Setback::Fault(StopReason::InvalidBatch)
    }
}
