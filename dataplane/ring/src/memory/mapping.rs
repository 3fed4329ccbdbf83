//! The pages under buffers: private ones or those of a file, mapped, made resident and given back.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::ptr::{self, NonNull};

/// Takes the memory for a range of a file.
pub(crate) fn reserve(file: &File, range: Range<usize>) -> io::Result<()> {
    if range.len() >= HUGE_PAGE_BYTES {
        Mapping::of_file(range.end, file)?.prefer_huge_pages(range.clone());
    }
    let (start, bytes) = (range.start as libc::off_t, range.len() as libc::off_t);
    // SAFETY: the descriptor is open for as long as the call takes.
    match unsafe { libc::fallocate(file.as_raw_fd(), 0, start, bytes) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

const READ_AND_WRITE: libc::c_int = libc::PROT_READ | libc::PROT_WRITE;
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;
/// Puts huge pages where there are small ones now (Linux 6.1); `libc` has no name for it.
const MADV_COLLAPSE: libc::c_int = 25;

/// 4 KiB on x86-64, and up to 64 KiB on arm64.
fn page_bytes() -> usize {
    // SAFETY: a plain call without pointers, which cannot fail for this name.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

/// Maps memory where the kernel likes.
fn map_anywhere(bytes: usize, protection: libc::c_int) -> io::Result<NonNull<u8>> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: an anonymous mapping at an address of the kernel's choice touches nothing that exists.
    mapped(unsafe { libc::mmap(ptr::null_mut(), bytes, protection, flags, -1, 0) })
}

fn mapped(address: *mut libc::c_void) -> io::Result<NonNull<u8>> {
    if address == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    Ok(NonNull::new(address.cast()).ok_or(io::ErrorKind::OutOfMemory)?)
}

/// Anonymous private memory or that of a file, unmapped when dropped.
pub(super) struct Mapping {
    pub(super) address: NonNull<u8>,
    pub(super) bytes: usize,
    /// The range of addresses that is its own.
    around: (NonNull<u8>, usize),
    is_shared: bool,
}

// SAFETY: a mapping belongs to the process, not to the thread that made it.
unsafe impl Send for Mapping {}
// SAFETY: as above; the mapping itself is never read through this type.
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(super) fn new(bytes: usize) -> io::Result<Mapping> {
        Ok(Mapping::own(map_anywhere(bytes, READ_AND_WRITE)?, bytes))
    }

    /// What was mapped for nobody else.
    pub(super) fn own(address: NonNull<u8>, bytes: usize) -> Mapping {
        Mapping {
            address,
            bytes,
            around: (address, bytes),
            is_shared: false,
        }
    }

    /// The first bytes of a file, as long as that is.
    pub(super) fn of_file(bytes: usize, file: &File) -> io::Result<Mapping> {
        // Pages of a file are huge only where file and addresses begin at such a page.
        let reserved = bytes + HUGE_PAGE_BYTES;
        let start = map_anywhere(reserved, libc::PROT_NONE)?;
        let mut mapping = Mapping::own(start, reserved);
        let address = mapping.at(start.align_offset(HUGE_PAGE_BYTES)).as_ptr();
        let flags = libc::MAP_SHARED | libc::MAP_FIXED;
        let file = file.as_raw_fd();
        // SAFETY: it takes the place of a part of what was just reserved, and which nobody uses.
        let address = unsafe { libc::mmap(address.cast(), bytes, READ_AND_WRITE, flags, file, 0) };
        (mapping.address, mapping.bytes) = (mapped(address)?, bytes);
        mapping.is_shared = true;
        Ok(mapping)
    }

    /// Long runs of memory are cheaper for the kernel to hand to a device than single pages. Best asked for before the range has
    /// memory: to make small pages and copy them takes five times as long.
    pub(super) fn prefer_huge_pages(&self, range: Range<usize>) {
        // A kernel that has none refuses, which is as well.
        let _ = self.advise(0..self.bytes, libc::MADV_HUGEPAGE);
        if self.is_shared {
            // The kernel makes no huge page where there is no page at all.
            for start in range.clone().step_by(HUGE_PAGE_BYTES) {
                let _ = self.populate(start..start + 1);
            }
            let _ = self.advise(range, MADV_COLLAPSE);
        }
    }

    /// Makes a range resident. An error where a touch of it would end the process.
    pub(super) fn populate(&self, range: Range<usize>) -> io::Result<()> {
        self.advise(range, libc::MADV_POPULATE_WRITE)
    }

    /// Gives a range's pages back to the system.
    ///
    /// # Safety
    /// Its bytes become zeros: nobody may refer to them.
    pub(super) unsafe fn discard(&self, range: Range<usize>) -> io::Result<()> {
        // A page that the range covers only in part holds other bytes too.
        let page = page_bytes();
        let range = range.start.next_multiple_of(page)..range.end / page * page;
        match self.is_shared {
            _ if range.is_empty() => Ok(()),
            true => self.advise(range, libc::MADV_REMOVE),
            false => self.advise(range, libc::MADV_DONTNEED),
        }
    }

    /// Of all pages that the range touches.
    fn advise(&self, range: Range<usize>, advice: libc::c_int) -> io::Result<()> {
        assert!(range.end <= self.bytes, "madvise range is out of bounds");
        let start = range.start - range.start % page_bytes();
        // SAFETY: advice on our own mapping. Only that of `discard` changes bytes, for which its caller answers.
        match unsafe { libc::madvise(self.at(start).as_ptr().cast(), range.end - start, advice) } {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        }
    }

    pub(super) fn at(&self, offset: usize) -> NonNull<u8> {
        assert!(
            offset <= self.bytes,
            "offset is out of the mapping's bounds"
        );
        // SAFETY: the offset is inside the mapping or one past its end.
        unsafe { self.address.add(offset) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: exactly this range was mapped, and the owner of the last handle is the one who drops it.
        let result = unsafe { libc::munmap(self.around.0.as_ptr().cast(), self.around.1) };
        assert!(result == 0, "munmap failed");
    }
}
