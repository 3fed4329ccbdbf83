//! The result of recovery, from which an open log is built.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use control_api::ids::LeaderEpoch;

use crate::io::Io;
use crate::log::arrivals::{Arrivals, is_backdated};
use crate::log::epochs::Epochs;
use crate::log::format::checkpoint::RecoveryPoint;
use crate::log::format::cleaner_state::CleanerState;
use crate::log::producers::Producers;
use crate::log::recovery::loss::Loss;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, Offset};

pub(crate) struct Recovered<I: Io> {
    pub(crate) clean: bool,
    /// Found now, or by an earlier recovery.
    pub(crate) loss: Option<Loss>,
    /// See [`crate::log::TieredProducers::lacks_producers`].
    pub(crate) lacks_producers: bool,
    pub(crate) pending_compaction: Option<Offset>,
    pub(crate) skipped: Vec<SkippedRange>,
    /// The first skipped offset, or the start of a transaction that was open there.
    pub(crate) unreliable_from: Option<Offset>,
    pub(crate) log_start: Offset,
    pub(crate) log_end: Offset,
    /// What consumers could see at least.
    pub(crate) high_watermark: Offset,
    pub(crate) segments: VecDeque<Rc<Segment<I>>>,
    /// The last of them.
    pub(crate) active: Rc<ActiveSegment<I>>,
    pub(crate) epochs: Epochs,
    /// The newest epoch in the checkpoint, which may have no records left.
    pub(crate) checkpoint_epoch: Option<LeaderEpoch>,
    pub(crate) producers: Producers,
    /// Those of the checkpoint, which cover the records below this offset.
    pub(crate) arrivals: (Arrivals, Offset),
    pub(crate) cleaner: CleanerState,
    /// The bytes of the block that the log ends in.
    pub(crate) partial: Vec<u8>,
    /// Whether the segments agreed with a checkpoint, or all of them were read.
    pub(super) used_checkpoint: bool,
    pub(crate) checkpointed: Checkpointed,
    /// Bytes after the newest recovery point.
    pub(crate) bytes_since_checkpoint: u64,
}

impl<I: Io> Recovered<I> {
    /// Adds the records that no checkpoint covers: none arrived after its file's last change.
    pub(crate) async fn estimate_arrivals(&self, io: &I, arrivals: &mut Arrivals) {
        let from = self.arrivals.1;
        let segments = self.segments.iter();
        for segment in segments.filter(|it| it.next.get() > from && it.bytes.get() > 0) {
            let changed_ms = segment.read_changed_ms(io).await;
            let changed_ms = changed_ms.unwrap_or_else(|| io.clock().latest_ms);
            if is_backdated(segment.max_timestamp.get().0, changed_ms) {
                let offsets = from.max(segment.base)..segment.next.get();
                arrivals.record(offsets, segment.base, changed_ms);
            }
        }
    }
}

/// Corrupt bytes that recovery has stepped over.
#[derive(Clone, Debug)]
pub(crate) struct SkippedRange {
    /// The base offset of its segment.
    pub(crate) segment: Offset,
    pub(crate) span: Range<Boundary>,
}

/// What a log's checkpoint files hold.
#[derive(Clone, Copy)]
pub(crate) struct Checkpointed {
    /// In the durable checkpoint, or -1 without one.
    pub(crate) log_start: Offset,
    pub(crate) log_end: Offset,
    /// The recovery point that an interim checkpoint may continue. `None`: the next checkpoint must be a durable one.
    pub(crate) base: Option<RecoveryPoint>,
    /// How far the interim checkpoint lies after it.
    pub(crate) interim_bytes: u64,
}

impl Checkpointed {
    pub(crate) const NONE: Checkpointed = Checkpointed {
        log_start: Offset(-1),
        log_end: Offset(-1),
        base: None,
        interim_bytes: 0,
    };
}
