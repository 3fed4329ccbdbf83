//! The journal as the logs of a shard use it. It does no I/O: `tasks.rs` writes what is added here.

use std::cell::{Cell, OnceCell, Ref, RefCell, RefMut};
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::rc::{Rc, Weak};

use crate::io::{Buffer, Instant, Slice};
use crate::log::io_watch::IoWatch;
use crate::log::journal::files::JournalConfig;
use crate::log::journal::format::Place;
use crate::log::journal::pins::{JournalUser, Pin, Pins};
use crate::log::journal::policy::{LogActivity, Route};
use crate::log::journal::ring::Ring;
use crate::log::journal::saturation::Saturation;
use crate::log::limits::{
    JOURNAL_ENTRY_BYTES_MAX, JOURNAL_PREPARED_LOGS_MIN, JOURNAL_SLOTS_MAX, LARGE_WRITE_BYTES,
    STAGED_BYTES_MAX,
};
use crate::log::memory::notes::LogName;
use crate::log::types::Offset;
use crate::task::event::Event;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    /// It has no file, and every log writes its own segment.
    #[default]
    Unprepared,
    Open,
    /// A write was refused for a shortage. Logs write their own segments until a retry succeeds.
    Suspended,
    Failed,
    Closed,
}

/// An entry that is not durable yet.
pub(super) struct Unwritten {
    /// `None` for a void.
    pub(super) batch: Option<(Weak<dyn JournalUser>, Range<Offset>)>,
    pub(super) bytes: usize,
}

#[derive(Default)]
pub struct Journal {
    pub(super) config: OnceCell<JournalConfig>,
    pub(super) mode: Cell<Mode>,
    is_allowed: Cell<bool>,
    pub(super) is_backup_allowed: Cell<bool>,
    pub(crate) are_level_12_entries_allowed: Cell<bool>,
    is_wanted: Cell<bool>,
    /// Wakes the task that extends the file.
    pub(super) resized: Event,
    pub(super) is_wipe_wanted: Cell<bool>,
    /// Wakes the task that wipes the file.
    pub(super) wipe_wanted: Event,
    pub(super) saturation: RefCell<Saturation>,
    pub(super) users: RefCell<Vec<Weak<dyn JournalUser>>>,
    /// Closed logs with entries that could not be voided, and the last of those. `None`: they stay for the next process.
    blocked: RefCell<Vec<(Box<str>, Option<u64>)>>,
    pub(super) ring: RefCell<Option<Ring>>,
    pub(super) unwritten: RefCell<VecDeque<Unwritten>>,
    pub(super) pins: RefCell<Pins>,
    /// When the next write must begin.
    pub(super) deadline: Cell<Option<Instant>>,
    /// Wakes the task that writes entries.
    pub(super) has_work: Event,
    /// The mode, the space or a pin has changed.
    pub(super) changed: Event,
    /// More entries are durable, or the mode has changed.
    pub(super) written: Event,
    pub(super) io_watch: IoWatch,
    pub(super) writes_ended: Cell<u64>,
}

impl Journal {
    /// Until this is called, the journal is not prepared and its files are left alone.
    pub fn allow(&self) {
        if !self.is_allowed.replace(true) {
            self.changed.notify();
        }
    }

    /// A journal that is prepared from now on gets a backup header. Those of level 9 have none.
    pub fn allow_backup(&self) {
        self.is_backup_allowed.set(true);
    }

    /// Allows larger entries and flagged ones. An earlier version would not read them all.
    pub fn allow_level_12_entries(&self) {
        self.are_level_12_entries_allowed.set(true);
    }

    /// Bytes of the journal that are in use, and its size. Both are 0 until it is prepared.
    pub fn occupancy(&self) -> (u64, u64) {
        let ring = self.ring.borrow();
        ring.as_ref().map_or((0, 0), |ring| {
            let slot_bytes = ring.header().slot_bytes;
            (
                (ring.live_slots() * slot_bytes) as u64,
                (ring.capacity() * slot_bytes) as u64,
            )
        })
    }

    /// Whether a larger journal would make write-backs larger: this one is half full, and cannot hold a full write-back for each log
    /// that waits.
    pub fn wants_more_buffers(&self) -> bool {
        if self.mode.get() != Mode::Open {
            return false;
        }
        let (ring, pins) = (self.ring(), self.pins.borrow());
        // Each log has its turn while three quarters are filled.
        let bytes_per_turn = ring.batch_slots() * ring.header().slot_bytes / 4 * 3;
        ring.buffers_max() < JOURNAL_SLOTS_MAX
            && ring.buffers_max() <= ring.file_slots()
            && 2 * ring.live_slots() > ring.batch_slots()
            && pins.waiting() * STAGED_BYTES_MAX > bytes_per_turn
            && !pins.is_stuck()
    }

