//! Moves idle transactional ids out of their coordinator's memory, and back. Needs level 11.
//!
//! The controllers keep such an id in a compact form. The calls and actions are released and cannot
//! grow, so this gives a meaning to values that had none:
//!
//! | The coordinator sends | For | The controllers |
//! |---|---|---|
//! | an `Expire` that [`pack`] has marked | an idle id | pack it |
//! | an `Init` or a `Finish` | a packed id | unpack it instead, and respond [`UNPACKED`] |
//! | a `Finish` | an unknown id | respond [`UNKNOWN_ID`] |
//! | [`load_one`] | any id | return its record, if it has one |

use super::record::{TransactionAction, TransactionChange};
use crate::calls::LoadTransactions;
use crate::message::ControlError;

pub const UNPACKED: ControlError = ControlError::TransactionEnded;
pub const UNKNOWN_ID: ControlError = ControlError::UnknownGroup;

/// No transaction has a negative number.
const PACK_MARK: Option<i32> = Some(-1);

pub fn pack(change: &mut TransactionChange) {
    assert_eq!(change.action, TransactionAction::Expire);
    change.finished_through = PACK_MARK;
}

pub fn packs(change: &TransactionChange) -> bool {
    change.action == TransactionAction::Expire && change.finished_through == PACK_MARK
}

pub fn load_one(id: &str) -> LoadTransactions {
    LoadTransactions {
        shards: Vec::new(),
        after: Some(id.to_owned()),
    }
}

/// The id of a call that [`load_one`] has made.
pub fn single_id(call: &LoadTransactions) -> Option<&str> {
    call.after.as_deref().filter(|_| call.shards.is_empty())
}
