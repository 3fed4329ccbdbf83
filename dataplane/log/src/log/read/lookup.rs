//! Finds records by time, for ListOffsets.

use std::ops::Range;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use crate::io::Io;
use crate::log::read::batches::unstable_reads;
use crate::log::read::corruption::ranges::Entry;
use crate::log::read::reader::Reader;
use crate::log::read::records::first_at_or_after;
use crate::log::read::walk::Walk;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset, ReadError};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    pub offset: Offset,
    pub timestamp: i64,
    pub leader_epoch: LeaderEpoch,
}

impl<I: Io> Reader<I> {
    /// The first record below the high watermark with a timestamp of at least `timestamp`.
    pub(crate) async fn offset_for_timestamp(
        &self,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, ReadError> {
        let segments = self.state.segments.snapshot();
        for segment in segments
            .iter()
            .filter(|segment| segment.max_timestamp.get().0 >= timestamp)
        {
            if segment.next.get() <= self.state.progress.log_start() {
                continue;
            }
            self.load_index(segment).await?;
            let at = segment
                .index
                .borrow()
                .as_ref()
                .map_or(segment.start(), |index| {
                    index.boundary_of_timestamp(timestamp)
                });
            let from = self.state.progress.log_start();
            if let Some(found) = self.first_in(segment, at, timestamp, from).await? {
                return Ok(
                    Some(found).filter(|found| found.offset < self.state.progress.high_watermark())
                );
            }
        }
        Ok(None)
    }

    /// The first record with the largest timestamp of the log, as far as consumers see it (KIP-734). As in Kafka, one that DeleteRecords
    /// has put before the log's start is named as long as its segment is kept: what the log has left would have to be read for another.
    pub(crate) async fn max_timestamp(&self) -> Result<Option<FoundRecord>, ReadError> {
        let found = self.max_timestamp_to_log_end().await?;
        Ok(found.filter(|found| found.offset < self.state.progress.high_watermark()))
    }

    /// As [`Reader::max_timestamp`], but the record may be at or above the high watermark.
    pub(crate) async fn max_timestamp_to_log_end(&self) -> Result<Option<FoundRecord>, ReadError> {
        let newest = (self.state.segments.snapshot().into_iter())
            .filter(|segment| segment.bytes.get() > 0)
            .map(|segment| segment.max_timestamp.get())
            // Of several the first, which `max_by_key` alone would not return.
            .reduce(|newest, next| if next.0 > newest.0 { next } else { newest });
        let Some((timestamp, offset)) = newest.filter(|(timestamp, _)| *timestamp >= 0) else {
            return Ok(None);
        };
        let place = self.locate(offset).await?;
        self.first_in(&place.segment, place.boundary(), timestamp, Offset(0))
            .await
    }

    /// Fails if the record may lie in a corrupt range.
    async fn first_in(
        &self,
        segment: &Rc<Segment<I>>,
        mut at: Boundary,
        timestamp: i64,
        from: Offset,
    ) -> Result<Option<FoundRecord>, ReadError> {
        let generation = self.corruption.generation();
        let mut walk = Walk::new(self, segment);
        while let Some(entry) = walk.entry(at).await? {
            at = match entry {
                Entry::Corrupt { end, .. } if end.offset <= self.state.progress.log_start() => end,
                Entry::Corrupt { .. } => {
                    return Err(self.unless_raced(generation, ReadError::Damaged(at.offset)));
                }
                Entry::Batch { header, end } => {
                    if header.max_timestamp >= timestamp && header.last_offset() >= from.0 {
                        let records = self
                            .records_at(segment, &header, at.position..end.position)
                            .await?;
                        let found = first_at_or_after(&header, &records, timestamp, from).await;
                        if let Some((offset, found)) = found {
                            return Ok(Some(found_record(&header, offset, found)));
                        }
                    }
                    end
                }
            };
        }
        Ok(None)
    }

    async fn records_at(
        &self,
        segment: &Rc<Segment<I>>,
        header: &BatchHeader,
        batch: Range<u64>,
    ) -> Result<Vec<u8>, ReadError> {
        let bytes = (batch.end - batch.start) as usize;
        let window = self.window(segment, batch.start, bytes, 0).await?;
        if !window.has_crc(header, batch.clone()) {
            return Err(unstable_reads());
        }
        Ok(window
            .slices(batch.start + BATCH_HEADER_BYTES as u64..batch.end)
            .iter()
            .flat_map(|slice| slice.iter().copied())
            .collect())
    }
}

fn found_record(header: &BatchHeader, offset: Offset, timestamp: i64) -> FoundRecord {
    FoundRecord {
        offset,
        timestamp,
        leader_epoch: LeaderEpoch(header.partition_leader_epoch),
    }
}
