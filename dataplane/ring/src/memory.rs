//! Memory that the kernel and this process share: append-only buffers, frozen slices of them, and leases for writes.
//!
//! The reactor takes receive buffers here, the log takes its tails, and every handle may be dropped on any thread: the last one
//! gives its buffer back to the pool it came from. Nothing here allocates per take, slice or drop, and nothing ever changes a
//! byte that a [`Slice`] can see.
//!
//! ```text
//!            frozen                          being appended to
//!   |<------ Slice, WriteLease ------>|<------ Buffer::append ------>|
//!   0                                len                         capacity
//! ```
//! The one [`Buffer`] moves `len` forward; bytes below it change only after [`Buffer::truncate`], which refuses while any other handle
//! lives. So a slice and an append never touch the same byte. All memory comes zeroed from mmap, so all of it is initialised.
//!
//! A pool may lie in a file of shared memory, which the kernel keeps when the process is killed. Then each buffer has *notes* beside it, in
//! which its user says what it holds, for the process that finds the file:
//!
//! ```text
//!   | buffer 0 | buffer 1 | ... | notes of 0 | notes of 1 | ...      the first note is 0 while the buffer is free or newly taken
//! ```

mod growth;
mod mapping;
mod tmpfs;
mod wiping;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::fs::File;
use std::io;
use std::ops::{Deref, Range};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU8, AtomicU64, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, OnceLock};

use crossbeam_queue::ArrayQueue;

use self::mapping::Mapping;
pub(crate) use self::mapping::reserve;
pub use self::tmpfs::require_tmpfs;

/// Alignment of every buffer's address and capacity, as direct file operations want it.
pub const BLOCK_BYTES: usize = 4096;

/// A note is a word.
pub const NOTE_BYTES: usize = size_of::<AtomicU64>();

/// Buffers of one size carved from one mapping. Clones share the buffers.
#[derive(Clone)]
pub struct Pool(Arc<PoolShared>);

impl Pool {
    /// Maps `count` buffers of `buffer_bytes`, a multiple of [`BLOCK_BYTES`]. Pages become resident as they are used.
    pub fn new(buffer_bytes: usize, count: usize) -> io::Result<Pool> {
        Pool::with_notes(buffer_bytes, count, 0, 0, None)
    }

