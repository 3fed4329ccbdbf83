//! The memory of one shard in which frames lie: what they hold of the receive buffers, and what they have of their own.
//!
//! ```text
//! held          unfinished frames where they were received, few enough that most receive buffers remain for others
//! unfinished    the same, copied out, and decrypted frames until they are handled; a frame that finds no room here is received as a large one
//! large         frames counted as they arrive; the reserve is for one of them, which can so always be finished
//! pinned        whole frames that wait, and batches on their way to another shard, where they were received
//! parked        whole frames that wait, copied out
//! requests      copies of requests other than Produce, while they are handled
//! hops          copies of batches for another shard, for inspection or for recompression
//! recompressed  the output of recompression
//! ```
//! Each budget has its own wait queue, and a task that holds one budget waits only for those below it in this list, so waits form no
//! cycle. Large frames do wait for more of the budget that they hold; the reserve breaks that cycle.
//!
//! Memory of a frame's own is counted until the last view of it is gone, on whichever shard: a batch that hopped may wait there for
//! long. Full means that a socket is not read.
//!
//! Some of it stays mapped and goes from frame to frame. To map memory, to unmap it, and to touch a page of it for the first time takes
//! a lock that the threads of all shards share: a flood of frames with memory of their own would keep every shard waiting for it.

use crate::connection::tls::memory::TlsMemory;
use crate::io::{BLOCK_BYTES, Buffer, Charge, Io, MemoryBudget, Pool, Slice};
use crate::limits::*;
use crate::task::line::Line;
use config_tables::topic_config::BATCH_BYTES_MAX;
use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// Buffers that stay mapped for decrypted frames of up to this size. Longer frames use those for moved frames.
const DECRYPTED_BUFFER_BYTES: usize = 32 * 1024;
const DECRYPTED_BUFFERS: usize = 128;

/// A producer with a backlog over many partitions sends frames of several megabytes. Buffers of this size stay mapped for those, up to
/// one of so many parts of the budget for large frames.
const HUGE_BUFFER_BYTES: usize = 8 * 1024 * 1024;
const HUGE_BUFFER_BUDGET_PARTS: usize = 4;

/// What one shard's connections may hold for their frames.
pub struct FrameMemory {
    held_bytes: Rc<Cell<usize>>,
    large: MemoryBudget,
    reserve: MemoryBudget,
    pub(super) budgets: Budgets,
    pinned: MemoryBudget,
    unfinished: MemoryBudget,
    parked: MemoryBudget,
    requests: MemoryBudget,
    hops: MemoryBudget,
    recompressed: MemoryBudget,
    /// Where small batches are copied to, one behind the other, and full ones that others may still view.
    small: RefCell<Vec<LargeBuffer>>,
    /// Wait queues. Large frames over `LARGE_FRAME_BUFFER_BYTES` have their own, so that smaller ones do not wait behind them.
    line_of_large: Line,
    line_of_huge: Line,
    line_of_parked: Line,
    line_of_requests: Line,
    line_of_hops: Line,
    /// For [`FrameMemory::recompressed`].
    pub line_of_recompressed: Line,
    /// Buffers that stay mapped.
    large_buffers: Option<Pool>,
    /// Mapped while frames need them.
    huge_buffers: RefCell<Option<Pool>>,
    /// Whether a frame has needed them since the last [`FrameMemory::release_unused`].
    has_had_huge_frame: Cell<bool>,
    moved_buffers: Option<Pool>,
    /// Mapped for the first TLS frame that needs it.
    decrypted_buffers: OnceCell<Option<Pool>>,
    pub(super) tls: TlsMemory,
}

/// Memory that is one frame's own.
pub struct LargeBuffer {
    pub buffer: Option<Buffer>,
    lent: Arc<Lent>,
    is_huge: bool,
}

/// What a frame's own memory is counted as, for as long as somebody may view it.
#[derive(Debug)]
pub struct Lent {
    charge: Charge,
    reserve: Option<Charge>,
}

impl Default for FrameMemory {
    fn default() -> Self {
        FrameMemory::within(Budgets::default())
    }
}

impl FrameMemory {
    /// For large frames, and for one of them beyond that.
    pub fn new(large_frames: usize, frame: usize) -> FrameMemory {
        FrameMemory::within(Budgets {
            large_frames,
            frame,
            ..Budgets::default()
        })
    }

