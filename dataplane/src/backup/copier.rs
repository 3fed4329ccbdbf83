//! Brings the copies of a shard's partitions up to a cut. It always reads the local log, also to
//! merge pieces, so a copy loses what retention and compaction have removed.

use std::ops::Range;
use std::rc::Rc;

use control_api::share::PartitionId;
use control_api::tiering::RemoteLog;
use futures::{StreamExt, stream};

use super::lost::{is_lost, read_patiently};
use super::passes::COPY_MS_MAX;
use super::plan::{self, LEVEL_MAX, Merge};
use super::shared::SharedWriter;
use crate::io::objects::StoreError;
use crate::io::{Instant, Io};
use crate::log::remote::editor::ManifestEditor;
use crate::log::remote::expiry::Expiry;
use crate::log::remote::source::BatchSource;
use crate::log::remote::upload::{UploadError, upload_until};
use crate::log::{Level, Offset, ReadError};
use crate::messages::backup::catalog::{BackupNames, Entry, GENERATION_RANDOM_BITS, LogCopy};
use crate::messages::backup::{Copied, CopyRequest, CopyTask, Obstacle, Sample};
use crate::partition::Partition;
use crate::shard::Shard;
use crate::shard::calls::internal_client::key_of;
use crate::task::pace::give_way;
use crate::task::select;
use crate::tiering::job::is_sole_replica;

/// No partition is begun after this long, so that the coordinator hears of the progress.
const PASS_MS: u64 = 10_000;
/// From the start of a pass, for the records of the cut to be committed.
const COMMIT_WAIT_MS: u64 = 2_000;
/// A round may be this much later than its interval, and still find the tombstones that it needs.
const HOLD_MARGIN_MS: u64 = 60_000;
/// Each holds up to one piece in memory, or has objects in flight.
const PARTITIONS_IN_FLIGHT: usize = 4;
/// At the last level, a partition gets objects of its own for this part of the usual size.
const SMALL_BASE_DIVISOR: u64 = 64;

/// One request on one shard.
struct Pass<'a, I: Io> {
    shard: &'a Shard<I>,
    names: &'a BackupNames,
    shared: SharedWriter<'a, I>,
    sequence: u64,
    started: Instant,
    /// Merges and rewrites begin only until then, because the cut waits for them.
    upkeep_deadline: Instant,
    /// How long the cleaner keeps the tombstones that a copy has yet to read.
    hold_ms: u64,
}

/// A pass extends every copy before it rewrites any.
#[derive(Clone, Copy)]
enum Step {
    Extend,
    Rewrite,
}

/// One partition in one step of a pass.
struct Copier<'a, I: Io> {
    pass: &'a Pass<'a, I>,
    step: Step,
    partition: &'a Partition<I>,
    source: BatchSource<'a, I>,
    sample: &'a Sample,
    /// The backup has an intact copy of the offsets below this one.
    copied_end: i64,
    garbage: &'a mut Vec<String>,
}

impl From<ReadError> for Obstacle {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::OffsetOutOfRange { .. } | ReadError::NotKnownYet => Obstacle::Outdated,
            ReadError::Damaged(_) | ReadError::Io(_) => Obstacle::Read(error.to_string()),
        }
    }
}

impl From<StoreError> for Obstacle {
    fn from(error: StoreError) -> Self {
        Obstacle::Store(error.to_string())
    }
}

