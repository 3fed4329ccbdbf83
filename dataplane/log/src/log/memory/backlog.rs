//! Limits the bytes that a shard acknowledges from shared memory before they are written to disk.
//!
//! ```text
//!   | answered, unwritten: as much as is allowed | in line | in line |
//!   a write ends ---> as many bytes as it wrote are answered, the oldest first
//! ```
//! So a producer that is faster than the disk finds it out little by little, at the pace of the writes, and not from the last free buffer.
//!
//! If the memory stops surviving the process, because its file was removed, every later batch waits for its own write.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::VecDeque;
use std::rc::{Rc, Weak};

use crate::io::Instant;
use crate::log::limits::GATHERED_BYTES;
use crate::log::types::Offset;

/// Says whether the memory would still survive the process.
pub(crate) type MemoryCheck = Box<dyn Fn() -> bool>;

/// The check costs system calls, so its result is reused for this long.
const MEMORY_CHECK_VALID_MS: u64 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Memory {
    /// It survives the process. The check is repeated from this time on.
    Survives(Instant),
    /// It does not, and records that were acknowledged from it may be unwritten.
    Draining,
    /// It does not, and nothing depends on it.
    Drained,
}

/// A log whose answers wait.
pub(crate) trait Keeper {
    /// What ends before this may be answered.
    fn keep_until(self: Rc<Self>, end: Offset);
}

pub(crate) struct Backlog {
    answered_max: u64,
    /// Bytes that were appended and not written, with those in line.
    unwritten: Cell<u64>,
    in_line: Cell<u64>,
    line: RefCell<VecDeque<Waiting>>,
    /// Logs that gather bytes for a larger write.
    gathering: Cell<usize>,
    memory: Cell<Memory>,
    memory_check: OnceCell<MemoryCheck>,
}

struct Waiting {
    log: Weak<dyn Keeper>,
    end: Offset,
    bytes: u64,
}

impl Backlog {
    pub(crate) fn new(answered_max: u64) -> Backlog {
        Backlog {
            answered_max,
            unwritten: Cell::new(0),
            in_line: Cell::new(0),
            line: RefCell::default(),
            gathering: Cell::new(0),
            memory: Cell::new(Memory::Survives(Instant::default())),
            memory_check: OnceCell::new(),
        }
    }

    pub(crate) fn set_memory_check(&self, check: MemoryCheck) {
        let is_first = self.memory_check.set(check).is_ok();
        assert!(is_first, "the shard's memory check is already set");
    }

    /// Runs the check if its last result has expired. When it fails, the batches in the queue are left to their own writes.
    #[inline]
    pub(crate) fn memory_survives(&self, now: impl FnOnce() -> Instant) -> bool {
        let Memory::Survives(expiry) = self.memory.get() else {
            return false;
        };
        let Some(check) = self.memory_check.get() else {
            return true;
        };
        let now = now();
        if now < expiry {
            return true;
        }
        if check() {
            self.memory
                .set(Memory::Survives(now.after_ms(MEMORY_CHECK_VALID_MS)));
            return true;
        }
        self.memory.set(Memory::Draining);
        self.line.borrow_mut().clear();
        self.in_line.set(0);
        self.note_if_drained();
        false
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.memory.get() == Memory::Drained
    }

    fn note_if_drained(&self) {
        if self.memory.get() == Memory::Draining && self.unwritten.get() == 0 {
            self.memory.set(Memory::Drained);
        }
    }

    /// How many bytes may be acknowledged before they are written.
    fn limit(&self) -> u64 {
        match self.memory.get() {
            Memory::Survives(_) => self.answered_max,
            Memory::Draining | Memory::Drained => 0,
        }
    }

    /// A batch is in memory. False if its answer waits, until [`Keeper::keep_until`] or its own write.
    #[inline]
    pub(crate) fn appended(
        &self,
        log: impl FnOnce() -> Weak<dyn Keeper>,
        end: Offset,
        bytes: usize,
        now: impl FnOnce() -> Instant,
    ) -> bool {
        let survives = self.memory_survives(now);
        let bytes = bytes as u64;
        let has_room = self.has_room();
        self.unwritten.set(self.unwritten.get() + bytes);
        if !survives {
            return false;
        }
        if has_room && self.in_line.get() == 0 {
            return true;
        }
        self.in_line.set(self.in_line.get() + bytes);
        let log = log();
        self.line
            .borrow_mut()
            .push_back(Waiting { log, end, bytes });
        false
    }