    /// As [`Pool::new`], with so many notes for each buffer, in a file if there is one, which is as long as all of that. It may
    /// [grow](Pool::grow) by `extra` buffers.
    pub fn with_notes(
        buffer_bytes: usize,
        permanent: usize,
        extra: usize,
        notes: usize,
        file: Option<&File>,
    ) -> io::Result<Pool> {
        let shape_error = || {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                "a buffer pool needs at least one buffer, and a buffer size that is a multiple of the block size",
            )
        };
        if buffer_bytes == 0 || !buffer_bytes.is_multiple_of(BLOCK_BYTES) || permanent == 0 {
            return Err(shape_error());
        }
        let count = permanent.checked_add(extra).ok_or_else(shape_error)?;
        let with_notes = buffer_bytes.checked_add(notes * NOTE_BYTES);
        let bytes = with_notes.and_then(|bytes| bytes.checked_mul(count));
        let bytes = bytes.ok_or_else(shape_error)?;
        let mapping = match file {
            Some(file) => Mapping::of_file(bytes, file)?,
            None => Mapping::new(bytes)?,
        };
        mapping.prefer_huge_pages(0..permanent * buffer_bytes);
        let buffers = (0..count)
            .map(|index| Memory {
                address: mapping.at(index * buffer_bytes),
                capacity: buffer_bytes,
                handles: AtomicUsize::new(0),
                pool: AtomicPtr::new(ptr::null_mut()),
                index,
            })
            .collect();
        let free = ArrayQueue::new(count);
        for index in 0..permanent {
            free.push(index)
                .expect("the free list should fit the whole pool");
        }
        Ok(Pool(Arc::new(PoolShared {
            buffer_bytes,
            notes,
            buffers,
            contents: wiping::initial_contents(permanent, count),
            permanent,
            absent: Mutex::new((permanent..count).collect()),
            free,
            wanted: AtomicBool::new(false),
            on_return: OnceLock::new(),
            mapping,
        })))
    }

    /// An empty buffer, or `None` while all are in use.
    pub fn take(&self) -> Option<Buffer> {
        let index = self.0.free.pop()?;
        let memory = &self.0.buffers[index];
        // A buffer in use holds its pool; the last handle lets go of it.
        let pool = Arc::into_raw(Arc::clone(&self.0)).cast_mut();
        memory.pool.store(pool, Ordering::Relaxed);
        memory.handles.store(1, Ordering::Relaxed);
        self.0.forget_notes(index);
        let mut buffer = Buffer {
            memory: Handle(NonNull::from(memory)),
            len: 0,
        };
        buffer.wipe_spare();
        Some(buffer)
    }

    /// What another process would find at a position of the pool's file, for simulations of one.
    pub fn read_at(&self, position: usize, target: &mut [u8]) {
        let end = position + target.len();
        assert!(
            end <= self.0.mapping.bytes,
            "read is out of the pool's bounds"
        );
        let source = self.0.mapping.at(position).as_ptr();
        // SAFETY: inside the mapping and initialised. Whoever simulates the death of a process lets nobody write any more.
        unsafe { ptr::copy_nonoverlapping(source, target.as_mut_ptr(), target.len()) };
    }

    pub fn available(&self) -> usize {
        self.0.free.len()
    }

    pub fn buffer_bytes(&self) -> usize {
        self.0.buffer_bytes
    }

    /// Buffers that it has whether it has grown or not.
    pub fn count(&self) -> usize {
        self.0.permanent
    }

    /// Names what is called, on whatever thread it happens, when a buffer comes back after [`Pool::want`]. The first caller stays.
    pub(crate) fn on_return(&self, wake: Box<dyn Fn() + Send + Sync>) {
        // A pool belongs to one ring, which calls this once.
        let _ = self.0.on_return.set(wake);
    }

    /// Asks to be told of the next buffer that comes back. Look for a free buffer *after* this, so that none slips by.
    pub(crate) fn want(&self) {
        self.0.wanted.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
    }

    /// Start and length of the permanent buffers together.
    pub(crate) fn mapped(&self) -> (*mut u8, usize) {
        (
            self.0.mapping.address.as_ptr(),
            self.count() * self.buffer_bytes(),
        )
    }
}

struct PoolShared {
    buffer_bytes: usize,
    /// Of each buffer.
    notes: usize,
    buffers: Box<[Memory]>,
    /// For each buffer, one of the states in `wiping.rs`.
    contents: Box<[AtomicU8]>,
    /// So many of the first buffers always have memory.
    permanent: usize,
    /// Those that have none now. Who takes or returns a buffer never locks this.
    absent: Mutex<BTreeSet<usize>>,
    free: ArrayQueue<usize>,
    wanted: AtomicBool,
    on_return: OnceLock<Box<dyn Fn() + Send + Sync>>,
    mapping: Mapping,
}

impl PoolShared {
    /// Where a buffer's notes begin in the mapping.
    #[inline]
    fn notes_start(&self, index: usize) -> usize {
        self.buffers.len() * self.buffer_bytes + index * self.notes * NOTE_BYTES
    }

    /// A buffer that nobody has can be taken from now on.
    fn set_free(&self, index: usize) {
        self.free
            .push(index)
            .expect("free list overflow: a buffer was freed twice");
        fence(Ordering::SeqCst);
        if self.wanted.load(Ordering::Relaxed)
            && self.wanted.swap(false, Ordering::SeqCst)
            && let Some(wake) = self.on_return.get()
        {
            wake();
        }
    }

