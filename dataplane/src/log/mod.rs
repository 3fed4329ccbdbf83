//! The log of one partition: a directory of segment files, the newest bytes in memory, and what recovery needs.
//!
//! A [`Partition`](crate::partition::Partition) owns one and lives on one shard. Nothing here talks Kafka's protocol, knows who
//! leads, or looks into records, except to find one by its timestamp. What consumers may see is its owner's word ([`LogOwner`]); the log
//! keeps that over restarts, and deletes nothing beyond.
//!
//! ```text
//! append ──> tail.rs ──> writer.rs ──> segment file ──> progress.rs ──> its owner
//!  (copies once)  (group commit)   space.rs keeps zeros ahead     (written, flushed)
//! read ────> tail.rs, else chunks.rs, read ahead from the file      (read.rs, lookup.rs)
//! open ────> checkpoint.rs, index.rs, then the bytes past them    (recovery.rs, scan.rs)
//! cut ─────> truncate.rs: files from the newest on, then as open
//! ```
//! Invariants:
//! - What an answer names as written is in the file; what it names as flushed was synced. A failed write or sync ends both for good.
//! - In a segment file, zeros follow the newest batch. No file has batches of another log, or any with offsets that are to come.
//! - No borrow of the state is held across an await; state is reserved before one.

mod active;
mod ages;
mod backlog;
mod cache;
mod checkpoint;
mod chunks;
mod codec;
mod corruption;
pub mod decompress;
mod epochs;
mod flush;
pub(crate) mod gate;
mod gathering;
mod index;
mod io_watch;
mod keeping;
pub mod limits;
mod load;
mod lookup;
mod loss;
pub mod notes;
mod producers;
mod progress;
mod read;
mod records;
mod recovery;
mod recycling;
pub mod replay;
mod retention;
mod rewind;
mod scan;
mod segment;
mod shared;
mod shortage;
mod space;
pub mod spare;
mod split_headers;
mod stamp;
mod start_marker;
mod tail;
mod truncate;
mod types;
mod walk;
mod window;
mod witness;
mod writer;

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::{Rc, Weak};
use std::task::Poll;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, Batch, TimestampType};

use self::active::ActiveSegment;
use self::cache::{Eviction, TailOwner};
use self::epochs::Epochs;
use self::gate::Gate;
use self::limits::{BATCH_BYTES_MAX, SEGMENT_BYTES_MAX, UNWRITTEN_BUFFERS_MAX};
use self::load::LogLoad;
use self::producers::{Producers, Repeated, Sequenced};
use self::progress::Progress;
use self::read::ReadEnds;
use self::recycling::Recycling;
use self::segment::Segment;
use self::shortage::Shortage;
use self::stamp::{Stamp, stamped_header};
use self::tail::Tail;
use crate::io::{Buffer, Instant, Io};
use crate::task::event::Event;
use crate::task::pace::give_way;

pub use self::corruption::{RepairError, ScrubCursor};
pub use self::epochs::EpochStart;
pub use self::lookup::FoundRecord;
pub use self::loss::Loss;
pub use self::producers::ActiveProducer;
pub use self::progress::{LogOffsets, LogOwner, Supply};
pub use self::read::Read;
pub(crate) use self::segment::ignore_missing;
pub use self::shared::{KeptMemory, LogShared};
pub use self::shortage::is_shortage;
pub use self::spare::SpareSegments;
pub use self::types::{
    AppendError, Appended, Bound, Level, LogConfig, LogError, Offset, ReadError, WaitError,
};

/// A handle; clones are the same log.
pub struct Log<I: Io>(Rc<Inner<I>>);

impl<I: Io> Clone for Log<I> {
    fn clone(&self) -> Log<I> {
        Log(Rc::clone(&self.0))
    }
}