    /// Lets a prepared journal hold this many pooled buffers beyond its configured slots, once its file has grown to match. After the number
    /// is lowered, appends wait until write-back has freed the excess.
    pub fn set_extra_buffers(&self, extra: usize) {
        if let (Some(config), Some(ring)) = (self.config.get(), &mut *self.ring.borrow_mut()) {
            ring.set_buffers_max((config.slots + extra).min(JOURNAL_SLOTS_MAX.max(config.slots)));
            self.resized.notify();
            self.changed.notify();
        }
    }

    /// Whether it holds more buffers than its configured slots. The pool must not shrink meanwhile, or no write-back could get a buffer.
    pub fn holds_extra_buffers(&self) -> bool {
        let live = self.ring.borrow().as_ref().map_or(0, Ring::live_slots);
        self.config.get().is_some_and(|config| live > config.slots)
    }

    pub fn has_failed(&self) -> bool {
        self.mode.get() == Mode::Failed
    }

    pub(super) fn should_be_prepared(&self) -> bool {
        self.is_allowed.get() && self.is_wanted.get()
    }

    fn want(&self) {
        if !self.is_wanted.replace(true) {
            self.changed.notify();
        }
    }

    pub(super) fn set_mode(&self, mode: Mode) {
        if !matches!(self.mode.get(), Mode::Failed | Mode::Closed)
            && self.mode.replace(mode) != mode
        {
            self.changed.notify();
            self.written.notify();
            self.has_work.notify();
            self.resized.notify();
            self.wipe_wanted.notify();
        }
    }

    /// Waits until the file has no entry from before this call, nor one of an earlier process.
    pub(crate) async fn wipe(&self) {
        self.is_wipe_wanted.set(self.config.get().is_some());
        self.wipe_wanted.notify();
        self.changed.notify();
        self.until(|| !self.is_wipe_wanted.get()).await;
    }

    pub(super) fn end_wipe(&self) {
        self.is_wipe_wanted.set(false);
        self.changed.notify();
    }

    pub(crate) fn wipe_stale_buffers(&self) {
        self.ring
            .borrow_mut()
            .iter_mut()
            .for_each(Ring::wipe_stale_buffers);
    }

    /// False with `--journal-dir none`.
    pub fn is_configured(&self) -> bool {
        self.config.get().is_some()
    }

