//! Decides when a log stores a checkpoint, and of which kind. [`Checkpointer`] writes it.

use std::cell::RefCell;
use std::rc::Rc;

use crate::io::Io;
use crate::log::checkpointer::Checkpointer;
use crate::log::limits::{ABORTS_PER_FILE, CHECKPOINT_ABORTS_MAX};
use crate::log::producers::Producers;
use crate::log::segments::disk_space::is_out_of_space;
use crate::log::state::LogState;
use crate::log::transactions::abort_index::AbortIndex;
use crate::log::types::LogError;
use crate::log::write::writer::Writer;

/// What the reserve gives after each attempt to write a checkpoint and an index.
const CHECKPOINT_RELEASES: [u64; 4] = [32 << 10, 256 << 10, 2 << 20, 16 << 20];

/// Stores the state that recovery starts from.
pub struct Checkpoints<'a, I: Io> {
    pub(crate) state: &'a LogState<I>,
    pub(crate) writer: &'a Rc<Writer<I>>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) abort_index: AbortIndex<'a, I>,
}

impl<I: Io> Checkpoints<'_, I> {
    /// Stores what recovery would otherwise have to read. Does nothing if nothing changed.
    pub async fn checkpoint(self) -> Result<(), LogError> {
        if self.checkpointer.is_current() {
            return Ok(());
        }
        self.store_checkpoint(false).await
    }

    /// As [`Self::checkpoint`], with an interim checkpoint where that suffices. It is much cheaper, and a power loss may undo it.
    pub async fn advance_recovery_point(self) -> Result<(), LogError> {
        if !self.suffices_interim() {
            return self.checkpoint().await;
        }
        self.checkpointer.store_interim(self.producers).await
    }

    /// Whether a coming write-back will store a checkpoint if one is needed.
    pub fn checkpoints_at_write_back(&self) -> bool {
        !self.writer.staged().is_empty() && self.suffices_interim()
    }

    fn suffices_interim(&self) -> bool {
        self.checkpointer.suffices_interim() && !self.has_full_abort_page()
    }

    /// Only a durable checkpoint moves aborted transactions to their files.
    fn has_full_abort_page(&self) -> bool {
        self.producers.borrow().transactions.aborts.len() >= ABORTS_PER_FILE
    }

    pub(super) async fn store_checkpoint(&self, clean: bool) -> Result<(), LogError> {
        self.state.assert_invariants();
        if !self.checkpointer.is_held()
            && let Err(error) = Box::pin(self.abort_index.store_abort_pages()).await
        {
            if self.producers.borrow().transactions.aborts.len() > CHECKPOINT_ABORTS_MAX {
                return Err(error.into());
            }
            let directory = self.state.directory.display();
            tracing::warn!(%directory, %error, "cannot update the index of aborted transactions; the checkpoint keeps its new entries");
        }
        self.checkpointer.store(self.producers, clean).await
    }

    /// Whether another checkpoint is worth its flushes: opening would have to read much, or could not tell where the log starts.
    pub fn wants_checkpoint(&self) -> bool {
        let checkpointer = self.checkpointer;
        checkpointer.is_wanted(self.bytes_since_checkpoint())
            || checkpointer.has_outgrown_durable()
            || self.has_full_abort_page()
    }

    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.checkpointer.uncovered_bytes()
    }

    /// Stores a checkpoint, with space from the reserve if the disk has no other.
    pub(super) async fn store_checkpoint_with_reserve(&self, clean: bool) -> Result<(), LogError> {
        let state = self.state;
        for bytes in CHECKPOINT_RELEASES {
            let stored = self.store_checkpoint(clean).await;
            let needs_space = matches!(&stored, Err(LogError::Io(error)) if is_out_of_space(error));
            if !needs_space
                || !state
                    .shared
                    .disk
                    .release_for_checkpoint(&state.io, bytes)
                    .await
            {
                return stored;
            }
        }
        self.store_checkpoint(clean).await
    }
}