struct Inner<I: Io> {
    io: I,
    shared: Rc<LogShared>,
    directory: PathBuf,
    config: Cell<LogConfig>,
    opened_clean: bool,
    loss: Cell<Option<Loss>>,
    owner: Rc<dyn LogOwner>,
    progress: Progress,
    /// By base offset, without gaps; the last one is active. Never empty.
    segments: RefCell<VecDeque<Rc<Segment<I>>>>,
    active: RefCell<Rc<ActiveSegment<I>>>,
    tail: RefCell<Tail<I>>,
    /// Buffers that were gathered for the next append.
    spare: RefCell<Vec<Buffer>>,
    producers: RefCell<Producers>,
    epochs: RefCell<Epochs>,
    read_ends: RefCell<ReadEnds>,
    /// Closed segments that keep an open file or a loaded index, the one used last at the back.
    warm: RefCell<VecDeque<Rc<Segment<I>>>>,
    /// Closed segments that are not sealed yet, oldest first.
    unsealed: RefCell<VecDeque<Rc<ActiveSegment<I>>>>,
    /// Segments below the log start whose files are still there, oldest first.
    doomed: RefCell<VecDeque<Rc<Segment<I>>>>,
    recycling: Recycling,
    corruption: corruption::Corruption,
    io_watch: io_watch::IoWatch,
    /// Segments with completed writes that no flush has covered.
    dirty: RefCell<Vec<Rc<ActiveSegment<I>>>>,
    closed: Cell<bool>,
    deleted: Cell<bool>,
    /// Batches are being removed from its end.
    truncating: Cell<bool>,
    writer_scheduled: Cell<bool>,
    load: LogLoad,
    waits_for_turn: Cell<bool>,
    /// Until then few bytes wait for more before they are written.
    gathers: Cell<Option<Instant>>,
    preparing: Cell<bool>,
    flush_timer_runs: Cell<bool>,
    flush_runs: Cell<bool>,
    flush_wanted: Cell<bool>,
    sealing: Cell<usize>,
    shortage: Shortage,
    /// Something was completed; for the rare waits that have no offset.
    changed: Event,
    /// Held by the one task that replaces a small file of the partition, or removes files.
    replacing: Rc<Gate>,
    /// What the last checkpoint covered.
    checkpointed: Cell<(Offset, Offset)>,
    bytes_since_checkpoint: Cell<u64>,
}

impl<I: Io> Log<I> {
    /// Opens or creates the log in `directory` and recovers what a crash left.
    pub async fn open(
        io: I,
        shared: Rc<LogShared>,
        directory: &Path,
        config: LogConfig,
        owner: Rc<dyn LogOwner>,
    ) -> Result<Log<I>, LogError> {
        let recovered = recovery::recover(&io, directory, config).await?;
        let progress = Progress::new(
            recovered.log_start,
            recovered.log_end,
            recovered.high_watermark,
        );
        let log = Log(Rc::new(Inner {
            load: shared.load.of_log(),
            tail: RefCell::new(Tail::new(recovered.partial, shared.name_of(directory))),
            shared,
            directory: directory.to_path_buf(),
            config: Cell::new(config),
            opened_clean: recovered.clean,
            loss: Cell::new(recovered.loss),
            owner,
            progress,
            segments: RefCell::new(recovered.segments),
            active: RefCell::new(recovered.active),
            spare: RefCell::default(),
            producers: RefCell::new(recovered.producers),
            epochs: RefCell::new(recovered.epochs),
            read_ends: RefCell::default(),
            warm: RefCell::default(),
            unsealed: RefCell::default(),
            doomed: RefCell::default(),
            recycling: Recycling::default(),
            corruption: Default::default(),
            io_watch: Default::default(),
            dirty: RefCell::default(),
            closed: Cell::new(false),
            deleted: Cell::new(false),
            truncating: Cell::new(false),
            writer_scheduled: Cell::new(false),
            waits_for_turn: Cell::new(false),
            gathers: Cell::default(),
            preparing: Cell::new(false),
            flush_timer_runs: Cell::new(false),
            flush_runs: Cell::new(false),
            flush_wanted: Cell::new(false),
            sealing: Cell::new(0),
            shortage: Shortage::default(),
            changed: Event::default(),
            replacing: Rc::default(),
            checkpointed: Cell::new(recovered.checkpointed),
            bytes_since_checkpoint: Cell::new(recovered.bytes_since_checkpoint),
            io,
        }));
        log.0.start_clock(&log.0.active().segment);
        log.tell_owner();
        Ok(log)
    }

