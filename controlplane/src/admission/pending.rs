//! Growth that was admitted and is not applied yet, so that concurrent requests do not share a room.

use crate::offsets::usage::Usage;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Clone, Default)]
pub(crate) struct PendingGrowth(Arc<Mutex<Usage>>);

/// The growth of one request. It counts until this is dropped.
pub(crate) struct GrowthGuard {
    pending: PendingGrowth,
    growth: Usage,
}

impl PendingGrowth {
    pub(super) fn total(&self) -> Usage {
        *self.lock()
    }

    pub(super) fn guard(&self) -> GrowthGuard {
        GrowthGuard {
            pending: self.clone(),
            growth: Usage::default(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl GrowthGuard {
    pub(super) fn add(&mut self, growth: Usage) {
        self.growth = self.growth + growth;
        let mut total = self.pending.lock();
        *total = *total + growth;
    }
}

impl Drop for GrowthGuard {
    fn drop(&mut self) {
        let mut total = self.pending.lock();
        *total = *total - self.growth;
    }
}
