//! Detects work that is stuck, for `/healthz`: either Raft group, or the supervision of brokers.
//!
//! A probe ends as soon as its work has advanced by one step or has nothing to do, so a slow disk
//! or a long backlog passes. No probe waits for another controller.

use crate::group::Group;
use crate::node::Node;
use crate::raft::machine::Machine;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::{error, info};

const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Work is stuck after 20 s. Intervals are counted, so that a pause of the process counts once.
const INTERVALS_WITHOUT_PROGRESS_MAX: u32 = 10;

/// The names of the work that is stuck.
#[derive(Default)]
pub(crate) struct Health(Mutex<BTreeSet<&'static str>>);

impl Health {
    pub(crate) fn stuck(&self) -> Vec<&'static str> {
        Vec::from_iter(self.lock().iter().copied())
    }

    /// Never returns.
    pub(crate) async fn monitor(&self, node: &Node) {
        // A restart does not free disk space, and would begin a long installation again.
        let is_excused = || {
            node.reserve.state().is_blocked
                || node.meta.installing.available_permits() == 0
                || node.offsets.installing.available_permits() == 0
        };
        let meta = || raft_advances(&node.meta);
        let offsets = || raft_advances(&node.offsets);
        let supervision = || supervision_advances(node);
        tokio::join!(
            self.watch("Raft group meta", PROBE_INTERVAL, meta, is_excused),
            self.watch("Raft group offsets", PROBE_INTERVAL, offsets, is_excused),
            self.watch(
                "broker supervision",
                PROBE_INTERVAL,
                supervision,
                is_excused
            ),
        );
    }

    async fn watch<F: Future<Output = ()>>(
        &self,
        work: &'static str,
        interval: Duration,
        probe: impl Fn() -> F,
        is_excused: impl Fn() -> bool,
    ) {
        loop {
            let mut progress = pin!(probe());
            let mut intervals = 0;
            while timeout(interval, &mut progress).await.is_err() {
                intervals = if is_excused() { 0 } else { intervals + 1 };
                self.set_stuck(work, intervals >= INTERVALS_WITHOUT_PROGRESS_MAX);
            }
            self.set_stuck(work, false);
            sleep(interval).await;
        }
    }

    fn set_stuck(&self, work: &'static str, is_stuck: bool) {
        if is_stuck && self.lock().insert(work) {
            error!("{work} is stuck, so /healthz fails; check the disk, or restart the controller");
        } else if !is_stuck && self.lock().remove(work) {
            info!("{work} is no longer stuck");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<&'static str>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The event loop responds, and the log and the state machine advance if they are behind.
/// The waits fail only when the group has stopped, which ends the process.
async fn raft_advances<M: Machine>(group: &Group<M>) {
    let _ = group.raft.with_raft_state(|_| ()).await;
    let metrics = group.metrics();

    let mut log = group.raft.watch_log_progress();
    let flushed = log.get();
    // A flushed vote names no entry.
    let entry = flushed.as_ref().and_then(|it| it.last_log_id.as_ref());
    if entry.is_some_and(|it| Some(it.index) < metrics.last_log_index) {
        let _ = log.wait_until(|now| *now != flushed).await;
    }

    if metrics.last_applied < metrics.local_committed {
        while group.metrics().last_applied == metrics.last_applied {
            sleep(PROBE_INTERVAL).await;
        }
    }
}

/// The active controller looks for dead brokers.
async fn supervision_advances(node: &Node) {
    let before = node.sessions().last_check();
    while node.meta.led_term().is_some() && node.sessions().last_check() == before {
        sleep(PROBE_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::pending;

    /// Whether the work counts as stuck after three times the limit.
    async fn is_stuck<F: Future<Output = ()>>(probe: impl Fn() -> F, is_excused: bool) -> bool {
        let health = Health::default();
        let intervals = Cell::new(0);
        let count = || {
            intervals.set(intervals.get() + 1);
            is_excused
        };
        let waiting = async {
            while intervals.get() < 3 * INTERVALS_WITHOUT_PROGRESS_MAX {
                sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = health.watch("work", Duration::from_millis(1), probe, count) => {}
            () = waiting => {}
        }
        health.stuck() == ["work"]
    }

    #[tokio::test]
    async fn work_without_progress_is_stuck_unless_it_is_excused() {
        assert!(is_stuck(pending, false).await);
        assert!(!is_stuck(pending, true).await);
    }
}
