//! Whether the process is close to its memory limit.
//!
//! The budgets add up to more than the memory, because a load rarely fills several. Under pressure
//! each is reduced to a fraction, with which the broker still serves. Resident memory belongs to
//! the process, so this is one flag for all shards. Only the broker's memory thread sets it.

use std::sync::atomic::{AtomicBool, Ordering};

/// The reduced budgets add up to less than the working memory.
pub(super) const REDUCTION: usize = 4;

static IS_HIGH: AtomicBool = AtomicBool::new(false);
static WAS_HIGH: AtomicBool = AtomicBool::new(false);

#[inline]
pub fn is_high() -> bool {
    IS_HIGH.load(Ordering::Relaxed)
}

pub fn set_high(is_high: bool) {
    IS_HIGH.store(is_high, Ordering::Relaxed);
    WAS_HIGH.fetch_or(is_high, Ordering::Relaxed);
}

/// Whether the pressure was high at any moment since the last call. It has one caller.
pub fn take_was_high() -> bool {
    WAS_HIGH.swap(is_high(), Ordering::Relaxed)
}

/// What a budget allows at the moment.
pub fn reduced(budget: usize) -> usize {
    if is_high() {
        budget / REDUCTION
    } else {
        budget
    }
}
