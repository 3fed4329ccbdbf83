//! Decides whether a transactional batch may be appended.
//!
//! The Produce handler gets a ticket for each batch before it appends (`handlers/produce/admission.rs`). A marker may arrive between
//! the two steps, so the partition checks the ticket against the producer's state in the same step in which it appends.

use super::Partition;
use super::append::Refused;
use super::batch_checks::Verdict;
use super::interruption::Gap;
use super::partitions::Partitions;
use super::routes::TopicRoute;
use super::transactions::last_marker;
use crate::io::{Instant, Io};
use crate::log::{Appended, Offset, ProducerTransaction};
use control_api::ids::LeaderEpoch;
use control_api::transactions::is_after;
use std::cell::RefCell;
use std::collections::BTreeMap;
use wire::{Batch, BatchHeader, ErrorCode};

/// The retriable error for a batch whose transaction could not be checked. All clients retry it without refreshing their metadata.
pub(crate) const UNVERIFIED: ErrorCode = ErrorCode::NotEnoughReplicas;

/// How many producers with a deferred batch one partition tracks.
const DEFERRED_MAX: usize = 1024;

/// By then a producer has given a deferred batch up: librdkafka's `message.timeout.ms`.
const DEFERRED_MS_MAX: u64 = 300_000;

/// Why a batch belongs to a transaction. The fields are bytes so that a ticket fits into the padding of a [`Verdict`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ticket {
    None,
    /// The partition had an open transaction, whose first offset has these low bytes.
    Open([u8; 4]),
    /// The coordinator found the partition in the transaction with this number.
    Verified([u8; 4]),
    /// The coordinator added the partition to the transaction with this number, whose sequences start at 0 (KIP-890).
    Added([u8; 4]),
}

const _: () = assert!(size_of::<Verdict>() == 16, "every batch carries a verdict");

impl Ticket {
    pub(crate) fn open(first_offset: Offset) -> Ticket {
        Ticket::Open((first_offset.0 as u32).to_le_bytes())
    }

    pub(crate) fn verified(number: i32) -> Ticket {
        Ticket::Verified(number.to_le_bytes())
    }

    pub(crate) fn added(number: i32) -> Ticket {
        Ticket::Added(number.to_le_bytes())
    }

    fn check(self, state: Option<&ProducerTransaction>) -> Result<(), ErrorCode> {
        let first_offset = state.and_then(|it| it.first_offset);
        match self {
            Ticket::Open(_) if first_offset.map(Ticket::open) == Some(self) => Ok(()),
            // The retry asks the coordinator, which knows whether the transaction has ended.
            Ticket::None | Ticket::Open(_) => Err(UNVERIFIED),
            Ticket::Verified(number) | Ticket::Added(number) => match state.and_then(last_marker) {
                Some((last, _)) if !is_after(i32::from_le_bytes(number), last) => {
                    Err(ErrorCode::InvalidTxnState)
                }
                Some(_) | None => Ok(()),
            },
        }
    }
}

