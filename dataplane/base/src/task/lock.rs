//! Locks and semaphores for the tasks of one shard. Waiters are served in the order of arrival.

use futures_intrusive::sync::{LocalMutex, LocalMutexGuard};
use std::ops::Deref;

pub use futures_intrusive::sync::{LocalSemaphore, LocalSemaphoreReleaser as Permit};

pub type LockGuard<'a> = LocalMutexGuard<'a, ()>;

/// A mutex that may be held across an await.
pub struct Lock(LocalMutex<()>);

impl Default for Lock {
    fn default() -> Lock {
        Lock(LocalMutex::new((), true))
    }
}

impl Deref for Lock {
    type Target = LocalMutex<()>;

    fn deref(&self) -> &LocalMutex<()> {
        &self.0
    }
}

pub fn semaphore(permits: usize) -> LocalSemaphore {
    LocalSemaphore::new(true, permits)
}
