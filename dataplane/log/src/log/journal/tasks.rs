//! The tasks of a shard's journal. One writes entries, one starts write-backs and reclaims the space that they free, and one extends the file.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::sync::Arc;

use smallvec::SmallVec;

use crate::io::{BLOCK_BYTES, Buffer, Instant, Io, WriteDurability, prefetch};
use crate::log::io_watch::Operation;
use crate::log::journal::device::JournalDevice;
use crate::log::journal::files::{self, JournalConfig, JournalFiles};
use crate::log::journal::format::Header;
use crate::log::journal::handle::{Journal, Mode};
use crate::log::journal::ring::{Ring, Write};
use crate::log::limits::{JOURNAL_WRITE_SLOTS_MAX, SHORTAGE_RETRY_MS};
use crate::log::shared::LogShared;
use crate::log::types::is_shortage;
use crate::task::event::Event;
use crate::task::select;

const PREPARE_RETRY_MS: u64 = 10_000;
const FILE_CHECK_MS: u64 = 1_000;

/// The header is written at least this often while it is out of date, and when this part of the journal can be reclaimed.
const RECLAIM_MS_MAX: u64 = 1_000;
const RECLAIM_PARTS: usize = 16;

/// Write-back stops waiting for its turn when this part of the space for batches is left.
const URGENT_PARTS: usize = 8;

/// The state of this many logs is prefetched together when a write completes.
const PREFETCH_WINDOW: usize = 16;

/// Gives the logs of a shard a journal, which is prepared once it is allowed and needed. Call it before a log is opened.
pub fn start<I: Io>(io: &I, shared: &Rc<LogShared>, config: JournalConfig) {
    assert!(config.slots >= 2, "a journal needs at least two slots");
    let is_first = shared.journal.config.set(config.clone()).is_ok();
    assert!(is_first, "the shard's journal is already started");
    let (task_io, shared) = (io.clone(), Rc::clone(shared));
    io.spawn(async move {
        let Some(files) = prepare(&task_io, &shared, &config).await else {
            return;
        };
        let tasks = Rc::new(Tasks {
            io: task_io,
            shared,
            files,
            device: Arc::clone(&config.device),
            writes_apart_nanos: config.writes_apart_nanos,
            writing: Cell::default(),
            out_of_order: RefCell::default(),
            head_seen: Cell::default(),
            aged_at_seen: Cell::default(),
        });
        let maintenance = Rc::clone(&tasks);
        tasks.io.spawn(async move { maintenance.maintain().await });
        let check = Rc::clone(&tasks);
        tasks.io.spawn(async move { check.check_file().await });
        let wiping = Rc::clone(&tasks);
        tasks.io.spawn(async move { wiping.serve_wipes().await });
        if tasks.files.can_grow() {
            let growth = Rc::clone(&tasks);
            tasks.io.spawn(async move { growth.grow(&config).await });
        }
        tasks.write_entries().await;
    });
}

/// Call it after all logs are closed. If their segments have everything, the next process has nothing to replay.
pub async fn stop<I: Io>(io: &I, shared: &LogShared) -> io::Result<()> {
    let journal = &shared.journal;
    let is_open = !matches!(journal.mode.get(), Mode::Unprepared | Mode::Closed);
    journal.set_mode(Mode::Closed);
    let is_drained = journal.pins.borrow().first_entry().is_none();
    match journal.config.get() {
        Some(config) if is_open && is_drained => {
            files::remove_marker(io, &config.data, &config.marker_path()).await
        }
        _ => Ok(()),
    }
}

