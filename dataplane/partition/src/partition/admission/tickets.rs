//! A ticket: the evidence that a batch belongs to an open transaction.
//!
//! The Produce handler gets a ticket for each batch before it appends (`handlers/produce/tickets.rs`). A marker may arrive between
//! the two steps, so the partition checks the ticket against the producer's state in the same step in which it appends.

use crate::log::{Offset, ProducerTransaction};
use control_api::transactions::{Marker, Producer, is_after};
use wire::ErrorCode;

/// The retriable error for a batch whose transaction could not be checked. All clients retry it without refreshing their metadata.
pub const UNVERIFIED: ErrorCode = ErrorCode::NotEnoughReplicas;

/// Why a batch belongs to a transaction. The fields are bytes so that a ticket fits into the padding of a `Validated`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ticket {
    None,
    /// The partition had an open transaction, whose first offset has these low bytes.
    Open([u8; 4]),
    /// The coordinator found the partition in the transaction with this number.
    Verified([u8; 4]),
    /// The coordinator added the partition to the transaction with this number, whose sequences start at 0 (KIP-890).
    Added([u8; 4]),
    /// As `Added`, and the commit marker of the transaction before must precede the batch.
    AddedAfterCommit([u8; 4]),
}

impl Ticket {
    pub fn open(first_offset: Offset) -> Ticket {
        Ticket::Open((first_offset.0 as u32).to_le_bytes())
    }

    pub fn verified(number: i32) -> Ticket {
        Ticket::Verified(number.to_le_bytes())
    }

    pub fn added(number: i32) -> Ticket {
        Ticket::Added(number.to_le_bytes())
    }

    pub fn added_after_commit(number: i32) -> Ticket {
        Ticket::AddedAfterCommit(number.to_le_bytes())
    }

    /// The marker that the partition must append before this producer's batch.
    pub(crate) fn missing_marker(
        self,
        producer: Producer,
        state: Option<&ProducerTransaction>,
    ) -> Option<Marker> {
        let Ticket::AddedAfterCommit(number) = self else {
            return None;
        };
        let marker = Marker::commit_before(producer, i32::from_le_bytes(number));
        let last = state.and_then(last_marker);
        let is_present = last.is_some_and(|(last, _)| !is_after(marker.number, last));
        // The marker would end the batch's own transaction.
        let has_begun =
            state.is_some_and(|it| it.first_offset.is_some() && it.epoch == producer.epoch);
        (!is_present && !has_begun).then_some(marker)
    }

    pub(crate) fn check(self, state: Option<&ProducerTransaction>) -> Result<(), ErrorCode> {
        let first_offset = state.and_then(|it| it.first_offset);
        match self {
            Ticket::Open(_) if first_offset.map(Ticket::open) == Some(self) => Ok(()),
            // The retry asks the coordinator, which knows whether the transaction has ended.
            Ticket::None | Ticket::Open(_) => Err(UNVERIFIED),
            Ticket::Verified(number) | Ticket::Added(number) | Ticket::AddedAfterCommit(number) => {
                match state.and_then(last_marker) {
                    Some((last, _)) if !is_after(i32::from_le_bytes(number), last) => {
                        Err(ErrorCode::InvalidTxnState)
                    }
                    Some(_) | None => Ok(()),
                }
            }
        }
    }
}

/// The number and offset of the producer's last marker that has a number.
pub(crate) fn last_marker(state: &ProducerTransaction) -> Option<(i32, Offset)> {
    state.last_marker.filter(|(number, _)| *number >= 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(first_offset: Option<i64>, number: Option<i32>) -> ProducerTransaction {
        ProducerTransaction {
            epoch: 0,
            first_offset: first_offset.map(Offset),
            last_marker: number.map(|number| (number, Offset(3))),
        }
    }

    #[test]
    fn a_marker_voids_the_tickets_of_its_transaction() {
        for ticket in [
            Ticket::verified(5),
            Ticket::added(5),
            Ticket::added_after_commit(5),
        ] {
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
    fn a_ticket_brings_a_marker_only_to_a_log_that_lacks_it() {
        let producer = Producer { id: 1, epoch: 1 };
        let missing = |ticket: Ticket, state| ticket.missing_marker(producer, Some(&state));
        let ticket = Ticket::added_after_commit(5);
        let marker = missing(ticket, state(Some(2), Some(3))).unwrap();
        assert_eq!((marker.number, marker.commit), (4, true));
        assert_eq!(missing(ticket, state(None, Some(4))), None);
        assert_eq!(missing(Ticket::added(5), state(Some(2), Some(3))), None);
        let begun = ProducerTransaction {
            epoch: 1,
            ..state(Some(2), None)
        };
        assert_eq!(missing(ticket, begun), None);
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
}