    /// As the leader in `epoch`: takes a batch that was validated, gives it the next offsets and copies it once. Nothing changes on an
    /// error; after [`AppendError::Busy`], await [`Log::room`] and try again.
    pub fn append_as_leader(
        &self,
        batch: &Batch<'_>,
        epoch: LeaderEpoch,
    ) -> Result<Appended, AppendError> {
        let log = &*self.0;
        log.may_append()?;
        if let Some(known) = self.appended_before(batch)? {
            return Ok(known);
        }
        let now_ms = log.io.wall_clock_ms();
        let stamp = Stamp {
            base_offset: log.progress.log_end(),
            epoch,
            log_append_time: log.config.get().log_append_time.then_some(now_ms),
        };
        self.append_stamped(batch, stamp, now_ms)
    }

    /// As a follower: takes a batch of the leader's log as it is, with its offsets and epoch, and copies it once. It begins at the log's
    /// end, or behind it in a log that may have gaps.
    pub fn append_as_follower(&self, batch: &Batch<'_>) -> Result<Appended, AppendError> {
        let log = &*self.0;
        log.may_append()?;
        let header = &batch.header;
        let stamp = Stamp {
            base_offset: Offset(header.base_offset),
            epoch: LeaderEpoch(header.partition_leader_epoch),
            log_append_time: (header.attributes.timestamp_type() == TimestampType::LogAppendTime)
                .then_some(header.max_timestamp),
        };
        let newest = log.epochs.borrow().latest();
        let due = log.config.get().offsets_due(log.progress.log_end());
        if !due.contains(&stamp.base_offset) || newest.is_some_and(|newest| stamp.epoch < newest) {
            return Err(AppendError::OutOfOrder);
        }
        let taken = self.append_stamped(batch, stamp, log.io.wall_clock_ms())?;
        log.epochs
            .borrow_mut()
            .begin(stamp.epoch, stamp.base_offset);
        Ok(taken)
    }

    #[inline]
    fn append_stamped(
        &self,
        batch: &Batch<'_>,
        stamp: Stamp,
        now_ms: i64,
    ) -> Result<Appended, AppendError> {
        let log = &*self.0;
        let header = &batch.header;
        let bytes = batch.bytes.len();
        if bytes > BATCH_BYTES_MAX {
            return Err(AppendError::TooLarge);
        }
        if bytes < BATCH_HEADER_BYTES || header.last_offset_delta < 0 {
            return Err(AppendError::Invalid);
        }
        let Stamp {
            base_offset,
            epoch,
            log_append_time,
        } = stamp;
        let next_offset = base_offset
            .0
            .checked_add(i64::from(header.last_offset_delta) + 1);
        let next_offset = Offset(next_offset.ok_or(AppendError::Invalid)?);
        let max_timestamp = log_append_time.unwrap_or(batch.max_timestamp);
        let rolls = log.must_roll(bytes, next_offset, max_timestamp);
        log.gather_or_give_back(bytes, rolls)?;

        // Nothing below can fail.
        let segment = if rolls { log.roll() } else { log.active() };
        let stamped = stamped_header(batch, &stamp);
        let parts = std::iter::once(&stamped[..]).chain(batch.records.pieces());
        let mut spare = log.spare.borrow_mut();
        let begun = log
            .tail
            .borrow_mut()
            .append(&segment, parts, next_offset, &mut spare);
        spare.clear();
        drop(spare);
        for _ in 0..begun {
            log.shared.tails.note(self.as_owner());
        }
        let range = base_offset..next_offset;
        log.note_batch(&segment.segment, range, bytes, max_timestamp, now_ms);
        let grown = log.bytes_since_checkpoint.get() + bytes as u64;
        log.bytes_since_checkpoint.set(grown);
        let log_append_time_ms = log_append_time.unwrap_or(-1);
        if let Some(batch) = sequenced(batch) {
            log.producers
                .borrow_mut()
                .append(&batch, base_offset, log_append_time_ms, now_ms);
        }
        log.progress.appended(next_offset);
        self.keep(next_offset, bytes);
        self.schedule_writer();
        Ok(Appended {
            base_offset,
            next_offset,
            leader_epoch: epoch,
            log_append_time_ms,
            duplicate: false,
            forgotten: false,
        })
    }