/// `None` if the shard stops first.
async fn prepare<I: Io>(
    io: &I,
    shared: &LogShared,
    config: &JournalConfig,
) -> Option<JournalFiles<I>> {
    let journal = &shared.journal;
    let is_closed = || journal.mode.get() == Mode::Closed;
    let mut has_warned = false;
    loop {
        let has_work = || journal.should_be_prepared() || journal.is_wipe_wanted.get();
        journal.until(|| has_work() || is_closed()).await;
        if is_closed() {
            return None;
        }
        if journal.is_wipe_wanted.get() {
            match files::remove(io, config).await {
                Ok(()) => journal.end_wipe(),
                Err(error) => {
                    tracing::warn!(file = %config.path().display(), %error, "cannot remove the journal for a purge; retrying");
                    io.sleep_until(io.now().after_ms(PREPARE_RETRY_MS)).await;
                }
            }
        }
        if !journal.should_be_prepared() {
            continue;
        }
        match files::prepare(io, config, journal.is_backup_allowed.get()).await {
            Ok((files, header)) => {
                let name = shared.name_of(&config.marker_path());
                journal
                    .ring
                    .replace(Some(Ring::new(header, config.slots, name)));
                journal.set_mode(Mode::Open);
                return Some(files);
            }
            Err(error) if !std::mem::replace(&mut has_warned, true) => tracing::warn!(
                file = %config.path().display(), %error,
                "cannot prepare the journal, so each partition writes its own segment, which is slow with many partitions; retrying"
            ),
            Err(_) => {}
        }
        io.sleep_until(io.now().after_ms(PREPARE_RETRY_MS)).await;
    }
}

struct Tasks<I: Io> {
    io: I,
    shared: Rc<LogShared>,
    files: JournalFiles<I>,
    device: Arc<JournalDevice>,
    writes_apart_nanos: u64,
    /// Writes of entries that are in flight, or about to be retried.
    writing: Cell<usize>,
    /// Writes that have succeeded before an earlier one. A replay stops at the first missing entry.
    out_of_order: RefCell<Vec<Write>>,
    /// The journal's head after the last write.
    head_seen: Cell<u64>,
    /// The time at which [`Tasks::maintain`] expects the next write-back by age.
    aged_at_seen: Cell<Option<Instant>>,
}

impl<I: Io> Tasks<I> {
    fn journal(&self) -> &Journal {
        &self.shared.journal
    }

    fn is_running(&self) -> bool {
        matches!(self.journal().mode.get(), Mode::Open | Mode::Suspended)
    }

    /// Whatever is added while no write may begin goes into the next one.
    async fn write_entries(self: &Rc<Self>) {
        let journal = self.journal();
        while self.is_running() || self.writing.get() > 0 {
            let generation = journal.has_work.generation();
            let deadline = self.begin_writes();
            self.wait(&journal.has_work, generation, deadline).await;
        }
        self.settle_unwritten(usize::MAX, false);
    }

    /// Begins the writes that are due. Returns when the next one is, unless a write must end first.
    fn begin_writes(self: &Rc<Self>) -> Option<Instant> {
        let journal = self.journal();
        loop {
            let deadline = journal.deadline.get().filter(|_| self.is_running())?;
            let now = self.io.now();
            let may_overlap = || {
                self.out_of_order.borrow().is_empty()
                    && self.device.has_room(self.writes_apart_nanos, now)
            };
            if self.writing.get() > 0 && !may_overlap() {
                return None;
            }
            if now < deadline && !journal.ring().has_large_write() {
                return Some(deadline);
            }
            // The first write measures the device's latency, to which a long transfer would add.
            let slots_max = match self.device.latency_nanos(now) {
                None if self.writing.get() == 0 => 1,
                _ => JOURNAL_WRITE_SLOTS_MAX,
            };
            let write = journal.ring_mut().next_write(slots_max);
            let has_more = journal.ring().has_unsubmitted();
            journal.deadline.set(has_more.then(Instant::default));
            let write = write?;
            self.writing.set(self.writing.get() + 1);
            self.device.begin_write(write.bytes());
            let tasks = Rc::clone(self);
            self.io.spawn(async move {
                let is_written = tasks.write(&write).await;
                tasks.device.end_write(write.bytes());
                tasks.writing.set(tasks.writing.get() - 1);
                if is_written {
                    tasks.complete(write);
                }
                if tasks.journal().deadline.get().is_some() || !tasks.is_running() {
                    tasks.journal().has_work.notify();
                }
            });
        }
    }

