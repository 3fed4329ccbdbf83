//! Detects that logs which cannot write hold the buffers or the journal space that the shard's other logs wait for.
//!
//! A waiting log has no failed operation of its own. All logs of the shard stall together, because one request waits for its partitions one
//! after the other. Waiting alone is only backpressure: it counts while another log is stalled or hung.

use std::cell::Cell;

use crate::io::Instant;
use crate::task::event::Event;

const STARVED_AFTER_MS: u64 = 1_000;

#[derive(Default)]
pub struct Starvation {
    waiters: Cell<usize>,
    /// Since then every review has found waiters, and none of them was served.
    since: Cell<Option<Instant>>,
    stuck_logs: Cell<usize>,
    is_starved: Cell<bool>,
    reviewed: Event,
}

struct Waiter<'a>(&'a Cell<usize>);

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.set(self.0.get() - 1);
    }
}

impl Starvation {
    #[inline]
    pub(crate) fn is_starved(&self) -> bool {
        self.is_starved.get()
    }

    /// Must be called regularly with the number of logs whose own operations fail or hang.
    pub fn review(&self, now: Instant, stuck_logs: usize) {
        // A log that has recovered or was deleted has released what it held.
        if stuck_logs < self.stuck_logs.replace(stuck_logs) {
            self.is_starved.set(false);
            self.since.set(None);
        }
        let is_blocked = stuck_logs > 0 && self.waiters.get() > 0;
        let since = is_blocked.then(|| self.since.get().unwrap_or(now));
        self.since.set(since);
        if since.is_some_and(|since| now >= since.after_ms(STARVED_AFTER_MS)) {
            self.is_starved.set(true);
        }
        self.reviewed.notify();
    }

    /// Counts an append as waiting until this is dropped, or a review finds that its log `has_stopped`.
    pub(super) async fn wait(&self, has_stopped: impl Fn() -> bool) {
        self.waiters.set(self.waiters.get() + 1);
        let _waiter = Waiter(&self.waiters);
        while !has_stopped() {
            self.reviewed
                .changed_since(self.reviewed.generation())
                .await;
        }
    }

    pub(super) fn note_served(&self) {
        self.since.set(None);
    }
}