    /// Where a batch stands that an idempotent producer sends again (KIP-98).
    pub fn appended_before(&self, batch: &Batch<'_>) -> Result<Option<Appended>, AppendError> {
        let Some(batch) = sequenced(batch) else {
            return Ok(None);
        };
        let repeated = self.0.producers.borrow().check(&batch)?;
        Ok(repeated.map(|repeated| {
            let (known, next_offset, forgotten) = match repeated {
                Repeated::This(known) => (known, Offset(known.last_offset.0 + 1), false),
                Repeated::Before(known) => (known, known.base_offset, true),
            };
            Appended {
                base_offset: known.base_offset,
                next_offset,
                // Of one that was deleted since, nobody needs to know.
                leader_epoch: self.epoch_at(known.base_offset).unwrap_or_default(),
                log_append_time_ms: known.log_append_time_ms,
                duplicate: true,
                forgotten,
            }
        }))
    }

    /// Waits until there may be memory for a batch of `bytes` bytes, or until waiting is of no use because the log stopped.
    pub async fn room(&self, bytes: usize) {
        // Callers try again at once, and buffers come back only while others run.
        give_way().await;
        let log = &*self.0;
        let bytes = bytes.min(BATCH_BYTES_MAX);
        loop {
            let generation = log.changed.generation();
            if log.may_append().is_err() || !log.is_backlogged(bytes) {
                break;
            }
            log.changed.changed_since(generation).await;
        }
        let _pass = log.shared.tails.gathering.enter().await;
        // The caller appends before any other task runs; if it has gone away, nothing stays behind.
        let _given_back = GiveBack(&log.spare);
        // A roll may need one buffer more than the rest of the active one saves; without one, the log's last block may need it.
        loop {
            let generation = log.changed.generation();
            if log.may_append().is_err() || log.gather(bytes, true) && log.gather(bytes, false) {
                return;
            }
            let buffer = log.buffer_or_change(generation).await;
            log.spare.borrow_mut().extend(buffer);
        }
    }

    /// Resolves once everything before `end` has reached `level`, or the log is stalled.
    pub async fn wait(&self, end: Offset, level: Level) -> Result<(), WaitError> {
        self.wait_until(|log| log.has_reached(end, level)).await
    }

    async fn wait_until(&self, reached: impl Fn(&Self) -> bool) -> Result<(), WaitError> {
        loop {
            let generation = self.0.changed.generation();
            if reached(self) {
                return Ok(());
            }
            self.may_be_reached(Supply::Stalled)?;
            self.0.changed.changed_since(generation).await;
        }
    }

    /// Whether everything before `end` is as safe as that.
    pub fn has_reached(&self, end: Offset, level: Level) -> bool {
        end <= match level {
            Level::Kept => self.kept(),
            Level::Flushed => self.flushed(),
            Level::Visible => self.high_watermark(),
            Level::FlushedAndVisible => self.high_watermark().min(self.flushed()),
        }
    }

    /// An error when it is of no use to wait for what was appended, or the supply is as bad as `given_up_at`.
    pub fn may_be_reached(&self, given_up_at: Supply) -> Result<(), WaitError> {
        let progress = &self.0.progress;
        if progress.is_poisoned() {
            return Err(WaitError::Poisoned);
        }
        if progress.supply() >= given_up_at {
            return Err(WaitError::Stalled);
        }
        Ok(())
    }

