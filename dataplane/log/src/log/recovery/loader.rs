//! Checks a partition's segments and finds out where its log ends.
//!
//! Behind the checkpoint's recovery point everything was flushed: segments are taken as the checkpoint lists them, or their headers
//! are walked where no index covers them. Past it each batch is checked: a plausible header, an offset that is due, a leader epoch
//! that does not fall, and the CRC. The first that fails ends the log: the file is cut there, physically, so that nothing behind it
//! can come back, and later segments are set aside by renaming (Kafka deletes them). A few zeros at the file's end stay for the next
//! batches: to make them anew for a thousand logs keeps the disk busy for a second. Without a usable checkpoint everything is checked
//! from the first segment on, so no good batch is lost.
//!
//! A log that ends below its checkpoint, lacks a segment, or has a valid batch behind an invalid one has lost records. That is marked
//! before any file is changed (`loss.rs`), and the bytes that are cut off are saved. A sole replica continues after the gap (`gaps.rs`),
//! and another one steps over a corrupt range where it can (`skipped.rs`).
//!
//! The checkpoint also says where the log starts. Files of what ends below may still be there, any of them, because a disk forgets
//! names in whatever order it likes: they are removed before anything is concluded from a gap.

use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::marker::{self, TransactionMarker};
use wire::{BatchHeader, TimestampType};

use crate::io::{BLOCK_BYTES, Io, OpenMode};
use crate::log::epochs::Epochs;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::cleaner_state::CleanerState;
use crate::log::format::index::Index;
use crate::log::format::interim::InterimCheckpoint;
use crate::log::format::start_marker;
use crate::log::limits::{KEPT_ZEROS_MAX, TERMINATOR_BYTES};
use crate::log::producers::{Noted, Producers};
use crate::log::recovery::cleaned;
use crate::log::recovery::directory::SegmentFiles;
use crate::log::recovery::gaps::Gaps;
use crate::log::recovery::loss::{self, Loss};
use crate::log::recovery::recovered::{Checkpointed, Recovered};
use crate::log::recovery::skipped::{SealedEnd, Skipped};
use crate::log::recovery::synced::SyncedSegment;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::{Segment, segment_path};
use crate::log::types::{LogConfig, Offset, block_floor, is_shortage};

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// `None` if a gap was bridged, which changes the files.
pub(super) async fn recover_segments<I: Io>(
    gaps: &Gaps<'_, I>,
    interim: Option<&InterimCheckpoint>,
    synced: Option<&SyncedSegment>,
    names: &[String],
    loss: Option<Loss>,
) -> io::Result<Option<Recovered<I>>> {
    let (io, directory, config) = (gaps.io, gaps.directory, gaps.config);
    let (checkpoint, rewrites) = (gaps.checkpoint, gaps.rewrites.get());
    let files = SegmentFiles::of(names);
    files.remove_superseded(io, directory).await?;
    let bases = files.bases();
    let log_start = checkpoint.map(|known| known.log_start);
    let log_start = log_start.or_else(|| start_marker::offsets(names).max());
    let log_start = log_start.unwrap_or_default();
    let flushed = checkpoint.map_or(log_start, |it| it.recovery.offset);
    let attempt = |from| Recovery {
        interim: interim.filter(|_| Option::is_some(&from)),
        synced,
        loss,
        names,
        flushed,
        skipped: Skipped {
            flushed: flushed.max(config.flushed_before),
            log_start,
            stored_epochs: checkpoint.map(|it| &it.epochs),
            ..Skipped::default()
        },
        ..Recovery::new(io, directory, &files, config, log_start, from)
    };
    if checkpoint.is_some() {
        let recovered = attempt(checkpoint).run(&bases, gaps).await?;
        if recovered.is_some() || gaps.rewrites.get() > rewrites {
            return Ok(recovered);
        }
        // Retention may have deleted the segment of the recovery point.
        if checkpoint.is_some_and(|it| it.recovery.offset > log_start) {
            let directory = directory.display();
            tracing::warn!(%directory, "the segments end before the checkpoint; recovering all segments");
        }
    }
    let mut rescan = attempt(None);
    if let Some(known) = checkpoint.or(gaps.checkpoint_copy) {
        rescan.producers = known.producers_before(&bases, config.is_tiered);
    }
    let Some(mut recovered) = rescan.run(&bases, gaps).await? else {
        assert!(gaps.rewrites.get() > rewrites, "only a gap ends a rescan");
        return Ok(None);
    };
    // The corruption lay among deleted records, whose producers only the checkpoint knows.
    let is_all_deleted = |it: &&Checkpoint| {
        (it.recovery.offset, log_start) == (recovered.log_end, recovered.log_end)
    };
    if let Some(known) = checkpoint.filter(is_all_deleted) {
        recovered.producers = known.producers.clone();
    }
    recovered.high_watermark = checkpoint
        .map_or(recovered.log_start, |known| known.high_watermark)
        .clamp(recovered.log_start, recovered.log_end);
    Ok(Some(recovered))
}