    pub fn within(budgets: Budgets) -> FrameMemory {
        let moved = budgets.moved_frames;
        let large = MemoryBudget::elastic(budgets.large_frames);
        let reserve = MemoryBudget::new(budgets.frame);
        // Smaller, because these batches also fill the tails of other shards.
        let hops = MemoryBudget::new(moved * 3 / 4);
        let [unfinished, parked] = [moved; 2].map(MemoryBudget::new);
        let requests = MemoryBudget::elastic(moved);
        let recompressed = MemoryBudget::new(moved.max(BATCH_BYTES_MAX));
        FrameMemory {
            line_of_large: Line::new([large.released(), reserve.released()]),
            line_of_huge: Line::new([large.released(), reserve.released()]),
            line_of_parked: Line::new([parked.released()]),
            line_of_requests: Line::new([requests.released()]),
            line_of_hops: Line::new([hops.released()]),
            line_of_recompressed: Line::new([recompressed.released()]),
            held_bytes: Rc::default(),
            large,
            reserve,
            budgets,
            pinned: MemoryBudget::new(PINNED_BYTES_MAX),
            unfinished,
            parked,
            requests,
            hops,
            recompressed,
            small: RefCell::default(),
            large_buffers: Pool::new(LARGE_FRAME_BUFFER_BYTES, LARGE_FRAME_BUFFERS).ok(),
            moved_buffers: Pool::new(
                MOVED_FRAME_BUFFER_BYTES,
                MOVED_FRAME_BUFFERS * moved / MOVED_FRAME_BYTES_MAX,
            )
            .ok(),
            huge_buffers: RefCell::default(),
            has_had_huge_frame: Cell::new(false),
            decrypted_buffers: OnceCell::new(),
            tls: TlsMemory::new(budgets.tls_sends),
        }
    }

    /// Separate budgets for the same shard's replication streams. The receive buffers, and so their limits, are shared.
    pub fn for_replication(&self) -> FrameMemory {
        FrameMemory {
            held_bytes: self.held_bytes.clone(),
            pinned: self.pinned.clone(),
            ..FrameMemory::within(Budgets {
                large_frames: self.budgets.replica_frames,
                ..self.budgets
            })
        }
    }

    /// Whether a frame is waiting for memory.
    pub fn has_waiters(&self) -> bool {
        !self.line_of_large.is_empty()
            || !self.line_of_huge.is_empty()
            || !self.line_of_parked.is_empty()
    }