/// For each producer, the first batch that was refused for want of a ticket and has not been appended since.
///
/// The batches that were pipelined behind it must not overtake it, nor get a fatal error if its own was retriable. Each of them may wait for
/// the coordinator for longer than an interruption counts as recent, so `interruption.rs` alone does not protect them.
#[derive(Default)]
pub(super) struct DeferredBatches(RefCell<BTreeMap<i64, Deferred>>);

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
    fn refusal(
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
    fn defer(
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

    pub(super) fn forget(&self, producer_id: i64) {
        self.0.borrow_mut().remove(&producer_id);
    }
}

/// Runs right before a transactional batch is appended. `Some`: the batch is in the log already. `None`: append it.
#[inline(never)]
pub(super) fn redeem<I: Io>(
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    batch: &Batch<'_>,
    verdict: Verdict,
    partitions: &Partitions<I>,
) -> Result<Option<Appended>, Refused> {
    if !partition.leads() || partition.is_being_cut() {
        return Err(Refused::Code(ErrorCode::NotLeaderOrFollower));
    }
    if let Some(known) = partition.appended_before(batch) {
        return Ok(Some(known));
    }
    let (header, now) = (&batch.header, partitions.io.now());
    let state = partition.log.transaction_of(header.producer_id);
    let deferred = &partition.deferred;
    let checked = match verdict.refusal {
        _ if (state.as_ref()).is_some_and(|it| header.producer_epoch < it.epoch) => {
            Err(ErrorCode::InvalidProducerEpoch)
        }
        Some(error) => Err(error),
        None => match deferred.refusal(header, partition.epoch(), now) {
            Some(error) => Err(error),
            None => verdict.ticket.check(state.as_ref()),
        },
    };
    if let Err(error) = checked {
        let later = match error {
            UNVERIFIED | ErrorCode::ConcurrentTransactions => Some(UNVERIFIED),
            // The log would let an unknown producer start at the next batch.
            ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable if state.is_none() => {
                Some(ErrorCode::OutOfOrderSequenceNumber)
            }
            _ => None,
        };
        if later.is_some_and(|later| !deferred.defer(header, later, partition.epoch(), now)) {
            partition.interruption.over(UNVERIFIED, now);
        }
        partitions.transaction_metrics.count_refusal(error);
        return Err(Refused::Code(error));
    }
    match state {
        None if matches!(verdict.ticket, Ticket::Added(_)) && header.base_sequence != 0 => {
            let gap = Gap {
                producer: header.producer_id,
                expected: 0,
                found: header.base_sequence,
            };
            let error = partitions.doubts_gap(route, partition, gap);
            let error = error.unwrap_or(ErrorCode::OutOfOrderSequenceNumber);
            return Err(Refused::Code(error));
        }
        // The coordinator admits a new epoch only after the markers that it owes, so no marker will come for this transaction.
        Some(state) if state.first_offset.is_some() && state.epoch < header.producer_epoch => {
            partition.append_abort(header.producer_id, &state)?;
            partitions.transaction_metrics.orphans_aborted.inc();
            tracing::warn!(
                partition = %partition.identity(), producer_id = header.producer_id, epoch = state.epoch,
                "aborted an open transaction because its producer has a newer epoch"
            );
        }
        Some(_) | None => {}
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{BatchBuilder, Records};

    fn state(first_offset: Option<i64>, number: Option<i32>) -> ProducerTransaction {
        ProducerTransaction {
            epoch: 0,
            first_offset: first_offset.map(Offset),
            last_marker: number.map(|number| (number, Offset(3))),
        }
    }

    fn header(producer_id: i64, epoch: i16, sequence: i32) -> BatchHeader {
        let mut builder = BatchBuilder::new(0);
        builder.record(0, None, None, &[]);
        builder.producer(producer_id, epoch, sequence);
        let bytes = builder.build();
        Batch::first(&Records::from_slice(&bytes)).unwrap().header
    }

    #[test]
    fn a_marker_voids_the_tickets_of_its_transaction() {
        for ticket in [Ticket::verified(5), Ticket::added(5)] {
            assert_eq!(ticket.check(None), Ok(()));
            assert_eq!(ticket.check(Some(&state(None, Some(4)))), Ok(()));
            for last in [5, 6] {
                let checked = ticket.check(Some(&state(None, Some(last))));
                assert_eq!(checked, Err(ErrorCode::InvalidTxnState));
            }
        }
        let wrapped = Ticket::added(0).check(Some(&state(None, Some(i32::MAX))));
        assert_eq!(wrapped, Ok(()));
    }

    #[test]
    fn a_ticket_for_an_open_transaction_does_not_hold_for_the_next() {
        let ticket = Ticket::open(Offset(2));
        assert_eq!(ticket.check(Some(&state(Some(2), None))), Ok(()));
        for later in [state(None, Some(0)), state(Some(4), Some(0))] {
            assert_eq!(ticket.check(Some(&later)), Err(UNVERIFIED));
        }
        let open = state(Some(2), None);
        assert_eq!(Ticket::None.check(Some(&open)), Err(UNVERIFIED));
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
