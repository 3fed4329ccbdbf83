//! Asks the CPU to load memory into its cache, so that the cache misses of several independent accesses overlap.
//!
//! A prefetch reads nothing that the program can see and never faults, so any address may be passed.

use std::rc::{Rc, Weak};

const LINE_BYTES: usize = 64;

/// The two reference counts that precede the value of an [`Rc`].
const RC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// Prefetches all of a value.
#[inline]
pub fn value<T: ?Sized>(value: &T) {
    range(std::ptr::from_ref(value).cast(), size_of_val(value));
}

/// Prefetches the reference counts and the first `bytes` bytes of a shared value.
#[inline]
pub fn shared<T>(value: &Rc<T>, bytes: usize) {
    let header = Rc::as_ptr(value).cast::<u8>().wrapping_sub(RC_HEADER_BYTES);
    range(header, RC_HEADER_BYTES + bytes);
}

/// Prefetches the reference counts and the first word of a value that may have been dropped.
#[inline]
pub fn weak<T: ?Sized>(value: &Weak<T>) {
    let header = value.as_ptr().cast::<u8>().wrapping_sub(RC_HEADER_BYTES);
    range(header, RC_HEADER_BYTES + size_of::<usize>());
}

/// Prefetches every cache line that overlaps the range.
#[inline]
pub fn range(start: *const u8, bytes: usize) {
    for offset in (0..bytes).step_by(LINE_BYTES) {
        line(start.wrapping_add(offset));
    }
    if bytes > 1 {
        line(start.wrapping_add(bytes - 1));
    }
}

#[cfg(all(target_arch = "x86_64", not(miri)))]
#[inline]
fn line(address: *const u8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 CPU has the instruction, and it accepts invalid addresses.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address.cast()) };
}

#[cfg(all(target_arch = "aarch64", not(miri)))]
#[inline]
fn line(address: *const u8) {
    // SAFETY: the instruction changes no register and no memory, and it accepts invalid addresses.
    unsafe {
        std::arch::asm!("prfm pldl1keep, [{}]", in(reg) address, options(nostack, readonly, preserves_flags));
    }
}

#[cfg(any(miri, not(any(target_arch = "x86_64", target_arch = "aarch64"))))]
fn line(_address: *const u8) {}
