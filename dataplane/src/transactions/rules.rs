//! The state machine of a transactional id: what a request does, given the committed record. Pure.
//!
//! ```text
//!        Init            Add: number + 1
//! none --------> idle ---------------------> open
//!                 ^  <---------------------
//!                 |    Decide: EndTxn, InitProducerId or timeout
//!                 Init, once all markers are visible
//! ```
//! A reservation in the record (`reservation.rs`) counts as an open transaction that must be stored before anything is admitted to it.
//!
//! Error codes are those of Kafka's `TransactionCoordinator.scala` for the newest request versions. Unlike in Kafka, an InitProducerId
//! with a stale epoch never aborts the current producer's transaction.

#[cfg(test)]
mod tests;

use super::marker_progress::MarkerProgress;
use control_api::level::Level;
use control_api::transactions::calls::{AdmitMode, AdmitRequest, Admitted};
use control_api::transactions::record::{Ending, TransactionAction, TransactionRecord};
use control_api::transactions::{Marker, PARTITIONS_MAX, Producer, UNFINISHED_MAX, next_number};
use wire::ErrorCode;

/// The highest epoch that a producer gets. One more is reserved for the markers that fence it.
const EPOCH_MAX: i16 = i16::MAX - 1;

/// The error for a request that exceeds a limit of the coordinator or the controllers.
pub(super) const LIMIT_REACHED: ErrorCode = ErrorCode::PolicyViolation;

#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Producer(Producer),
    Admitted(Admitted),
    Refuse(ErrorCode),
    /// Ask again when markers have made progress.
    Hold,
    /// Ask again with an unused producer id.
    NeedsProducerId,
    Propose(TransactionAction),
}

/// InitProducerId. `current` is the producer's own id and epoch (KIP-360). After a proposed `Decide` the caller asks again.
pub(super) fn init(
    record: Option<&TransactionRecord>,
    markers: &MarkerProgress,
    timeout_ms: i32,
    timeout_ms_max: i32,
    current: Option<Producer>,
    unused_id: Option<i64>,
) -> Step {
    if !(1..=timeout_ms_max).contains(&timeout_ms) {
        return Step::Refuse(ErrorCode::InvalidTransactionTimeout);
    }
    let propose = |producer: Option<Producer>| match producer {
        Some(producer) => Step::Propose(TransactionAction::Init {
            producer,
            previous: current,
            timeout_ms,
        }),
        None => Step::NeedsProducerId,
    };
    let Some(record) = record else {
        return propose(unused_id.map(|id| Producer { id, epoch: 0 }));
    };
    let is_retry = current.is_some() && current == record.previous;
    if !is_retry && current.is_some_and(|current| current != record.producer) {
        return Step::Refuse(ErrorCode::ProducerFenced);
    }
    match (record.open.is_some(), is_retry) {
        (true, true) => Step::Producer(record.producer),
        (true, false) => decide_and_bump(record, Ending::Fenced, current, unused_id),
        (false, _) if markers.awaited().next().is_some() => Step::Hold,
        (false, true) if record.last.is_none() && record.timeout_ms == timeout_ms => {
            Step::Producer(record.producer)
        }
        (false, true) => propose(Some(record.producer)),
        (false, false) => propose(bumped(record.producer, unused_id)),
    }
}

/// Adds or verifies partitions. `joined` is the transaction that a held request belongs to, so that it never opens the next one.
/// After a proposed `Add` the caller asks again.
pub(super) fn admit(
    record: Option<&TransactionRecord>,
    markers: &MarkerProgress,
    request: &AdmitRequest,
    joined: Option<i32>,
    level: Level,
) -> Step {
    let record = match check_producer(record, request.producer) {
        Ok(record) => record,
        Err(error) => return Step::Refuse(error),
    };
    if record.reservation().is_some() && joined.is_none_or(|it| it == next_number(record.number)) {
        return Step::Propose(TransactionAction::Add(Vec::new()));
    }
    let (open, number) = (record.ongoing(), record.number);
    if joined.is_some_and(|joined| open.is_none() || joined != number) {
        return Step::Refuse(ErrorCode::InvalidTxnState);
    }
    let is_added = |partition| open.is_some_and(|open| open.partitions.contains(partition));
    let partitions = request.partitions.iter();
    let mut missing: Vec<_> = partitions
        .clone()
        .filter(|one| !is_added(one))
        .copied()
        .collect();
    match request.mode {
        AdmitMode::Verify if open.is_none() && missing.is_empty() => {
            return Step::Refuse(ErrorCode::InvalidTxnState);
        }
        AdmitMode::Add | AdmitMode::AddImplicitly if open.is_none() || !missing.is_empty() => {
            missing.sort_unstable();
            missing.dedup();
            return if missing.len() + open.map_or(0, |open| open.partitions.len()) > PARTITIONS_MAX
            {
                Step::Refuse(LIMIT_REACHED)
            } else if open.is_none() && markers.unfinished() >= UNFINISHED_MAX {
                // Waiting here means that a decision never has to.
                Step::Hold
            } else {
                Step::Propose(TransactionAction::Add(missing))
            };
        }
        AdmitMode::Verify | AdmitMode::Add | AdmitMode::AddImplicitly => {}
    }
    // A batch that overtook the previous marker would become part of the previous transaction.
    // A leader can append a commit marker itself: the raised epoch tells it when one is missing.
    let previous = Marker::commit_before(request.producer, number);
    let is_raised = record.previous.is_some();
    let may_append = request.mode == AdmitMode::AddImplicitly && level >= Level::MARKERS_IN_TICKETS;
    for partition in partitions.filter(|it| !markers.is_visible(it) && is_added(it)) {
        if !(may_append && is_raised && markers.lacks_only(partition, previous)) {
            return Step::Hold;
        }
        missing.push(*partition);
    }
    Step::Admitted(Admitted { number, missing })
}

