//! Keeps the intact records that follow lost ones in a partition's only replica.
//!
//! ```text
//! before   0.log   | 0..40 | damage | 42..90 |
//! after    0.log   | 0..40 |           40.log   | empty batch 40..42 | 42..90 |
//! ```
//! Consumers skip the empty batch as they do in a compacted topic. The new segment appears with one rename, and the loader then starts
//! again. A replica that has peers gets the records from them instead (`skipped.rs`).
//!
//! A torn write can leave a gap too. Nothing after that one was acknowledged, so a gap is bridged only with evidence that it was written.

use std::cell::Cell;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;

use control_api::ids::LeaderEpoch;
use wire::marker::{self, TransactionMarker};
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::{BLOCK_BYTES, Buffer, FilePosition, Io, OpenMode, WriteDurability};
use crate::log::format::checkpoint::Checkpoint;
use crate::log::format::filler::filler;
use crate::log::recovery::checkpoints::remove_interim;
use crate::log::recovery::directory::SegmentFiles;
use crate::log::recovery::loss::{self, Loss};
use crate::log::recovery::witness::Witness;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::scan::Scanner;
use crate::log::segments::segment::{Segment, ignore_missing, segment_path};
use crate::log::transactions::state::Transactions;
use crate::log::types::{LogConfig, Offset};

/// An empty file: a damaged journal was replayed into this log, which has not been opened since.
pub(super) const JOURNAL_GAP_FILE: &str = "journal-gap";

/// Each gap costs a copy of the rest of its segment and another recovery.
const GAPS_MAX: usize = 100;
const GAP_BYTES_MAX: u64 = 64 << 20;
const GAP_OFFSETS_MAX: i64 = 1 << 30;
/// Bounds the CRC checks of record values that look like batch headers.
const CANDIDATES_MAX: usize = 1_000;
const CHUNK_BYTES: usize = 256 << 10;
const MAGIC_POSITION: u64 = 16;

pub(super) struct Gaps<'a, I: Io> {
    pub(super) io: &'a I,
    pub(super) directory: &'a Path,
    pub(super) config: LogConfig,
    pub(super) checkpoint: Option<&'a Checkpoint>,
    /// From the start marker, if there is no checkpoint. It only supplies the transaction state before the first segment.
    pub(super) checkpoint_copy: Option<&'a Checkpoint>,
    pub(super) witness: Option<Witness>,
    pub(super) has_journal_gap: bool,
    /// How many gaps this recovery has bridged.
    pub(super) bridged: Cell<usize>,
    /// How often it has changed the segment files, which includes the steps before a bridge.
    pub(super) rewrites: Cell<usize>,
}

/// Where intact records resume.
#[derive(Clone, Copy)]
pub(super) struct Resumption {
    offset: Offset,
    /// In the damaged segment. `None` at the start of a later one.
    pub(super) position: Option<u64>,
}