/// One attempt, with a checkpoint or without.
struct Recovery<'a, I: Io> {
    io: &'a I,
    directory: &'a Path,
    config: LogConfig,
    /// What is known of it: everything before was deleted.
    log_start: Offset,
    /// The log was once flushed up to here.
    flushed: Offset,
    loss: Option<Loss>,
    /// The files of the directory.
    names: &'a [String],
    files: &'a SegmentFiles,
    /// A valid batch lies behind the point where the log ends.
    has_stranded_batch: bool,
    skipped: Skipped<'a>,
    checkpoint: Option<&'a Checkpoint>,
    /// If the checkpoint comes from there.
    interim: Option<&'a InterimCheckpoint>,
    synced: Option<&'a SyncedSegment>,
    segments: VecDeque<Rc<Segment<I>>>,
    epochs: Epochs,
    producers: Producers,
    partial: Vec<u8>,
    /// What is to be done to the files once the attempt has succeeded.
    cuts: Vec<Cut<I>>,
    /// Segments that end below the log start.
    deleted: Vec<Offset>,
    reached_checkpoint: bool,
    bytes_since_checkpoint: u64,
}

struct Cut<I: Io> {
    segment: Rc<Segment<I>>,
    file_bytes: u64,
    /// At its end, that may stay.
    zeros: u64,
    /// It has batches that may not be flushed: no checkpoint covers them, and the replay did not sync them.
    grown: bool,
    /// Its index file describes batches that are gone, and would be believed once the segment has regrown.
    has_stale_index: bool,
}

impl<'a, I: Io> Recovery<'a, I> {
    fn new(
        io: &'a I,
        directory: &'a Path,
        files: &'a SegmentFiles,
        config: LogConfig,
        log_start: Offset,
        checkpoint: Option<&'a Checkpoint>,
    ) -> Self {
        Recovery {
            io,
            directory,
            config,
            log_start,
            flushed: log_start,
            loss: None,
            names: &[],
            files,
            has_stranded_batch: false,
            skipped: Skipped::default(),
            checkpoint,
            interim: None,
            synced: None,
            segments: VecDeque::new(),
            epochs: checkpoint
                .map(Checkpoint::epochs_of_records)
                .unwrap_or_default(),
            producers: checkpoint
                .map(|known| known.producers.clone())
                .unwrap_or_default(),
            partial: Vec::new(),
            cuts: Vec::new(),
            deleted: Vec::new(),
            reached_checkpoint: false,
            bytes_since_checkpoint: 0,
        }
    }

    /// `None` when the files contradict the checkpoint, or a gap was bridged. Changes no file before it is sure.
    async fn run(
        mut self,
        bases: &[Offset],
        gaps: &Gaps<'_, I>,
    ) -> io::Result<Option<Recovered<I>>> {
        // The one that may hold the log start; those before it end there at the latest.
        let first = bases.partition_point(|base| *base <= self.log_start);
        let mut taken = first.saturating_sub(1);
        self.deleted.extend(&bases[..taken]);
        for base in &bases[taken..] {
            if !self.follows(*base) {
                break;
            }
            if let Some(name) = self.files.cleaned(*base) {
                if !self.take_cleaned(name).await? {
                    if !gaps.may_bridge() {
                        break;
                    }
                    // With a checkpoint, the attempt without one decides whether the file is damaged.
                    if self.checkpoint.is_none() {
                        Box::pin(gaps.demote(name, self.files)).await?;
                    }
                    return Ok(None);
                }
            } else if !self.take_listed(*base).await? && !self.scan(*base).await? {
                return Ok(None);
            }
            taken += 1;
            self.drop_deleted();
        }
        // A log without records may have no file at all.
        let empty = self
            .checkpoint
            .is_some_and(|known| known.recovery.position == 0);
        if self.checkpoint.is_some()
            && !self.reached_checkpoint
            && !(empty && self.reaches_empty_active())
        {
            return Ok(None);
        }
        let transactions = &self.producers.transactions;
        let epoch = self.epochs.latest().unwrap_or_default();
        if let Some(last) = self.segments.back()
            && Box::pin(gaps.bridge(last, epoch, self.files, transactions)).await?
        {
            return Ok(None);
        }
        self.note_loss(taken < bases.len()).await?;
        let (io, directory, files) = (self.io, self.directory, self.files);
        files.set_aside(io, directory, &bases[taken..]).await?;
        files.remove_deleted(io, directory, &self.deleted).await?;
        self.cut().await?;
        self.finish().await.map(Some)
    }

