//! One share group's state in one partition, for as long as this shard leads it in one leader epoch.

use super::config::ConfigCache;
use crate::io::{Instant, Io};
use crate::metrics::share::ShareMetrics;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::reading::fetch_watch::Watches;
use crate::shard::Shard;
use crate::task::event::Event;
use crate::task::lock::Lock;
use config_tables::share_config::ShareConfig;
use control_api::share::DeliveryState;
use control_api::share_delta::DeltaBase;
use dataplane_partition::share::acquisition::offsets_to_read;
use dataplane_partition::share::window::Window;
use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use wire::ErrorCode;

/// Estimates of memory: for the state with its task, and for one run of offsets.
const PARTITION_BYTES: usize = 3 << 10;
const RUN_BYTES: usize = 128;
/// A window with no more runs than this is served even when memory is short.
pub(super) const RUNS_GUARANTEED: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Loading,
    Ready,
    /// It could not be loaded. Fetches that were waiting then get the error.
    Failed(ErrorCode, Instant),
    Closed,
}

pub(super) struct SharePartition<I: Io> {
    pub(super) shard: Rc<Shard<I>>,
    pub(super) group: Arc<str>,
    pub(super) key: PartitionKey,
    pub(super) leader_epoch: i32,
    /// The same for every load in this process and leader epoch. A delayed claim of an earlier load therefore fences nobody.
    pub(super) claim_request: u64,
    /// Those loads also share the token, so the sequence numbers of each begin above those of the earlier ones.
    pub(super) first_sequence: u64,
    pub(super) token: Cell<Option<u64>>,
    /// The result of the claim, until it is loaded.
    pub(super) claimed: Cell<Option<DeliveryState>>,
    /// The last write, unless its outcome is unknown.
    pub(super) last_write: Cell<Option<DeltaBase>>,
    /// See [`DeliveryState::log_epochs`].
    pub(super) log_epochs: RefCell<Vec<(i32, i64)>>,
    pub(super) is_writing_letters: Cell<bool>,
    pub(super) watches: Watches,
    /// Wakes the partition's task.
    pub(super) wake: Event,
    /// When that task wakes by itself.
    pub(super) wakes_at: Cell<Instant>,
    pub(super) used_at: Cell<Instant>,
    /// One fetch at a time reads and acquires, so that they do not all read the same records.
    pub(super) reading: Lock,
    /// From the last read, to size the next one.
    pub(super) bytes_per_offset: Cell<usize>,
    pub(super) batch_bytes: Cell<usize>,
    phase: Cell<Phase>,
    window: RefCell<Window>,
    config: ConfigCache,
    /// The memory of all share partitions of the shard.
    total_bytes: Rc<Cell<usize>>,
}

impl<I: Io> SharePartition<I> {
    pub(super) fn new(
        shard: Rc<Shard<I>>,
        group: Arc<str>,
        key: PartitionKey,
        leader_epoch: i32,
        total_bytes: Rc<Cell<usize>>,
    ) -> Self {
        total_bytes.set(total_bytes.get() + PARTITION_BYTES + group.len());
        shard.metrics.families.share.partitions.inc();
        SharePartition {
            group,
            key,
            leader_epoch,
            claim_request: shard.started_at.0 ^ (leader_epoch as u64).reverse_bits(),
            first_sequence: shard.io.now().0,
            token: Cell::new(None),
            claimed: Cell::new(None),
            last_write: Cell::new(None),
            log_epochs: RefCell::default(),
            is_writing_letters: Cell::new(false),
            watches: Watches::default(),
            wake: Event::default(),
            wakes_at: Cell::default(),
            used_at: Cell::new(shard.io.now()),
            reading: Lock::default(),
            bytes_per_offset: Cell::new(0),
            batch_bytes: Cell::new(0),
            phase: Cell::new(Phase::Loading),
            window: RefCell::default(),
            config: ConfigCache::default(),
            total_bytes,
            shard,
        }
    }

    pub(super) fn phase(&self) -> Phase {
        self.phase.get()
    }

    /// A closed partition stays closed.
    pub(super) fn set_phase(&self, phase: Phase) {
        if self.phase() != Phase::Closed {
            self.phase.set(phase);
        }
        self.watches.notify();
        self.wake.notify();
    }

    pub(super) fn config(&self) -> Rc<ShareConfig> {
        self.config.get(&self.shard, &self.group)
    }

    /// How many times over the share partitions of the shard have used up their memory.
    pub(super) fn overuse(&self) -> usize {
        self.total_bytes.get() / self.shard.budgets.shares
    }

    pub(super) fn metrics(&self) -> &ShareMetrics {
        &self.shard.metrics.families.share
    }

    /// The log, unless this state is out of date.
    pub(super) fn log(&self) -> Result<Rc<Partition<I>>, ErrorCode> {
        let log = self.shard.partitions.held_here(self.key)?;
        let is_current = log.leader_epoch() == self.leader_epoch
            && self.phase() != Phase::Closed
            && !self.shard.stopping.get();
        is_current
            .then_some(log)
            .ok_or(ErrorCode::NotLeaderOrFollower)
    }

    /// The group may read below this offset.
    pub(super) fn visible_end(log: &Partition<I>, config: &ShareConfig) -> i64 {
        match config.is_read_committed {
            true => log.last_stable_offset().0,
            false => log.high_watermark().0,
        }
    }

    pub(super) fn window(&self) -> Ref<'_, Window> {
        self.window.borrow()
    }

    /// Changes the window, and wakes the fetches and the timer that the change concerns.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Window, &ShareConfig) -> T) -> T {
        let mut window = self.window.borrow_mut();
        let runs = window.run_count();
        let output = change(&mut window, &self.config());
        self.total_bytes
            .set(self.total_bytes.get() + window.run_count() * RUN_BYTES - runs * RUN_BYTES);
        self.metrics()
            .exhausted
            .inc_by(window.take_exhausted() as u64);
        if window
            .next_expiry()
            .is_some_and(|it| it < self.wakes_at.get())
            || !window.dead_letters(1).is_empty()
        {
            self.wake.notify();
        }
        drop(window);
        self.wake_fetches();
        output
    }

    /// Deleted records leave the window, also when it is full and no fetch reads the log.
    /// Returns whether there were any.
    pub(super) fn follow_log_start(&self, log: &Partition<I>) -> bool {
        let log_start = log.earliest_offset().0;
        let is_behind = self.window().is_behind(log_start);
        if is_behind {
            self.change(|window, _| window.skip_deleted(log_start));
        }
        is_behind
    }

    /// Reports to the watches if there is something to acquire.
    pub(super) fn wake_fetches(&self) {
        if self.phase() != Phase::Ready || !self.watches.has_any() {
            return;
        }
        let config = self.config();
        let next = offsets_to_read(&self.window(), 1, &config);
        if next.is_some_and(|next| {
            self.log()
                .is_ok_and(|log| next.start < Self::visible_end(&log, &config))
        }) {
            self.watches.notify();
        }
    }
}

impl<I: Io> Drop for SharePartition<I> {
    fn drop(&mut self) {
        let bytes = PARTITION_BYTES + self.group.len() + self.window().run_count() * RUN_BYTES;
        self.total_bytes.set(self.total_bytes.get() - bytes);
        self.metrics().partitions.dec();
    }
}
