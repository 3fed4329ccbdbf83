//! Appends batches that already have their offsets, for followers, mirrors and backup loads.

use super::Partition;
use crate::io::Io;
use crate::log::{filler_with_sequence, trim_filler};
use std::ops::Range;
use wire::{Batch, BatchError, BatchHeader, Records};

/// The outcome of one attempt to append.
pub enum Attempt {
    Appended,
    /// The log has no memory for the batch now.
    NoRoom,
}

pub struct Copier<'a, I: Io, F> {
    partition: &'a Partition<I>,
    attempt: F,
}

impl<'a, I: Io, F, E> Copier<'a, I, F>
where
    F: Fn(&Batch<'_>) -> Result<Attempt, E>,
    E: From<BatchError>,
{
    /// `attempt` checks that the caller may still write to `partition`, and appends to it. It runs
    /// again after each wait.
    pub fn new(partition: &'a Partition<I>, attempt: F) -> Self {
        Copier { partition, attempt }
    }

    /// Waits for memory if it has to. The log refuses a batch that does not begin at its end.
    pub async fn append(&self, batch: &Batch<'_>) -> Result<(), E> {
        while let Attempt::NoRoom = (self.attempt)(batch)? {
            Box::pin(self.partition.room(batch.bytes.len())).await;
        }
        Ok(())
    }

    pub async fn append_encoded(&self, batch: &[u8]) -> Result<(), E> {
        self.append(&Batch::first(&Records::from_slice(batch))?)
            .await
    }

    /// The source may have compacted the offsets around the log end into one filler. If this is
    /// such a filler, appends its missing part and returns true.
    pub async fn append_rest_of_filler(&self, header: &BatchHeader) -> Result<bool, E> {
        let Some(rest) = trim_filler(header, self.partition.log_end().0) else {
            return Ok(false);
        };
        tracing::debug!(partition = %self.partition.identity(), "trimmed a filler");
        self.append_encoded(&rest).await?;
        Ok(true)
    }

    /// Appends batches without records that cover `offsets`.
    pub async fn fill(
        &self,
        offsets: Range<i64>,
        leader_epoch: i32,
        base_sequence: i32,
    ) -> Result<(), E> {
        let mut start = offsets.start;
        while start < offsets.end {
            let end = offsets.end.min(start.saturating_add(i32::MAX.into()));
            let filler = filler_with_sequence(start..end, leader_epoch, base_sequence);
            self.append_encoded(&filler.to_bytes()).await?;
            start = end;
        }
        Ok(())
    }
}