    /// Marks what is missing, and saves the bytes that are about to be cut off.
    async fn note_loss(&mut self, has_stranded_segment: bool) -> io::Result<()> {
        let (first, last) = (self.segments.front(), self.segments.back());
        let log_end = last.map_or(self.log_start, |last| last.next.get());
        let flushed = self.flushed.max(self.config.flushed_before);
        let lacks_suffix = has_stranded_segment || self.has_stranded_batch || log_end < flushed;
        let lacks_prefix = first.is_some_and(|it| {
            it.base > self.log_start && !self.names.contains(&start_marker::name(it.base))
        });
        let found = match (lacks_prefix, lacks_suffix) {
            (true, _) => Loss::Prefix,
            (false, true) => Loss::Suffix,
            (false, false) => return Ok(()),
        };
        self.loss = self.loss.max(Some(found));
        found.mark(self.io, self.directory).await?;
        match self
            .cuts
            .last()
            .filter(|cut| lacks_suffix && cut.zeros == 0)
        {
            Some(cut) => {
                loss::quarantine(
                    self.io,
                    cut.segment.path(),
                    cut.segment.bytes.get()..u64::MAX,
                )
                .await
            }
            None => Ok(()),
        }
    }

    /// Whether a segment is the next one behind those that were found.
    fn follows(&self, base: Offset) -> bool {
        (self.segments.back()).is_none_or(|previous| previous.next.get() == base)
    }

    /// The segment that was found last may end below the log start too.
    fn drop_deleted(&mut self) {
        let log_start = self.log_start;
        let ends_below =
            |last: &&Rc<Segment<I>>| last.base < log_start && last.next.get() <= log_start;
        if let Some(last) = self.segments.back().filter(ends_below).cloned() {
            self.deleted.push(last.base);
            self.segments.pop_back();
            self.cuts.retain(|cut| !Rc::ptr_eq(&cut.segment, &last));
        }
    }

    /// Takes a file that the cleaner wrote; false if it is incomplete.
    async fn take_cleaned(&mut self, name: CleanedName) -> io::Result<bool> {
        let (io, directory) = (self.io, self.directory);
        let covering = (self.checkpoint).filter(|known| known.recovery.segment >= name.next);
        // A truncation that empties the log first moves the recovery point to its start.
        let is_recovery_point = |known: &Checkpoint| known.recovery.offset == name.base;
        self.reached_checkpoint |= self.checkpoint.is_some_and(is_recovery_point);
        let before = (covering.is_none()).then(|| (self.epochs.clone(), self.producers.clone()));
        let accept = |header: &BatchHeader, marker| {
            self.is_ours(header)
                .then(|| self.note(header, marker))
                .is_some()
        };
        let Some(segment) = cleaned::open(io, directory, name, covering, accept).await? else {
            if let Some(before) = before {
                (self.epochs, self.producers) = before;
            }
            return Ok(false);
        };
        self.segments.push_back(Rc::new(segment));
        Ok(true)
    }

    /// Takes a closed segment as the checkpoint lists it, if its file is as long as it says.
    async fn take_listed(&mut self, base: Offset) -> io::Result<bool> {
        let Some(checkpoint) = self.checkpoint else {
            return Ok(false);
        };
        let Ok(index) = checkpoint
            .segments
            .binary_search_by_key(&base, |listed| listed.base)
        else {
            return Ok(false);
        };
        let listed = &checkpoint.segments[index];
        let scanner = Scanner::open(self.io, &segment_path(self.directory, base)).await?;
        if base >= checkpoint.recovery.segment || scanner.file_bytes() != listed.bytes {
            return Ok(false);
        }
        self.segments
            .push_back(Rc::new(Segment::closed(self.directory, listed)));
        Ok(true)
    }

