//! Overwrites what earlier users have left in a pool that lies in a file.
//!
//! [`Pool::mark_stale`] marks every buffer. A free one is zeroed when it is taken, and the owner of
//! any other calls [`Buffer::wipe_spare`].

use std::sync::atomic::{AtomicU8, Ordering};

use super::{Buffer, Pool};

/// The buffer has no memory.
pub(super) const ABSENT: u8 = 0;
pub(super) const CURRENT: u8 = 1;
/// It may have bytes that are to be erased.
const STALE: u8 = 2;

pub(super) fn initial_contents(permanent: usize, count: usize) -> Box<[AtomicU8]> {
    let state = |index| if index < permanent { CURRENT } else { ABSENT };
    (0..count).map(state).map(AtomicU8::new).collect()
}

impl Pool {
    /// It has no effect on a pool that ends with its process.
    pub fn mark_stale(&self) {
        for state in self.0.contents.iter().filter(|_| self.0.notes > 0) {
            let _ = state.compare_exchange(CURRENT, STALE, Ordering::Relaxed, Ordering::Relaxed);
        }
    }

    pub fn has_stale(&self) -> bool {
        (self.0.contents.iter()).any(|it| it.load(Ordering::Acquire) == STALE)
    }
}

impl Buffer {
    #[inline]
    pub fn is_stale(&self) -> bool {
        let pool = self.pool();
        pool.is_some_and(|it| it.contents[self.memory.index].load(Ordering::Relaxed) == STALE)
    }

    /// Zeroes what follows the content of a stale buffer. The caller vouches for the content.
    #[inline]
    pub fn wipe_spare(&mut self) {
        if self.is_stale() {
            self.unfrozen(self.remaining()).fill(0);
            let pool = self.pool().expect("a stale buffer should have a pool");
            pool.contents[self.memory.index].store(CURRENT, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::BLOCK_BYTES;

    #[test]
    fn only_the_content_of_buffers_in_use_outlasts_a_wipe() {
        let pool = Pool::with_notes(BLOCK_BYTES, 2, 1, 1, None).unwrap();
        let [mut kept, mut freed] = [(); 2].map(|()| pool.take().unwrap());
        kept.extend_from_slice(b"kept, and secret");
        assert!(kept.truncate(4));
        freed.extend_from_slice(b"secret");
        drop(freed);
        pool.mark_stale();
        drop(pool.take());
        assert!(pool.has_stale());
        kept.wipe_spare();
        assert!(!pool.has_stale());
        let mut bytes = vec![1; 2 * BLOCK_BYTES];
        pool.read_at(0, &mut bytes);
        bytes.retain(|byte| *byte != 0);
        assert_eq!(bytes, b"kept");
    }
}
