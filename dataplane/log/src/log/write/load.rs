//! Measures the load on a shard's disk and schedules its writes. It decides when background work
//! runs, how many writes one log may have in flight, and which log writes next at the limit.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use crate::io::{Instant, WriteDurability};
use crate::log::limits::{
    CHUNK_BYTES, PIPELINED_WRITE_BYTES_MIN, READ_BYTES_MAX, SHARD_UNFLUSHED_BYTES_MAX,
    SHARD_WRITE_BYTES_IN_FLIGHT, SHARD_WRITES_IN_FLIGHT, SHARD_WRITES_IN_FLIGHT_MAX,
    WRITE_BUFFERS_MAX, WRITES_IN_FLIGHT_MAX,
};
use crate::log::memory::tail::WriteLimits;

/// Logs that write more than this in such a time want the disk for themselves.
const INTERVAL_MS: u64 = 100;
const BUSY_BYTES: u64 = 8 * 1024 * 1024;
/// A log that writes less than this in such a time writes little.
const LITTLE_BYTES: usize = 512 * 1024;
/// A shard that has not written for this long has no producers.
const IDLE_AFTER_MS: u64 = 1_000;

/// A log that has bytes to write.
pub(crate) trait QueuedWriter {
    /// It is its turn.
    fn write(self: Rc<Self>);
}

/// What one log of a shard has written of late.
#[derive(Default)]
pub(crate) struct LogLoad {
    number: usize,
    /// In this interval, which began then, and in the one before.
    bytes: Cell<usize>,
    began: Cell<Instant>,
    bytes_before: Cell<usize>,
}

impl LogLoad {
    fn begin_write(&self, bytes: usize, now: Instant) {
        let elapsed_ms = now.nanos_since(self.began.get()) / 1_000_000;
        if elapsed_ms >= INTERVAL_MS {
            let last = self.bytes.replace(0);
            let follows = elapsed_ms < 2 * INTERVAL_MS;
            self.bytes_before.set(if follows { last } else { 0 });
            self.began.set(now);
        }
        self.bytes.set(self.bytes.get() + bytes);
    }

    fn writes_little(&self) -> bool {
        self.bytes.get().max(self.bytes_before.get()) < LITTLE_BYTES
    }
}

#[derive(Default)]
pub(crate) struct WriteLoad {
    /// Since the last look.
    bytes: Cell<u64>,
    looked: Cell<Instant>,
    busy: Cell<bool>,
    /// The time of the last write to a segment or the journal.
    last_write: Cell<Option<Instant>>,
    in_flight: Cell<usize>,
    writes_ended: Cell<u64>,
    bytes_in_flight: Cell<usize>,
    /// Since the last durable write.
    unflushed_bytes: Cell<usize>,
    /// How many logs were made.
    logs: Cell<usize>,
    /// The number of the log that was the last to write little, and when.
    little: Cell<Option<(usize, Instant)>>,
    /// Logs that wait for their turn, each once at most.
    waiting: RefCell<VecDeque<Weak<dyn QueuedWriter>>>,
}

impl WriteLoad {
    /// For a log that is made.
    pub(crate) fn of_log(&self) -> LogLoad {
        self.logs.set(self.logs.get() + 1);
        LogLoad {
            number: self.logs.get(),
            ..LogLoad::default()
        }
    }

    /// A log hands bytes to the disk. A small write alone says nothing: it may be the rest of a large one.
    pub(crate) fn begin_write(&self, log: &LogLoad, bytes: usize, now: Instant) {
        log.begin_write(bytes, now);
        self.note_write(now);
        if bytes < PIPELINED_WRITE_BYTES_MIN && log.writes_little() {
            self.little.set(Some((log.number, now)));
        }
        self.bytes.set(self.bytes.get() + bytes as u64);
        self.in_flight.set(self.in_flight.get() + 1);
        self.bytes_in_flight.set(self.bytes_in_flight.get() + bytes);
    }

