//! What the logs of one shard share: the journal, memory for recent and for old bytes, and segment files prepared ahead of need.

use std::cell::{Cell, OnceCell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;

use crate::io::{Buffer, InPlaceBuffers, Instant};
use crate::log::budgets::BrokerBudgets;
use crate::log::journal::handle::Journal;
use crate::log::limits::DELETIONS_AT_ONCE;
use crate::log::memory::backlog::{Backlog, MemoryCheck};
use crate::log::memory::cache::TailCache;
use crate::log::memory::chunks::ChunkCache;
use crate::log::memory::notes::LogName;
use crate::log::memory::slice_lists::SliceLists;
use crate::log::producer_budget::ProducerBudget;
use crate::log::recovery::synced::SyncedSegments;
use crate::log::segments::disk_space::DiskSpace;
use crate::log::segments::spare::SpareSegments;
use crate::log::write::load::WriteLoad;
use crate::log::write::roll_schedule::RollSchedule;
use crate::log::write::starvation::Starvation;
use crate::task::lock::{LocalSemaphore, semaphore};
use crate::task::log_limit::LogLimit;

/// Each holds one read in memory.
const RETRY_LOOKUPS_AT_ONCE: usize = 4;

pub struct LogShared {
    pub producers: Rc<ProducerBudget>,
    pub(crate) tails: TailCache,
    pub in_place: Rc<InPlaceBuffers>,
    pub(crate) chunks: ChunkCache,
    pub slice_lists: SliceLists,
    pub spares: SpareSegments,
    pub(crate) load: WriteLoad,
    pub disk: DiskSpace,
    pub starvation: Starvation,
    pub journal: Journal,
    /// The last verifier's buffer. Mapping a new one costs more than verifying its contents.
    pub(crate) verifier_buffer: Cell<Option<Buffer>>,
    /// The same for interim checkpoints.
    pub(crate) interim_buffer: Cell<Option<Buffer>>,
    /// `None` until interim checkpoints are allowed.
    pub(crate) uncheckpointed_bytes_max: Cell<Option<u64>>,
    pub(crate) tracks_arrivals: Cell<bool>,
    pub(crate) synced_segments: RefCell<SyncedSegments>,
    pub deletions: LocalSemaphore,
    pub(crate) retry_lookups: LocalSemaphore,
    pub(crate) lookup_warnings: LogLimit,
    pub(crate) stores_evictions: Cell<bool>,
    pub(crate) rolls: RollSchedule,
    broker_budgets: OnceCell<BrokerBudgets>,
    kept: Option<KeptMemory>,
    recycled: Cell<u64>,
    counts: Cell<WriteCounts>,
}

/// What the logs of a shard have appended and written. Bytes written over bytes appended is the write amplification.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteCounts {
    pub appended_bytes: u64,
    pub copied_bytes: u64,
    pub segment_writes: u64,
    pub segment_bytes: u64,
    pub journal_writes: u64,
    pub journal_bytes: u64,
    /// Appends that waited for space in the journal.
    pub journal_waits: u64,
}

/// Buffers that survive the process, with notes of what they hold.
pub struct KeptMemory {
    data: PathBuf,
    pub(crate) backlog: Backlog,
}

impl KeptMemory {
    /// For logs below the data directory, which answer up to so many bytes before the disk has them.
    pub fn new(data: &Path, unwritten_max: u64) -> KeptMemory {
        KeptMemory {
            data: data.to_path_buf(),
            backlog: Backlog::new(unwritten_max),
        }
    }
}

impl LogShared {
    /// Old bytes are read into `chunk_buffers`, or into memory of their own if those are few. `kept`: where all buffers have notes.
    pub fn new(
        chunk_buffers: Vec<Buffer>,
        spares: SpareSegments,
        kept: Option<KeptMemory>,
    ) -> Rc<LogShared> {
        Rc::new(LogShared {
            producers: Rc::default(),
            tails: TailCache::default(),
            in_place: Rc::default(),
            chunks: ChunkCache::new(chunk_buffers),
            slice_lists: SliceLists::default(),
            spares,
            load: WriteLoad::default(),
            disk: DiskSpace::default(),
            starvation: Starvation::default(),
            verifier_buffer: Cell::new(None),
            interim_buffer: Cell::new(None),
            uncheckpointed_bytes_max: Cell::new(None),
            tracks_arrivals: Cell::new(false),
            synced_segments: RefCell::default(),
            deletions: semaphore(DELETIONS_AT_ONCE),
            retry_lookups: semaphore(RETRY_LOOKUPS_AT_ONCE),
            lookup_warnings: LogLimit::default(),
            stores_evictions: Cell::new(false),
            rolls: RollSchedule::default(),
            broker_budgets: OnceCell::new(),
            kept,
            recycled: Cell::new(0),
            journal: Journal::default(),
            counts: Cell::default(),
        })
    }

