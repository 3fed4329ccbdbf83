//! The write side of a segment: the newest one's, and that of a closed one until its last write has completed and it is sealed.
//!
//! Readers know nothing of it. `space.rs` keeps zeros ahead of the batches, `writer.rs` writes and seals.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use super::limits::EXTENT_BYTES_MIN;
use super::segment::Segment;
use super::types::{Offset, block_ceil, block_floor};
use crate::io::{Instant, Io, OpenMode};

pub(super) struct ActiveSegment<I: Io> {
    /// What readers find of it.
    pub(super) segment: Rc<Segment<I>>,
    /// Open from the first write to the sealing.
    pub(super) file: RefCell<Option<I::File>>,
    /// The file exists up to here. Behind the batches it reads as zeros, unless it is a recycled one.
    pub(super) allocated: Cell<u64>,
    /// Every block has been written up to here, with zeros if with nothing else.
    pub(super) zeroed: Cell<u64>,
    pub(super) next_extent: Cell<u64>,
    /// When it was last made longer.
    pub(super) extended: Cell<Option<Instant>>,
    /// What the zeroing task writes now: no other write may touch it.
    pub(super) zeroing: RefCell<Option<Range<u64>>>,
    pub(super) zeroing_runs: Cell<bool>,
}

impl<I: Io> ActiveSegment<I> {
    /// A segment without batches and without a file.
    pub(super) fn new(directory: &Path, base: Offset) -> ActiveSegment<I> {
        ActiveSegment::of(Rc::new(Segment::new(directory, base)), 0)
    }

    /// Goes on behind the batches of a segment. Up to the end of its file zeros follow them.
    pub(super) fn of(segment: Rc<Segment<I>>, file_bytes: u64) -> ActiveSegment<I> {
        let there = block_ceil(segment.bytes.get()).max(block_floor(file_bytes));
        ActiveSegment {
            segment,
            file: RefCell::new(None),
            allocated: Cell::new(there),
            zeroed: Cell::new(there),
            next_extent: Cell::new(EXTENT_BYTES_MIN),
            extended: Cell::new(None),
            zeroing: RefCell::new(None),
            zeroing_runs: Cell::new(false),
        }
    }

    pub(super) fn is(&self, segment: &Rc<Segment<I>>) -> bool {
        Rc::ptr_eq(&self.segment, segment)
    }

    /// Bytes of batches, appended ones included.
    pub(super) fn bytes(&self) -> u64 {
        self.segment.bytes.get()
    }

    pub(super) fn path(&self) -> &Path {
        self.segment.path()
    }

    /// The file, made if absent: where the segment begins and nowhere else, or a file that was deleted would come back.
    pub(super) async fn create(&self, io: &I) -> io::Result<I::File> {
        let file = io.open(self.path(), OpenMode::DirectCreate).await?;
        self.file.replace(Some(file.clone()));
        Ok(file)
    }

    pub(super) async fn open(&self, io: &I) -> io::Result<I::File> {
        if let Some(file) = self.file.borrow().as_ref() {
            return Ok(file.clone());
        }
        let file = io.open(self.path(), OpenMode::Direct).await?;
        self.file.replace(Some(file.clone()));
        Ok(file)
    }

    /// Notes that nothing is written any more.
    pub(super) fn seal(&self) {
        self.file.replace(None);
        self.segment.seal();
    }
}
