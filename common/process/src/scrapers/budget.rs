//! Memory that the connections of an HTTP port share. Those that stall lose theirs to others.

use super::HttpClient;
use super::slots::Activity;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// In a shortage, a client has this long to send its body, or to read more of its response.
const STALL_TIME_MAX: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub struct Budget {
    free: Arc<Semaphore>,
    holders: Mutex<Vec<(Weak<OwnedSemaphorePermit>, Activity)>>,
}

/// It returns to its budget when it is dropped.
pub struct Share {
    _permit: Arc<OwnedSemaphorePermit>,
}

impl Budget {
    pub fn new(total: usize) -> Budget {
        Budget {
            free: Arc::new(Semaphore::new(total)),
            holders: Mutex::default(),
        }
    }

    /// Closes stalled connections to make room. `None` if there is none after `wait`.
    pub async fn take(&self, amount: u32, client: &HttpClient, wait: Duration) -> Option<Share> {
        let deadline = Instant::now() + wait;
        let mut acquiring = pin!(self.free.clone().acquire_many_owned(amount));
        let permit = loop {
            if self.free.available_permits() < amount as usize {
                self.evict_stalled();
            }
            match timeout(CHECK_INTERVAL, &mut acquiring).await {
                Ok(permit) => break Arc::new(permit.ok()?),
                Err(_) if Instant::now() >= deadline => return None,
                Err(_) => {}
            }
        };
        let holder = (Arc::downgrade(&permit), client.activity.clone());
        self.holders().push(holder);
        Some(Share { _permit: permit })
    }

    fn holders(&self) -> MutexGuard<'_, Vec<(Weak<OwnedSemaphorePermit>, Activity)>> {
        let mut holders = self.holders.lock().unwrap_or_else(PoisonError::into_inner);
        holders.retain(|it| it.0.strong_count() > 0);
        holders
    }

    fn evict_stalled(&self) {
        for (_, activity) in self.holders().iter() {
            if (activity.idle_since()).is_some_and(|it| it.elapsed() >= STALL_TIME_MAX) {
                activity.evict();
            }
        }
    }
}