    /// Bytes of receive buffers that unfinished frames hold.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    pub(crate) fn set_held_bytes(&self, bytes: usize) {
        self.held_bytes.set(bytes);
    }

    /// Bytes of large frames, as far as they have arrived; the reserve counts as a whole.
    pub fn large_bytes(&self) -> usize {
        self.large.charged() + self.reserve.charged()
    }

    /// Bytes that had to leave the receive buffers.
    pub fn moved_bytes(&self) -> usize {
        let budgets = [
            &self.unfinished,
            &self.parked,
            &self.requests,
            &self.hops,
            &self.recompressed,
        ];
        budgets.into_iter().map(MemoryBudget::charged).sum()
    }

    /// Bytes of the buffers in which TLS records are being sent or received.
    pub fn tls_bytes(&self) -> usize {
        self.tls.charged()
    }

    /// A charge for so many receive buffers that are kept from others for long.
    pub(crate) fn pin(&self, buffers: usize) -> Option<Charge> {
        self.pinned.try_charge(buffers * RECEIVE_BUFFER_BYTES)
    }

    /// Copies `pieces`, so many bytes together, to where other small ones lie.
    pub(crate) fn copy_small<'a>(
        self: &Rc<Self>,
        bytes: usize,
        pieces: impl Iterator<Item = &'a [u8]>,
    ) -> Option<(Slice, Arc<Lent>)> {
        let mut all = self.small.borrow_mut();
        let fits = |own: &LargeBuffer| {
            own.buffer
                .as_ref()
                .is_some_and(|buffer| buffer.remaining() >= bytes)
        };
        if !all.last().is_some_and(fits) {
            let free = all.iter_mut().position(LargeBuffer::clear);
            let next = match free {
                Some(free) => all.remove(free),
                None if self.may_hop(SMALL_BATCHES_BYTES) => self.own(
                    Buffer::allocate(SMALL_BATCHES_BYTES)?,
                    self.hops.try_charge(SMALL_BATCHES_BYTES)?,
                ),
                None => return None,
            };
            if all.len() >= SMALL_BATCHES_BUFFERS_KEPT {
                all.remove(0);
            }
            all.push(next);
        }
        let own = all.last_mut()?;
        let buffer = own.buffer.as_mut()?;
        let start = buffer.len();
        pieces.for_each(|piece| buffer.extend_from_slice(piece));
        Some((buffer.slice(start..buffer.len()), own.lent.clone()))
    }

    /// Whether a batch of so many bytes can be copied for another shard now.
    pub(crate) fn may_hop(&self, bytes: usize) -> bool {
        self.hops.left() >= bytes.next_multiple_of(BLOCK_BYTES).max(SMALL_BATCHES_BYTES)
    }

    pub async fn wait_to_hop<I: Io>(&self, io: &I, bytes: usize) {
        let room = || self.may_hop(bytes).then_some(());
        self.line_of_hops.until(io, room).await;
    }

    /// Whether a frame that is read now could leave the receive buffers if it had to wait.
    pub(crate) fn may_park(&self) -> bool {
        self.parked.left() >= PARKED_HEADROOM_BYTES
    }

    pub(crate) async fn wait_to_park<I: Io>(&self, io: &I) {
        let room = || self.may_park().then_some(());
        self.line_of_parked.until(io, room).await;
    }

    /// A charge for a whole frame of which the start moves into its connection's own memory.
    pub(crate) fn charge_unfinished(&self, bytes: usize) -> Option<Charge> {
        self.unfinished.try_charge(bytes)
    }

    /// A buffer to decrypt a frame into, if there is room.
    pub(super) fn decrypted(&self, bytes: usize) -> Option<LargeBuffer> {
        let charge = self.charge_unfinished(bytes.next_multiple_of(BLOCK_BYTES))?;
        let map = || Pool::new(DECRYPTED_BUFFER_BYTES, DECRYPTED_BUFFERS).ok();
        let small = (bytes <= DECRYPTED_BUFFER_BYTES)
            .then(|| self.decrypted_buffers.get_or_init(map).as_ref()?.take());
        let buffer =
            (small.flatten()).or_else(|| take_or_map(self.moved_buffers.as_ref(), bytes))?;
        Some(self.own(buffer, charge))
    }

    /// A charge for the copy of a request, unless there is no room or others wait for some.
    pub fn try_charge_request(&self, bytes: usize) -> Option<Charge> {
        let is_next = self.line_of_requests.is_empty();
        is_next.then(|| self.requests.try_charge(bytes)).flatten()
    }

    pub async fn charge_request<I: Io>(&self, io: &I, bytes: usize) -> Charge {
        let room = || self.requests.try_charge(bytes);
        self.line_of_requests.until(io, room).await
    }

    /// A buffer for a frame of that size. One that was not used before takes memory only as it is filled.
    pub(crate) fn large(&self, bytes: usize) -> Option<LargeBuffer> {
        let buffer = match bytes > LARGE_FRAME_BUFFER_BYTES && bytes <= HUGE_BUFFER_BYTES {
            true => self.huge_buffer(bytes)?,
            false => take_or_map(self.large_buffers.as_ref(), bytes)?,
        };
        let mut own = self.own(buffer, self.large.try_charge(0)?);
        own.is_huge = bytes > LARGE_FRAME_BUFFER_BYTES;
        Some(own)
    }

    fn huge_buffer(&self, bytes: usize) -> Option<Buffer> {
        self.has_had_huge_frame.set(true);
        let mut pool = self.huge_buffers.borrow_mut();
        if pool.is_none() {
            let count = self.budgets.large_frames / HUGE_BUFFER_BUDGET_PARTS / HUGE_BUFFER_BYTES;
            *pool = Pool::new(HUGE_BUFFER_BYTES, count).ok();
        }
        take_or_map(pool.as_ref(), bytes)
    }

    /// Unmaps the buffers for frames of several megabytes, unless such a frame has come since the last call or still has one.
    pub fn release_unused(&self) {
        if !self.has_had_huge_frame.take() {
            (self.huge_buffers.borrow_mut()).take_if(|pool| pool.available() == pool.count());
        }
    }

    /// How many more bytes of a large frame to charge and receive at once.
    pub(crate) fn step_bytes(&self, frame: &LargeBuffer, received_bytes: usize) -> usize {
        let step_max = if frame.is_huge {
            FRESH_STEP_BYTES
        } else {
            LARGE_FRAME_STEP_BYTES
        };
        match self.large.charged() > self.large.left() {
            true => received_bytes.clamp(LARGE_FRAME_STEP_BYTES_MIN, step_max),
            false => step_max,
        }
    }

    /// Waits until `bytes` more of an unfinished large frame are charged.
    pub(crate) async fn charge_step<I: Io>(&self, io: &I, frame: &mut LargeBuffer, bytes: usize) {
        // The frame with the reserve must not queue behind frames that wait for the reserve.
        if frame.lent.reserve.is_some() {
            return;
        }
        let line = if frame.is_huge {
            &self.line_of_huge
        } else {
            &self.line_of_large
        };
        let room = || self.try_charge_step(frame, bytes).then_some(());
        line.until(io, room).await;
    }

    fn try_charge_step(&self, frame: &mut LargeBuffer, bytes: usize) -> bool {
        let (charged, left) = (self.large.charged(), self.large.left());
        let fits = !frame.is_huge || left >= bytes + (charged + left) / LARGE_FRAME_HEADROOM_PART;
        let lent = Arc::get_mut(&mut frame.lent).expect("an incomplete frame should not be shared");
        if lent.reserve.is_some() || (fits && lent.charge.resize(lent.charge.bytes() + bytes)) {
            return true;
        }
        lent.reserve = self.reserve.try_charge(self.budgets.frame);
        // The reserve covers the whole frame.
        lent.reserve.is_some() && lent.charge.resize(0)
    }

    /// Whether other frames wait for memory that this one holds.
    pub(crate) fn is_contended(&self, frame: &LargeBuffer) -> bool {
        let hinders_huge = frame.is_huge || frame.lent.reserve.is_some();
        !self.line_of_large.is_empty() || (hinders_huge && !self.line_of_huge.is_empty())
    }

    /// A buffer for a whole frame that waits, if there is room.
    pub(crate) fn parked(&self, bytes: usize) -> Option<LargeBuffer> {
        self.buffer_in(&self.parked, bytes)
    }

    /// A buffer for a batch that goes to another shard, if there is room.
    pub(crate) fn hop(&self, bytes: usize) -> Option<LargeBuffer> {
        self.buffer_in(&self.hops, bytes)
    }

    /// A buffer for a recompressed batch, if there is room.
    pub fn recompressed(&self, bytes: usize) -> Option<LargeBuffer> {
        self.buffer_in(&self.recompressed, bytes)
    }

    fn buffer_in(&self, budget: &MemoryBudget, bytes: usize) -> Option<LargeBuffer> {
        let charged_bytes = bytes.next_multiple_of(BLOCK_BYTES);
        if budget.left() < charged_bytes {
            return None;
        }
        // The charge comes last: dropping it after a failed allocation would wake the waiting caller, which would spin.
        let buffer = take_or_map(self.moved_buffers.as_ref(), bytes)?;
        Some(self.own(buffer, budget.try_charge(charged_bytes)?))
    }

    fn own(&self, buffer: Buffer, charge: Charge) -> LargeBuffer {
        LargeBuffer {
            buffer: Some(buffer),
            lent: Arc::new(Lent {
                charge,
                reserve: None,
            }),
            is_huge: false,
        }
    }
}

