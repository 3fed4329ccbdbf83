//! Keeps a producer's pipelined batches behind one that was refused because its transaction could not be checked.

use crate::io::Instant;
use control_api::ids::LeaderEpoch;
use control_api::transactions::is_after;
use std::cell::RefCell;
use std::collections::BTreeMap;
use wire::{BatchHeader, ErrorCode};

/// How many producers with a deferred batch one partition tracks.
const DEFERRED_MAX: usize = 1024;

/// By then a producer has given a deferred batch up: librdkafka's `message.timeout.ms`.
const DEFERRED_MS_MAX: u64 = 300_000;

/// For each producer, the first batch that was refused for want of a ticket and has not been appended since.
///
/// The batches that were pipelined behind it must not overtake it, nor get a fatal error if its own was retriable. Each of them may wait for
/// the coordinator for longer than an interruption counts as recent, so `interruption.rs` alone does not protect them.
#[derive(Clone, Default)]
pub(crate) struct DeferredBatches(RefCell<BTreeMap<i64, Deferred>>);

#[derive(Clone, Copy)]
struct Deferred {
    /// Another leader may have appended the batch.
    leader_epoch: LeaderEpoch,
    producer_epoch: i16,
    sequence: i32,
    expires: Instant,
    /// What the later batches are told.
    error: ErrorCode,
}

impl DeferredBatches {
    /// The error for a batch that must wait for an earlier one of its producer.
    pub(crate) fn refusal(
        &self,
        header: &BatchHeader,
        leader_epoch: LeaderEpoch,
        now: Instant,
    ) -> Option<ErrorCode> {
        let first = self.0.borrow().get(&header.producer_id).copied();
        let first = first.filter(|it| {
            (it.leader_epoch, it.producer_epoch) == (leader_epoch, header.producer_epoch)
                && now < it.expires
                && is_after(header.base_sequence, it.sequence)
        });
        first.map(|it| it.error)
    }

    /// Returns false if there is no room to track the producer.
    pub(crate) fn defer(
        &self,
        header: &BatchHeader,
        error: ErrorCode,
        leader_epoch: LeaderEpoch,
        now: Instant,
    ) -> bool {
        if self.refusal(header, leader_epoch, now).is_some() {
            return true;
        }
        let mut all = self.0.borrow_mut();
        all.retain(|id, it| now < it.expires && *id != header.producer_id);
        if all.len() == DEFERRED_MAX {
            return false;
        }
        let deferred = Deferred {
            leader_epoch,
            producer_epoch: header.producer_epoch,
            sequence: header.base_sequence,
            expires: now.after_ms(DEFERRED_MS_MAX),
            error,
        };
        all.insert(header.producer_id, deferred);
        true
    }

    pub(crate) fn forget(&self, producer_id: i64) {
        self.0.borrow_mut().remove(&producer_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::admission::tickets::UNVERIFIED;
    use wire::{Batch, BatchBuilder, Records};

    fn header(producer_id: i64, epoch: i16, sequence: i32) -> BatchHeader {
        let mut builder = BatchBuilder::new(0);
        builder.record(0, None, None, &[]);
        builder.producer(producer_id, epoch, sequence);
        let bytes = builder.build();
        Batch::first(&Records::from_slice(&bytes)).unwrap().header
    }

    #[test]
    fn a_deferred_batch_blocks_only_the_later_batches_of_its_producer() {
        let (deferred, epoch, now) = (DeferredBatches::default(), LeaderEpoch(1), Instant(0));
        assert!(deferred.defer(&header(1, 0, 5), UNVERIFIED, epoch, now));
        assert!(deferred.defer(&header(1, 0, 6), UNVERIFIED, epoch, now));
        let later = header(1, 0, 6);
        assert_eq!(
            deferred.refusal(&later, epoch, now.after_ms(60_000)),
            Some(UNVERIFIED)
        );
        for free in [header(1, 0, 5), header(1, 1, 6), header(2, 0, 6)] {
            assert_eq!(deferred.refusal(&free, epoch, now), None);
        }
        assert_eq!(deferred.refusal(&later, LeaderEpoch(2), now), None);
        assert_eq!(
            deferred.refusal(&later, epoch, now.after_ms(DEFERRED_MS_MAX)),
            None
        );
        deferred.forget(1);
        assert_eq!(deferred.refusal(&later, epoch, now), None);
    }

    #[test]
    fn the_number_of_deferred_batches_is_bounded() {
        let deferred = DeferredBatches::default();
        let defer = |id, ms| {
            deferred.defer(
                &header(id, 0, 0),
                UNVERIFIED,
                LeaderEpoch(0),
                Instant(0).after_ms(ms),
            )
        };
        assert_eq!((0..2_000).filter(|id| defer(*id, 0)).count(), DEFERRED_MAX);
        assert!(defer(5_000, DEFERRED_MS_MAX));
    }
}
