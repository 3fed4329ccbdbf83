//! Turns the batches of a `read_committed` fetch into those of the copy: committed records without their producer, and fillers for all
//! other offsets. Nothing in the response is trusted.

use super::epoch::SourceEpoch;
use crate::log::limits::BATCH_BYTES_MAX;
use crate::log::record_stream::RecordStream;
use crate::log::with_payload;
use control_api::mirror::StopReason;
use std::collections::BTreeSet;
use std::ops::Range;
use wire::messages::fetch::PartitionData;
use wire::{Batch, BatchAttributes, BatchError, BatchHeader, Batches, Compression, marker};

/// Every 2^31 offsets of a gap take a segment.
const GAP_MAX: i64 = 1 << 43;
const OFFSET_MAX: i64 = 1 << 62;
const TRANSACTIONAL: i16 = 0x10;

/// A batch of the source that ends after the position.
pub(super) struct Fetched<'a> {
    pub(super) batch: Batch<'a>,
    /// It has committed records. Otherwise it becomes a filler.
    pub(super) is_kept: bool,
    /// Compaction may have removed records in it or just before it.
    pub(super) is_cleaned: bool,
}

impl Fetched<'_> {
    pub(super) fn source_epoch(&self) -> SourceEpoch {
        SourceEpoch::exact(self.batch.header.partition_leader_epoch)
    }

    pub(super) fn offsets(&self) -> Range<i64> {
        self.batch.header.base_offset..self.batch.header.last_offset() + 1
    }
}

/// Walks one partition of a response as Kafka's consumer does.
pub(super) struct Walk<'a> {
    batches: Batches<'a>,
    position: i64,
    stable_end: i64,
    /// First offsets and producer ids, the earliest last.
    aborted_later: Vec<(i64, i64)>,
    aborting: BTreeSet<i64>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(data: &PartitionData<'a>, position: i64) -> Self {
        let aborted = data.aborted_transactions.iter().flatten();
        let mut aborted_later = Vec::from_iter(aborted.map(|it| (it.first_offset, it.producer_id)));
        aborted_later.sort_unstable_by(|a, b| b.cmp(a));
        Walk {
            batches: data.records.unwrap_or_default().batches(),
            position,
            stable_end: data.last_stable_offset,
            aborted_later,
            aborting: BTreeSet::new(),
        }
    }

    pub(super) fn next(&mut self) -> Result<Option<Fetched<'a>>, StopReason> {
        loop {
            let batch = match self.batches.next() {
                Some(Ok(batch)) => batch,
                Some(Err(BatchError::WrongMagic(0 | 1))) => return Err(StopReason::OldFormat),
                // A response is cut by bytes.
                None | Some(Err(BatchError::TooShort { .. })) => return Ok(None),
                Some(Err(_)) => return Err(StopReason::InvalidBatch),
            };
            let header = &batch.header;
            if !is_reachable(self.position, header.base_offset)
                || header.last_offset_delta < 0
                || batch.check_crc().is_err()
            {
                return Err(StopReason::InvalidBatch);
            }
            if header.base_offset >= self.stable_end {
                return Ok(None);
            }
            let is_kept = !self.is_dropped(&batch);
            if header.last_offset() < self.position {
                continue;
            }
            if is_kept && batch.bytes.len() > BATCH_BYTES_MAX {
                return Err(StopReason::BatchTooLarge);
            }
            let is_cleaned = header.base_offset > self.position
                || header.records_count <= header.last_offset_delta;
            self.position = header.last_offset() + 1;
            return Ok(Some(Fetched {
                batch,
                is_kept,
                is_cleaned,
            }));
        }
    }

    fn is_dropped(&mut self, batch: &Batch<'_>) -> bool {
        let header = &batch.header;
        while let Some((_, producer)) = self
            .aborted_later
            .pop_if(|(first, _)| *first <= header.last_offset())
        {
            self.aborting.insert(producer);
        }
        if header.attributes.is_control() {
            if marker::decode(batch.records.contiguous().unwrap_or_default())
                .is_some_and(|it| !it.commit)
            {
                self.aborting.remove(&header.producer_id);
            }
            return true;
        }
        header.records_count == 0
            || header.attributes.is_transactional() && self.aborting.contains(&header.producer_id)
    }
}

/// Whether fillers may lead from one offset to the other.
pub(super) fn is_reachable(from: i64, to: i64) -> bool {
    (0..OFFSET_MAX).contains(&to) && to - from <= GAP_MAX
}