impl LargeBuffer {
    /// Makes it empty, unless somebody still views it.
    fn clear(&mut self) -> bool {
        self.buffer.as_mut().is_some_and(Buffer::clear)
    }

    /// To be kept by whoever keeps a view of the buffer.
    pub fn lend(&self) -> Arc<Lent> {
        self.lent.clone()
    }
}

/// A buffer that is mapped already, if it is large enough and one is free.
fn take_or_map(pool: Option<&Pool>, bytes: usize) -> Option<Buffer> {
    pool.filter(|pool| bytes <= pool.buffer_bytes())
        .and_then(Pool::take)
        .or_else(|| Buffer::allocate(bytes))
}

/// Record bytes on their way to another shard, by pointer.
pub struct SharedRecords {
    slices: Vec<Slice>,
    /// What keeps the memory counted where it came from, until these are gone.
    _lent: Option<Arc<Lent>>,
    _pinned: Option<Charge>,
}

impl SharedRecords {
    pub fn new(
        slices: Vec<Slice>,
        lent: Option<Arc<Lent>>,
        pinned: Option<Charge>,
    ) -> SharedRecords {
        SharedRecords {
            slices,
            _lent: lent,
            _pinned: pinned,
        }
    }

    pub fn slices(&self) -> &[Slice] {
        &self.slices
    }

