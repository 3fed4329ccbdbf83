//! The state of one log's read path: where recent reads ended, and the corrupt ranges that are known.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::io::{Io, prefetch};
use crate::log::limits::READ_ENDS_MAX;
use crate::log::read::corruption::ranges::Corruption;
use crate::log::state::LogState;
use crate::log::types::{Offset, ReadError};
use crate::log::write::writer::Writer;

#[repr(C)]
pub(crate) struct Reader<I: Io> {
    pub(super) state: Rc<LogState<I>>,
    /// It has the bytes that are not in the files yet.
    pub(super) writer: Rc<Writer<I>>,
    pub(super) read_ends: RefCell<ReadEnds>,
    pub(super) corruption: Corruption,
    /// How many [`BulkRead`]s exist.
    pub(super) bulk_reads: Cell<u32>,
}

/// While it exists, the log's disk reads do not make the tail grow: a replica that copies the log reads each byte once.
pub struct BulkRead<'a>(&'a Cell<u32>);

impl Drop for BulkRead<'_> {
    fn drop(&mut self) {
        self.0.update(|it| it - 1);
    }
}

impl<I: Io> Reader<I> {
    pub(crate) fn new(state: Rc<LogState<I>>, writer: Rc<Writer<I>>) -> Rc<Reader<I>> {
        Rc::new(Reader {
            state,
            writer,
            read_ends: RefCell::default(),
            corruption: Corruption::default(),
            bulk_reads: Cell::new(0),
        })
    }

    pub(crate) fn begin_bulk_read(&self) -> BulkRead<'_> {
        self.bulk_reads.update(|it| it + 1);
        BulkRead(&self.bulk_reads)
    }

    #[inline]
    pub(crate) fn prefetch(self: &Rc<Self>) {
        prefetch::shared(self, std::mem::offset_of!(Self, read_ends));
        prefetch::value(&self.corruption);
    }

    /// Repeats a read that fails while the cleaner replaces segments: its file may have gone.
    pub(crate) async fn despite_swaps<T, F: Future<Output = Result<T, ReadError>>>(
        &self,
        read: impl Fn() -> F,
    ) -> Result<T, ReadError> {
        loop {
            let swaps = self.state.segments.swaps();
            let result = read().await;
            if result.is_ok() || self.state.segments.swaps() == swaps {
                return result;
            }
        }
    }

    /// After a truncation or a swap, other batches may lie at the remembered positions.
    pub(crate) fn forget_positions(&self) {
        self.read_ends.take();
    }
}

/// Where the last reads ended, so that the next ones begin there without a search.
#[derive(Default)]
pub(super) struct ReadEnds {
    known: [Option<ReadEnd>; READ_ENDS_MAX],
    next: usize,
}

#[derive(Clone, Copy)]
struct ReadEnd {
    offset: Offset,
    segment: Offset,
    position: u64,
}

impl ReadEnds {
    pub(super) fn note(&mut self, offset: Offset, segment: Offset, position: u64) {
        if self.find(offset, segment).is_none() {
            self.known[self.next] = Some(ReadEnd {
                offset,
                segment,
                position,
            });
            self.next = (self.next + 1) % READ_ENDS_MAX;
        }
    }

    pub(super) fn find(&self, offset: Offset, segment: Offset) -> Option<u64> {
        self.known
            .iter()
            .flatten()
            .find(|place| place.offset == offset && place.segment == segment)
            .map(|place| place.position)
    }
}