    /// Makes the entries of a successful write count as durable, once all earlier ones do.
    fn complete(&self, write: Write) {
        let journal = self.journal();
        self.out_of_order.borrow_mut().push(write);
        let oldest = || {
            let mut writes = self.out_of_order.borrow_mut();
            let index = writes.iter().position(|it| journal.ring().is_oldest(it))?;
            Some(writes.swap_remove(index))
        };
        while let Some(write) = oldest() {
            let durable_before = journal.ring().durable();
            let entries = journal.ring_mut().complete(&write);
            let batch_bytes = journal.ring().batch_slots() * self.io.buffer_bytes();
            (journal.pins.borrow_mut()).note_filled(write.bytes() as f64 / batch_bytes as f64);
            journal.set_mode(Mode::Open);
            assert!(
                entries <= journal.unwritten.borrow().len(),
                "an entry was settled before it was durable"
            );
            self.settle_unwritten(entries, true);
            journal.written.notify();
            if self.needs_maintenance(durable_before) {
                journal.changed.notify();
            }
        }
    }

    /// Retries until the write succeeds, or returns false if the journal stops first.
    async fn write(&self, write: &Write) -> bool {
        let journal = self.journal();
        while self.is_running() {
            let (at, leases) = journal.ring_mut().lease(write);
            let bytes = leases.bytes();
            let began = self.io.now();
            let writing = self
                .io
                .write(&self.files.journal, at, leases, WriteDurability::Synced);
            let mut attempt = pin!(self.attempt(writing, bytes));
            // A shard that waits for the CPU sees every write end late. Only one that is seen in
            // flight shows a queue. The timer would be wasted on a light load.
            let queued_after = self.device.queued_after(began);
            let prompt = match queued_after.filter(|_| self.device.is_loaded()) {
                Some(deadline) => select::until(&self.io, deadline, attempt.as_mut()).await,
                None => None,
            };
            let is_written = match prompt {
                Some(is_written) => is_written,
                None => attempt.await,
            };
            if is_written {
                let now = self.io.now();
                let mut saturation = journal.saturation.borrow_mut();
                saturation.note_write(&self.device, bytes, began, now, prompt.is_some());
                return true;
            }
            // The segments may still be writable, and logs that find they are not will stall and hand their partitions over.
            journal.set_mode(Mode::Suspended);
            let users: Vec<_> = (journal.unwritten.borrow().iter())
                .filter_map(|it| it.batch.as_ref()?.0.upgrade())
                .collect();
            users.into_iter().for_each(|user| user.start_write_back());
            self.io
                .sleep_until(self.io.now().after_ms(SHORTAGE_RETRY_MS))
                .await;
        }
        false
    }

    /// Whether a write that has completed may have changed what [`Tasks::maintain`] waits for. Most writes only add to the open pins.
    fn needs_maintenance(&self, durable_before: u64) -> bool {
        let (head, pins) = (self.journal().ring().head(), self.journal().pins.borrow());
        self.head_seen.replace(head) != head
            || pins.has_turn()
            || pins
                .first_entry()
                .is_none_or(|first| first >= durable_before)
            || pins.aged_at() != self.aged_at_seen.get()
    }

    /// Whether a write succeeded. Any error but a shortage fails the journal and every log of the shard.
    async fn attempt(&self, writing: impl Future<Output = io::Result<()>>, bytes: usize) -> bool {
        let journal = self.journal();
        let result = journal.io_watch.during(Operation::Write, writing).await;
        journal.writes_ended.set(journal.writes_ended.get() + 1);
        self.shared.load.note_write(self.io.now());
        self.shared.count(|counts| {
            counts.journal_writes += 1;
            counts.journal_bytes += bytes as u64;
        });
        let Err(error) = result else {
            return true;
        };
        if !is_shortage(&error) {
            self.fail(&error);
        }
        false
    }

    /// Writes to a removed file succeed, but a restart would not find them.
    async fn check_file(&self) {
        let journal = self.journal();
        let mut checked_writes = 0;
        while self.is_running() {
            let generation = journal.written.generation();
            if journal.writes_ended.get() == checked_writes {
                journal.written.changed_since(generation).await;
                continue;
            }
            checked_writes = journal.writes_ended.get();
            if matches!(self.io.links(&self.files.journal).await, Ok(0)) {
                let text = "the file was removed while the broker ran";
                return self.fail(&io::Error::new(io::ErrorKind::NotFound, text));
            }
            (self.io.sleep_until(self.io.now().after_ms(FILE_CHECK_MS))).await;
        }
    }