    pub(crate) fn note_write(&self, now: Instant) {
        self.last_write.set(Some(now));
    }

    /// How many bytes one fetch may read at a time. Writes queue behind them.
    pub(crate) fn read_bytes_in_flight_max(&self, now: Instant) -> usize {
        let is_recent = |at: Instant| now < at.after_ms(IDLE_AFTER_MS);
        if !self.last_write.get().is_some_and(is_recent) {
            READ_BYTES_MAX
        } else if self.is_busy(now) {
            CHUNK_BYTES
        } else {
            4 * CHUNK_BYTES
        }
    }

    /// How the next write is made: as it has to be, or durable because the device's cache holds enough. Nothing else counts as flushed for
    /// that; it only keeps the flush short that does count.
    pub(crate) fn paced(&self, needed: WriteDurability, bytes: usize) -> WriteDurability {
        let unflushed = self.unflushed_bytes.take() + bytes;
        if needed == WriteDurability::Synced || unflushed >= SHARD_UNFLUSHED_BYTES_MAX {
            return WriteDurability::Synced;
        }
        self.unflushed_bytes.set(unflushed);
        WriteDurability::Written
    }

    pub(crate) fn writes_ended(&self) -> u64 {
        self.writes_ended.get()
    }

    pub(crate) fn end_write(&self, bytes: usize) {
        self.writes_ended.set(self.writes_ended.get() + 1);
        self.in_flight.set(self.in_flight.get() - 1);
        self.bytes_in_flight.set(self.bytes_in_flight.get() - bytes);
    }

    /// Whether another write may begin; if not, the log waits with [`WriteLoad::wait_for_turn`] and what is appended meanwhile goes into
    /// the same write.
    pub(crate) fn has_turn(&self) -> bool {
        self.in_flight.get() < SHARD_WRITES_IN_FLIGHT_MAX
            && self.bytes_in_flight.get() < SHARD_WRITE_BYTES_IN_FLIGHT
    }

    fn has_many_in_flight(&self) -> bool {
        self.in_flight.get() >= SHARD_WRITES_IN_FLIGHT
    }

    pub(crate) fn wait_for_turn(&self, log: Weak<dyn QueuedWriter>) {
        self.waiting.borrow_mut().push_back(log);
    }

    /// Lets logs write that waited the longest. After a write has ended.
    pub(crate) fn give_turns(&self) {
        while self.has_turn() {
            let Some(log) = self.waiting.borrow_mut().pop_front() else {
                return;
            };
            if let Some(log) = log.upgrade() {
                log.write();
            }
        }
    }

    /// What a log may write next. Alone it needs several writes to keep the disk busy; beside others it needs one, and larger ones cost less.
    /// Beside a log that writes little it writes little at a time too: that one waits in the device behind all of it.
    pub(crate) fn limits(&self, log: &LogLoad, now: Instant) -> WriteLimits {
        let beside_little = self.another_wrote_little(log, now);
        let beside_many = self.has_many_in_flight();
        WriteLimits {
            in_flight_max: match beside_many || beside_little {
                true => 1,
                false => WRITES_IN_FLIGHT_MAX,
            },
            buffers_max: match beside_little {
                true => 1,
                false => WRITE_BUFFERS_MAX,
            },
        }
    }

    /// Whether another log of the shard writes now and then, and little at a time.
    fn another_wrote_little(&self, log: &LogLoad, now: Instant) -> bool {
        self.little.get().is_some_and(|(little, at)| {
            little != log.number && now.nanos_since(at) < INTERVAL_MS * 1_000_000
        })
    }

