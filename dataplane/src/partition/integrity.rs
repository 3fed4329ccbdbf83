//! What replication and the controller link ask a partition about the health of its files.

use std::ops::Range;

use wire::Records;

use super::Partition;
use crate::io::{Instant, Io};
use crate::log::{Offset, RepairError};

impl<I: Io> Partition<I> {
    /// The first of [`Partition::corrupt_ranges`].
    pub fn corrupt_range(&self) -> Option<Range<Offset>> {
        self.corrupt_ranges().into_iter().next()
    }

    /// Has the stream from the leader look at this partition, and so ask again for what needs repair.
    pub fn request_repair(&self) {
        self.leadership.tell_streams();
    }

    /// The offsets that need repair, in order. Each range starts and ends at a batch boundary; it may start below the log start.
    pub fn corrupt_ranges(&self) -> Vec<Range<Offset>> {
        self.log.corrupt_ranges()
    }

    /// Overwrites corrupt batches with those that another replica read from `range.start.max(log_start)` on. Returns the bytes written.
    /// The future may be dropped. See [`crate::log::Log::repair`].
    pub async fn repair(&self, records: &Records<'_>) -> Result<u64, RepairError> {
        self.log.repair(records).await
    }

    pub(crate) fn awaits_io(&self) -> bool {
        self.log.awaits_io()
    }

    /// Whether a file operation that the log waits for makes no progress. Must be called at least once a second.
    pub fn is_io_hung(&self, now: Instant) -> bool {
        self.log.is_io_hung(now)
    }
}