/// Whether every record can be read, has an offset within the batch, and is counted.
pub(super) async fn has_valid_records(batch: &Batch<'_>) -> bool {
    let payload = batch.records.contiguous().unwrap_or_default();
    let Ok(mut records) = RecordStream::new(&batch.header, payload) else {
        return false;
    };
    let mut count = 0_i64;
    loop {
        match records.next(|_| {}).await {
            Ok(Some(_)) => count += 1,
            Ok(None) => return count == i64::from(batch.header.records_count),
            Err(_) => return false,
        }
    }
}

/// The same records under the copy's header.
pub(super) fn copy_of<'a>(fetched: &Fetched<'a>, leader_epoch: i32) -> Batch<'a> {
    let source = fetched.batch.header;
    let header = BatchHeader {
        partition_leader_epoch: leader_epoch,
        attributes: BatchAttributes(source.attributes.0 & !TRANSACTIONAL),
        producer_id: -1,
        producer_epoch: -1,
        base_sequence: fetched.source_epoch().encode(),
        ..source
    };
    let codec = source.attributes.compression().unwrap_or(Compression::None);
    let header = with_payload(
        header,
        codec,
        fetched.batch.records.contiguous().unwrap_or_default(),
    );
    Batch {
        header,
        ..fetched.batch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::marker::TransactionMarker;
    use wire::messages::fetch::AbortedTransaction;
    use wire::{Array, BatchBuilder, Records, stamp_offset_and_epoch};

    fn at(offset: i64, mut batch: Vec<u8>) -> Vec<u8> {
        stamp_offset_and_epoch(&mut batch, offset, 7);
        batch
    }

    fn transactional(offset: i64, producer: i64) -> Vec<u8> {
        let mut builder = BatchBuilder::new(1000);
        builder
            .producer(producer, 3, 9)
            .attributes(BatchAttributes(TRANSACTIONAL));
        at(
            offset,
            builder.record(1000, None, Some(b"value"), &[]).build(),
        )
    }

    fn end(offset: i64, producer: i64, commit: bool) -> Vec<u8> {
        at(
            offset,
            marker::encode(
                producer,
                3,
                TransactionMarker {
                    commit,
                    coordinator_epoch: 0,
                },
                1000,
            ),
        )
    }

    /// The offsets of the kept batches, with producer 1 aborted from offset 0.
    fn kept(bytes: &[u8], position: i64) -> Result<Vec<i64>, StopReason> {
        let aborted = [AbortedTransaction {
            producer_id: 1,
            first_offset: 0,
        }];
        let data = PartitionData {
            last_stable_offset: 100,
            aborted_transactions: Some(Array::from(&aborted)),
            records: Some(Records::from_slice(bytes)),
            ..Default::default()
        };
        let (mut walk, mut offsets) = (Walk::new(&data, position), Vec::new());
        while let Some(fetched) = walk.next()? {
            if fetched.is_kept {
                let header = copy_of(&fetched, 2).header;
                let copy = [&header.to_bytes()[..], &fetched.batch.records.to_vec()].concat();
                assert_eq!(
                    Batch::first(&Records::from_slice(&copy))
                        .unwrap()
                        .check_crc(),
                    Ok(())
                );
                assert_eq!(
                    (
                        header.producer_id,
                        header.base_sequence,
                        header.partition_leader_epoch
                    ),
                    (-1, 7, 2)
                );
                assert!(!header.attributes.is_transactional());
                offsets.push(header.base_offset);
            }
        }
        Ok(offsets)
    }

    #[test]
    fn only_committed_records_below_the_stable_offset_are_kept() {
        let batches = [
            transactional(0, 1),
            transactional(1, 2),
            end(2, 1, false),
            transactional(5, 1),
            end(6, 1, true),
            transactional(100, 2),
        ];
        let bytes = batches.concat();
        assert_eq!(kept(&bytes, 0), Ok(vec![1, 5]));
        assert_eq!(kept(&bytes, 3), Ok(vec![5]));
        assert_eq!(
            kept(&bytes[..batches[..4].concat().len() - 1], 0),
            Ok(vec![1])
        );
    }

    #[test]
    fn a_damaged_or_impossible_batch_has_a_reason() {
        let changed = |index: usize, byte: u8| {
            let mut batch = transactional(0, 2);
            batch[index] = byte;
            kept(&batch, 0)
        };
        assert_eq!(changed(16, 1), Err(StopReason::OldFormat));
        assert_eq!(changed(65, 0xff), Err(StopReason::InvalidBatch));
        for offset in [-1, GAP_MAX + 1, i64::MAX, i64::MIN] {
            assert_eq!(
                kept(&transactional(offset, 2), 0),
                Err(StopReason::InvalidBatch),
                "{offset}"
            );
        }
    }
}