    /// Whether logs have kept the disk busy of late. Who waits for them asks again after [`WriteLoad::INTERVAL_MS`].
    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        let elapsed_ms = now.nanos_since(self.looked.get()) / 1_000_000;
        if elapsed_ms >= INTERVAL_MS {
            let bytes = self.bytes.replace(0);
            self.looked.set(now);
            self.busy.set(bytes * INTERVAL_MS / elapsed_ms > BUSY_BYTES);
        }
        self.busy.get()
    }

    pub(crate) const INTERVAL_MS: u64 = INTERVAL_MS;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::BLOCK_BYTES;

    struct Log {
        load: Rc<WriteLoad>,
        number: usize,
        written: Rc<RefCell<Vec<usize>>>,
    }

    impl QueuedWriter for Log {
        fn write(self: Rc<Self>) {
            self.written.borrow_mut().push(self.number);
            let log = LogLoad::default();
            self.load.begin_write(&log, 1, Instant::default());
        }
    }

    #[test]
    fn a_turn_is_given_to_who_waited_longest_and_never_one_too_many() {
        let load = Rc::new(WriteLoad::default());
        for _ in 0..SHARD_WRITES_IN_FLIGHT_MAX {
            assert!(load.has_turn());
            load.begin_write(&load.of_log(), 1, Instant::default());
        }
        assert!(!load.has_turn());
        let written = Rc::default();
        let mut logs = Vec::new();
        for number in 0..5 {
            let log = Rc::new(Log {
                load: Rc::clone(&load),
                number,
                written: Rc::clone(&written),
            });
            let weak: Weak<Log> = Rc::downgrade(&log);
            load.wait_for_turn(weak);
            logs.push(log);
        }
        load.give_turns();
        assert!(written.borrow().is_empty());
        logs.remove(1);
        load.end_write(1);
        load.give_turns();
        assert_eq!(*written.borrow(), [0]);
        for _ in 0..2 {
            load.end_write(1);
        }
        load.give_turns();
        assert_eq!(
            *written.borrow(),
            [0, 2, 3],
            "a log that is gone takes no turn"
        );
        assert!(!load.has_turn());
    }

    #[test]
    fn beside_a_log_that_writes_little_others_write_a_little_at_a_time() {
        let load = WriteLoad::default();
        let at = |ms: u64| Instant::default().after_ms(10_000 + ms);
        let (large, other, small) = (load.of_log(), load.of_log(), load.of_log());
        let limits = |log: &LogLoad, ms| {
            let limits = load.limits(log, at(ms));
            (limits.in_flight_max, limits.buffers_max)
        };
        let (all, little) = ((WRITES_IN_FLIGHT_MAX, WRITE_BUFFERS_MAX), (1, 1));
        let write = |log: &LogLoad, bytes, ms| {
            load.begin_write(log, bytes, at(ms));
            load.end_write(bytes);
        };
        for ms in [0, 90, 180] {
            write(&large, 1 << 20, ms);
            write(&other, 1 << 20, ms);
            // What was left of it.
            write(&other, BLOCK_BYTES, ms + 10);
            assert_eq!(limits(&large, ms + 10), all);
        }
        write(&small, BLOCK_BYTES, 200);
        write(&other, 1 << 20, 210);
        assert_eq!(limits(&large, 290), little);
        assert_eq!(limits(&small, 290), all);
        assert_eq!(limits(&large, 301), all);
        // It has written nothing for long.
        write(&other, BLOCK_BYTES, 500);
        assert_eq!(limits(&large, 500), little);
    }

    #[test]
    fn a_disk_is_busy_while_much_is_written_and_an_interval_longer() {
        let load = WriteLoad::default();
        let at = |ms: u64| Instant::default().after_ms(10_000 + ms);
        assert!(!load.is_busy(at(0)));
        let log = load.of_log();
        load.begin_write(&log, 2 * BUSY_BYTES as usize, at(0));
        assert!(!load.is_busy(at(50)), "not looked at yet");
        assert!(load.is_busy(at(110)));
        assert!(load.is_busy(at(150)));
        assert!(!load.is_busy(at(250)));
        load.begin_write(&log, 2 * BUSY_BYTES as usize, at(250));
        assert!(!load.is_busy(at(1250)), "spread over a second it is little");
    }
}
