//! The segments of one log: the live ones, those with a cached file and index, and those that wait to be deleted.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

use crate::io::Io;
use crate::log::limits::WARM_SEGMENTS_MAX;
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::Offset;

pub(crate) type Segments<I> = VecDeque<Rc<Segment<I>>>;

#[repr(C)]
pub(crate) struct SegmentSet<I: Io> {
    active: RefCell<Rc<ActiveSegment<I>>>,
    /// By base offset, and never empty. The last one is active.
    live: RefCell<Segments<I>>,
    /// Closed segments that keep an open file or a loaded index, the most recently used last.
    warm: RefCell<Segments<I>>,
    /// Segments below the log start whose files still exist, oldest first.
    expired: RefCell<Segments<I>>,
    /// How often the cleaner has replaced segments.
    swaps: Cell<u64>,
}

impl<I: Io> SegmentSet<I> {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, live);

    pub(crate) fn new(live: Segments<I>, active: Rc<ActiveSegment<I>>) -> SegmentSet<I> {
        SegmentSet {
            live: RefCell::new(live),
            active: RefCell::new(active),
            warm: RefCell::default(),
            expired: RefCell::default(),
            swaps: Cell::new(0),
        }
    }

    /// Starts over with what a truncation has left.
    pub(crate) fn reset(&self, live: Segments<I>, active: Rc<ActiveSegment<I>>) {
        self.live.replace(live);
        self.active.replace(active);
        self.take_expired();
    }

    /// A copy of the list, for callers that await.
    pub(crate) fn snapshot(&self) -> Segments<I> {
        self.live.borrow().clone()
    }

    pub(crate) fn with_live<R>(&self, read: impl FnOnce(&Segments<I>) -> R) -> R {
        read(&self.live.borrow())
    }

    pub(crate) fn count(&self) -> usize {
        self.live.borrow().len()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.live.borrow().iter().map(|it| it.bytes.get()).sum()
    }

    /// An estimate that takes the records of one segment to be equally long.
    pub(crate) fn bytes_from(&self, offset: Offset) -> u64 {
        let live = self.live.borrow();
        let parts = live.iter().map(|segment| {
            let (base, next) = (segment.base.0, segment.next.get().0);
            let records = u128::try_from(next - base).unwrap_or(0);
            let from = u128::try_from(next - offset.0.max(base)).unwrap_or(0);
            let bytes = u128::from(segment.bytes.get()) * from;
            u64::try_from(bytes / records.max(1)).unwrap_or(u64::MAX)
        });
        parts.sum()
    }

    pub(crate) fn active(&self) -> Rc<ActiveSegment<I>> {
        Rc::clone(&self.active.borrow())
    }

    #[inline]
    pub(crate) fn with_active<R>(&self, read: impl FnOnce(&Rc<ActiveSegment<I>>) -> R) -> R {
        read(&self.active.borrow())
    }

    /// The first segment that ends after `offset`, or the active one.
    pub(crate) fn containing(&self, offset: Offset) -> Rc<Segment<I>> {
        let live = self.live.borrow();
        let before = live.partition_point(|segment| segment.next.get() <= offset);
        Rc::clone(&live[before.min(live.len() - 1)])
    }

    pub(crate) fn with_base(&self, base: Offset) -> Option<Rc<Segment<I>>> {
        let live = self.live.borrow();
        let found = live.binary_search_by_key(&base, |segment| segment.base);
        Some(Rc::clone(&live[found.ok()?]))
    }

    pub(crate) fn is_live(&self, segment: &Rc<Segment<I>>) -> bool {
        self.with_base(segment.base)
            .is_some_and(|live| Rc::ptr_eq(&live, segment))
    }

    /// Makes `next` the active segment and returns the previous one.
    pub(crate) fn roll(&self, next: Rc<ActiveSegment<I>>) -> Rc<ActiveSegment<I>> {
        self.live.borrow_mut().push_back(Rc::clone(&next.segment));
        self.active.replace(next)
    }

    /// Puts a cleaned segment in the place of the closed ones whose offsets it spans.
    pub(crate) fn replace(&self, cleaned: Rc<Segment<I>>) {
        let offsets = cleaned.base..cleaned.next.get();
        let mut live = self.live.borrow_mut();
        let [first, end] =
            [offsets.start, offsets.end].map(|offset| live.partition_point(|it| it.base < offset));
        live.drain(first..end);
        live.insert(first, cleaned);
        (self.warm.borrow_mut()).retain(|warm| !offsets.contains(&warm.base));
        self.swaps.set(self.swaps.get() + 1);
    }

    pub(crate) fn swaps(&self) -> u64 {
        self.swaps.get()
    }

    /// Marks a segment as used. The least recently used one closes its file and drops its index.
    pub(crate) fn keep_warm(&self, segment: &Rc<Segment<I>>) {
        if self.active.borrow().is(segment) {
            return;
        }
        let mut warm = self.warm.borrow_mut();
        warm.retain(|known| !Rc::ptr_eq(known, segment));
        warm.push_back(Rc::clone(segment));
        if warm.len() > WARM_SEGMENTS_MAX
            && let Some(cold) = warm.pop_front()
        {
            cold.cool();
        }
    }

    /// The memory that the indexes of the warm segments take.
    pub(crate) fn warm_index_bytes(&self) -> usize {
        self.warm.borrow().iter().map(|it| it.index_bytes()).sum()
    }

    pub(crate) fn cool_all(&self) {
        self.warm.take().iter().for_each(|it| it.cool());
    }

    /// Hides the oldest `count` segments from readers, and returns the base offset of the first one that is left.
    pub(crate) fn expire(&self, count: usize) -> Offset {
        let (mut live, mut warm) = (self.live.borrow_mut(), self.warm.borrow_mut());
        for segment in live.drain(..count) {
            warm.retain(|known| !Rc::ptr_eq(known, &segment));
            self.expired.borrow_mut().push_back(segment);
        }
        live[0].base
    }

    pub(crate) fn with_expired<R>(&self, read: impl FnOnce(&Segments<I>) -> R) -> R {
        read(&self.expired.borrow())
    }

    /// The files of an expired segment are gone.
    pub(crate) fn forget_expired(&self, segment: &Rc<Segment<I>>) {
        let mut expired = self.expired.borrow_mut();
        expired.retain(|known| !Rc::ptr_eq(known, segment));
    }

    /// Empties the lists of warm and expired segments, and returns the latter.
    pub(crate) fn take_expired(&self) -> Segments<I> {
        self.warm.take();
        self.expired.take()
    }
}
