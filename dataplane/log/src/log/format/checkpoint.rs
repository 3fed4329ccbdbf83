//! The checkpoint: what a log need not find out by reading its segments.
//!
//! Written when the log closes, and from time to time, always after everything before its recovery point was flushed; read once,
//! at opening. Everything in it is the state at the recovery point, so recovery continues from there.
//!
//! ```text
//! "MRCP" | version | clean u8 | log start i64 | high watermark i64 | recovery point: offset i64, segment i64, position u64
//!        | epochs: count u32 x { epoch i32, start i64 }
//!        | closed segments: count u32 x { base i64, next i64, bytes u64, max timestamp i64, its batch's offset i64 }
//!        | producers: count u32 x { id i64, epoch i16, last ms i64, records in a row u32, count u8 x { sequences 2 x i32, offsets 2 x i64, time i64 } }
//!        | transactions (transactions.rs) | arrivals (arrivals.rs)
//!        | evicted producers: count u32 x { ids 2 x i64, first offset i64, last batches 2 x i64, active ms i64 } | crc32c
//! ```
//! A log without evicted producers is stored as version 5, which ends after the arrivals.
//! Without arrivals too it is stored as version 4, which ends after the transactions. Without transaction state too it is stored as
//! version 3, which ends after the producers, so that earlier programs can open it.
//! Version 1 had no high watermark: of a log that no other broker had a copy of, it is the recovery point. Up to version 2 nobody knew of
//! producers' records beyond their batches here.

use std::collections::VecDeque;

use control_api::ids::LeaderEpoch;

use crate::log::arrivals::Arrivals;
use crate::log::epochs::{EpochStart, Epochs};
use crate::log::format::codec::{CodecError, Decoder, Encoder};
use crate::log::format::index::Index;
use crate::log::format::transactions;
use crate::log::limits::{EPOCHS_MAX, PRODUCER_BATCHES, PRODUCERS_MAX, SEGMENTS_MAX};
use crate::log::producers::evicted::{EvictedProducers, EvictedRange, RANGES_MAX};
use crate::log::producers::{Producer, ProducerBatch, Producers};
use crate::log::types::Offset;

/// The checkpoint's name in the partition's directory.
pub(crate) const CHECKPOINT_FILE: &str = "checkpoint";

const MAGIC: u32 = u32::from_be_bytes(*b"MRCP");
const VERSION: u16 = 6;
const VERSION_WITHOUT_EVICTIONS: u16 = 5;
const VERSION_WITHOUT_ARRIVALS: u16 = 4;
const VERSION_WITHOUT_TRANSACTIONS: u16 = 3;
const EPOCH_BYTES: usize = 12;
const SEGMENT_BYTES: usize = 40;
const EVICTED_RANGE_BYTES: usize = 48;
const PRODUCER_BYTES_MIN: usize = 19;

/// Up to here everything is flushed, and needs no check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecoveryPoint {
    pub(crate) offset: Offset,
    /// The segment that holds it, by base offset.
    pub(crate) segment: Offset,
    pub(crate) position: u64,
}

/// A closed segment, so that opening need not look into it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentSummary {
    pub(crate) base: Offset,
    pub(crate) next: Offset,
    pub(crate) bytes: u64,
    pub(crate) max_timestamp: i64,
    pub(crate) max_timestamp_offset: Offset,
}