    #[inline]
    fn notes_of(&self, index: usize) -> &[AtomicU64] {
        let address = self.mapping.at(self.notes_start(index)).as_ptr();
        // SAFETY: inside the mapping, where nothing but atomics ever is; aligned, as buffers are whole blocks.
        unsafe { std::slice::from_raw_parts(address.cast(), self.notes) }
    }

    /// Before a buffer's bytes change: nobody is to find new ones under what was noted of the old.
    fn forget_notes(&self, index: usize) {
        if let Some(first) = self.notes_of(index).first() {
            first.store(0, Ordering::Relaxed);
            fence(Ordering::SeqCst);
        }
    }
}

/// Append-only memory with one owner. Bytes below `len` are frozen for as long as a slice or lease of them lives.
pub struct Buffer {
    memory: Handle,
    len: usize,
}

impl Buffer {
    /// A buffer with a mapping of its own, for large frames and tests; freed with its last handle. `None` when memory cannot be
    /// had. Its capacity is `bytes` rounded up to whole blocks.
    pub fn allocate(bytes: usize) -> Option<Buffer> {
        let capacity = bytes.max(1).checked_next_multiple_of(BLOCK_BYTES)?;
        let mapping = Mapping::new(capacity).ok()?;
        let memory = Box::new(Memory {
            address: mapping.address,
            capacity,
            handles: AtomicUsize::new(1),
            pool: AtomicPtr::new(ptr::null_mut()),
            index: 0,
        });
        // From here the memory header owns the mapping: `Memory::release` rebuilds and drops it.
        std::mem::forget(mapping);
        Some(Buffer {
            memory: Handle(NonNull::from(Box::leak(memory))),
            len: 0,
        })
    }

    pub fn capacity(&self) -> usize {
        self.memory.capacity
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Bytes that can still be appended.
    pub fn remaining(&self) -> usize {
        self.capacity() - self.len
    }

    /// Grows by `bytes` bytes that `fill` writes; it sees initialised bytes of no particular value.
    pub fn append(&mut self, bytes: usize, fill: impl FnOnce(&mut [u8])) {
        fill(self.unfrozen(bytes));
        self.len += bytes;
    }

    /// Prefetches the memory for up to `bytes` more bytes.
    #[inline]
    pub fn prefetch_spare(&self, bytes: usize) {
        let spare = self.memory.address.as_ptr().wrapping_add(self.len);
        crate::prefetch::range(spare, bytes.min(self.remaining()));
    }

    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.append(bytes.len(), |target| target.copy_from_slice(bytes));
    }

    pub fn as_slice(&self) -> &[u8] {
        self.memory.bytes(0..self.len)
    }

    /// What its user notes beside it; none where nothing outlives the process.
    #[inline]
    pub fn notes(&self) -> &[AtomicU64] {
        self.pool()
            .map_or(&[], |pool| pool.notes_of(self.memory.index))
    }

    #[inline]
    fn pool(&self) -> Option<&PoolShared> {
        // SAFETY: a buffer in use holds its pool.
        unsafe { self.memory.pool.load(Ordering::Relaxed).as_ref() }
    }

    /// A shared view of frozen bytes.
    pub fn slice(&self, range: Range<usize>) -> Slice {
        assert!(range.end <= self.len, "slice ends past the buffer's length");
        Slice::new(&self.memory, range)
    }

    /// Leases whole blocks to a file write. The lease may run past `len`: the bytes between are zeroed now, and a later append may
    /// change them while the kernel reads. Where that matters, and it does to whatever keeps a checksum or a copy of a block, append the
    /// zeros first: then the lease [is frozen](WriteLease::is_frozen).
    pub fn write_lease(&mut self, range: Range<usize>) -> WriteLease {
        assert!(
            range.start.is_multiple_of(BLOCK_BYTES),
            "write range start is not block-aligned"
        );
        assert!(
            range.end.is_multiple_of(BLOCK_BYTES),
            "write range end is not block-aligned"
        );
        assert!(range.start <= range.end, "write range starts after its end");
        assert!(
            range.end <= self.capacity(),
            "write range exceeds the buffer's capacity"
        );
        if range.end > self.len {
            self.unfrozen(range.end - self.len).fill(0);
        }
        let frozen = range.start.min(self.len)..range.end.min(self.len);
        WriteLease {
            frozen: Slice::new(&self.memory, frozen),
            address: self.memory.at(range.start),
            bytes: range.len(),
        }
    }

