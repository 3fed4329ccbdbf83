//! Lets a busy producer open its next transaction without a Raft write. `docs/internals/transactions.md` explains why that is safe.
//!
//! The coordinator that made a reservation keeps it here instead of in the record, and applies the transaction's `Add` only to its own
//! record. Its next change reports that to the controllers. A reservation that is loaded stays in the record, where the rules treat it
//! as a transaction that may be open.

use super::marker_progress::MarkerProgress;
use crate::io::Instant;
use control_api::transactions::calls::{AdmitMode, AdmitRequest};
use control_api::transactions::record::{Conclusion, Ending, TransactionAction, TransactionRecord};
use control_api::transactions::{PartitionId, UNFINISHED_MAX};
use std::collections::BTreeSet;

/// How long a reservation may be used. A producer gets one only if its commits are closer together than this.
pub(super) const RESERVATION_MS: u64 = 500;
/// Bounds the size of a `Conclude`.
const RESERVED_PARTITIONS_MAX: usize = 1_000;

/// The last commit of a transactional id at this coordinator.
pub(super) struct LastCommit {
    pub(super) at: Instant,
    /// The connection of its EndTxn.
    pub(super) connection: u64,
    /// What it has reserved, until the next change.
    pub(super) reserved: Option<BTreeSet<PartitionId>>,
    pub(super) had_offsets: bool,
}

impl LastCommit {
    pub(super) fn is_recent(&self, now: Instant) -> bool {
        now < self.at.after_ms(RESERVATION_MS)
    }

    /// Whether the request can be admitted without asking the controllers.
    ///
    /// Offsets cannot, because the controllers stage them only for a transaction that they know. AddPartitionsToTxn must use the
    /// connection of the commit, which shows that the producer has not been to another coordinator since.
    pub(super) fn covers(
        &self,
        request: &AdmitRequest,
        connection: Option<u64>,
        now: Instant,
    ) -> bool {
        let Some(reserved) = &self.reserved else {
            return false;
        };
        self.is_recent(now)
            && (request.mode != AdmitMode::Add || connection == Some(self.connection))
            && !request.partitions.is_empty()
            && request.partitions.iter().all(|it| reserved.contains(it))
    }
}

/// Whether the partitions of the open transaction can be reserved when it commits.
pub(super) fn can_reserve(record: &TransactionRecord, markers: &MarkerProgress) -> bool {
    let partitions = record.open.as_ref().map_or(0, |it| it.partitions.len());
    (1..=RESERVED_PARTITIONS_MAX).contains(&partitions) && markers.unfinished() + 1 < UNFINISHED_MAX
}

/// The action to send for one that the rules chose. With `is_reserved`, the controllers hold a reservation in place of `record.open`.
/// With `reserves`, a commit that bumps the epoch makes a new one. Without a bump, the next coordinator could not tell whether an abort is
/// for the committed transaction, and must fail, or for one that was opened on the reservation.
pub(super) fn for_controllers(
    action: TransactionAction,
    record: &TransactionRecord,
    is_reserved: bool,
    reserves: bool,
) -> TransactionAction {
    let unstored = record.open.iter().filter(|_| is_reserved);
    let mut opened: Vec<_> = unstored.flat_map(|it| &it.partitions).copied().collect();
    let reserves = reserves
        && matches!(
            action,
            TransactionAction::Decide {
                ending: Ending::Committed,
                previous: Some(_),
                ..
            }
        );
    match action {
        TransactionAction::Add(added) => {
            opened.extend(added);
            TransactionAction::Add(opened)
        }
        // A loaded reservation must stay, because nobody knows that it is unused.
        TransactionAction::Finish if is_reserved && record.reservation().is_none() => {
            match opened.is_empty() {
                true => TransactionAction::Release,
                false => TransactionAction::Add(opened),
            }
        }
        TransactionAction::Decide {
            ending,
            marker_epoch,
            producer,
            previous,
        } if !opened.is_empty() || reserves => TransactionAction::Conclude(Box::new(Conclusion {
            opened,
            ending,
            marker_epoch,
            producer,
            previous,
            reserves,
        })),
        action => action,
    }
}
