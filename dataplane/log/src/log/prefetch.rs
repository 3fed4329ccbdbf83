//! Loads the state that an append or a read needs into the CPU's cache, for many logs at once.
//!
//! That state is a tree of allocations. A caller passes all its logs through one [`Stage`] before the next, so that each stage follows
//! pointers which the previous one has loaded, and the cache misses of different logs overlap.
//!
//! Each of the structs is `repr(C)` and starts with the fields that an append uses. Its `HOT_BYTES` says where those end.

use crate::io::{Io, prefetch};
use crate::log::handle::{Log, Parts};
use crate::log::producers::Producers;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::state::LogState;
use crate::log::write::writer::Writer;

/// How many logs are prefetched together. Their state must fit into the first-level cache.
pub const WINDOW: usize = 12;

/// With fewer logs, too few cache misses overlap.
pub const WINDOW_MIN: usize = 3;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Handle,
    /// Only the offsets. It takes the place of all later stages.
    State,
    Parts,
    /// The active segment's write side, the ends of the writer's queues, and the producer.
    Active,
    /// The segment and the producer's batches.
    Segment,
    Index,
    /// For a read, these follow [`Stage::Parts`].
    NewestStaged,
    NewestHeader,
    /// What a follower checks for every batch. It follows [`Stage::Parts`].
    Follower,
    /// The cleaner's state, and the reader with its corrupt ranges. It needs no earlier stage.
    Replica,
}

impl<I: Io> Log<I> {
    #[inline(always)]
    pub fn prefetch(&self, stage: Stage, producer_id: i64) {
        let parts = &*self.0;
        match stage {
            Stage::Handle => prefetch::shared(&self.0, Parts::<I>::HOT_BYTES),
            Stage::State => prefetch::shared(&parts.state, LogState::<I>::HOT_BYTES),
            Stage::Parts => {
                prefetch::shared(&parts.state, LogState::<I>::HOT_BYTES);
                prefetch::shared(&parts.writer, Writer::<I>::HOT_BYTES);
                prefetch::shared(&parts.producers, size_of::<usize>() + Producers::HOT_BYTES);
            }
            Stage::Active => {
                let segments = &parts.state.segments;
                segments.with_active(|it| prefetch::shared(it, ActiveSegment::<I>::HOT_BYTES));
                parts.writer.prefetch_queues();
                parts.producers.borrow().prefetch_state(producer_id);
            }
            Stage::Segment => {
                let segments = &parts.state.segments;
                segments.with_active(|it| prefetch::shared(&it.segment, Segment::<I>::HOT_BYTES));
                parts.producers.borrow().prefetch_batches(producer_id);
            }
            Stage::NewestStaged => {
                prefetch::shared(&parts.reader, 2 * size_of::<usize>());
                parts.writer.staged().prefetch_newest();
            }
            Stage::NewestHeader => parts.writer.staged().prefetch_newest_header(),
            Stage::Follower => {
                prefetch::value(&parts.cleaner);
                (parts.state.epochs.borrow().entries().last()).inspect(|it| prefetch::value(*it));
            }
            Stage::Replica => {
                prefetch::value(&parts.cleaner);
                parts.reader.prefetch();
            }
            Stage::Index => parts.state.segments.with_active(|active| {
                if let Some(index) = &*active.segment.index.borrow() {
                    index.prefetch_end(parts.state.config.get().index_interval_bytes);
                }
            }),
        }
    }
}