    /// Back to empty, unless a slice or lease still lives.
    pub fn clear(&mut self) -> bool {
        self.truncate(0)
    }

    /// Empties the buffer and lends the bytes that it had, unless a slice or lease still lives.
    pub fn take_contents(&mut self) -> Option<&mut [u8]> {
        let bytes = self.len;
        self.clear().then(|| self.unfrozen(bytes))
    }

    /// Lends its bytes to be changed, unless a slice or lease still lives.
    pub fn contents_mut(&mut self) -> Option<&mut [u8]> {
        let address = self.is_alone().then(|| self.memory.at(0))?;
        // SAFETY: the first `len` bytes are inside the mapping and initialised. This is the only
        // handle, and no other can be made while `self` is borrowed.
        Some(unsafe { std::slice::from_raw_parts_mut(address.as_ptr(), self.len) })
    }

    /// Back to `len` bytes, unless a slice or lease still lives.
    pub fn truncate(&mut self, len: usize) -> bool {
        assert!(len <= self.len, "cannot truncate to a greater length");
        let alone = self.is_alone();
        if alone {
            self.len = len;
        }
        alone
    }

    /// Whether no slice or lease lives, so that [`Buffer::clear`] would empty it.
    pub fn is_alone(&self) -> bool {
        // Acquire: the other threads' last reads come before our next writes.
        self.memory.handles.load(Ordering::Acquire) == 1
    }

    /// Where the kernel may write next; good for `remaining()` bytes while this buffer is kept and not appended to.
    pub(crate) fn spare(&mut self) -> *mut u8 {
        self.memory.at(self.len).as_ptr()
    }

    /// Counts bytes that the kernel wrote at `spare()`.
    pub(crate) fn advance(&mut self, bytes: usize) {
        assert!(
            bytes <= self.remaining(),
            "the kernel reported more bytes than the buffer holds"
        );
        self.len += bytes;
    }

    /// The next `bytes` bytes past `len`, which no slice can see.
    fn unfrozen(&mut self, bytes: usize) -> &mut [u8] {
        assert!(bytes <= self.remaining(), "append past a buffer's capacity");
        // SAFETY: the range is inside the mapping and initialised (mmap zeroes). Slices end at or before `len`, and `&mut self` is the
        // only Buffer of this memory, so no other reference covers these bytes.
        unsafe { std::slice::from_raw_parts_mut(self.memory.at(self.len).as_ptr(), bytes) }
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "Buffer({} of {} bytes)",
            self.len,
            self.capacity()
        )
    }
}

/// A shared view of frozen bytes that keeps their memory alive. The default one is empty and holds no memory.
#[derive(Clone)]
pub struct Slice {
    address: NonNull<u8>,
    bytes: usize,
    memory: Option<Handle>,
}

// SAFETY: the bytes are frozen while any slice lives, the count of handles is atomic, and release may run on any thread.
unsafe impl Send for Slice {}
// SAFETY: as above; a shared slice only ever reads.
unsafe impl Sync for Slice {}