pub(super) async fn copy<I: Io>(shard: &Shard<I>, request: &CopyRequest) -> Vec<Copied> {
    let names = shard.with_image(|image| BackupNames::new(&image.cluster_id));
    let started = shard.io.now();
    let pass = Pass {
        shard,
        names: &names,
        shared: SharedWriter::new(&shard.partitions.remote, &names, request.sequence),
        sequence: request.sequence,
        started,
        upkeep_deadline: started.after_ms((request.interval_ms / 2).min(PASS_MS)),
        hold_ms: request.interval_ms.saturating_add(HOLD_MARGIN_MS),
    };
    let own = request.tasks.iter();
    let mut own = Vec::from_iter(own.filter_map(|task| Some((task, led(shard, &task.sample)?))));
    // New records go first.
    own.sort_by_key(|(task, _)| plan::has_reached(&task.entry, &task.sample));
    let pending = |(task, partition): &(&CopyTask, Rc<Partition<I>>)| {
        partition
            .log()
            .bytes_from(Offset(task.entry.copy.end.max(task.sample.start)))
    };
    // At full speed the uploads would delay the producers' flushes.
    let rate = own.iter().map(pending).sum::<u64>() * 2_000 / request.interval_ms.max(1);
    shard.tiering.backup.upload_rate.update(|it| it.max(rate));

    let extending = stream::iter(own).map(async |(task, partition)| {
        let copied = pass.run(Step::Extend, task, &partition, task.unchanged(None));
        (task, copied.await, partition)
    });
    let extending = extending.buffer_unordered(PARTITIONS_IN_FLIGHT);
    let extended: Vec<_> = extending.collect().await;
    let rewriting = stream::iter(extended).map(async |(task, copied, partition)| {
        let is_due = copied.obstacle.is_none()
            && (task.sample.cleaned.is_some() || copied.entry.rewrite.is_some())
            && plan::has_reached(&copied.entry, &task.sample)
            && pass.has_time_for_upkeep();
        if !is_due {
            return (task, copied);
        }
        (
            task,
            pass.run(Step::Rewrite, task, &partition, copied).await,
        )
    });
    let rewriting = rewriting.buffer_unordered(PARTITIONS_IN_FLIGHT);
    let results: Vec<_> = rewriting.collect().await;
    pass.shared.flush().await;
    let checked = results.into_iter().map(|(task, copied)| {
        let mut pieces = copied.entry.copies().flat_map(|it| &it.pieces);
        let is_lost = pieces.any(|it| pass.shared.is_lost(it));
        drop(pieces);
        match pass.shared.failure().filter(|_| is_lost) {
            Some(error) => task.unchanged(Some(error.into())),
            None => copied,
        }
    });
    checked.collect()
}

/// The partition, if this shard leads it in the epoch of the sample. Its log has only grown then.
pub(super) fn led<I: Io>(shard: &Shard<I>, sample: &Sample) -> Option<Rc<Partition<I>>> {
    let partition = shard.open_partition(key_of(sample.partition))?;
    (partition.leads() && partition.leader_epoch() == sample.leader_epoch).then_some(partition)
}

impl<I: Io> Pass<'_, I> {
    fn has_time_for_upkeep(&self) -> bool {
        self.shard.io.now() < self.upkeep_deadline
    }

    /// `copied` is the result of the partition's previous step.
    async fn run(
        &self,
        step: Step,
        task: &CopyTask,
        partition: &Partition<I>,
        mut copied: Copied,
    ) -> Copied {
        give_way().await;
        if let Some(error) = self.shared.failure() {
            copied.obstacle = Some(error.into());
            return copied;
        }
        if self.shard.io.now() >= self.started.after_ms(PASS_MS) {
            return copied;
        }
        let _pin = partition.mobility().pin();
        // A slow read could otherwise copy a value, and arrive after its tombstone has expired.
        let cleaner = partition.log().cleaner();
        cleaner.hold_tombstones(Offset(0), self.started.after_ms(COPY_MS_MAX));
        let is_sole = is_sole_replica(&self.shard.tiering, key_of(task.sample.partition));
        let mut copier = Copier {
            pass: self,
            step,
            partition,
            source: BatchSource::new(partition.log(), is_sole),
            sample: &task.sample,
            copied_end: task.entry.copy.end,
            garbage: &mut copied.garbage,
        };
        let entry = &mut copied.entry;
        let result = match step {
            Step::Extend => Box::pin(copier.run(entry, task.accepts_loss)).await,
            Step::Rewrite => Box::pin(copier.rewrite(entry)).await,
        };
        // Otherwise a short `delete.retention.ms` would make the copy begin again in every round.
        let unread = entry.copies().map(|it| it.end.max(it.cleaned)).min();
        let until = self.shard.io.now().after_ms(self.hold_ms);
        cleaner.hold_tombstones(Offset(unread.unwrap_or(0)), until);
        let gaps = &self.shard.partitions.remote.store.metrics.gaps;
        gaps.inc_by(copier.source.take_skipped_ranges());
        plan::note_cleaning(entry, &task.sample);
        if task.sample.cleaned.is_none() && plan::has_reached(entry, &task.sample) {
            // Compaction began after the cut, so a restore to the cut must not repeat it.
            let end = &mut entry.copy.superseding_end;
            *end = task.entry.copy.superseding_end.min(*end);
        }
        copied.obstacle = result.err();
        if led(self.shard, &task.sample).is_none() {
            // The next leader continues with what this one has read while it led.
            if !copied.entry.has_records() {
                return task.unchanged(Some(Obstacle::Outdated));
            }
            copied.obstacle = Some(Obstacle::Outdated);
        }
        copied
    }
}

