//! Finds records by time, for ListOffsets.

use std::ops::Range;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, BatchHeader};

use super::Log;
use super::corruption::{Boundary, Entry};
use super::read::unstable_reads;
use super::records::first_at_or_after;
use super::segment::Segment;
use super::types::{Offset, ReadError};
use super::walk::Walk;
use crate::io::Io;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRecord {
    pub offset: Offset,
    pub timestamp: i64,
    pub leader_epoch: LeaderEpoch,
}

impl<I: Io> Log<I> {
    /// How much is stored from an offset on. Of the segment that it is in, the records are taken to be equally long.
    pub fn bytes_from(&self, offset: Offset) -> u64 {
        let segments = self.0.segments.borrow();
        let parts = segments.iter().map(|segment| {
            let (base, next) = (segment.base.0, segment.next.get().0);
            let records = u128::try_from(next - base).unwrap_or(0);
            let from = u128::try_from(next - offset.0.max(base)).unwrap_or(0);
            let bytes = u128::from(segment.bytes.get()) * from;
            u64::try_from(bytes / records.max(1)).unwrap_or(u64::MAX)
        });
        parts.sum()
    }

    /// Whether it is the next that is deleted, with all that an offset's segment has.
    pub fn is_in_oldest_segment(&self, offset: Offset) -> bool {
        let segments = self.0.segments.borrow();
        segments.get(1).is_some_and(|second| offset < second.base)
    }

    /// The first record below the high watermark with a timestamp of at least `timestamp`.
    pub async fn offset_for_timestamp(
        &self,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, ReadError> {
        let segments: Vec<Rc<Segment<I>>> =
            self.0.segments.borrow().iter().map(Rc::clone).collect();
        for segment in segments
            .iter()
            .filter(|segment| segment.max_timestamp.get().0 >= timestamp)
        {
            if segment.next.get() <= self.log_start() {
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
            let from = self.log_start();
            if let Some(found) = self.first_in(segment, at, timestamp, from).await? {
                return Ok(Some(found).filter(|found| found.offset < self.high_watermark()));
            }
        }
        Ok(None)
    }

    /// The first record with the largest timestamp of the log, as far as consumers see it (KIP-734). As in Kafka, one that DeleteRecords
    /// has put before the log's start is named as long as its segment is kept: what the log has left would have to be read for another.
    pub async fn max_timestamp(&self) -> Result<Option<FoundRecord>, ReadError> {
        let found = self.max_timestamp_to_log_end().await?;
        Ok(found.filter(|found| found.offset < self.high_watermark()))
    }

    /// As [`Log::max_timestamp`], but the record may be at or above the high watermark.
    pub async fn max_timestamp_to_log_end(&self) -> Result<Option<FoundRecord>, ReadError> {
        let newest = self
            .0
            .segments
            .borrow()
            .iter()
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
        let generation = self.0.corruption.generation();
        let mut walk = Walk::new(self, segment);
        while let Some(entry) = walk.entry(at).await? {
            at = match entry {
                Entry::Corrupt { end, .. } if end.offset <= self.log_start() => end,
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