impl SegmentSummary {
    /// Of the batches that an index covers.
    pub(crate) fn of(index: &Index) -> SegmentSummary {
        let (max_timestamp, max_timestamp_offset) = index.max_timestamp();
        SegmentSummary {
            base: index.base(),
            next: index.next_offset(),
            bytes: index.covered_bytes(),
            max_timestamp,
            max_timestamp_offset,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The log was closed at the recovery point, and its file ends there.
    pub(crate) clean: bool,
    pub(crate) log_start: Offset,
    /// What consumers could see at least.
    pub(crate) high_watermark: Offset,
    pub(crate) recovery: RecoveryPoint,
    pub(crate) epochs: Epochs,
    pub(crate) segments: Vec<SegmentSummary>,
    pub(crate) producers: Producers,
    pub(crate) arrivals: Arrivals,
}

impl Checkpoint {
    /// Says where the log starts, and that from its first segment on everything is to be checked.
    pub(crate) fn of_start(log_start: Offset, first_segment: Offset) -> Checkpoint {
        Checkpoint {
            clean: false,
            log_start,
            high_watermark: log_start,
            recovery: RecoveryPoint {
                offset: first_segment,
                segment: first_segment,
                position: 0,
            },
            epochs: Epochs::default(),
            segments: Vec::new(),
            producers: Producers::default(),
            arrivals: Arrivals::default(),
        }
    }

    /// The transactional state that a scan of the segments with these base offsets cannot derive, because its batches were deleted.
    /// Empty if the checkpoint ends before the scan starts: the batches in between are unknown.
    pub(crate) fn producers_before(&self, bases: &[Offset], is_tiered: bool) -> Producers {
        let first = bases.iter().rfind(|base| **base <= self.log_start);
        let scan_start = first.copied().unwrap_or(self.log_start);
        match self.recovery.offset >= scan_start {
            true => self.producers.before(scan_start, is_tiered),
            false => Producers::default(),
        }
    }

    /// Without the last one if nothing was appended in it up to the recovery point: whoever led after it may have older batches to follow there.
    pub(crate) fn epochs_of_records(&self) -> Epochs {
        let mut epochs = self.epochs.clone();
        epochs.truncate(self.recovery.offset);
        epochs
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let bytes = 64 + self.segments.len() * SEGMENT_BYTES + self.producers.len() * 180;
        let version = if !self.producers.evicted.ranges().is_empty() {
            VERSION
        } else if !self.arrivals.is_empty() {
            VERSION_WITHOUT_EVICTIONS
        } else if !self.producers.transactions.is_empty() {
            VERSION_WITHOUT_ARRIVALS
        } else {
            VERSION_WITHOUT_TRANSACTIONS
        };
        let mut encoder = Encoder::new(MAGIC, version, bytes);
        encoder.u8(u8::from(self.clean));
        encoder.i64(self.log_start.0);
        encoder.i64(self.high_watermark.0);
        encoder.i64(self.recovery.offset.0);
        encoder.i64(self.recovery.segment.0);
        encoder.u64(self.recovery.position);
        encoder.u32(self.epochs.entries().len() as u32);
        for entry in self.epochs.entries() {
            encoder.i32(entry.epoch.0);
            encoder.i64(entry.start.0);
        }
        encoder.u32(self.segments.len() as u32);
        for segment in &self.segments {
            encoder.i64(segment.base.0);
            encoder.i64(segment.next.0);
            encoder.u64(segment.bytes);
            encoder.i64(segment.max_timestamp);
            encoder.i64(segment.max_timestamp_offset.0);
        }
        encoder.u32(self.producers.len() as u32);
        for (id, producer) in self.producers.iter() {
            encode_producer(
                &mut encoder,
                id,
                producer,
                self.producers.stored_row(producer),
            );
        }
        if version > VERSION_WITHOUT_TRANSACTIONS {
            transactions::encode_state(&mut encoder, &self.producers.transactions);
        }
        if version > VERSION_WITHOUT_ARRIVALS {
            self.arrivals.encode(&mut encoder);
        }
        if version > VERSION_WITHOUT_EVICTIONS {
            encode_evicted(&mut encoder, &self.producers.evicted);
        }
        encoder.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Checkpoint, CodecError> {
        let (mut decoder, version) = Decoder::new(bytes, MAGIC, VERSION)?;
        let clean = decoder.u8()? == 1;
        let log_start = Offset(decoder.i64()?);
        let high_watermark = match version {
            1 => None,
            _ => Some(Offset(decoder.i64()?)),
        };
        let recovery = RecoveryPoint {
            offset: Offset(decoder.i64()?),
            segment: Offset(decoder.i64()?),
            position: decoder.u64()?,
        };
        // The log start may lie inside the segment from whose beginning on everything is to be checked.
        let starts_behind = log_start > recovery.offset && recovery.position > 0;
        if log_start.0 < 0 || recovery.segment > recovery.offset || starts_behind {
            return Err(CodecError::Malformed);
        }
        let mut checkpoint = Checkpoint {
            clean,
            log_start,
            high_watermark: high_watermark.unwrap_or(recovery.offset),
            recovery,
            epochs: decode_epochs(&mut decoder)?,
            segments: decode_segments(&mut decoder)?,
            producers: decode_producers(&mut decoder, version)?,
            arrivals: if version > VERSION_WITHOUT_ARRIVALS {
                Arrivals::decode(&mut decoder)?
            } else {
                Arrivals::default()
            },
        };
        if version > VERSION_WITHOUT_EVICTIONS {
            let evicted = decode_evicted(&mut decoder)?;
            checkpoint.producers.restore_evicted(evicted);
        }
        decoder.end()?;
        Ok(checkpoint)
    }
}

fn bounded(count: usize, max: usize) -> Result<usize, CodecError> {
    if count <= max {
        Ok(count)
    } else {
        Err(CodecError::Malformed)
    }
}

fn decode_epochs(decoder: &mut Decoder<'_>) -> Result<Epochs, CodecError> {
    let count = bounded(decoder.count(EPOCH_BYTES)?, EPOCHS_MAX)?;
    let entries: Vec<EpochStart> = (0..count)
        .map(|_| {
            Ok(EpochStart {
                epoch: LeaderEpoch(decoder.i32()?),
                start: Offset(decoder.i64()?),
            })
        })
        .collect::<Result<_, CodecError>>()?;
    Ok(Epochs::from_entries(&entries))
}

fn decode_segments(decoder: &mut Decoder<'_>) -> Result<Vec<SegmentSummary>, CodecError> {
    let count = bounded(decoder.count(SEGMENT_BYTES)?, SEGMENTS_MAX)?;
    (0..count)
        .map(|_| {
            Ok(SegmentSummary {
                base: Offset(decoder.i64()?),
                next: Offset(decoder.i64()?),
                bytes: decoder.u64()?,
                max_timestamp: decoder.i64()?,
                max_timestamp_offset: Offset(decoder.i64()?),
            })
        })
        .collect()
}

fn encode_producer(encoder: &mut Encoder, id: i64, producer: &Producer, in_row: u32) {
    encoder.i64(id);
    encoder.i16(producer.epoch);
    encoder.i64(producer.last_ms);
    encoder.u32(in_row);
    encoder.u8(producer.batches.len() as u8);
    for batch in &producer.batches {
        encoder.i32(batch.first_sequence);
        encoder.i32(batch.last_sequence);
        encoder.i64(batch.base_offset.0);
        encoder.i64(batch.last_offset.0);
        encoder.i64(batch.log_append_time_ms);
    }
}

fn decode_producers(decoder: &mut Decoder<'_>, version: u16) -> Result<Producers, CodecError> {
    let count = bounded(decoder.count(PRODUCER_BYTES_MIN)?, PRODUCERS_MAX)?;
    let mut producers = Producers::default();
    for _ in 0..count {
        let id = decoder.i64()?;
        let epoch = decoder.i16()?;
        let last_ms = decoder.i64()?;
        let in_row = match version {
            1 | 2 => None,
            _ => Some(decoder.u32()?),
        };
        let batches = bounded(usize::from(decoder.u8()?), PRODUCER_BATCHES)?;
        let batches: VecDeque<ProducerBatch> = (0..batches)
            .map(|_| {
                Ok(ProducerBatch {
                    fingerprint: Default::default(),
                    first_sequence: decoder.i32()?,
                    last_sequence: decoder.i32()?,
                    base_offset: Offset(decoder.i64()?),
                    last_offset: Offset(decoder.i64()?),
                    log_append_time_ms: decoder.i64()?,
                })
            })
            .collect::<Result<_, CodecError>>()?;
        producers.restore(
            id,
            Producer {
                epoch,
                last_ms,
                in_row: in_row.unwrap_or_else(|| Producer::row_of(&batches)),
                emptied: 0,
                batches,
            },
        );
    }
    if version > VERSION_WITHOUT_TRANSACTIONS {
        producers.transactions = transactions::decode_state(decoder)?;
    }
    Ok(producers)
}

fn encode_evicted(encoder: &mut Encoder, evicted: &EvictedProducers) {
    encoder.u32(evicted.ranges().len() as u32);
    for range in evicted.ranges() {
        encoder.i64(*range.ids.start());
        encoder.i64(*range.ids.end());
        encoder.i64(range.first_offset.0);
        encoder.i64(range.last_batches.start().0);
        encoder.i64(range.last_batches.end().0);
        encoder.i64(range.active_ms);
    }
}

fn decode_evicted(decoder: &mut Decoder<'_>) -> Result<EvictedProducers, CodecError> {
    let count = bounded(decoder.count(EVICTED_RANGE_BYTES)?, RANGES_MAX)?;
    let ranges = (0..count).map(|_| {
        Ok(EvictedRange {
            ids: decoder.i64()?..=decoder.i64()?,
            first_offset: Offset(decoder.i64()?),
            last_batches: Offset(decoder.i64()?)..=Offset(decoder.i64()?),
            active_ms: decoder.i64()?,
        })
    });
    let ranges = ranges.collect::<Result<_, CodecError>>()?;
    EvictedProducers::from_ranges(ranges).ok_or(CodecError::Malformed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::format::codec::golden;
    use crate::log::producers::Sequenced;

    fn checkpoint() -> Checkpoint {
        let mut producers = Producers::default();
        for number in 0..8 {
            let batch = Sequenced {
                fingerprint: Default::default(),
                producer_id: 5 + i64::from(number % 2),
                epoch: 1,
                first_sequence: number,
                last_offset_delta: 0,
            };
            producers.append(&batch, Offset(i64::from(number)), -1, 77);
        }
        let start = |epoch, start| EpochStart {
            epoch: LeaderEpoch(epoch),
            start: Offset(start),
        };
        Checkpoint {
            clean: true,
            log_start: Offset(3),
            high_watermark: Offset(800),
            recovery: RecoveryPoint {
                offset: Offset(900),
                segment: Offset(500),
                position: 12_345,
            },
            epochs: Epochs::from_entries(&[start(0, 0), start(4, 600)]),
            segments: vec![SegmentSummary {
                base: Offset(0),
                next: Offset(500),
                bytes: 1 << 30,
                max_timestamp: 99,
                max_timestamp_offset: Offset(7),
            }],
            producers,
            arrivals: Arrivals::default(),
        }
    }

    #[test]
    fn a_checkpoint_with_arrivals_is_still_read() {
        let mut checkpoint = checkpoint();
        (checkpoint.arrivals).record(Offset(510)..Offset(600), Offset(500), 123_456);
        let stored = golden("log-checkpoint.5", || checkpoint.encode());
        assert_eq!(checkpoint.encode(), stored);
        assert_eq!(Checkpoint::decode(&stored), Ok(checkpoint));
    }

    #[test]
    fn a_checkpoint_of_every_version_is_still_read() {
        let stored = golden("log-checkpoint.3", || checkpoint().encode());
        assert_eq!(Checkpoint::decode(&stored), Ok(checkpoint()));
        assert_eq!(checkpoint().encode(), stored);
        let older = golden("log-checkpoint.2", || panic!("nobody writes it any more"));
        assert_eq!(Checkpoint::decode(&older), Ok(checkpoint()));
        let oldest = golden("log-checkpoint.1", || panic!("nobody writes it any more"));
        let without = Checkpoint {
            high_watermark: Offset(900),
            ..checkpoint()
        };
        assert_eq!(Checkpoint::decode(&oldest), Ok(without));
    }

    #[test]
    fn a_checkpoint_with_evicted_producers_is_still_read() {
        let range = EvictedRange {
            ids: 1..=3,
            first_offset: Offset(10),
            last_batches: Offset(20)..=Offset(30),
            active_ms: 66,
        };
        let mut checkpoint = checkpoint();
        let evicted = EvictedProducers::from_ranges(vec![range]).unwrap();
        checkpoint.producers.restore_evicted(evicted);
        let stored = golden("log-checkpoint.6", || checkpoint.encode());
        assert_eq!(checkpoint.encode(), stored);
        assert_eq!(Checkpoint::decode(&stored), Ok(checkpoint));
    }

    #[test]
    fn what_is_stored_comes_back_and_no_damaged_byte_passes() {
        let checkpoint = checkpoint();
        let bytes = checkpoint.encode();
        assert_eq!(Checkpoint::decode(&bytes), Ok(checkpoint));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert!(Checkpoint::decode(&damaged).is_err(), "byte {at}");
            assert!(Checkpoint::decode(&bytes[..at]).is_err(), "cut at {at}");
        }
    }

    #[test]
    fn a_claimed_count_beyond_the_file_is_refused() {
        let mut encoder = Encoder::new(MAGIC, VERSION, 64);
        encoder.u8(0);
        (0..5).for_each(|_| encoder.i64(0));
        encoder.u32(u32::MAX);
        assert_eq!(
            Checkpoint::decode(&encoder.finish()),
            Err(CodecError::Malformed)
        );
    }
}