/// EndTxn. Version 5 and later bump the epoch (KIP-890).
pub(super) fn end(
    record: Option<&TransactionRecord>,
    producer: Producer,
    commit: bool,
    bumps_epoch: bool,
    unused_id: Option<i64>,
) -> Step {
    let repeat = |record: &TransactionRecord| match record.last {
        Some(last) if (last == Ending::Committed) == commit => Step::Producer(record.producer),
        // The coordinator aborted it. Kafka Streams recovers from this error, but not from INVALID_TXN_STATE (KAFKA-20785).
        Some(Ending::TimedOut | Ending::Fenced) if record.producer != producer => {
            Step::Refuse(ErrorCode::ProducerFenced)
        }
        Some(_) | None => Step::Refuse(ErrorCode::InvalidTxnState),
    };
    let is_retry = |record: &&TransactionRecord| {
        bumps_epoch && record.previous == Some(producer) && record.last.is_some()
    };
    if let Some(record) = record.filter(is_retry) {
        return repeat(record);
    }
    let record = match check_producer(record, producer) {
        Ok(record) => record,
        Err(error) => return Step::Refuse(error),
    };
    let ending = if commit {
        Ending::Committed
    } else {
        Ending::Aborted
    };
    match (record.open.is_some(), bumps_epoch) {
        (true, false) => Step::Propose(TransactionAction::Decide {
            ending,
            marker_epoch: producer.epoch,
            producer,
            previous: None,
        }),
        (false, false) => repeat(record),
        (false, true) if commit => Step::Refuse(ErrorCode::InvalidTxnState),
        // The producer cannot know whether a failed Produce opened a transaction, so it may abort none.
        (_, true) => decide_and_bump(record, ending, Some(producer), unused_id),
    }
}

/// Aborts the open transaction. Its producer recovers with InitProducerId, or with an abort of version 5 or later.
pub(super) fn time_out(record: &TransactionRecord, unused_id: Option<i64>) -> Step {
    decide_and_bump(record, Ending::TimedOut, Some(record.producer), unused_id)
}

fn check_producer(
    record: Option<&TransactionRecord>,
    producer: Producer,
) -> Result<&TransactionRecord, ErrorCode> {
    match record {
        Some(record) if record.producer == producer => Ok(record),
        // A change of the producer id at the last epoch looks like any other bump.
        Some(record) if record.producer.id == producer.id || record.previous == Some(producer) => {
            Err(ErrorCode::ProducerFenced)
        }
        Some(_) | None => Err(ErrorCode::InvalidProducerIdMapping),
    }
}

fn decide_and_bump(
    record: &TransactionRecord,
    ending: Ending,
    previous: Option<Producer>,
    unused_id: Option<i64>,
) -> Step {
    match bumped(record.producer, unused_id) {
        Some(producer) => Step::Propose(TransactionAction::Decide {
            ending,
            marker_epoch: record.producer.epoch.saturating_add(1),
            producer,
            previous,
        }),
        None => Step::NeedsProducerId,
    }
}

/// The next epoch, or a new id after the last one. Every bump goes through here, so no record holds an epoch that cannot be fenced.
fn bumped(Producer { id, epoch }: Producer, unused_id: Option<i64>) -> Option<Producer> {
    match epoch < EPOCH_MAX {
        true => Some(Producer {
            id,
            epoch: epoch + 1,
        }),
        false => unused_id.map(|id| Producer { id, epoch: 0 }),
    }
}
