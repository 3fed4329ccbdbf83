//! Asks the peer of a replication stream for the batches that are corrupt here, and writes them in place.
//!
//! A follower asks its leader. A leader asks all its followers, so one intact copy anywhere is enough.

use std::cell::Cell;

use wire::Records;

use crate::io::{Instant, Io};
use crate::limits::REPLICA_BYTES_PER_TURN_MAX;
use crate::log::{Bound, Offset, Read, ReadError, RepairError};
use crate::partition::Partition;

/// The peer does not answer if its own copy is corrupt. The next range is asked for after this long.
const RETRY_MS: u64 = 1_000;

#[derive(Default)]
pub(super) struct Repair {
    next_request: Cell<Instant>,
    /// Counts the requests, so that a range which cannot be repaired does not hold up the others.
    requests: Cell<usize>,
}

impl Repair {
    /// The offset to ask the peer for now, if any.
    pub(super) fn request<I: Io>(&self, partition: &Partition<I>, io: &I) -> Option<Offset> {
        if let Some(from) = partition.log().corruption().take_repair_request() {
            return Some(from);
        }
        let ranges = partition.log().corruption().corrupt_ranges();
        if ranges.is_empty() || io.now() < self.next_request.get() {
            return None;
        }
        self.next_request.set(io.now().after_ms(RETRY_MS));
        let turn = self.requests.replace(self.requests.get().wrapping_add(1));
        Some(ranges[turn % ranges.len()].start.max(partition.log_start()))
    }

    /// Takes the peer's response.
    pub(super) async fn apply<I: Io>(
        &self,
        partition: &Partition<I>,
        records: &Records<'_>,
    ) -> Result<(), RepairError> {
        if partition.log().corruption().repair(records).await? > 0 {
            self.next_request.take();
            partition.follower().request_repair();
        }
        Ok(())
    }
}

/// The batches with which the peer's request is answered.
pub(super) async fn read_for_repair<I: Io>(
    partition: &Partition<I>,
    from: Offset,
) -> Result<Read, ReadError> {
    let from = from.max(partition.log_start());
    partition
        .read(from, REPLICA_BYTES_PER_TURN_MAX, true, Bound::LogEnd)
        .await
}