impl<I: Io> Copier<'_, I> {
    async fn run(&mut self, entry: &mut Entry, accepts_loss: bool) -> Result<(), Obstacle> {
        let sample = self.sample;
        let io = &self.pass.shard.io;
        let committed = self
            .partition
            .log()
            .wait(Offset(sample.end), Level::Visible);
        select::until(io, self.pass.started.after_ms(COMMIT_WAIT_MS), committed).await;
        // A new leader's high watermark may be below the end of the copy.
        let end = sample.end.min(self.partition.high_watermark().0);
        let has_diverged = self.has_diverged(entry).await?;
        self.check_leads()?;
        if has_diverged {
            if !accepts_loss {
                return Err(Obstacle::Loss);
            }
            tracing::warn!(
                partition = %self.partition.identity(), end = entry.copy.end,
                "the leader lacks records that the backup has; the backup gives them up"
            );
            self.begin_again(entry);
        }
        // An incomplete copy was restored, so the records that replaced some of its own are gone.
        let is_orphaned = entry.copy.superseding_end > self.partition.log_end().0;
        if is_orphaned
            || sample.start < entry.start
            || !self.has_tombstones_for(&entry.copy, entry.copy.end)
        {
            self.begin_again(entry);
        }
        entry.start = sample.start;
        plan::drop_expired(&mut entry.copy, sample.start);
        self.copied_end = entry.copy.end;
        let extended = self.extend(&mut entry.copy, end).await;
        if entry.copy.end != self.copied_end {
            entry.commits.clear();
        }
        extended?;
        if end < sample.end {
            return Err(Obstacle::Uncommitted);
        }
        Ok(())
    }

    /// The log of a follower may be truncated, so only what a leader has read counts.
    fn check_leads(&self) -> Result<(), Obstacle> {
        let led = led(self.pass.shard, self.sample);
        led.map(drop).ok_or(Obstacle::Outdated)
    }

    /// Whether the partition lacks the last batch of the copy, unless that has expired.
    async fn has_diverged(&self, entry: &Entry) -> Result<bool, StoreError> {
        let log = self.partition.log();
        let last = Offset(entry.copy.end - 1);
        let Some(epoch) = entry.copy.last_epoch.filter(|_| entry.has_records()) else {
            return Ok(false);
        };
        if last.0 >= self.sample.end {
            return Ok(true);
        }
        if last >= log.log_start() {
            return Ok(log.epoch_at(last).is_none_or(|it| it.0 != epoch));
        }
        // Since the loss, other records may have got these offsets and moved to the remote tier.
        let tiering = self.partition.tiering();
        let remote = tiering.remote().zip(tiering.directory());
        let remote =
            remote.filter(|(it, _)| last.0 >= it.start && epoch != self.sample.leader_epoch);
        let Some((remote, directory)) = remote else {
            return Ok(false);
        };
        let tier = &self.pass.shard.partitions.remote;
        let load = || tier.load_manifest(&directory, remote.manifest.id);
        match read_patiently(&self.pass.shard.io, load).await {
            Err(error) if is_lost(&error) => Ok(true),
            loaded => Ok(loaded?.epochs.at(last).is_some_and(|it| it.0 != epoch)),
        }
    }

    fn begin_again(&self, entry: &mut Entry) {
        entry.copy = LogCopy::default();
        entry.rewrite = None;
        entry.commits.clear();
        entry.as_of = Default::default();
    }

    /// Whether the log from `from` on still has every tombstone of the values in the copy.
    fn has_tombstones_for(&self, copy: &LogCopy, from: i64) -> bool {
        let cleaner = self.partition.log().cleaner();
        let mut removed_end = cleaner.removed_tombstones_end();
        // An earlier leader may have removed some before this replica copied its log.
        if copy.begun_epoch != self.partition.leader_epoch() {
            removed_end = removed_end.max(cleaner.missed_tombstones_end());
        }
        from <= self.sample.start || removed_end.0 <= from.max(copy.cleaned)
    }

    fn superseding_end(&self) -> i64 {
        let cleaner = self.partition.log().cleaner();
        cleaner.superseding_end(Offset(self.sample.end)).0
    }

    /// Whether batches that the copy has may be read again now without spoiling the cut.
    fn may_read_again(&self, copy: &LogCopy, from: i64) -> bool {
        let log = self.partition.log();
        log.log_start().0 <= from
            && self.superseding_end() <= from.max(self.sample.stable_end)
            && self.has_tombstones_for(copy, from)
            && !self.has_only_copy_after(from)
            && copy.only_copy_end <= from
    }

    /// Whether the backup has batches from this offset on that are corrupt in the log.
    fn has_only_copy_after(&self, from: i64) -> bool {
        let ranges = self.partition.log().corruption().corrupt_ranges();
        let overlaps = |it: &Range<Offset>| it.start.0.max(from) < it.end.0.min(self.copied_end);
        ranges.iter().any(overlaps)
    }

    fn bytes_between(&self, from: i64, to: i64) -> u64 {
        let log = self.partition.log();
        log.bytes_from(Offset(from))
            .saturating_sub(log.bytes_from(Offset(to)))
    }

    /// Less than this goes into a shared object.
    fn piece_bytes_max(&self) -> u64 {
        self.pass.shard.partitions.remote.sizes().object_bytes as u64 / 2
    }

    /// Adds the batches up to `end`, or the first of them.
    async fn extend(&mut self, copy: &mut LogCopy, end: i64) -> Result<(), Obstacle> {
        let start = self.sample.start;
        if copy.end <= start {
            *copy = LogCopy {
                end: start,
                cleaned: self.partition.log().cleaner().cleaned().0,
                begun_ms: self.pass.shard.io.wall_clock_ms(),
                begun_epoch: self.partition.leader_epoch(),
                ..LogCopy::default()
            };
        }
        let end = end.max(copy.end);
        let result = self.extend_with_upkeep(copy, end).await;
        // Batches that cannot be read again must not hold back the new ones.
        let is_refused = matches!(result, Err(Obstacle::Outdated | Obstacle::Read(_)));
        if !is_refused || copy.pieces.is_empty() || copy.end >= end {
            return result;
        }
        self.source.take_gaps();
        self.add_piece(copy, Merge::none(copy), end).await
    }

    /// The largest merge that is due, and whose batches may be read again.
    fn due_merge(&self, copy: &LogCopy, end: i64) -> Option<Merge> {
        let is_mergeable = |index: usize| {
            let from = plan::start_of_piece(copy, index, self.sample.start);
            self.may_read_again(copy, from)
                && self.bytes_between(from, end) < self.piece_bytes_max()
        };
        plan::due_merge(copy, self.pass.sequence, 0).filter(|_| self.pass.has_time_for_upkeep())?;
        let candidates = (0..copy.pieces.len()).filter(|it| is_mergeable(*it));
        let mut merges = candidates.filter_map(|it| plan::due_merge(copy, self.pass.sequence, it));
        merges.find(|it| is_mergeable(it.first))
    }

    async fn extend_with_upkeep(&mut self, copy: &mut LogCopy, end: i64) -> Result<(), Obstacle> {
        let start = self.sample.start;
        let merge = self.due_merge(copy, end);
        let base_end = plan::start_of_piece(copy, 0, start);
        let base_bytes_min = match &merge {
            Some(it) if it.level == LEVEL_MAX => self.piece_bytes_max() / SMALL_BASE_DIVISOR,
            _ => self.piece_bytes_max(),
        };
        let is_busy = self.bytes_between(copy.end, end) >= self.piece_bytes_max();
        let extends_base = self.bytes_between(base_end, end) >= base_bytes_min
            && (copy.pieces.is_empty()
                || (is_busy || self.pass.has_time_for_upkeep())
                    && self.may_read_again(copy, base_end));
        if extends_base {
            return self.extend_base(copy, base_end..end).await;
        }
        let merge = merge.unwrap_or(Merge::none(copy));
        self.add_piece(copy, merge, end).await?;
        if plan::has_expired_objects(copy, start) && self.pass.has_time_for_upkeep() {
            let base_end = plan::start_of_piece(copy, 0, start);
            self.extend_base(copy, base_end..base_end).await?;
        }
        Ok(())
    }

    async fn add_piece(&self, copy: &mut LogCopy, merge: Merge, end: i64) -> Result<(), Obstacle> {
        let from = plan::start_of_piece(copy, merge.first, self.sample.start);
        if from >= end {
            return Ok(());
        }
        let mut batches = Vec::new();
        let mut next = Offset(from);
        let bytes_max = self.piece_bytes_max() as usize;
        let step_bytes = self.pass.shard.partitions.remote.sizes().block_bytes;
        while next.0 < end && batches.len() < bytes_max {
            next = (self
                .source
                .read_into(next..Offset(end), step_bytes, &mut batches))
            .await?;
            give_way().await;
        }
        self.note_read(copy, from..next.0, &self.source.take_gaps())?;
        let piece = self.pass.shared.add(batches, next.0, merge.level).await;
        let replaced = copy.pieces[merge.first..].partition_point(|it| it.end <= piece.end);
        (copy.pieces).splice(merge.first..merge.first + replaced, [piece]);
        Ok(())
    }

    /// Uploads objects of the partition's own, and removes those that have expired.
    async fn extend_base(
        &mut self,
        copy: &mut LogCopy,
        offsets: Range<i64>,
    ) -> Result<(), Obstacle> {
        let tier = &self.pass.shard.partitions.remote;
        let start = self.sample.start;
        let mut base = copy
            .base
            .unwrap_or_else(|| self.new_base(self.sample.partition));
        base.start = start;
        let directory = self.pass.names.base(&base, self.sample.partition.1);
        let open = async || {
            let mut editor = ManifestEditor::open(tier, &directory, &base).await?;
            let mut expiry = Expiry::new(&base, 0, (None, None), 0);
            editor.expire(&mut expiry).await.map(|_| editor)
        };
        let mut editor = match read_patiently(&self.pass.shard.io, open).await {
            Err(error) if is_lost(&error) => {
                tracing::error!(partition = %self.partition.identity(), %error, "a manifest of the backup is lost; copying the log again");
                *copy = LogCopy::default();
                return Err(Obstacle::Outdated);
            }
            opened => opened?,
        };
        let deadline = match self.step {
            Step::Extend => Instant(u64::MAX),
            Step::Rewrite => self.pass.upkeep_deadline,
        };
        let range = Offset(offsets.start)..Offset(offsets.end);
        let epochs = self.partition.log().epochs();
        let mut failure = None;
        let mut gaps = Vec::new();
        // It replaces the copy once the manifest is stored.
        let mut extended = copy.clone();
        let mut objects = Box::pin(upload_until(
            tier,
            &self.source,
            &directory,
            editor.sequence(),
            range,
            deadline,
        ));
        while failure.is_none()
            && let Some(object) = objects.next().await
        {
            match object {
                Ok(object) => {
                    gaps.extend(self.source.take_gaps());
                    let read = offsets.start..object.end().0;
                    failure = self.note_read(&mut extended, read, &gaps).err();
                    if failure.is_none() {
                        editor.append(object, &epochs);
                    }
                }
                Err(UploadError::Read(error)) => failure = Some(error.into()),
                Err(UploadError::Store(error)) => failure = Some(error.into()),
            }
        }
        // Its unfinished reads may be queued for the log's lock, and would block those behind them.
        drop(objects);
        copy.only_copy_end = extended.only_copy_end;
        let end = editor.end().0;
        if let Some(obstacle) = failure.take_if(|_| end <= offsets.start) {
            return Err(obstacle);
        }
        let stored = editor.store().await?;
        *copy = extended;
        base.manifest = stored.summary;
        copy.base = Some(base);
        copy.pieces.retain(|it| it.end > end);
        self.garbage.extend(stored.garbage);
        failure.map_or(Ok(()), Err)
    }

    fn new_base(&self, (origin, _): PartitionId) -> RemoteLog {
        let random = self.pass.shard.io.random_u64() >> (u64::BITS - GENERATION_RANDOM_BITS);
        RemoteLog {
            generation: self.pass.sequence << GENERATION_RANDOM_BITS | random,
            origin,
            ..RemoteLog::default()
        }
    }

    /// Accounts for batches that join the copy. Meanwhile the cleaner may have run, or the read may
    /// have found corruption.
    fn note_read(
        &self,
        copy: &mut LogCopy,
        offsets: Range<i64>,
        gaps: &[Range<i64>],
    ) -> Result<(), Obstacle> {
        self.check_leads()?;
        let log = self.partition.log();
        self.check_for_new_gaps(copy, offsets.start, gaps)?;
        if !self.has_tombstones_for(copy, offsets.start) || self.has_only_copy_after(offsets.start)
        {
            return Err(Obstacle::Outdated);
        }
        if offsets.end > copy.end {
            let epoch = log.epoch_at(Offset(offsets.end - 1));
            copy.last_epoch = Some(epoch.ok_or(Obstacle::Outdated)?.0);
            copy.end = offsets.end;
        }
        let superseding_end = self.superseding_end();
        if offsets.start < superseding_end {
            copy.superseding_end = copy.superseding_end.max(superseding_end);
        }
        let copied_gaps = gaps.iter().filter(|it| it.start < offsets.end);
        copy.gaps_end = copied_gaps.fold(copy.gaps_end, |end, it| end.max(it.end));
        Ok(())
    }

    /// Recovery replaces damaged batches of a sole replica with a gap. If the copy has them, a read
    /// from `from` on must not replace its pieces.
    fn check_for_new_gaps(
        &self,
        copy: &mut LogCopy,
        from: i64,
        gaps: &[Range<i64>],
    ) -> Result<(), Obstacle> {
        let is_new = |it: &&Range<i64>| it.start.max(from) < copy.end && it.end > copy.gaps_end;
        let Some(gap) = gaps.iter().rfind(is_new) else {
            return Ok(());
        };
        tracing::warn!(
            partition = %self.partition.identity(), from = gap.start, to = gap.end,
            "the log has a gap where the backup has records; the backup keeps them"
        );
        copy.only_copy_end = gap.end.min(copy.end);
        Err(Obstacle::Outdated)
    }

    /// Takes one step in copying a compacted log again.
    async fn rewrite(&mut self, entry: &mut Entry) -> Result<(), Obstacle> {
        self.check_leads()?;
        let sample = self.sample;
        if self.has_only_copy_after(sample.start) {
            entry.rewrite = None;
            return Ok(());
        }
        let now_ms = self.pass.shard.io.wall_clock_ms();
        let is_due = plan::is_rewrite_due(&entry.copy, sample, now_ms);
        let known = entry.rewrite.take();
        let known = known.filter(|it| self.has_tombstones_for(it, it.end));
        let Some(mut copy) = known.or_else(|| is_due.then(LogCopy::default)) else {
            return Ok(());
        };
        plan::drop_expired(&mut copy, sample.start);
        let extended = self.extend(&mut copy, sample.end).await;
        match copy.end == sample.end && copy.superseding_end <= sample.stable_end {
            true => entry.copy = copy,
            false => entry.rewrite = Some(copy),
        }
        extended
    }
}