impl<I: Io> Gaps<'_, I> {
    /// Connects `last`, where the log ends in `epoch`, to the next intact batch. Returns whether the files have changed.
    pub(super) async fn bridge(
        &self,
        last: &Segment<I>,
        epoch: LeaderEpoch,
        files: &SegmentFiles,
        transactions: &Transactions,
    ) -> io::Result<bool> {
        if !self.may_bridge() || !self.was_written_after(last) {
            return Ok(false);
        }
        let (io, directory, first) = (self.io, self.directory, last.next.get());
        let limit = Offset(first.0.saturating_add(GAP_OFFSETS_MAX));
        let next_base = files
            .bases()
            .into_iter()
            .find(|it| *it > first && *it < limit);
        let mut scanner = Scanner::open(io, last.path()).await?;
        let limit = next_base.unwrap_or(limit);
        let within = find_batch(&mut scanner, last, epoch, limit).await?;
        let later = next_base.map(|offset| Resumption {
            offset,
            position: None,
        });
        let Some(mut next) = within.or(later) else {
            return Ok(false);
        };
        Loss::Suffix.mark(io, directory).await?;
        let none = Transactions::default();
        let transactions = match is_one_data_batch(&mut scanner, last, next).await? {
            true => &none,
            false => transactions,
        };
        // Each abort marker takes an offset, so a short gap grows by the batches after it.
        let needed = Offset(first.0 + transactions.open().len() as i64);
        if next.offset < needed {
            next = skip_to(&mut scanner, next, needed..limit, epoch).await?;
            if next.position.is_none() {
                next.offset = next_base.unwrap_or(next.offset.max(needed));
            }
            if next.offset < needed {
                return self.remove_head(next.offset, needed, epoch, files).await;
            }
        }
        let damaged = last.bytes.get()..next.position.unwrap_or(u64::MAX);
        loss::quarantine(io, last.path(), damaged).await?;

        // Reads compare a batch's epoch with the history, which may come from the checkpoint.
        let last_lost = Offset(next.offset.0 - 1);
        let stored = self
            .checkpoint
            .and_then(|it| it.epochs_of_records().at(last_lost));
        let epoch = stored.map_or(epoch, |stored| stored.max(epoch));
        let head = replacement(
            first.0..next.offset.0,
            epoch,
            transactions,
            io.wall_clock_ms(),
        );
        let path = segment_path(directory, first);
        let temporary = path.with_extension("gap.tmp");
        let start = next.position.unwrap_or(scanner.file_bytes());
        if let Err(error) = write_segment(io, &temporary, &head, &mut scanner, start).await {
            ignore_missing(io.remove_file(&temporary).await)?;
            // The space is given back, and the caller retries a shortage.
            return Err(error);
        }
        drop(scanner);
        self.install(&temporary, last, files).await?;
        tracing::error!(
            directory = %directory.display(),
            "lost the records at offsets {first} to {last_lost}, which no other replica has; the log continues after them"
        );
        self.bridged.set(self.bridged.get() + 1);
        self.rewrites.set(self.rewrites.get() + 1);
        Ok(true)
    }

    pub(super) fn may_bridge(&self) -> bool {
        self.config.is_sole_replica && self.bridged.get() < GAPS_MAX
    }

    /// Turns a damaged file of the cleaner into an ordinary segment, whose intact batches the next attempt keeps.
    pub(super) async fn demote(&self, name: CleanedName, files: &SegmentFiles) -> io::Result<()> {
        let (io, directory) = (self.io, self.directory);
        Loss::Suffix.mark(io, directory).await?;
        // The new name no longer says where the file's offsets end.
        if !files.has(name.next) {
            let next = segment_path(directory, name.next);
            io.open(&next, OpenMode::DirectCreate).await?;
        }
        let (from, to) = (
            files.path(directory, name.base),
            segment_path(directory, name.base),
        );
        self.remove_indexes([&from, &to]).await?;
        io.rename(&from, &to).await?;
        io.sync_directory(directory).await?;
        self.rewrites.set(self.rewrites.get() + 1);
        Ok(())
    }

    /// Removes the batches that begin before `offset` from the segment at `base`. A crash in between leaves both files, and is redone.
    async fn remove_head(
        &self,
        base: Offset,
        offset: Offset,
        epoch: LeaderEpoch,
        files: &SegmentFiles,
    ) -> io::Result<bool> {
        let (io, directory) = (self.io, self.directory);
        let mut scanner = Scanner::open(io, &files.path(directory, base)).await?;
        let start = Resumption {
            offset: base,
            position: Some(0),
        };
        let next_base = files.bases().into_iter().find(|it| *it > base);
        let limit = next_base.unwrap_or(Offset(base.0.saturating_add(GAP_OFFSETS_MAX)));
        let rest = skip_to(&mut scanner, start, offset..limit, epoch).await?;
        let path = segment_path(directory, rest.offset.max(offset));
        // Without another batch or segment, an empty segment says where the gap ends.
        if rest.position.is_some() || next_base.is_none() {
            let temporary = path.with_extension("gap.tmp");
            let position = rest.position.unwrap_or(scanner.file_bytes());
            if let Err(error) = write_segment(io, &temporary, &[], &mut scanner, position).await {
                ignore_missing(io.remove_file(&temporary).await)?;
                return Err(error);
            }
            io.rename(&temporary, &path).await?;
            io.sync_directory(directory).await?;
        }
        files.set_aside(io, directory, &[base]).await?;
        self.rewrites.set(self.rewrites.get() + 1);
        Ok(true)
    }

    fn was_written_after(&self, last: &Segment<I>) -> bool {
        let checkpointed = self.checkpoint.map_or(Offset(0), |it| it.recovery.offset);
        self.has_journal_gap
            || self.rewrites.get() > 0
            || last.next.get() < checkpointed.max(self.config.flushed_before)
            || self
                .witness
                .is_some_and(|it| !it.ends_by(last.base, last.bytes.get()))
    }

    /// Makes `temporary` the segment after `last`, or its replacement if `last` has no intact batch.
    async fn install(
        &self,
        temporary: &Path,
        last: &Segment<I>,
        files: &SegmentFiles,
    ) -> io::Result<()> {
        let (io, directory, base) = (self.io, self.directory, last.next.get());
        if files.cleaned(base).is_some() {
            files.set_aside(io, directory, &[base]).await?;
        }
        let path = segment_path(directory, base);
        self.remove_indexes([last.path(), &path]).await?;
        io.rename(temporary, &path).await?;
        io.sync_directory(directory).await?;
        if last.base != base {
            let file = io.open(last.path(), OpenMode::Direct).await?;
            io.truncate(&file, last.bytes.get()).await?;
            io.sync(&file).await?;
        }
        Ok(())
    }

    /// Durably removes all that names positions in these segments.
    async fn remove_indexes(&self, segments: [&Path; 2]) -> io::Result<()> {
        for segment in segments {
            ignore_missing(self.io.remove_file(&segment.with_extension("index")).await)?;
        }
        remove_interim(self.io, self.directory).await
    }

    /// The loader is done, so a later gap is no longer explained by the journal.
    pub(super) async fn finish(&self) -> io::Result<()> {
        if self.has_journal_gap {
            ignore_missing(
                self.io
                    .remove_file(&self.directory.join(JOURNAL_GAP_FILE))
                    .await,
            )?;
            self.io.sync_directory(self.directory).await?;
        }
        Ok(())
    }
}

