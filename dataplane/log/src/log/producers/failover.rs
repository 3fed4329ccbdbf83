//! Remembers the batches that may have been in flight when the partition's leader changed.
//!
//! A leader replicates all pipelined batches before it acknowledges the first. If it then hangs,
//! Java's producer continues on the new leader, and retries those batches only when their requests
//! time out. By then they are older than its last five. Told that they are out of order, it stalls
//! and reports stored records as failed.
//!
//! Such a late retry must also match by fingerprint, because older sarama gives used sequences to
//! new records. Nothing here is stored.

use std::collections::VecDeque;

use control_api::ids::LeaderEpoch;

use super::sequences::{Fingerprint, ProducerBatch, Sequenced};
use crate::log::limits::PRODUCER_BATCHES;
use crate::log::types::Offset;

/// Enough for 256 producers that are active in one partition. The oldest entry is dropped first.
const BATCHES_MAX: usize = 256 * PRODUCER_BATCHES;
/// librdkafka's `message.timeout.ms`, and ten times Java's `request.timeout.ms`.
const RETENTION_MS: i64 = 300_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct FailoverBatches {
    leader_epoch: Option<LeaderEpoch>,
    /// Batches below this offset were appended by an earlier leader or process.
    epoch_start: Offset,
    entries: VecDeque<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    producer_id: i64,
    producer_epoch: i16,
    batch: ProducerBatch,
    added_ms: i64,
}

impl FailoverBatches {
    /// Call it before a producer's batch at `offset` is noted.
    #[inline]
    pub(crate) fn note_leader_epoch(&mut self, epoch: LeaderEpoch, offset: Offset) {
        if self.leader_epoch != Some(epoch) {
            self.leader_epoch = Some(epoch);
            self.epoch_start = offset;
        }
    }

    /// `successor` has displaced `batch` from its producer's last five.
    #[inline]
    pub(super) fn note_displaced(
        &mut self,
        batch: ProducerBatch,
        successor: &Sequenced,
        now_ms: i64,
    ) {
        if batch.base_offset >= self.epoch_start || batch.fingerprint == Fingerprint::default() {
            return;
        }
        if self.entries.len() == BATCHES_MAX {
            self.entries.pop_front();
        }
        self.entries.push_back(Entry {
            producer_id: successor.producer_id,
            producer_epoch: successor.epoch,
            batch,
            added_ms: now_ms,
        });
    }

    #[cold]
    pub(super) fn find(&self, retry: &Sequenced) -> Option<ProducerBatch> {
        let found = self.entries.iter().find(|entry| {
            entry.producer_id == retry.producer_id
                && entry.producer_epoch == retry.epoch
                && entry.batch.first_sequence == retry.first_sequence
                && entry.batch.last_sequence == retry.last_sequence()
                && entry.batch.fingerprint == retry.fingerprint
        });
        found.map(|entry| entry.batch)
    }

    pub(super) fn expire(&mut self, now_ms: i64) {
        (self.entries).retain(|entry| now_ms.saturating_sub(entry.added_ms) < RETENTION_MS);
        self.entries.shrink_to_fit();
    }
}
