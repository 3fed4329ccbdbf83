//! Detects a hung disk: file operations of a log that are pending and make no progress.
//!
//! An operation only changes two counters. The clock is read by the caller of [`IoWatch::is_hung`], and only time between polls that follow
//! each other closely is counted, so a process that was paused does not blame its disk.

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;

use crate::io::Instant;
use crate::log::limits::{HUNG_BESIDE_PROGRESS_MS, HUNG_MS, HUNG_POLL_GAP_MS_MAX};
use crate::log::progress::LogOwner;

/// Each kind is timed separately: on a frozen file system, reads complete while writes do not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    Write,
    Flush,
    /// Creating a file or changing its length.
    Allocate,
    Read,
}

const OPERATIONS: [Operation; 4] = [
    Operation::Write,
    Operation::Flush,
    Operation::Allocate,
    Operation::Read,
];

#[derive(Default)]
pub(crate) struct IoWatch {
    timers: [Timer; OPERATIONS.len()],
    polled: Cell<Instant>,
    owner: Option<Rc<dyn LogOwner>>,
}

#[derive(Default)]
struct Timer {
    pending: Cell<u32>,
    /// The last poll found an operation pending, and none has completed since.
    is_running: Cell<bool>,
    /// Time without a completion in this log, and in the whole shard.
    log_ms: Cell<u64>,
    shard_ms: Cell<u64>,
    /// The shard's count of completions at the last poll.
    shard_completions: Cell<u64>,
}

struct Pending<'a>(&'a Timer);

impl Drop for Pending<'_> {
    fn drop(&mut self) {
        self.0.pending.set(self.0.pending.get() - 1);
    }
}

impl IoWatch {
    /// The owner hears of each operation, so it has to poll only while one is pending.
    pub(crate) fn reporting_to(owner: Rc<dyn LogOwner>) -> IoWatch {
        IoWatch {
            owner: Some(owner),
            ..IoWatch::default()
        }
    }

    pub(crate) fn is_pending(&self) -> bool {
        self.timers.iter().any(|timer| timer.pending.get() > 0)
    }

    /// For an operation that is never dropped. [`IoWatch::complete`] must follow.
    pub(crate) fn begin(&self, kind: Operation) {
        let pending = &self.timers[kind as usize].pending;
        pending.set(pending.get() + 1);
        if let Some(owner) = &self.owner {
            owner.work_began();
        }
    }

    pub(crate) fn complete(&self, kind: Operation) {
        let timer = &self.timers[kind as usize];
        timer.pending.set(timer.pending.get() - 1);
        timer.is_running.set(false);
    }

    /// Runs one file operation. A failure counts as progress; an operation that is dropped does not.
    pub(crate) async fn during<T>(&self, kind: Operation, operation: impl Future<Output = T>) -> T {
        let timer = &self.timers[kind as usize];
        self.begin(kind);
        let _pending = Pending(timer);
        let output = operation.await;
        timer.is_running.set(false);
        output
    }

    pub(crate) async fn allocating<T>(&self, step: impl Future<Output = T>) -> T {
        self.during(Operation::Allocate, step).await
    }
}

impl Timer {
    fn poll(&self, is_waiting: bool, shard_completions: u64, elapsed_ms: u64) -> bool {
        let continues = self.is_running.replace(is_waiting) && is_waiting;
        let shard_is_stuck = self.shard_completions.replace(shard_completions) == shard_completions;
        let advance =
            |ms: &Cell<u64>, goes_on| ms.set(if goes_on { ms.get() + elapsed_ms } else { 0 });
        advance(&self.log_ms, continues);
        advance(&self.shard_ms, continues && shard_is_stuck);
        self.shard_ms.get() >= HUNG_MS || self.log_ms.get() >= HUNG_BESIDE_PROGRESS_MS
    }
}

impl IoWatch {
    /// Whether a pending operation makes no progress. `completions` counts those of a kind in the whole shard, and `is_queued` says that a
    /// write waits behind those of other logs. Must be called at least once a second.
    pub(crate) fn is_hung(
        &self,
        now: Instant,
        is_queued: bool,
        completions: impl Fn(Operation) -> u64,
    ) -> bool {
        let elapsed_ms = (now.0 / 1_000_000).saturating_sub(self.polled.replace(now).0 / 1_000_000);
        let elapsed_ms = elapsed_ms.min(HUNG_POLL_GAP_MS_MAX);
        let mut is_hung = false;
        for (kind, timer) in OPERATIONS.into_iter().zip(&self.timers) {
            let completions = completions(kind);
            // A log that is queued behind the writes of other logs is as stuck as they are.
            let is_queued = kind == Operation::Write
                && is_queued
                && (!timer.is_running.get() || timer.shard_completions.get() == completions);
            is_hung |= timer.poll(
                timer.pending.get() > 0 || is_queued,
                completions,
                elapsed_ms,
            );
        }
        is_hung
    }
}