/// The batches that stand for lost offsets. They abort the open transactions: the gap may have held the abort marker of one, which its
/// producer's next commit would then include.
fn replacement(
    mut offsets: Range<i64>,
    epoch: LeaderEpoch,
    transactions: &Transactions,
    now_ms: i64,
) -> Vec<u8> {
    let abort = TransactionMarker {
        commit: false,
        coordinator_epoch: -1,
    };
    let mut bytes = Vec::new();
    for open in transactions.open().values() {
        let batch = marker::encode(open.producer_id, open.epoch, abort, now_ms);
        let (header, record) = batch
            .split_first_chunk()
            .expect("a marker should have a header");
        let header = BatchHeader {
            base_offset: offsets.start,
            partition_leader_epoch: epoch.0,
            ..BatchHeader::parse(header)
        };
        bytes.extend_from_slice(&header.to_bytes());
        bytes.extend_from_slice(record);
        offsets.start += 1;
    }
    if !offsets.is_empty() {
        bytes.extend_from_slice(&filler(offsets, epoch.0).to_bytes());
    }
    bytes
}

/// Whether the bytes between the end of `last` and `next` are one batch that has not the size of a marker.
async fn is_one_data_batch<I: Io>(
    scanner: &mut Scanner<I>,
    last: &Segment<I>,
    next: Resumption,
) -> io::Result<bool> {
    let (first, start) = (last.next.get(), last.bytes.get());
    let bytes = (next.position.unwrap_or(scanner.file_bytes()) - start) as usize;
    // Two counts that agree with the gap identify a batch whose offset, length or magic is damaged. A marker has the counts of one record.
    let offsets = next.offset.0 - first.0;
    let is_unlike_marker = |header: &BatchHeader| {
        !header.attributes.is_control()
            && header.batch_bytes().ok() != Some(marker::BATCH_BYTES)
            && bytes != marker::BATCH_BYTES
    };
    let raw = scanner
        .bytes(start, BATCH_HEADER_BYTES)
        .await?
        .unwrap_or_default();
    if let Some(header) = raw.first_chunk().map(BatchHeader::parse)
        && (offsets > 1 || is_unlike_marker(&header))
        && i64::from(header.records_count) == offsets
        && i64::from(header.last_offset_delta) + 1 == offsets
    {
        return Ok(true);
    }
    drop(raw);
    let header = scanner.header(start, first..=first).await?;
    let header = header.filter(|it| it.last_offset() + 1 == next.offset.0);
    let declared = header.and_then(|it| it.batch_bytes().ok());
    let has_one_offset = next.position.is_some() && next.offset.0 == first.0 + 1;
    Ok(bytes != marker::BATCH_BYTES && (has_one_offset || declared == Some(bytes)))
}

