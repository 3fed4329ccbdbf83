//! Checks a transactional batch and its ticket against the producer's state, in the step that appends it.

use crate::io::Io;
use crate::log::Appended;
use crate::partition::Partition;
use crate::partition::admission::interruption::Gap;
use crate::partition::admission::tickets::{Ticket, UNVERIFIED};
use crate::partition::admission::validation::Validated;
use crate::partition::admission::verdict::{TailBuffer, Verdict};
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::TopicRoute;
use control_api::transactions::Producer;
use wire::{Batch, ErrorCode};

const _: () = assert!(size_of::<Validated>() == 16, "every batch carries one");

/// Runs right before a transactional batch is appended. `Some`: the batch is in the log already. `None`: append it.
#[inline(never)]
pub(crate) fn redeem<I: Io>(
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    batch: &Batch<'_>,
    validated: Validated,
    partitions: &Partitions<I>,
) -> Result<Option<Appended>, Verdict<TailBuffer>> {
    if !partition.leads() || partition.is_being_cut() {
        return Err(Verdict::Refuse(ErrorCode::NotLeaderOrFollower));
    }
    // As in Kafka, a duplicate is not acknowledged once its transaction has ended.
    let has_ended = matches!(
        validated.refusal,
        Some(ErrorCode::InvalidTxnState | ErrorCode::TransactionAbortable)
    );
    if !has_ended && let Some(known) = partition.appended_before(batch) {
        // A deposed leader may have missed the abort after which these sequences were reused.
        if partition.log.appender().has_different_original(batch) {
            let gap = Gap {
                producer: batch.header.producer_id,
                expected: batch.header.base_sequence,
                found: batch.header.base_sequence,
            };
            if let Some(error) = partitions.doubts_gap(route, partition, gap) {
                return Err(Verdict::Refuse(error));
            }
        }
        return Ok(Some(known));
    }
    let (header, now) = (&batch.header, partitions.io.now());
    let producers = partition.log.producer_table();
    let mut state = producers.transaction_of(header.producer_id);
    let producer = Producer {
        id: header.producer_id,
        epoch: header.producer_epoch,
    };
    let missing_marker = validated.ticket.missing_marker(producer, state.as_ref());
    let deferred = &partition.deferred;
    let checked = match validated.refusal {
        _ if (state.as_ref()).is_some_and(|it| header.producer_epoch < it.epoch) => {
            Err(ErrorCode::InvalidProducerEpoch)
        }
        Some(error) => Err(error),
        None => match deferred.refusal(header, partition.epoch(), now) {
            Some(error) => Err(error),
            // No marker may be appended while a backup takes its cut.
            None if missing_marker.is_some() && partitions.cut_gate.is_closed() => {
                Err(ErrorCode::ConcurrentTransactions)
            }
            // The log has lost an earlier marker, perhaps an abort, which the coordinator repeats.
            None if missing_marker.is_some()
                && state.is_some_and(|it| {
                    it.first_offset.is_some() && it.epoch < producer.epoch.saturating_sub(1)
                }) =>
            {
                Err(ErrorCode::ConcurrentTransactions)
            }
            None => validated.ticket.check(state.as_ref()),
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
        return Err(Verdict::Refuse(error));
    }
    if let Some(marker) = missing_marker {
        partition.transactions().append_marker(marker)?;
        state = producers.transaction_of(header.producer_id);
    }
    let is_unchecked = || {
        state.is_none_or(|it| {
            it.first_offset.is_none() && partition.log.appender().is_unchecked(batch)
        })
    };
    match state {
        _ if matches!(
            validated.ticket,
            Ticket::Added(_) | Ticket::AddedAfterCommit(_)
        ) && header.base_sequence != 0
            && is_unchecked() =>
        {
            let gap = Gap {
                producer: header.producer_id,
                expected: 0,
                found: header.base_sequence,
            };
            let error = partitions.doubts_gap(route, partition, gap);
            let error = error.unwrap_or(ErrorCode::OutOfOrderSequenceNumber);
            return Err(Verdict::Refuse(error));
        }
        // The coordinator admits a new epoch only after the markers that it owes, so no marker will come for this transaction.
        Some(state) if state.first_offset.is_some() && state.epoch < header.producer_epoch => {
            partition
                .transactions()
                .append_abort(header.producer_id, &state)?;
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
