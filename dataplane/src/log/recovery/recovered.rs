//! The result of recovery, from which an open log is built.

use std::collections::VecDeque;
use std::rc::Rc;

use crate::io::Io;
use crate::log::epochs::Epochs;
use crate::log::format::cleaner_state::CleanerState;
use crate::log::producers::Producers;
use crate::log::recovery::loss::Loss;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

pub(crate) struct Recovered<I: Io> {
    pub(crate) clean: bool,
    /// Found now, or by an earlier recovery.
    pub(crate) loss: Option<Loss>,
    pub(crate) log_start: Offset,
    pub(crate) log_end: Offset,
    /// What consumers could see at least.
    pub(crate) high_watermark: Offset,
    pub(crate) segments: VecDeque<Rc<Segment<I>>>,
    /// The last of them.
    pub(crate) active: Rc<ActiveSegment<I>>,
    pub(crate) epochs: Epochs,
    pub(crate) producers: Producers,
    pub(crate) cleaner: CleanerState,
    /// The bytes of the block that the log ends in.
    pub(crate) partial: Vec<u8>,
    /// Log start and end as the stored checkpoint has them.
    pub(crate) checkpointed: (Offset, Offset),
    /// Bytes behind it.
    pub(crate) bytes_since_checkpoint: u64,
}