/// The first batch from `next` on that begins in `offsets`. It has no position if the file's batches end before.
async fn skip_to<I: Io>(
    scanner: &mut Scanner<I>,
    mut next: Resumption,
    offsets: Range<Offset>,
    epoch: LeaderEpoch,
) -> io::Result<Resumption> {
    while let Some(position) = next.position {
        match scanner.header(position, next.offset..=next.offset).await? {
            Some(_) if next.offset >= offsets.start => break,
            Some(header) if scanner.is_whole(position, &header).await? => {
                next.offset = Offset(header.last_offset() + 1);
                next.position = header.batch_bytes().ok().map(|it| position + it as u64);
            }
            Some(_) | None => {
                let due = offsets.start.max(next.offset)..=Offset(offsets.end.0 - 1);
                let start = position + BATCH_HEADER_BYTES as u64;
                next.position = None;
                return Ok(search(scanner, start, due, epoch).await?.unwrap_or(next));
            }
        }
    }
    Ok(next)
}

/// The first intact batch after the end of `last` in its file, below offset `limit`.
async fn find_batch<I: Io>(
    scanner: &mut Scanner<I>,
    last: &Segment<I>,
    epoch: LeaderEpoch,
    limit: Offset,
) -> io::Result<Option<Resumption>> {
    let offsets = Offset(last.next.get().0.saturating_add(1))..=Offset(limit.0 - 1);
    let mut start = last.bytes.get() + BATCH_HEADER_BYTES as u64;
    // A record's value may contain a batch, so the damaged batch is skipped whole if the next one confirms its length.
    let expected = last.next.get()..=last.next.get();
    if let Some(header) = scanner.header(last.bytes.get(), expected).await?
        && let Ok(bytes) = header.batch_bytes()
    {
        let (end, next) = (
            last.bytes.get() + bytes as u64,
            Offset(header.last_offset() + 1),
        );
        if scanner.header(end, next..=next).await?.is_some() {
            start = end;
        }
    }
    search(scanner, start, offsets, epoch).await
}

/// The first intact batch from position `start` on that begins in `offsets`.
pub(super) async fn search<I: Io>(
    scanner: &mut Scanner<I>,
    start: u64,
    offsets: RangeInclusive<Offset>,
    epoch: LeaderEpoch,
) -> io::Result<Option<Resumption>> {
    let end = (scanner.file_bytes().saturating_sub(MAGIC_POSITION)).min(start + GAP_BYTES_MAX);
    let mut candidates = 0;
    for from in (start..end).step_by(CHUNK_BYTES) {
        let length = CHUNK_BYTES.min((end - from) as usize);
        let magics = scanner
            .bytes(from + MAGIC_POSITION, length)
            .await?
            .unwrap_or_default();
        for (position, _) in (from..)
            .zip(magics.iter())
            .filter(|(_, magic)| **magic == 2)
        {
            let Some(header) = scanner.header(position, offsets.clone()).await? else {
                continue;
            };
            if header.partition_leader_epoch >= epoch.0
                && scanner.is_whole(position, &header).await?
            {
                let (offset, position) = (Offset(header.base_offset), Some(position));
                return Ok(Some(Resumption { offset, position }));
            }
            candidates += 1;
            if candidates == CANDIDATES_MAX {
                return Ok(None);
            }
        }
    }
    Ok(None)
}

/// Durably writes `head`, followed by the bytes of `source` from `position` on.
async fn write_segment<I: Io>(
    io: &I,
    path: &Path,
    mut head: &[u8],
    source: &mut Scanner<I>,
    mut position: u64,
) -> io::Result<()> {
    let file = io.open(path, OpenMode::DirectCreate).await?;
    let total = head.len() as u64 + source.file_bytes() - position;
    for at in (0..total).step_by(CHUNK_BYTES) {
        let mut buffer = Buffer::allocate(CHUNK_BYTES).ok_or(io::ErrorKind::OutOfMemory)?;
        let (part, rest) = head.split_at(head.len().min(CHUNK_BYTES));
        buffer.extend_from_slice(part);
        head = rest;
        let length = CHUNK_BYTES.min((total - at) as usize);
        let copied = length - buffer.len();
        if copied > 0 {
            let bytes = source.bytes(position, copied).await?;
            buffer.extend_from_slice(&bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            position += copied as u64;
        }
        let padded = length.next_multiple_of(BLOCK_BYTES);
        buffer.append(padded - length, |padding| padding.fill(0));
        io.write(
            &file,
            FilePosition(at),
            buffer.write_lease(0..padded),
            WriteDurability::Written,
        )
        .await?;
    }
    io.truncate(&file, total).await?;
    io.sync(&file).await
}
