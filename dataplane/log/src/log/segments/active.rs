//! The write side of a segment: the newest one's, and that of a closed one until its last write has completed and it is sealed.
//!
//! Readers know nothing of it. `space.rs` allocates ahead of the batches, `submit.rs` writes and `seal.rs` seals.

use std::cell::{Cell, RefCell};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::Rc;

use crate::io::{Instant, Io, OpenMode};
use crate::log::limits::EXTENT_BYTES_MIN;
use crate::log::segments::disk_space::Unallocated;
use crate::log::segments::segment::Segment;
use crate::log::types::{Offset, block_ceil, block_floor};

#[repr(C)]
pub(crate) struct ActiveSegment<I: Io> {
    /// What readers find of it.
    pub(crate) segment: Rc<Segment<I>>,
    /// The file exists up to here. Behind the batches it reads as zeros, unless it is a recycled one.
    pub(crate) allocated: Cell<u64>,
    /// What its batches need beyond that.
    pub(crate) unallocated: Unallocated,

    // An append to the journal uses none of the following.
    /// Bytes that are in the file or in the log's tail. Later ones are only in the journal.
    pub(crate) buffered: Cell<u64>,
    /// Open from the first write to the sealing.
    pub(crate) file: RefCell<Option<I::File>>,
    pub(crate) next_extent: Cell<u64>,
    /// When it was last made longer.
    pub(crate) extended: Cell<Option<Instant>>,
}

impl<I: Io> ActiveSegment<I> {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, buffered);

    /// A segment without batches and without a file.
    pub(crate) fn new(directory: &Path, base: Offset) -> ActiveSegment<I> {
        ActiveSegment::of(Rc::new(Segment::new(directory, base)), 0)
    }

    /// Goes on behind the batches of a segment. Up to the end of its file zeros follow them.
    pub(crate) fn of(segment: Rc<Segment<I>>, file_bytes: u64) -> ActiveSegment<I> {
        let there = block_ceil(segment.bytes.get()).max(block_floor(file_bytes));
        ActiveSegment {
            buffered: Cell::new(segment.bytes.get()),
            segment,
            file: RefCell::new(None),
            allocated: Cell::new(there),
            unallocated: Unallocated::default(),
            next_extent: Cell::new(EXTENT_BYTES_MIN),
            extended: Cell::new(None),
        }
    }

    /// Whether the file has these blocks.
    pub(crate) fn may_write(&self, blocks: &Range<u64>) -> bool {
        self.file.borrow().is_some() && self.allocated.get() >= blocks.end
    }

    pub(crate) fn is(&self, segment: &Rc<Segment<I>>) -> bool {
        Rc::ptr_eq(&self.segment, segment)
    }

    /// Bytes of batches, appended ones included.
    pub(crate) fn bytes(&self) -> u64 {
        self.segment.bytes.get()
    }

    pub(crate) fn path(&self) -> &Path {
        self.segment.path()
    }

    /// The file, made if absent: where the segment begins and nowhere else, or a file that was deleted would come back.
    pub(crate) async fn create(&self, io: &I) -> io::Result<I::File> {
        let file = io
            .open_closable(self.path(), OpenMode::DirectCreate)
            .await?;
        self.file.replace(Some(file.clone()));
        Ok(file)
    }

    pub(crate) async fn open(&self, io: &I) -> io::Result<I::File> {
        if let Some(file) = self.file.borrow().as_ref() {
            return Ok(file.clone());
        }
        let file = io.open_closable(self.path(), OpenMode::Direct).await?;
        self.file.replace(Some(file.clone()));
        Ok(file)
    }

    /// Notes that nothing is written any more.
    pub(crate) fn seal(&self) {
        self.file.replace(None);
        self.segment.seal();
    }
}