impl Slice {
    /// Joins `parts` in memory of exactly their size, which is not aligned. Unlike [`Buffer::allocate`], a short copy costs no system
    /// call and no page fault. `None` when memory cannot be had.
    pub fn concat(parts: &[Slice]) -> Option<Slice> {
        let capacity = parts.iter().map(|part| part.len()).sum();
        if capacity > HEAP_BYTES_MAX {
            let mut buffer = Buffer::allocate(capacity)?;
            parts.iter().for_each(|part| buffer.extend_from_slice(part));
            return Some(buffer.slice(0..capacity));
        }
        let mut bytes = Vec::with_capacity(capacity);
        parts.iter().for_each(|part| bytes.extend_from_slice(part));
        let memory = Box::new(Memory {
            address: NonNull::from(Box::leak(bytes.into_boxed_slice())).cast(),
            capacity,
            handles: AtomicUsize::new(1),
            pool: AtomicPtr::new(ptr::null_mut()),
            index: ON_HEAP,
        });
        let handle = Handle(NonNull::from(Box::leak(memory)));
        Some(Slice::new(&handle, 0..capacity))
    }

    /// A part of this slice.
    pub fn slice(&self, range: Range<usize>) -> Slice {
        assert!(range.start <= range.end, "slice starts after its end");
        assert!(range.end <= self.bytes, "subslice is out of bounds");
        // SAFETY: the start is inside this slice or one past its end, so inside the same mapping.
        let address = unsafe { self.address.add(range.start) };
        Slice {
            address,
            bytes: range.len(),
            memory: self.memory.clone(),
        }
    }

    /// Takes the first `bytes` bytes off and returns them.
    pub fn split_to(&mut self, bytes: usize) -> Slice {
        let first = self.slice(0..bytes);
        self.advance(bytes);
        first
    }

    /// Takes the first `bytes` bytes off.
    pub fn advance(&mut self, bytes: usize) {
        assert!(
            bytes <= self.bytes,
            "cannot advance past the end of the slice"
        );
        // SAFETY: the new start is inside this slice or one past its end, so inside the same mapping.
        self.address = unsafe { self.address.add(bytes) };
        self.bytes -= bytes;
    }

    /// Identifies the buffer that this slice keeps alive.
    pub(crate) fn buffer_address(&self) -> Option<NonNull<u8>> {
        self.memory.as_ref().map(|memory| memory.address)
    }

    /// `range` must be below the owning buffer's `len`.
    fn new(memory: &Handle, range: Range<usize>) -> Slice {
        assert!(range.start <= range.end, "slice starts after its end");
        Slice {
            address: memory.at(range.start),
            bytes: range.len(),
            memory: Some(memory.clone()),
        }
    }
}

impl Default for Slice {
    fn default() -> Slice {
        Slice {
            address: NonNull::dangling(),
            bytes: 0,
            memory: None,
        }
    }
}

impl Deref for Slice {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the range is inside memory that `memory` keeps mapped, is initialised, and is frozen while this slice lives (a
        // slice without memory is empty).
        unsafe { std::slice::from_raw_parts(self.address.as_ptr(), self.bytes) }
    }
}

impl fmt::Debug for Slice {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Slice({} bytes)", self.bytes)
    }
}

/// Whole blocks on their way to a file. Keeps their memory until the write has completed.
pub struct WriteLease {
    /// The part that cannot change any more; what follows it up to `bytes` is padding.
    frozen: Slice,
    address: NonNull<u8>,
    bytes: usize,
}

// SAFETY: `address` is only handed to the kernel, and what safe code can read of a lease is a `Slice`.
unsafe impl Send for WriteLease {}

impl WriteLease {
    pub fn len(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Whether no append can change what the kernel reads.
    pub fn is_frozen(&self) -> bool {
        self.frozen.len() == self.bytes
    }

    /// What the file will hold, for implementations that copy: the frozen bytes, then zeros up to `len()`. Borrowed unless the lease
    /// ran past the end of what was appended (the padding itself may be appended to meanwhile, so it cannot be lent).
    pub fn as_slice(&self) -> Cow<'_, [u8]> {
        if self.is_frozen() {
            return Cow::Borrowed(&self.frozen);
        }
        let mut bytes = self.frozen.to_vec();
        bytes.resize(self.bytes, 0);
        Cow::Owned(bytes)
    }

