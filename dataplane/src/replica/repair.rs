//! A follower's side of repair: it asks its leader for the batches that are corrupt here, and writes them in place.
//!
//! A corrupt leader is replaced by an intact member of the ISR (`shard/health.rs`), so every replica is repaired as a follower.

use std::cell::Cell;

use wire::Records;

use crate::io::{Instant, Io};
use crate::log::{Offset, RepairError};
use crate::partition::Partition;

/// The leader does not answer if its own copy is corrupt. The next range is asked for after this long.
const RETRY_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Repair {
    next_request: Cell<Instant>,
    /// Counts the requests, so that a range which cannot be repaired does not hold up the others.
    requests: Cell<usize>,
}

impl Repair {
    /// The offset to ask the leader for now, if any.
    pub(super) fn request<I: Io>(&self, partition: &Partition<I>, io: &I) -> Option<Offset> {
        if let Some(from) = partition.log().take_repair_request() {
            return Some(from);
        }
        let ranges = partition.log().corrupt_ranges();
        if ranges.is_empty() || io.now() < self.next_request.get() {
            return None;
        }
        self.next_request.set(io.now().after_ms(RETRY_MS));
        let turn = self.requests.replace(self.requests.get().wrapping_add(1));
        Some(ranges[turn % ranges.len()].start.max(partition.log_start()))
    }

    /// Takes the leader's response.
    pub(super) async fn apply<I: Io>(
        &self,
        partition: &Partition<I>,
        records: &Records<'_>,
    ) -> Result<(), RepairError> {
        if partition.log().repair(records).await? > 0 {
            self.next_request.take();
            partition.follower().request_repair();
        }
        Ok(())
    }
}
