//! What a shard's periodic tasks ask about a partition's files.

use std::ops::Range;

use crate::io::Io;
use crate::log::limits::CHECKPOINT_BYTES_MIN;
use crate::log::{Log, LogError, Offset};

pub struct Upkeep<'a, I: Io> {
    pub(crate) log: &'a Log<I>,
}

impl<I: Io> Upkeep<'_, I> {
    /// How much is kept and not flushed, about.
    pub fn unflushed_bytes(&self) -> u64 {
        match (self.log.flushed(), self.log.kept()) {
            (flushed, kept) if flushed < kept => {
                self.log.bytes_from(flushed) - self.log.bytes_from(kept)
            }
            _ => 0,
        }
    }

    /// Whether recovery would have to read so much that a checkpoint should not wait for its turn.
    pub fn has_outgrown_checkpoint(&self) -> bool {
        self.log.checkpoints().bytes_since_checkpoint() >= CHECKPOINT_BYTES_MIN
    }

    /// Stores how far recovery need not read, if that is wanted.
    pub async fn checkpoint(&self) -> Result<(), LogError> {
        if !self.log.checkpoints().wants_checkpoint() {
            return Ok(());
        }
        self.log.checkpoints().advance_recovery_point().await
    }

    /// The first of [`Log::corrupt_ranges`].
    pub fn corrupt_range(&self) -> Option<Range<Offset>> {
        self.log.corruption().corrupt_ranges().into_iter().next()
    }

    /// The pacing steps that one scan for expired producers takes.
    pub fn producer_expiry_steps(&self) -> usize {
        self.log.producer_table().producer_count() / 16
    }
}