    /// The owner decides anew what consumers may see: what it asks for may have happened elsewhere. Not while the log's end is being removed.
    pub fn tell_owner(&self) {
        if self.is_being_cut() {
            return;
        }
        let progress = &self.0.progress;
        let high_watermark = self.0.owner.advanced(LogOffsets {
            kept: progress.kept(),
            flushed: progress.flushed(),
            write_caching: self.0.config.get().write_caching,
            high_watermark: progress.high_watermark(),
        });
        progress.set_high_watermark(high_watermark);
    }

    pub fn log_start(&self) -> Offset {
        self.0.progress.log_start()
    }

    /// One past the last appended offset.
    pub fn log_end(&self) -> Offset {
        self.0.progress.log_end()
    }

    /// Up to where everything survives the death of the process.
    pub fn kept(&self) -> Offset {
        self.0.progress.kept()
    }

    pub fn flushed(&self) -> Offset {
        self.0.progress.flushed()
    }

    pub fn high_watermark(&self) -> Offset {
        self.0.progress.high_watermark()
    }

    pub fn is_poisoned(&self) -> bool {
        self.0.progress.is_poisoned()
    }

    /// Whether the log waits for the system to have what it needs, and takes nothing until then.
    pub fn is_stalled(&self) -> bool {
        self.0.progress.supply() == Supply::Stalled
    }

    /// Whether the log ends where an orderly close wrote down that it does. A log that is quickly read is closed without that.
    pub fn opened_clean(&self) -> bool {
        self.0.opened_clean
    }

    pub fn config(&self) -> LogConfig {
        self.0.config.get()
    }

    /// What is already on its way is finished under the old settings.
    pub fn set_config(&self, config: LogConfig) {
        self.0.config.set(config);
        self.settle_durability();
    }

    pub fn knows_producer(&self, id: i64) -> bool {
        self.0.producers.borrow().knows(id)
    }

    /// The idempotent producers that it remembers.
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.0.producers.borrow().active()
    }

    /// Bytes of all segments.
    pub fn bytes(&self) -> u64 {
        self.0
            .segments
            .borrow()
            .iter()
            .map(|segment| segment.bytes.get())
            .sum()
    }

    /// Bytes appended that the last checkpoint does not cover.
    pub fn bytes_since_checkpoint(&self) -> u64 {
        self.0.bytes_since_checkpoint.get()
    }

    pub fn segments(&self) -> usize {
        self.0.segments.borrow().len()
    }

    fn as_owner(&self) -> Weak<dyn TailOwner> {
        let weak: Weak<Inner<I>> = Rc::downgrade(&self.0);
        weak
    }
}

impl<I: Io> Inner<I> {
    fn may_append(&self) -> Result<(), AppendError> {
        if self.progress.is_poisoned() {
            return Err(AppendError::Poisoned);
        }
        if self.closed.get() || self.truncating.get() {
            return Err(AppendError::Closed);
        }
        if self.progress.supply() == Supply::Stalled {
            return Err(AppendError::Stalled);
        }
        Ok(())
    }

    fn active(&self) -> Rc<ActiveSegment<I>> {
        Rc::clone(&self.active.borrow())
    }

    fn must_roll(&self, bytes: usize, next_offset: Offset, max_timestamp: i64) -> bool {
        let config = self.config.get();
        let active = self.active();
        if active.bytes() == 0 {
            return false;
        }
        active.bytes() + bytes as u64 > config.segment_bytes.min(SEGMENT_BYTES_MAX)
            || next_offset.0 - active.segment.base.0 > i64::from(i32::MAX)
            || self.is_full_of_time(&active.segment, max_timestamp)
    }

    /// Begins a new segment at the log's end. Its file is made before its first write.
    fn roll(&self) -> Rc<ActiveSegment<I>> {
        let fresh = ActiveSegment::new(&self.directory, self.progress.log_end());
        self.start_clock(&fresh.segment);
        let fresh = Rc::new(fresh);
        let mut segments = self.segments.borrow_mut();
        segments.push_back(Rc::clone(&fresh.segment));
        let full = self.active.replace(Rc::clone(&fresh));
        if full.bytes() >= self.config.get().segment_bytes / 2 {
            self.recycling.note_filled(self.io.now());
        }
        self.unsealed.borrow_mut().push_back(full);
        fresh
    }

