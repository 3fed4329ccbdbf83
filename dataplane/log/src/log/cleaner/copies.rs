//! What a follower stores about the cleaned batches that it copies.
//!
//! They lack records that later ones superseded. Until the log has those later ones too, it is no prefix of the partition's history.

use control_api::ids::LeaderEpoch;

use crate::io::Io;
use crate::log::cleaner::api::Cleaner;
use crate::log::types::{LogError, Offset};

/// The copied end until the follower has caught up. It saves a write each time that the leader's high watermark rises.
const UNKNOWN_END: Offset = Offset(i64::MAX);

impl<I: Io> Cleaner<'_, I> {
    /// Whether [`Self::begin_copy`] was called since the last [`Self::end_copy`].
    #[inline]
    pub fn is_copying(&self) -> bool {
        self.status.state.borrow().copied_end == UNKNOWN_END
    }

    /// Must succeed before a cleaned batch from this leader is appended.
    pub async fn begin_copy(self, epoch: LeaderEpoch) -> Result<(), LogError> {
        self.store_cleaner_state(|state| {
            (state.copied_end, state.copied_epoch) = (UNKNOWN_END, epoch);
        })
        .await
    }

    /// The copied batches depend on no record from `end` on.
    pub async fn end_copy(self, end: Offset) -> Result<(), LogError> {
        self.store_cleaner_state(|state| state.copied_end = end)
            .await
    }

    /// The epoch of the leader that cleaned batches were copied from, if they may depend on records from `offset` on.
    pub fn copy_depending_on(&self, offset: Offset) -> Option<LeaderEpoch> {
        let state = self.status.state.borrow();
        (offset < state.copied_end).then_some(state.copied_epoch)
    }
}