    /// For the kernel alone: bytes past the frozen ones may be written while it reads.
    pub(crate) fn address(&self) -> *const u8 {
        self.address.as_ptr()
    }
}

impl fmt::Debug for WriteLease {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "WriteLease({} bytes)", self.bytes)
    }
}

/// One buffer's header: where it is and how many handles it has.
struct Memory {
    address: NonNull<u8>,
    capacity: usize,
    handles: AtomicUsize,
    /// The pool that a buffer in use keeps alive; null while free, and for memory that belongs to no pool.
    pool: AtomicPtr<PoolShared>,
    /// In the pool. Without one it is [`ON_HEAP`], or 0 for a mapping of its own.
    index: usize,
}

const ON_HEAP: usize = usize::MAX;
/// Longer copies are mapped, so that the system gets their memory back at once.
const HEAP_BYTES_MAX: usize = 64 * 1024;

// SAFETY: `address` is only used through handles, whose rules are those of Buffer and Slice; the rest is atomic or constant.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

impl Memory {
    fn at(&self, offset: usize) -> NonNull<u8> {
        assert!(
            offset <= self.capacity,
            "offset is out of the buffer's bounds"
        );
        // SAFETY: the offset is inside the mapping or one past its end.
        unsafe { self.address.add(offset) }
    }

    /// `range` must be frozen.
    fn bytes(&self, range: Range<usize>) -> &[u8] {
        assert!(
            range.end <= self.capacity,
            "range is out of the buffer's bounds"
        );
        // SAFETY: inside the mapping, initialised, and frozen as the caller vouches.
        unsafe { std::slice::from_raw_parts(self.at(range.start).as_ptr(), range.len()) }
    }
}

/// One counted reference to a [`Memory`].
struct Handle(NonNull<Memory>);

// SAFETY: a Memory is Sync, counted atomically, and released correctly on any thread.
unsafe impl Send for Handle {}
// SAFETY: as above.
unsafe impl Sync for Handle {}

impl Deref for Handle {
    type Target = Memory;

    fn deref(&self) -> &Memory {
        // SAFETY: the header lives while its count is above zero, and this handle is one of the count.
        unsafe { self.0.as_ref() }
    }
}

impl Clone for Handle {
    fn clone(&self) -> Handle {
        let before = self.handles.fetch_add(1, Ordering::Relaxed);
        assert!(before < usize::MAX / 2, "buffer reference count overflow");
        Handle(self.0)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if self.handles.fetch_sub(1, Ordering::Release) == 1 {
            // Every other handle's last use comes before what the release makes possible.
            fence(Ordering::Acquire);
            release(self.0);
        }
    }
}

/// Gives back a buffer whose last handle has gone.
fn release(memory: NonNull<Memory>) {
    // SAFETY: no handle is left, so this thread alone decides about the header, which is still there.
    let header = unsafe { memory.as_ref() };
    let pool = header.pool.swap(ptr::null_mut(), Ordering::Relaxed);
    if pool.is_null() {
        if header.index == ON_HEAP {
            let bytes = ptr::slice_from_raw_parts_mut(header.address.as_ptr(), header.capacity);
            // SAFETY: these bytes came from `Box::leak` in `Slice::concat`, and no handle is left.
            drop(unsafe { Box::from_raw(bytes) });
        } else {
            drop(Mapping::own(header.address, header.capacity));
        }
        // SAFETY: a header without a pool came from `Box::leak` in `Buffer::allocate` or `Slice::concat`, and nobody can reach it any more.
        drop(unsafe { Box::from_raw(memory.as_ptr()) });
        return;
    }
    // SAFETY: the pointer came from `Arc::into_raw` in `Pool::take`, and the swap above made us the only one to take it back.
    let pool = unsafe { Arc::from_raw(pool.cast_const()) };
    pool.set_free(header.index);
}

#[cfg(test)]
mod tests;