    fn is_backlogged(&self, bytes: usize) -> bool {
        let unwritten = self.tail.borrow().unwritten_buffers();
        unwritten > 0 && unwritten + bytes.div_ceil(self.io.buffer_bytes()) > UNWRITTEN_BUFFERS_MAX
    }

    /// Takes what buffers a batch needs, the oldest cached ones if the pool is dry. Keeps what it got when that is not enough.
    fn gather(&self, bytes: usize, rolls: bool) -> bool {
        loop {
            // Eviction may take our own active buffer, so the need is counted anew each time.
            let active = self.active();
            let target = (!rolls).then_some(&active);
            let needed =
                self.tail
                    .borrow_mut()
                    .buffers_needed(bytes, self.io.buffer_bytes(), target);
            if self.spare.borrow().len() >= needed {
                return true;
            }
            match self.io.take_buffer() {
                Some(buffer) => self.spare.borrow_mut().push(buffer),
                None if self.shared.tails.evict() => {}
                None => return false,
            }
        }
    }

    /// A buffer as soon as one is free, or nothing as soon as something was completed.
    async fn buffer_or_change(&self, generation: u64) -> Option<Buffer> {
        let mut buffer = pin!(self.io.wait_buffer());
        let mut change = pin!(self.changed.changed_since(generation));
        poll_fn(|context| match buffer.as_mut().poll(context) {
            Poll::Ready(buffer) => Poll::Ready(Some(buffer)),
            Poll::Pending => change.as_mut().poll(context).map(|()| None),
        })
        .await
    }

    fn gather_or_give_back(&self, bytes: usize, rolls: bool) -> Result<(), AppendError> {
        let fits = !rolls && (self.tail.borrow()).has_room(&self.active.borrow(), bytes);
        if fits || !self.is_backlogged(bytes) && self.gather(bytes, rolls) {
            return Ok(());
        }
        self.spare.borrow_mut().clear();
        Err(AppendError::Busy)
    }

    fn note_batch(
        &self,
        segment: &Segment<I>,
        offsets: Range<Offset>,
        bytes: usize,
        max_timestamp: i64,
        now_ms: i64,
    ) {
        let mut index = segment.index.borrow_mut();
        let index = index
            .as_mut()
            .expect("the active segment's index is loaded");
        let position = index.covered_bytes();
        segment.split_headers.borrow_mut().note(position);
        index.append(
            offsets.start,
            offsets.end,
            bytes,
            max_timestamp,
            self.config.get().index_interval_bytes,
        );
        segment.next.set(offsets.end);
        segment.max_timestamp.set(index.max_timestamp());
        let mut clock = segment.clock.get();
        clock.changed_ms = Some(now_ms);
        segment.clock.set(clock);
        if segment.first_timestamp.get().is_none() {
            segment.first_timestamp.set(Some(max_timestamp));
        }
    }
}

/// Returns gathered buffers to the pool when dropped.
struct GiveBack<'a>(&'a RefCell<Vec<Buffer>>);

impl Drop for GiveBack<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().clear();
    }
}

impl<I: Io> TailOwner for Inner<I> {
    fn evict_oldest(&self) -> Eviction {
        match self.tail.borrow_mut().evict_oldest() {
            None => Eviction::Empty,
            Some(true) => Eviction::Evicted,
            Some(false) => Eviction::Unwritten,
        }
    }
}

fn sequenced(batch: &Batch<'_>) -> Option<Sequenced> {
    sequenced_header(&batch.header)
}

/// What an idempotent producer's batch says of itself; control batches carry no sequence.
fn sequenced_header(header: &wire::BatchHeader) -> Option<Sequenced> {
    (header.producer_id >= 0 && header.base_sequence >= 0).then_some(Sequenced {
        producer_id: header.producer_id,
        epoch: header.producer_epoch,
        first_sequence: header.base_sequence,
        last_offset_delta: header.last_offset_delta,
    })
}