    pub(super) fn ring(&self) -> Ref<'_, Ring> {
        Ref::map(self.ring.borrow(), |ring| {
            ring.as_ref().expect("the journal is prepared")
        })
    }

    pub(super) fn ring_mut(&self) -> RefMut<'_, Ring> {
        RefMut::map(self.ring.borrow_mut(), |ring| {
            ring.as_mut().expect("the journal is prepared")
        })
    }

    /// The name of a log in entries. `None` if the log cannot use the journal.
    pub(crate) fn name_of(&self, directory: &Path) -> Option<Box<str>> {
        let data = &self.config.get()?.data;
        // The backlog counts an entry as it counts the log's own buffers, so both need the name.
        LogName::new(data, directory)?;
        Some(directory.strip_prefix(data).ok()?.to_str()?.into())
    }

    /// An error while a replay could write an earlier log's batches into the directory, or if no log of the shard may serve.
    pub(crate) fn check_open(&self, directory: &Path) -> io::Result<()> {
        if self.has_failed() {
            return Err(failed());
        }
        let name = self.name_of(directory);
        let mut blocked = self.blocked.borrow_mut();
        blocked.retain(|(_, last)| last.is_none_or(|entry| self.is_live(entry)));
        match blocked.iter().find(|(log, _)| Some(log) == name.as_ref()) {
            None => Ok(()),
            Some((_, Some(_))) => Err(busy()),
            Some((_, None)) => Err(io::Error::other(
                "the journal holds records that could not be written to this log; restart the broker",
            )),
        }
    }

    pub(crate) fn block(&self, log: &str, last_entry: Option<u64>) {
        self.blocked.borrow_mut().push((log.into(), last_entry));
    }

    pub(crate) fn join(&self, user: Weak<dyn JournalUser>) {
        let mut users = self.users.borrow_mut();
        if users.len() == users.capacity() {
            users.retain(|user| user.strong_count() > 0);
        }
        users.push(user);
        if users.len() >= JOURNAL_PREPARED_LOGS_MIN {
            self.want();
        }
    }

    /// Counts an append of a log, whichever route it took.
    #[inline]
    pub(crate) fn note_append(&self, log: &LogActivity, entry_bytes: usize, now: Instant) {
        if let Some(config) = self.config.get() {
            (self.saturation.borrow_mut()).note_append(&config.device, entry_bytes, now);
        }
        if self.mode.get() == Mode::Unprepared && self.is_useful(log, entry_bytes) {
            self.want();
        }
    }

    #[inline]
    fn is_useful(&self, log: &LogActivity, entry_bytes: usize) -> bool {
        if !log.has_large_writes(entry_bytes) {
            return true;
        }
        let bytes_max = if self.are_level_12_entries_allowed.get() {
            JOURNAL_ENTRY_BYTES_MAX
        } else {
            LARGE_WRITE_BYTES
        };
        entry_bytes <= bytes_max && !log.skips_flush() && !self.saturation.borrow().is_full()
    }

    #[inline]
    pub(crate) fn route(&self, log: &LogActivity, entry_bytes: usize) -> Route {
        if self.mode.get() != Mode::Open || !self.is_useful(log, entry_bytes) {
            return Route::Segment;
        }
        let ring = self.ring();
        if entry_bytes > ring.header().slot_bytes / 2 {
            Route::Segment
        } else if ring.has_space(entry_bytes, ring.batch_slots()) {
            Route::Journal
        } else if log.has_large_writes(entry_bytes) || self.pins.borrow().is_stuck() {
            Route::Segment
        } else {
            Route::Wait
        }
    }

    /// Whether an entry needs no fresh buffer.
    pub(crate) fn fits(&self, entry_bytes: usize) -> bool {
        self.ring().fits(entry_bytes)
    }

    /// An error if waiting for space is of no use now.
    pub(crate) fn has_space_for_void(&self, entry_bytes: usize) -> io::Result<bool> {
        self.check_writable()?;
        let ring = self.ring();
        match ring.has_space(entry_bytes, ring.void_slots()) {
            false if self.pins.borrow().is_stuck() => Err(busy()),
            has_space => Ok(has_space),
        }
    }

    /// Adds an entry for which there is space, with a buffer from `reserved` unless it fits. Returns its number and its batch.
    #[inline]
    pub(crate) fn append<'a>(
        &self,
        place: Place<'_>,
        parts: impl Iterator<Item = &'a [u8]>,
        bytes: usize,
        reserved: &RefCell<Vec<Buffer>>,
        batch: Option<(Weak<dyn JournalUser>, Range<Offset>)>,
    ) -> (u64, Slice) {
        debug_assert!(
            self.mode.get() == Mode::Open,
            "only an open journal takes entries"
        );
        debug_assert!(
            batch.is_none() == (bytes == 0),
            "a void has no bytes, and a batch has some"
        );
        let fresh = || {
            // The slot before this one is full, and may be worth a write.
            self.has_work.notify();
            reserved
                .borrow_mut()
                .pop()
                .expect("a buffer should be reserved")
        };
        self.unwritten
            .borrow_mut()
            .push_back(Unwritten { batch, bytes });
        self.ring_mut().append(place, parts, bytes, fresh)
    }

    /// The entries so far are to be written by a deadline, or at once.
    #[inline]
    pub(crate) fn write_by(&self, deadline: Option<Instant>) {
        let deadline = deadline.unwrap_or_default();
        if self.deadline.get().is_none_or(|known| deadline < known) {
            self.deadline.set(Some(deadline));
            self.has_work.notify();
        }
    }

    /// Waits until an entry is durable.
    pub(crate) async fn durable(&self, entry: u64) -> io::Result<()> {
        let is_durable = || self.ring().durable() > entry;
        while !is_durable() && self.mode.get() == Mode::Open {
            self.written.changed_since(self.written.generation()).await;
        }
        match is_durable() {
            true => Ok(()),
            false => self.check_writable(),
        }
    }

    fn check_writable(&self) -> io::Result<()> {
        match self.mode.get() {
            Mode::Open => Ok(()),
            Mode::Suspended => Err(busy()),
            Mode::Unprepared | Mode::Failed | Mode::Closed => Err(failed()),
        }
    }

    /// About how many logs have batches that wait for their write-back.
    pub(crate) fn waiting_logs(&self) -> usize {
        self.pins.borrow().waiting()
    }

    /// Whether a replay could read the entry.
    pub(crate) fn is_live(&self, entry: u64) -> bool {
        entry >= self.ring().header().first_entry
    }

    pub(crate) fn pin(&self, user: Weak<dyn JournalUser>, entry: u64, now: Instant) -> Rc<Pin> {
        assert!(
            entry >= self.ring().durable(),
            "an entry must be pinned before it can be reclaimed"
        );
        let due = now.after_ms(self.config.get().map_or(0, |config| config.staged_ms_max));
        self.pins
            .borrow_mut()
            .add(user, entry, self.ring().head(), due)
    }

    pub(crate) fn release(&self, pin: &Pin) {
        self.pins.borrow_mut().release(pin);
        self.changed.notify();
    }

    pub(crate) fn mark_stuck(&self, pin: &Pin) {
        self.pins.borrow_mut().mark_stuck(pin);
        self.changed.notify();
    }

    /// Checks `is_done` again after every change.
    pub(crate) async fn until(&self, is_done: impl Fn() -> bool) {
        loop {
            let generation = self.changed.generation();
            if is_done() {
                return;
            }
            self.changed.changed_since(generation).await;
        }
    }

    pub fn is_hung(&self, now: Instant) -> bool {
        self.io_watch
            .is_hung(now, false, |_| self.writes_ended.get())
    }
}

fn failed() -> io::Error {
    io::Error::other("the shard's journal is offline; check its disk, then restart the broker")
}

/// A shortage, so callers try again.
fn busy() -> io::Error {
    io::Error::new(
        io::ErrorKind::WouldBlock,
        "the shard's journal cannot be written for now",
    )
}