    /// Walks a segment to its end. `false` when it contradicts the checkpoint.
    async fn scan(&mut self, base: Offset) -> io::Result<bool> {
        let path = segment_path(self.directory, base);
        let mut scanner = Scanner::open(self.io, &path).await?;
        let checked_from = self.checked_from(base);
        // A bridged gap starts with a filler or an abort marker, and the checkpoint describes the transactions that were there before.
        if checked_from == u64::MAX
            && self.config.is_sole_replica
            && self
                .checkpoint
                .is_some_and(|it| !it.producers.transactions.is_empty())
            && let Some(first) = scanner.header(0, base..=base).await?
            && (first.records_count == 0 || first.attributes.is_control())
        {
            return Ok(false);
        }
        let stored = match self.names.iter().any(|name| name.ends_with(".index")) {
            true => {
                let segment = Segment::<I>::new(self.directory, base);
                segment.load_index(self.io, u64::MAX).await?
            }
            false => None,
        };
        let sealed = stored
            .as_ref()
            .and_then(|it| SealedEnd::of(it, scanner.file_bytes(), self.files));
        let indexed_bytes = stored.as_ref().map_or(0, Index::covered_bytes);
        let stored = stored.filter(|_| indexed_bytes <= checked_from.min(scanner.file_bytes()));
        let stored_bytes = stored.as_ref().map_or(0, Index::covered_bytes);
        let stored = stored.unwrap_or_else(|| Index::new(base));
        let interim = self
            .interim
            .filter(|_| checked_from <= scanner.file_bytes());
        let mut index = (interim.and_then(|it| it.complete_index(&stored))).unwrap_or(stored);
        let interval = self.config.index_interval_bytes;
        loop {
            let position = index.covered_bytes();
            if let Some(checkpoint) = self
                .checkpoint
                .filter(|known| known.recovery.segment == base)
                && position >= checked_from
                && !self.reached_checkpoint
            {
                if position != checked_from || index.next_offset() != checkpoint.recovery.offset {
                    return Ok(false);
                }
                self.reached_checkpoint = true;
            }
            let due = index.next_offset()..=index.next_offset();
            let Some(header) = scanner.header(position, due).await? else {
                if position >= checked_from && self.skip(&mut scanner, &mut index, sealed).await? {
                    continue;
                }
                break;
            };
            if position >= checked_from {
                if !self.is_ours(&header)
                    || !(scanner.is_whole(position, &header).await?
                        || self.is_rotten(&mut scanner, position, &header).await?)
                    || self
                        .has_corrupt_epoch(&mut scanner, position, &header)
                        .await?
                {
                    if self.skip(&mut scanner, &mut index, sealed).await? {
                        continue;
                    }
                    break;
                }
                self.note(&header, scanner.marker(position, &header).await?);
            }
            let Ok(bytes) = header.batch_bytes() else {
                break;
            };
            let next_offset = Offset(header.last_offset() + 1);
            index.append(
                Offset(header.base_offset),
                next_offset,
                bytes,
                header.max_timestamp,
                interval,
            );
        }
        let end = index.covered_bytes();
        if checked_from < u64::MAX && end < checked_from {
            return Ok(false);
        }
        let synced = self.synced.filter(|it| it.base == base);
        let stranded = scanner.batch_behind(end, index.next_offset()).await?;
        // A journaled batch is often durable before an earlier one that bypassed the journal.
        let may_follow_tear =
            |position| synced.is_some_and(|it| it.after_tears.contains(&position));
        self.has_stranded_batch |= stranded.is_some_and(|position| !may_follow_tear(position));
        scanner.stop_reading_ahead();
        self.partial = scanner
            .bytes(block_floor(end), (end - block_floor(end)) as usize)
            .await?
            .map_or_else(Vec::new, |bytes| bytes.to_vec());
        let zeros = self.zeros_to_keep(&mut scanner, base, end).await?;
        let first_timestamp = scanner
            .header(0, base..=base)
            .await?
            .filter(|_| end > 0)
            .map(|header| header.max_timestamp);
        let segment = Rc::new(Segment::scanned(self.directory, index, first_timestamp));
        segment.index_stored_bytes.set(stored_bytes);
        let grown = end > checked_from && synced.is_none();
        self.bytes_since_checkpoint += end.saturating_sub(checked_from);
        self.cuts.push(Cut {
            segment: Rc::clone(&segment),
            file_bytes: scanner.file_bytes(),
            zeros,
            grown,
            has_stale_index: indexed_bytes > end,
        });
        self.segments.push_back(segment);
        Ok(true)
    }

