//! A pool grows and shrinks while it is used: behind its permanent buffers lie the addresses of more, which get memory and lose it again.
//!
//! Both take the kernel some time, so they are for a thread that nobody waits for. Such buffers are never registered with a ring, which
//! would keep their pages.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

use super::Pool;
use super::mapping::HUGE_PAGE_BYTES;
use super::wiping::{ABSENT, CURRENT};

impl Pool {
    /// Buffers that it has beyond [`Pool::count`].
    pub fn grown(&self) -> usize {
        self.0.buffers.len() - self.0.permanent - self.absent().len()
    }

    /// Adds up to so many buffers. An error where the system has no memory for all of them.
    pub fn grow(&self, buffers: usize) -> io::Result<()> {
        let (pool, mut absent) = (&*self.0, self.absent());
        let chosen: Vec<usize> = absent.iter().copied().take(buffers).collect();
        // One huge page at a time: the kernel locks the address space meanwhile, and a shard that maps memory has to wait.
        let page_of = |index: &usize| index * self.buffer_bytes() / HUGE_PAGE_BYTES;
        for row in chosen.chunk_by(|one, next| one + 1 == *next && page_of(one) == page_of(next)) {
            let row = row[0]..row[0] + row.len();
            pool.mapping
                .populate(pool.notes_start(row.start)..pool.notes_start(row.end))?;
            pool.mapping.prefer_huge_pages(self.bytes_of(&row));
            if let Err(error) = pool.mapping.populate(self.bytes_of(&row)) {
                // SAFETY: they are absent, so nobody has a handle of them.
                let _ = unsafe { pool.mapping.discard(self.bytes_of(&row)) };
                return Err(error);
            }
            for index in row {
                absent.remove(&index);
                pool.contents[index].store(CURRENT, Ordering::Relaxed);
                pool.set_free(index);
            }
        }
        Ok(())
    }

    /// Gives the system back the memory of the free buffers that it has grown by.
    pub fn shrink(&self) -> io::Result<()> {
        let (pool, mut absent) = (&*self.0, self.absent());
        for index in (0..pool.free.len()).map_while(|_| pool.free.pop()) {
            if index < pool.permanent {
                pool.set_free(index);
                continue;
            }
            absent.insert(index);
            pool.forget_notes(index);
            // SAFETY: it was free and is out of the queue, so nobody has a handle of it or can get one.
            unsafe { pool.mapping.discard(self.bytes_of(&(index..index + 1))) }?;
            pool.contents[index].store(ABSENT, Ordering::Relaxed);
        }
        Ok(())
    }

    fn bytes_of(&self, buffers: &Range<usize>) -> Range<usize> {
        buffers.start * self.buffer_bytes()..buffers.end * self.buffer_bytes()
    }

    fn absent(&self) -> MutexGuard<'_, BTreeSet<usize>> {
        self.0.absent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use std::os::unix::fs::{FileExt, MetadataExt};

    use super::*;
    use crate::PoolFile;
    use crate::memory::{Buffer, NOTE_BYTES};

    const BUFFER_BYTES: usize = 2 << 20;

    #[test]
    fn a_pool_grows_up_to_its_bound_and_gives_back_only_what_nobody_has() {
        let path = format!("/dev/shm/millrace-growth-{}", std::process::id());
        let file = PoolFile::create(path.as_ref(), BUFFER_BYTES, 2, 3, 1, 0).unwrap();
        std::fs::remove_file(path).unwrap();
        let pool = Pool::with_notes(BUFFER_BYTES, 2, 3, 1, Some(&file)).unwrap();
        let resident = || file.metadata().unwrap().blocks() as usize * 512 / BUFFER_BYTES;
        let at_first = resident();
        let state = || (pool.available(), pool.grown(), resident() - at_first);
        assert_eq!(state(), (2, 0, 0));
        pool.grow(1).unwrap();
        assert_eq!(state(), (3, 1, 1));
        pool.grow(9).unwrap();
        assert_eq!(state(), (5, 3, 3));
        let mut buffers: Vec<Buffer> = std::iter::from_fn(|| pool.take()).collect();
        for buffer in &mut buffers {
            buffer.extend_from_slice(b"records");
            buffer.notes()[0].store(u64::MAX, Ordering::Relaxed);
        }
        let read = buffers[3].slice(0..7);
        drop(buffers);
        pool.shrink().unwrap();
        assert_eq!((state(), &read[..]), ((2, 1, 1), &b"records"[..]));
        // The next process would write zeros where the notes say that records belong.
        let mut notes = [0; 5 * NOTE_BYTES];
        file.read_exact_at(&mut notes, 5 * BUFFER_BYTES as u64)
            .unwrap();
        let noted = [0, 1, 2, 3, 4].map(|index| notes[index * NOTE_BYTES] != 0);
        assert_eq!(noted, [true, true, false, true, false]);
        pool.grow(9).unwrap();
        assert_eq!(state(), (4, 3, 3));
    }
}