    /// Call it before a log is opened. Otherwise this shard has budgets of its own.
    pub fn set_broker_budgets(&self, budgets: BrokerBudgets) {
        let is_first = self.broker_budgets.set(budgets).is_ok();
        assert!(is_first, "the broker's budgets are in use already");
    }

    pub fn broker_budgets(&self) -> &BrokerBudgets {
        self.broker_budgets.get_or_init(BrokerBudgets::default)
    }

    /// Passes on what this process's replay has synced. Call it before a log is opened.
    pub fn set_synced_segments(&self, synced: SyncedSegments) {
        self.synced_segments.replace(synced);
    }

    /// The logs that use the journal then keep about `uncheckpointed_bytes_max` or less after
    /// their recovery points.
    pub fn allow_interim_checkpoints(&self, uncheckpointed_bytes_max: u64) {
        (self.uncheckpointed_bytes_max).set(Some(uncheckpointed_bytes_max));
    }

    /// Counts retention from the arrival of back-dated records. Call it once no earlier release can
    /// open the logs, whose checkpoints then have a newer version.
    pub fn track_arrivals(&self) {
        self.tracks_arrivals.set(true);
    }

    /// Lets checkpoints say where the batches of evicted producers are. Earlier releases cannot read those.
    pub fn allow_stored_evictions(&self) {
        self.stores_evictions.set(true);
    }

    /// Whether all logs of the shard are stalled: the disk is full, or logs that cannot write hold the memory.
    #[inline]
    pub fn refuses_appends(&self) -> bool {
        self.disk.is_full() || self.starvation.is_starved()
    }

    /// `None` where nothing is kept.
    pub(crate) fn name_of(&self, directory: &Path) -> Option<Rc<LogName>> {
        LogName::new(&self.kept.as_ref()?.data, directory).map(Rc::new)
    }

    /// Bytes that only memory has, and how many may be answered of them.
    pub fn kept_bytes(&self) -> (u64, u64) {
        self.backlog().map_or((0, 0), Backlog::bytes)
    }

    /// Sets the check that says whether the buffers would still survive the process. Without one they always do.
    pub fn set_memory_check(&self, check: MemoryCheck) {
        if let Some(backlog) = self.backlog() {
            backlog.set_memory_check(check);
        }
    }

    /// Whether the logs may acknowledge records from memory. Once false, it stays false.
    pub fn memory_survives(&self, now: Instant) -> bool {
        self.backlog()
            .is_some_and(|backlog| backlog.memory_survives(|| now))
    }

    /// Whether the logs have stopped acknowledging from memory, and no write of a record that they acknowledged from it is pending.
    pub fn is_drained(&self) -> bool {
        self.backlog().is_none_or(Backlog::is_drained)
    }

    /// How many more buffers would have spared readers the disk, since this was asked last.
    pub fn take_buffers_lacked(&self) -> usize {
        self.tails.take_lacked()
    }

    /// How many segments were begun in the file of a freed one, since this was asked last.
    pub fn take_recycled_count(&self) -> u64 {
        self.recycled.take()
    }

    /// The counts since the last call.
    pub fn take_write_counts(&self) -> WriteCounts {
        self.counts.take()
    }

    /// Changes whenever a log of the shard appends.
    pub(crate) fn appended_bytes(&self) -> u64 {
        self.counts.get().appended_bytes
    }

    #[inline]
    pub(crate) fn count(&self, update: impl FnOnce(&mut WriteCounts)) {
        let mut counts = self.counts.get();
        update(&mut counts);
        self.counts.set(counts);
    }

    pub(crate) fn note_recycled(&self) {
        self.recycled.set(self.recycled.get() + 1);
    }

    /// Gives up to so many of the oldest tail buffers back to the pool, as far as they are written.
    pub fn evict(&self, buffers: usize) {
        for _ in 0..buffers {
            if !self.tails.evict() {
                return;
            }
        }
    }

    pub(crate) fn backlog(&self) -> Option<&Backlog> {
        self.kept.as_ref().map(|kept| &kept.backlog)
    }
}
