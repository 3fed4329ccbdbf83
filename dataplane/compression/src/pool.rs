//! A thread's idle codec contexts.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::thread::LocalKey;

/// The cleaner reads a batch with two decoders, and a Produce request may run between its steps.
const IDLE_MAX: usize = 3;

/// Contexts grow with the uncompressed bytes of a stream, so they are freed after a longer one.
/// Creating them again costs little beside such a stream. Clients' default batches are smaller.
const REUSED_AFTER_BYTES_MAX: usize = 1024 * 1024;

pub(crate) type Pool<T> = RefCell<Vec<Box<T>>>;

/// Contexts that serve one stream, and then return to their pool.
pub(crate) struct Pooled<T: 'static> {
    /// `None` only during the drop.
    contexts: Option<Box<T>>,
    pool: &'static LocalKey<Pool<T>>,
    used_bytes: usize,
}

impl<T: Default> Pooled<T> {
    pub(crate) fn take(pool: &'static LocalKey<Pool<T>>) -> Self {
        Pooled {
            contexts: Some(pool.with_borrow_mut(Vec::pop).unwrap_or_default()),
            pool,
            used_bytes: 0,
        }
    }

    pub(crate) fn count_use(&mut self, bytes: usize) {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
    }
}

impl<T> Deref for Pooled<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.contexts.as_ref().expect("held until the drop")
    }
}

impl<T> DerefMut for Pooled<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.contexts.as_mut().expect("held until the drop")
    }
}

impl<T> Drop for Pooled<T> {
    fn drop(&mut self) {
        // A thread that is ending may have dropped its pool.
        let _ = self.pool.try_with(|pool| {
            let mut idle = pool.borrow_mut();
            if self.used_bytes <= REUSED_AFTER_BYTES_MAX && idle.len() < IDLE_MAX {
                idle.extend(self.contexts.take());
            }
        });
    }
}
