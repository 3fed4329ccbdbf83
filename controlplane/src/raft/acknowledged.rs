//! What a leader knows of another member's log.

use super::wire::{WireAppended, WireLogId};
use std::io;
use std::sync::{Mutex, PoisonError};

/// What a member has acknowledged to this leader in one term. It cannot be taken back: a member
/// that does so has lost its disk's contents, or a part of them.
#[derive(Default)]
pub(crate) struct Acknowledged {
    last: Mutex<(u64, Option<WireLogId>)>,
}

impl Acknowledged {
    pub(super) fn in_term(&self, term: u64) -> Option<WireLogId> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.1.filter(|_| last.0 == term)
    }

    pub(super) fn add(&self, term: u64, id: WireLogId) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let known = last.1.filter(|_| last.0 == term);
        // A response of an earlier term may arrive late.
        if last.0 <= term && known.is_none_or(|known| known.index < id.index) {
            *last = (term, Some(id));
        }
    }

    /// A response that denies what was acknowledged is not passed on: openraft would take the
    /// member for one that has never had it.
    pub(super) fn check(&self, term: u64, answer: &WireAppended) -> io::Result<()> {
        match (answer, self.in_term(term)) {
            (WireAppended::Conflict(Some(at)), Some(known)) if at.index <= known.index => {
                Err(io::Error::other(format!(
                    "the follower has lost Raft log entries up to {} that it had acknowledged",
                    known.index
                )))
            }
            _ => Ok(()),
        }
    }
}