    /// Counts bytes that take memory until they are written, but are not acknowledged from it.
    pub(crate) fn add_unwritten(&self, bytes: u64) {
        self.unwritten.set(self.unwritten.get() + bytes);
    }

    /// So many bytes are in their files or in the journal, or never will be.
    pub(crate) fn written(&self, bytes: u64) {
        self.unwritten.set(self.unwritten.get() - bytes);
        self.note_if_drained();
        while self.has_room()
            && let Some(next) = self.next()
        {
            self.in_line.set(self.in_line.get() - next.bytes);
            if let Some(log) = next.log.upgrade() {
                log.keep_until(next.end);
            }
        }
    }

    fn next(&self) -> Option<Waiting> {
        self.line.borrow_mut().pop_front()
    }

    /// Some of those in line may be written already.
    fn has_room(&self) -> bool {
        self.unwritten.get() < self.answered_max + self.in_line.get()
    }

    /// Whether another log may gather bytes; it says when it has ended.
    pub(crate) fn begin_gathering(&self) -> bool {
        let logs = self.gathering.get() + 1;
        // Each keeps a buffer.
        let may = (logs * GATHERED_BYTES) as u64 <= self.limit() / 2;
        if may {
            self.gathering.set(logs);
        }
        may
    }

    pub(crate) fn end_gathering(&self) {
        self.gathering.set(self.gathering.get() - 1);
    }

    /// Bytes that only memory has, and how many may be answered of them.
    pub(crate) fn bytes(&self) -> (u64, u64) {
        (self.unwritten.get(), self.limit())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default)]
    struct Log(Cell<i64>);

    impl Keeper for Log {
        fn keep_until(self: Rc<Self>, end: Offset) {
            self.0.set(end.0);
        }
    }

    #[test]
    fn what_exceeds_the_backlog_is_answered_as_the_disk_takes_it_in_the_order_in_which_it_came() {
        let backlog = Backlog::new(100);
        let logs = [(); 2].map(|()| Rc::new(Log::default()));
        let append = |log: usize, end, bytes| {
            let weak: Weak<Log> = Rc::downgrade(&logs[log]);
            backlog.appended(|| weak, Offset(end), bytes, Instant::default)
        };
        let kept = || [logs[0].0.get(), logs[1].0.get()];
        assert!(append(0, 1, 60));
        assert!(append(1, 1, 60), "a batch may exceed it");
        assert!(!append(0, 2, 50));
        assert!(!append(1, 2, 10));
        assert!(!append(0, 3, 10));
        backlog.written(20);
        assert_eq!(kept(), [0, 0]);
        backlog.written(10);
        assert_eq!(kept(), [2, 0]);
        assert!(!append(0, 4, 1), "those in line come first");
        backlog.written(62);
        assert_eq!(kept(), [4, 2]);
        assert!(append(0, 5, 1));
        backlog.written(100);
        assert_eq!(backlog.bytes(), (0, 100));
    }

    #[test]
    fn nothing_is_acknowledged_from_memory_that_no_longer_survives_the_process() {
        let limit = 4 * GATHERED_BYTES;
        let backlog = Backlog::new(limit as u64);
        let (log, is_linked) = (Rc::new(Log::default()), Rc::new(Cell::new(true)));
        let checked = Rc::clone(&is_linked);
        backlog.set_memory_check(Box::new(move || checked.get()));
        let append = |end, bytes, ms| {
            let weak: Weak<Log> = Rc::downgrade(&log);
            backlog.appended(|| weak, Offset(end), bytes, || Instant(0).after_ms(ms))
        };
        assert!(append(1, limit, 0));
        assert!(!append(2, 10, 0), "it waits in the queue");
        is_linked.set(false);
        assert!(!append(3, 10, MEMORY_CHECK_VALID_MS));
        backlog.written(limit as u64);
        assert_eq!(log.0.get(), 0, "the queue acknowledges nothing");
        assert!(!backlog.is_drained());
        assert!(!backlog.begin_gathering());
        backlog.written(20);
        is_linked.set(true);
        assert!(!append(4, 10, 1000));
        assert!(backlog.is_drained());
        assert_eq!(backlog.bytes(), (10, 0));
    }
}
