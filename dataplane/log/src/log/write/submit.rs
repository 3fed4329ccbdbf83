//! Writes the tail to the segment file: group commit with up to four writes in flight.
//!
//! An append only schedules the writer. It runs after the other tasks that are ready, so their appends share one write. Each completion
//! looks for the next write, and there is no task while there is nothing to do.

use std::io;
use std::ops::Range;
use std::rc::{Rc, Weak};

use crate::io::{FilePosition, Io, WriteDurability};
use crate::log::io_watch::Operation;
use crate::log::memory::tail::{Next, Write};
use crate::log::segments::active::ActiveSegment;
use crate::log::write::load::QueuedWriter;
use crate::log::write::writer::Writer;

impl<I: Io> Writer<I> {
    pub(super) fn schedule_write(self: &Rc<Self>) {
        if self.schedule.is_scheduled.replace(true) {
            return;
        }
        let writer = Rc::clone(self);
        self.state.io.spawn(async move {
            writer.schedule.is_scheduled.set(false);
            if writer.backlog().is_some() {
                // What was appended may count as kept already.
                writer.state.tell_owner();
                writer.state.changed.notify();
            }
            writer.write_or_gather();
        });
    }

    /// Starts as many writes as the log may have in flight.
    pub(super) fn submit(self: &Rc<Self>) {
        let (state, load) = (&*self.state, &self.state.shared.load);
        while !state.progress.is_poisoned() && !self.shortage.is_retry_due.get() {
            if !load.has_turn() {
                return self.wait_for_turn();
            }
            let limits = load.limits(&self.schedule.load, state.io.now());
            let mut tail = self.tail.borrow_mut();
            let next = tail.next_write(limits, |segment, blocks| segment.may_write(blocks));
            drop(tail);
            match next {
                Next::Write(write) => self.begin_write(write),
                Next::NoSpace(segment, blocks) => return self.prepare(segment, blocks.end),
                Next::Nothing => return,
            }
        }
    }

    fn wait_for_turn(self: &Rc<Self>) {
        if !self.tail.borrow().has_next() || self.schedule.waits_for_turn.replace(true) {
            return;
        }
        self.state.owner.work_began();
        let writer: Weak<Self> = Rc::downgrade(self);
        self.state.shared.load.wait_for_turn(writer);
    }

    fn begin_write(self: &Rc<Self>, write: Write<I>) {
        let Write {
            pieces,
            segment,
            blocks,
            leases,
        } = write;
        let state = &*self.state;
        let at = FilePosition(blocks.start);
        let file = segment.file.borrow().clone();
        let file = file.expect("the segment file should be open for a scheduled write");
        self.prepare_ahead(&segment, blocks.end);
        let bytes = (blocks.end - blocks.start) as usize;
        let load = &state.shared.load;
        let durability = load.paced(self.write_durability(), bytes);
        state.io_watch.begin(Operation::Write);
        let now = state.io.now();
        load.begin_write(&self.schedule.load, bytes, now);
        self.count_write(bytes);
        let writer = Rc::clone(self);
        state.io.spawn(async move {
            let result = writer.state.io.write(&file, at, leases, durability).await;
            writer.state.shared.load.end_write(bytes);
            writer.end_write(pieces, &segment, durability, result);
        });
    }

    fn count_write(&self, bytes: usize) {
        self.state.shared.count(|counts| {
            counts.segment_writes += 1;
            counts.segment_bytes += bytes as u64;
        });
    }

    fn end_write(
        self: &Rc<Self>,
        pieces: Range<u64>,
        segment: &Rc<ActiveSegment<I>>,
        durability: WriteDurability,
        result: io::Result<()>,
    ) {
        let state = &*self.state;
        state.io_watch.complete(Operation::Write);
        if durability == WriteDurability::Written {
            self.note_dirty(segment);
        }
        match result {
            Ok(()) => {
                self.end_shortage();
                let written = self.tail.borrow_mut().complete(pieces);
                if let Some(written) = written {
                    state.progress.advance_written(written);
                    self.settle_durability();
                }
            }
            Err(error) => {
                self.tail.borrow_mut().failed(pieces);
                self.retry_or_poison("write to the segment", &error);
            }
        }
        self.release_memory();
        self.seal_complete_segments();
        state.changed.notify();
        // Logs that waited come first.
        state.shared.load.give_turns();
        self.write_or_gather();
    }

    /// Lets other logs use the memory and the backlog of what was written or abandoned.
    pub(super) fn release_memory(&self) {
        let settled = self.tail.borrow_mut().take_settled();
        if let Some(backlog) = self.backlog().filter(|_| settled > 0) {
            backlog.written(settled);
        }
        self.state.shared.tails.written();
    }
}

impl<I: Io> QueuedWriter for Writer<I> {
    fn write(self: Rc<Self>) {
        self.schedule.waits_for_turn.set(false);
        self.submit();
    }
}