    fn fail(&self, error: &io::Error) {
        let journal = self.journal();
        if self.is_running() {
            let file = journal
                .config
                .get()
                .map(JournalConfig::path)
                .unwrap_or_default();
            tracing::error!(
                file = %file.display(), %error,
                "cannot write to the journal; all partitions of this shard go offline. Check the disk, then restart the broker"
            );
            journal.set_mode(Mode::Failed);
            let users = journal.users.take();
            (users.iter().filter_map(Weak::upgrade)).for_each(|user| user.journal_failed(error));
        }
    }

    /// The oldest `count` unwritten entries are durable, or never will be.
    fn settle_unwritten(&self, count: usize, is_durable: bool) {
        let mut bytes = 0;
        let next = || self.journal().unwritten.borrow_mut().pop_front();
        let mut batches = std::iter::from_fn(next).take(count).filter_map(|entry| {
            bytes += entry.bytes as u64;
            entry.batch.filter(|_| is_durable)
        });
        let mut window = SmallVec::<[_; PREFETCH_WINDOW]>::new();
        loop {
            window.extend(batches.by_ref().take(PREFETCH_WINDOW));
            for (user, _) in &window {
                prefetch::weak(user);
            }
            let users = || window.iter().filter_map(|(user, _)| user.upgrade());
            users().for_each(|user| user.prefetch_state());
            users().for_each(|user| user.prefetch_owner());
            let is_last = window.len() < PREFETCH_WINDOW;
            for (user, offsets) in window.drain(..) {
                if let Some(user) = user.upgrade() {
                    user.entry_is_durable(offsets);
                }
            }
            if is_last {
                break;
            }
        }
        if let Some(backlog) = self.shared.backlog() {
            backlog.written(bytes);
        }
    }

    async fn maintain(&self) {
        let journal = self.journal();
        let mut reclaim_by = Instant::default();
        while self.is_running() {
            let (generation, now) = (journal.changed.generation(), self.io.now());
            self.start_write_backs(now);
            let reclaimable = self.reclaimable();
            if let Some((first_entry, is_pressing)) = reclaimable
                && (is_pressing || now >= reclaim_by)
            {
                reclaim_by = now.after_ms(RECLAIM_MS_MAX);
                self.reclaim(first_entry).await;
                continue;
            }
            let aged_at = journal.pins.borrow().aged_at();
            self.aged_at_seen.set(aged_at);
            let deadlines = aged_at.into_iter().chain(reclaimable.map(|_| reclaim_by));
            self.wait(&journal.changed, generation, deadlines.min())
                .await;
        }
        if journal.has_failed() {
            self.retire().await;
        }
    }

