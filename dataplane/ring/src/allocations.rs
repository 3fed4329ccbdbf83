//! Counts what each thread allocates, so that anybody can see that a shard's steady path allocates nothing.
//!
//! A program opts in with `#[global_allocator]`. Small blocks then come from mimalloc, which is faster than the system's allocator and puts
//! them on huge pages. Large ones do not: mimalloc keeps so many of them after they are freed that requests exceed their memory budget.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use mimalloc::MiMalloc;

/// The largest block that mimalloc serves. The state of a partition and of a request consists of smaller ones.
const SMALL_BYTES_MAX: usize = 8 * 1024;

pub struct Counting;

thread_local! {
    static COUNT: Cell<u64> = const { Cell::new(0) };
    static BYTES: Cell<u64> = const { Cell::new(0) };
}

/// The total size of the blocks that [`of_this_thread`] counts.
pub fn bytes_of_this_thread() -> u64 {
    BYTES.get()
}

/// Allocations and enlargements of this thread so far; 0 in a program without the counting allocator.
pub fn of_this_thread() -> u64 {
    COUNT.get()
}

/// Limits the free memory at the end of each thread's heap, which [`give_back_freed`] does not reach. By default glibc raises that limit
/// with the largest allocation, up to 64 MiB.
pub fn limit_kept_memory() {
    #[cfg(target_env = "gnu")]
    for (option, bytes) in [
        (libc::M_MMAP_THRESHOLD, 4 << 20),
        (libc::M_TRIM_THRESHOLD, 8 << 20),
    ] {
        // SAFETY: no pointer is passed, and the allocator takes its own lock.
        unsafe { libc::mallopt(option, bytes) };
    }
}

/// Gives the system what its allocator keeps of freed memory. While it walks what one thread had, which takes milliseconds once there is
/// much, that thread may have to wait to allocate.
pub fn give_back_freed() {
    mimalloc::collect(true);
    // SAFETY: it touches free memory only, under the allocator's own locks.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes [`give_back_freed`] return parts of huge pages from now on, and stops the kernel from
/// joining them again. With huge pages, one live block keeps 2 MiB resident.
pub fn stop_using_huge_pages() -> std::io::Result<()> {
    const PURGE_KIB: libc::c_long = 64;
    // SAFETY: options are atomic numbers, and this one is read at each purge.
    unsafe {
        mimalloc::sys::mi_option_set(mimalloc::sys::mi_option_arena_purge_min_size, PURGE_KIB)
    };
    // SAFETY: no pointer is passed.
    let result = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1_u64, 0_u64, 0_u64, 0_u64) };
    if result == 0 {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error())
    }
}

fn count(bytes: usize) {
    // A thread that is ending has no counter any more, and is no shard.
    let _ = COUNT.try_with(|count| count.set(count.get() + 1));
    let _ = BYTES.try_with(|total| total.set(total.get().wrapping_add(bytes as u64)));
}

fn is_small(bytes: usize) -> bool {
    bytes <= SMALL_BYTES_MAX
}

// SAFETY: a block's size decides its allocator, and callers pass the size that the block has. Counting touches a plain number of this
// thread, so it neither allocates nor unwinds.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        match is_small(layout.size()) {
            // SAFETY: the caller keeps the contract of this very call.
            true => unsafe { MiMalloc.alloc(layout) },
            // SAFETY: as above.
            false => unsafe { System.alloc(layout) },
        }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size());
        match is_small(layout.size()) {
            // SAFETY: as above.
            true => unsafe { MiMalloc.alloc_zeroed(layout) },
            // SAFETY: as above.
            false => unsafe { System.alloc_zeroed(layout) },
        }
    }

    unsafe fn realloc(&self, address: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        if is_small(layout.size()) != is_small(bytes) {
            // SAFETY: as above.
            return unsafe { self.move_block(address, layout, bytes) };
        }
        count(bytes);
        match is_small(bytes) {
            // SAFETY: as above.
            true => unsafe { MiMalloc.realloc(address, layout, bytes) },
            // SAFETY: as above.
            false => unsafe { System.realloc(address, layout, bytes) },
        }
    }

    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        match is_small(layout.size()) {
            // SAFETY: as above.
            true => unsafe { MiMalloc.dealloc(address, layout) },
            // SAFETY: as above.
            false => unsafe { System.dealloc(address, layout) },
        }
    }
}

impl Counting {
    /// Resizes a block by copying it to the other allocator.
    ///
    /// # Safety
    ///
    /// The contract is that of [`GlobalAlloc::realloc`].
    #[cold]
    unsafe fn move_block(&self, address: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the contract makes the new size valid for this alignment.
        let resized = unsafe { Layout::from_size_align_unchecked(bytes, layout.align()) };
        // SAFETY: the contract excludes a size of zero.
        let moved = unsafe { self.alloc(resized) };
        if !moved.is_null() {
            // SAFETY: both blocks are allocated, so they do not overlap, and each has this many bytes.
            unsafe { moved.copy_from_nonoverlapping(address, layout.size().min(bytes)) };
            // SAFETY: the block has this layout, and the caller does not use it again.
            unsafe { self.dealloc(address, layout) };
        }
        moved
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_comes_and_goes_and_each_thread_counts_its_own() {
        let layout = Layout::from_size_align(100, 8).unwrap();
        let before = of_this_thread();
        // SAFETY: the layout has a size.
        let address = unsafe { Counting.alloc_zeroed(layout) };
        // SAFETY: it was just allocated with this layout.
        let address = unsafe { Counting.realloc(address, layout, 200) };
        // SAFETY: the first byte of 200.
        assert_eq!(unsafe { address.read() }, 0);
        let grown = Layout::from_size_align(200, 8).unwrap();
        // SAFETY: it has this layout since it was enlarged.
        unsafe { Counting.dealloc(address, grown) };
        assert_eq!(of_this_thread() - before, 2);
        assert_eq!(
            std::thread::scope(|scope| scope.spawn(of_this_thread).join().unwrap()),
            0
        );
    }

    #[test]
    fn a_resized_block_keeps_its_bytes_and_alignment_in_both_allocators() {
        let limit = SMALL_BYTES_MAX;
        let mut layout = Layout::from_size_align(100, 4096).unwrap();
        // SAFETY: the layout has a size.
        let mut address = unsafe { Counting.alloc(layout) };
        for (fill, bytes) in (1..).zip([limit, limit + 1, 100 * limit, limit, 3 * limit, 1]) {
            // SAFETY: the block has this size.
            unsafe { address.write_bytes(fill, layout.size()) };
            // SAFETY: the block has this layout.
            address = unsafe { Counting.realloc(address, layout, bytes) };
            // SAFETY: these bytes were written above.
            let kept = unsafe { std::slice::from_raw_parts(address, layout.size().min(bytes)) };
            assert!(kept.iter().all(|byte| *byte == fill), "{bytes} bytes");
            assert_eq!(address.addr() % layout.align(), 0);
            layout = Layout::from_size_align(bytes, layout.align()).unwrap();
        }
        // SAFETY: the block has this layout.
        unsafe { Counting.dealloc(address, layout) };
    }
}