    pub fn bytes(&self) -> usize {
        self.slices.iter().map(|slice| slice.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each waited for memory that the others held, and the shard took no large frame ever again.
    #[test]
    fn large_frames_that_arrive_together_do_not_wait_for_each_other_for_ever() {
        let memory = Rc::new(FrameMemory::default());
        let frame = || {
            let large = memory.large(FRAME_BYTES_MAX);
            (large.expect("untouched memory is free"), FRAME_BYTES_MAX)
        };
        let mut unfinished: Vec<(LargeBuffer, usize)> = (0..5).map(|_| frame()).collect();
        while !unfinished.is_empty() {
            let mut steps = 0;
            for (large, missing) in &mut unfinished {
                let step = LARGE_FRAME_STEP_BYTES.min(*missing);
                if memory.try_charge_step(large, step) {
                    *missing -= step;
                    steps += 1;
                }
            }
            assert!(steps > 0, "one of them goes on");
            assert!(memory.large_bytes() <= LARGE_FRAME_BYTES_MAX);
            unfinished.retain(|(_, missing)| *missing > 0);
        }
        assert_eq!(memory.large_bytes(), 0);
    }

    /// Frames that waited for a copy of their batches or requests once held the very memory that the copies needed.
    #[test]
    fn waiting_frames_leave_room_for_what_they_wait_for() {
        let memory = FrameMemory::default();
        let bytes = FRAME_BYTES_HELD_MAX;
        let _unfinished: Vec<_> = std::iter::from_fn(|| memory.charge_unfinished(bytes)).collect();
        let _parked: Vec<_> = std::iter::from_fn(|| memory.parked(bytes)).collect();
        assert!(!memory.may_park() && memory.for_replication().may_park());
        let _requests: Vec<_> = std::iter::from_fn(|| memory.try_charge_request(bytes)).collect();
        assert!(memory.may_hop(bytes));
        let _hops: Vec<_> = std::iter::from_fn(|| memory.hop(bytes)).collect();
        assert!(
            memory
                .recompressed(config_tables::topic_config::BATCH_BYTES_MAX)
                .is_some()
        );
    }

    #[test]
    fn small_batches_lie_one_behind_the_other_and_their_buffers_are_used_again() {
        let memory = Rc::new(FrameMemory::default());
        let copy = |byte: u8| {
            let batch = [byte; 100];
            memory.copy_small(100, batch.chunks(30)).expect("memory")
        };
        let kept: Vec<_> = (0..200).map(copy).collect();
        for (byte, (slice, _)) in (0..).zip(&kept) {
            assert_eq!(slice[..], [byte; 100]);
        }
        let buffers = (200 * 100usize).div_ceil(SMALL_BATCHES_BYTES);
        assert_eq!(memory.moved_bytes(), buffers * SMALL_BATCHES_BYTES);
        drop(kept);
        for round in 0..100_000 {
            copy(round as u8);
        }
        assert!(memory.moved_bytes() <= (buffers + 1) * SMALL_BATCHES_BYTES);
    }

    /// Each was mapped for its frame and unmapped by whoever was the last to view it, and all shards waited for that.
    #[test]
    fn buffers_stay_mapped_whoever_lets_go_of_them() {
        let memory = Rc::new(FrameMemory::default());
        let moved = |memory: &Rc<FrameMemory>| memory.recompressed(MOVED_FRAME_BUFFER_BYTES / 2);
        let large = |memory: &Rc<FrameMemory>| memory.large(LARGE_FRAME_BUFFER_BYTES / 2);
        let huge = |memory: &Rc<FrameMemory>| memory.large(HUGE_BUFFER_BYTES / 2);
        for (take, buffers) in [
            (moved as fn(&Rc<FrameMemory>) -> _, MOVED_FRAME_BUFFERS),
            (large, LARGE_FRAME_BUFFERS),
            (huge, 4),
        ] {
            let mut used = 0;
            for _ in 0..3 * buffers {
                let mut own = take(&memory).expect("memory");
                let mut buffer = own.buffer.take().expect("it has one");
                // Memory that is mapped anew is zero.
                buffer.append(1, |byte| {
                    used += usize::from(std::mem::replace(&mut byte[0], 1))
                });
                let view = buffer.slice(0..1);
                drop((own, buffer));
                std::thread::scope(|scope| scope.spawn(move || drop(view)).join())
                    .expect("it ends");
            }
            assert_eq!(used, 2 * buffers);
        }
    }

    #[test]
    fn a_frame_is_counted_until_its_last_view_is_gone() {
        let memory = Rc::new(FrameMemory::default());
        let mut large = memory.large(3000).expect("memory");
        assert!(memory.try_charge_step(&mut large, 3000));
        let lent = large.lend();
        drop(large);
        assert_eq!(memory.large_bytes(), 3000);
        std::thread::scope(|scope| scope.spawn(move || drop(lent)).join()).expect("it ends");
        assert_eq!(memory.large_bytes(), 0);
    }
}