    /// Keeps the file as long as the buffers that the journal may hold.
    async fn grow(&self, config: &JournalConfig) {
        let (journal, mut has_warned) = (self.journal(), false);
        while self.is_running() {
            let generation = journal.resized.generation();
            let added = journal.ring().file_slots()..journal.ring().buffers_max();
            if added.is_empty() {
                journal.resized.changed_since(generation).await;
                continue;
            }
            let header = journal.ring().header();
            match files::extend(&self.io, config, header, added.clone()).await {
                Ok(()) => {
                    journal.ring_mut().extend_to(added.end);
                    journal.changed.notify();
                    continue;
                }
                Err(error) if self.is_running() && !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(
                        file = %config.path().display(), %error,
                        "cannot extend the journal, so write-backs stay small; retrying"
                    );
                }
                Err(_) => {}
            }
            let retry = self.io.now().after_ms(PREPARE_RETRY_MS);
            self.io.sleep_until(retry).await;
        }
    }

    async fn serve_wipes(&self) {
        let journal = self.journal();
        while self.is_running() {
            let generation = journal.wipe_wanted.generation();
            if journal.is_wipe_wanted.get() {
                self.wipe().await;
            } else {
                journal.wipe_wanted.changed_since(generation).await;
            }
        }
    }

    /// Overwrites every slot with zeros, each while it is free. Appends go on meanwhile.
    async fn wipe(&self) {
        let journal = self.journal();
        let mut dirty = BTreeSet::from_iter(0..journal.ring().file_slots());
        while self.is_running() {
            if !self.wipe_free_slots(&mut dirty).await {
                let retry = self.io.now().after_ms(SHORTAGE_RETRY_MS);
                self.io.sleep_until(retry).await;
                continue;
            }
            if dirty.is_empty() {
                return journal.end_wipe();
            }
            let next_entry = journal.ring_mut().seal();
            journal.pins.borrow_mut().hurry_before(next_entry);
            journal.changed.notify();
            let is_reclaimed = || !journal.ring().has_sealed_slots();
            journal.until(|| is_reclaimed() || !self.is_running()).await;
        }
    }

    /// Returns false after a failure.
    async fn wipe_free_slots(&self, dirty: &mut BTreeSet<usize>) -> bool {
        let journal = self.journal();
        let bytes = self.io.buffer_bytes();
        // New memory is zeroed, and the pool may have no buffer to spare.
        let Some(mut zeros) = Buffer::allocate(bytes) else {
            return false;
        };
        zeros.append(bytes, |_| {});
        loop {
            let Some((slot, at)) = journal.ring_mut().begin_wipe(dirty) else {
                return true;
            };
            let lease = zeros.write_lease(0..bytes);
            let writing = (self.io).write(&self.files.journal, at, lease, WriteDurability::Synced);
            let is_written = self.attempt(writing, bytes).await;
            journal.ring_mut().end_wipe();
            journal.changed.notify();
            if !is_written || !self.is_running() {
                return false;
            }
            dirty.remove(&slot);
        }
    }

    /// Once the segments have everything, the next process does not need the failed journal.
    async fn retire(&self) {
        let journal = self.journal();
        journal
            .until(|| journal.pins.borrow().first_entry().is_none())
            .await;
        if let Some(config) = journal.config.get()
            && let Err(error) =
                files::remove_marker(&self.io, &config.data, &config.marker_path()).await
        {
            tracing::warn!(%error, "cannot remove the marker of the failed journal");
        }
    }

    fn start_write_backs(&self, now: Instant) {
        let journal = self.journal();
        let (head, slots) = (journal.ring().head(), journal.ring().batch_slots());
        // A pin lies in the slot before its head, so it holds at least one.
        let urgent_before = (head + 2).saturating_sub((slots - slots / URGENT_PARTS) as u64);
        let next = || journal.pins.borrow_mut().next_due(urgent_before, now);
        std::iter::from_fn(next).for_each(|user| user.start_write_back());
    }

    /// The first entry that is still needed, if the header names an earlier one, and whether the space is needed soon.
    fn reclaimable(&self) -> Option<(u64, bool)> {
        let (ring, pins) = (self.journal().ring(), self.journal().pins.borrow());
        let first_entry = pins
            .first_entry()
            .map_or(ring.durable(), |entry| entry.min(ring.durable()));
        let slots = ring.slots_before(first_entry);
        let is_pressing = slots > ring.capacity() / RECLAIM_PARTS
            || slots > 0 && ring.live_slots() >= ring.batch_slots();
        (first_entry > ring.header().first_entry).then_some((first_entry, is_pressing))
    }

    async fn reclaim(&self, first_entry: u64) {
        let journal = self.journal();
        let header = Header {
            first_entry,
            ..journal.ring().header()
        };
        if self
            .attempt(self.files.write_header(&self.io, header), BLOCK_BYTES)
            .await
        {
            let pinned = journal.pins.borrow().first_entry();
            assert!(
                pinned.is_none_or(|entry| entry >= first_entry),
                "a segment still needs a reclaimed entry"
            );
            journal.ring_mut().reclaim(first_entry);
            if !journal.ring().has_unwritten() {
                journal.set_mode(Mode::Open);
            }
            journal.changed.notify();
        } else {
            journal.set_mode(Mode::Suspended);
            self.io
                .sleep_until(self.io.now().after_ms(SHORTAGE_RETRY_MS))
                .await;
        }
    }

    async fn wait(&self, event: &Event, generation: u64, deadline: Option<Instant>) {
        let changed = event.changed_since(generation);
        match deadline {
            Some(deadline) => drop(select::until(&self.io, deadline, changed).await),
            None => changed.await,
        }
    }
}
