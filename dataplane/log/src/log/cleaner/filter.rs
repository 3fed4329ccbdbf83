//! Decides which records of a batch stay, and builds the batch without the others. Records are copied unchanged.

use std::hash::Hasher;
use std::io;
use std::ops::Range;

use wire::{BATCH_HEADER_BYTES, BatchHeader, Compression};

use crate::log::cleaner::key_map::KeyMap;
use crate::log::format::filler::with_payload;
use crate::log::limits::BATCH_BYTES_MAX;
use crate::log::record_stream::RecordStream;
use crate::log::types::Offset;
use crate::task::pace::Pace;
use compression::Encoder;

/// Runs of kept records that are collected before they are copied.
const RUNS_MAX: usize = 16 * 1024;
/// Pacing steps for compressing one KiB.
const COMPRESSION_STEPS: usize = 16;

pub(super) enum Filtered {
    Unchanged,
    Empty,
    Rewritten(BatchHeader, Vec<u8>),
}

pub(super) struct Filter<'a> {
    map: &'a KeyMap,
    /// Records from here on are not in the map, and stay.
    map_end: Offset,
    /// Tombstones below this offset are removed.
    tombstones_end: Offset,
    runs: Vec<Range<u64>>,
    pace: Pace,
    pub(super) first_kept_tombstone: Option<Offset>,
    pub(super) removed_tombstones: u64,
}

impl<'a> Filter<'a> {
    pub(super) fn new(map: &'a KeyMap, map_end: Offset, tombstones_end: Offset) -> Self {
        Filter {
            map,
            map_end,
            tombstones_end,
            runs: Vec::new(),
            pace: Pace::default(),
            first_kept_tombstone: None,
            removed_tombstones: 0,
        }
    }

    pub(super) async fn apply(
        &mut self,
        header: &BatchHeader,
        payload: &[u8],
    ) -> io::Result<Filtered> {
        if header.records_count == 0 {
            return Ok(Filtered::Empty);
        }
        // The keys of transaction markers mean nothing.
        if header.base_offset >= self.map_end.0 || header.attributes.is_control() {
            return Ok(Filtered::Unchanged);
        }
        let offsets = header.base_offset..=header.last_offset();
        let needs_keys = self.map.needs_keys(&offsets);
        if self.map.supersedes_all(offsets) {
            return Ok(Filtered::Empty);
        }
        // One stream decides, and a second one follows it and copies.
        let mut records = RecordStream::new(header, payload)?;
        let mut rewrite = Rewrite::new(header, payload)?;
        let mut kept = BatchHeader {
            records_count: 0,
            max_timestamp: i64::MIN,
            ..*header
        };
        let mut has_removed = false;
        self.runs.clear();
        loop {
            let (start, mut key) = (records.position(), self.map.hasher());
            let on_key = |piece: &[u8]| {
                if needs_keys {
                    key.write(piece);
                }
            };
            let Some(record) = records.next(on_key).await? else {
                break;
            };
            self.pace.step().await;
            if record.offset < self.map_end {
                let is_obsolete = !record.has_key || self.map.supersedes(&key, record.offset);
                let is_expired = record.is_tombstone && record.offset < self.tombstones_end;
                if is_obsolete || is_expired {
                    self.removed_tombstones += u64::from(!is_obsolete);
                    has_removed = true;
                    continue;
                }
                if record.is_tombstone {
                    self.first_kept_tombstone.get_or_insert(record.offset);
                }
            }
            kept.records_count += 1;
            kept.max_timestamp = kept.max_timestamp.max(record.timestamp);
            match self.runs.last_mut() {
                Some(run) if run.end == start => run.end = records.position(),
                _ => self.runs.push(start..records.position()),
            }
            if self.runs.len() == RUNS_MAX {
                rewrite.copy(&mut self.runs).await?;
            }
        }
        match (has_removed, kept.records_count) {
            (false, _) => Ok(Filtered::Unchanged),
            (true, 0) => Ok(Filtered::Empty),
            (true, _) => {
                rewrite.copy(&mut self.runs).await?;
                let (codec, payload) = (rewrite.codec, rewrite.finish()?);
                let header = with_payload(kept, codec, &payload);
                Ok(Filtered::Rewritten(header, payload))
            }
        }
    }
}

/// The kept records of one batch, compressed with its codec.
struct Rewrite<'a> {
    codec: Compression,
    records: RecordStream<'a>,
    /// Created at the first copy, because most batches need none.
    compressor: Option<Encoder>,
}

impl<'a> Rewrite<'a> {
    fn new(header: &BatchHeader, payload: &'a [u8]) -> io::Result<Self> {
        Ok(Rewrite {
            codec: header.attributes.compression().map_err(io::Error::other)?,
            records: RecordStream::new(header, payload)?,
            compressor: None,
        })
    }

    async fn copy(&mut self, runs: &mut Vec<Range<u64>>) -> io::Result<()> {
        let compressor = match &mut self.compressor {
            Some(compressor) => compressor,
            none => none.insert(Encoder::new(self.codec)?),
        };
        let steps = match self.codec {
            Compression::None => 1,
            _ => COMPRESSION_STEPS,
        };
        for run in runs.drain(..) {
            self.records.consume(run.start, 0, |_| Ok(())).await?;
            let write = |piece: &[u8]| {
                compressor.write(piece)?;
                check_size(compressor.bytes())
            };
            self.records.consume(run.end, steps, write).await?;
        }
        Ok(())
    }

    fn finish(self) -> io::Result<Vec<u8>> {
        let payload = self.compressor.map_or(Ok(Vec::new()), Encoder::finish)?;
        check_size(payload.len()).map(|()| payload)
    }
}

/// A producer may have compressed the batch better than the broker does.
fn check_size(payload_bytes: usize) -> io::Result<()> {
    match BATCH_HEADER_BYTES + payload_bytes <= BATCH_BYTES_MAX {
        true => Ok(()),
        false => Err(io::Error::other(
            "the recompressed batch exceeds the maximum batch size",
        )),
    }
}