    /// Steps over the corrupt bytes at the end of `index`, if that is safe. Returns whether it did.
    async fn skip(
        &mut self,
        scanner: &mut Scanner<I>,
        index: &mut Index,
        sealed: Option<SealedEnd>,
    ) -> io::Result<bool> {
        let (epochs, transactions) = (&mut self.epochs, &self.producers.transactions);
        (self
            .skipped
            .step_over(scanner, index, sealed, &self.config, epochs, transactions))
        .await
    }

    /// The position of a segment from which on batches are checked.
    fn checked_from(&self, base: Offset) -> u64 {
        match self.checkpoint.map(|known| known.recovery) {
            Some(recovery) if base < recovery.segment => u64::MAX,
            Some(recovery) if base == recovery.segment => recovery.position,
            _ => 0,
        }
    }

    fn is_ours(&self, header: &BatchHeader) -> bool {
        let epoch = LeaderEpoch(header.partition_leader_epoch);
        self.epochs.latest().is_none_or(|latest| epoch >= latest)
    }

    /// Whether a batch that fails its CRC check was once flushed, and the log goes on behind it. It then stays, so that the intact
    /// batches behind it do too; reads report it as corrupt, and it is repaired in place.
    async fn is_rotten(
        &self,
        scanner: &mut Scanner<I>,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<bool> {
        let next = Offset(header.last_offset() + 1);
        let (Ok(bytes), true) = (header.batch_bytes(), next <= self.config.flushed_before) else {
            return Ok(false);
        };
        // It may be a marker, without which an aborted transaction would end with its producer's next commit.
        let may_be_marker =
            bytes == marker::BATCH_BYTES && !self.producers.transactions.open().is_empty();
        if may_be_marker || !self.producers.confirms(header) {
            return Ok(false);
        }
        let end = position + bytes as u64;
        if end == scanner.file_bytes() {
            return Ok(self.files.has(next));
        }
        Ok(scanner.header(end, next..=next).await?.is_some())
    }

    /// No CRC covers a leader epoch. A batch that raises it is corrupt if the next one carries on with an earlier epoch.
    async fn has_corrupt_epoch(
        &self,
        scanner: &mut Scanner<I>,
        position: u64,
        header: &BatchHeader,
    ) -> io::Result<bool> {
        let epoch = header.partition_leader_epoch;
        let (Ok(bytes), false) = (
            header.batch_bytes(),
            self.epochs.latest() == Some(LeaderEpoch(epoch)),
        ) else {
            return Ok(false);
        };
        let (position, due) = (position + bytes as u64, Offset(header.last_offset() + 1));
        match scanner.header(position, due..=due).await? {
            Some(next) if next.partition_leader_epoch < epoch && self.is_ours(&next) => {
                scanner.is_whole(position, &next).await
            }
            Some(_) | None => Ok(false),
        }
    }

    fn note(&mut self, header: &BatchHeader, marker: Option<TransactionMarker>) {
        self.epochs.begin(
            LeaderEpoch(header.partition_leader_epoch),
            Offset(header.base_offset),
        );
        let noted = Noted {
            offset: Offset(header.base_offset),
            marker,
            log_append_time_ms: match header.attributes.timestamp_type() {
                TimestampType::CreateTime => -1,
                TimestampType::LogAppendTime => header.max_timestamp,
            },
            // The cluster may not have told its time yet, and the host's may be far behind.
            active_ms: self.io.clock().latest_ms.max(header.max_timestamp),
            is_compacted: self.config.compaction.is_some(),
        };
        self.producers.note(header, noted);
    }

    /// After a crash zeros follow the last batch; anything else was a write that did not complete. How many of them can stay, as all that
    /// there is was looked at: a recycled file has more behind them. None in a file without batches, whose name may not last yet.
    async fn zeros_to_keep(
        &self,
        scanner: &mut Scanner<I>,
        base: Offset,
        end: u64,
    ) -> io::Result<u64> {
        let left = scanner.file_bytes() - end;
        let may_stay = left <= KEPT_ZEROS_MAX && end > 0;
        let looked_at = if may_stay {
            left
        } else {
            left.min(TERMINATOR_BYTES as u64)
        };
        let next = scanner.bytes(end, looked_at as usize).await?;
        let next = next.unwrap_or_default();
        let are_zeros = |bytes: &[u8]| bytes.chunks(BLOCK_BYTES).all(|it| ZEROS.starts_with(it));
        if !are_zeros(&next[..next.len().min(TERMINATOR_BYTES)]) {
            let directory = self.directory.display();
            tracing::warn!(%directory, segment = %base, position = end, "the log ends in an incomplete or corrupt batch; truncating it");
        }
        Ok(if may_stay && are_zeros(&next) {
            left
        } else {
            0
        })
    }

    /// Where a scanned file ends from now on. Nothing is written any more to one that others follow.
    fn end_of_file(&self, cut: &Cut<I>) -> u64 {
        let last = self.segments.back();
        let goes_on = last.is_some_and(|last| Rc::ptr_eq(last, &cut.segment));
        cut.segment.bytes.get() + if goes_on { cut.zeros } else { 0 }
    }

    /// An active segment whose first write never began has no file.
    fn reaches_empty_active(&self) -> bool {
        let end = self.segments.back().map(|last| last.next.get());
        self.checkpoint
            .is_some_and(|known| end.is_none_or(|end| end == known.recovery.offset))
    }

    /// Ends each scanned file where it has to end. Afterwards all that was found is flushed.
    async fn cut(&self) -> io::Result<()> {
        for cut in &self.cuts {
            if cut.has_stale_index {
                cut.segment.remove_index(self.io).await?;
                self.io.sync_directory(self.directory).await?;
            }
            let end = self.end_of_file(cut);
            if cut.file_bytes == end && !cut.grown {
                continue;
            }
            let file = self.io.open(cut.segment.path(), OpenMode::Direct).await?;
            if cut.file_bytes != end {
                self.io.truncate(&file, end).await?;
            }
            self.io.sync(&file).await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> io::Result<Recovered<I>> {
        let first = self.segments.front().map(|first| first.base);
        let log_start = self.log_start.max(first.unwrap_or_default());
        self.seal_closed().await?;
        let mut cuts = self.cuts.iter();
        let as_left = cuts.all(|cut| cut.file_bytes == self.end_of_file(cut));
        self.begin_active(log_start);
        let active = Rc::clone(
            self.segments
                .back()
                .expect("the active segment was just created"),
        );
        let mut cuts = self.cuts.iter();
        let found = cuts.find(|cut| Rc::ptr_eq(&cut.segment, &active));
        let file_bytes = found.map_or(0, |cut| self.end_of_file(cut));
        let log_end = active.next.get();
        self.epochs.truncate(log_end);
        self.epochs.forget_before(log_start);
        let clean = self
            .checkpoint
            .is_some_and(|known| known.clean && known.recovery.offset == log_end);
        Ok(Recovered {
            clean: clean && as_left,
            loss: self.loss,
            lacks_producers: false,
            pending_compaction: None,
            skipped: self.skipped.ranges,
            unreliable_from: self.skipped.unreliable_from,
            log_start,
            log_end,
            high_watermark: self
                .checkpoint
                .map_or(log_start, |known| known.high_watermark)
                .clamp(log_start, log_end),
            segments: self.segments,
            active: Rc::new(ActiveSegment::of(active, file_bytes)),
            epochs: self.epochs,
            checkpoint_epoch: self.checkpoint.and_then(|known| known.epochs.latest()),
            producers: self.producers,
            arrivals: (self.checkpoint)
                .map(|known| (known.arrivals.clone(), known.recovery.offset))
                .unwrap_or_default(),
            cleaner: CleanerState::default(),
            partial: self.partial,
            used_checkpoint: self.checkpoint.is_some(),
            checkpointed: Checkpointed::NONE,
            bytes_since_checkpoint: self.bytes_since_checkpoint,
        })
    }

    /// Scanned segments that others follow are as good as sealed; only their indexes are missing.
    async fn seal_closed(&self) -> io::Result<()> {
        let closed = self.segments.len().saturating_sub(1);
        for segment in self
            .segments
            .iter()
            .take(closed)
            .filter(|segment| !segment.sealed.get())
        {
            match segment.store_index(self.io).await {
                // A full disk keeps no log closed. Who reads the segment builds its index anew.
                Err(error) if is_shortage(&error) => {}
                stored => stored?,
            }
            segment.seal();
        }
        Ok(())
    }

    /// The last segment found goes on; a new one begins where there is none or where it is a closed one.
    fn begin_active(&mut self, log_start: Offset) {
        let last = self.segments.back();
        if last.is_some_and(|last| !last.sealed.get()) {
            return;
        }
        let base = last.map_or(log_start, |last| last.next.get());
        self.partial.clear();
        self.segments
            .push_back(Rc::new(Segment::new(self.directory, base)));
    }
}
