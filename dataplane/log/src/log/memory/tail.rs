//! The newest bytes of a log in memory, and which of them are on their way to the file.
//!
//! Appends copy batches in or link their buffers, the writer asks for the next write, readers slice what they find. Nothing here waits or does I/O.
//!
//! ```text
//!  segment file   ... |  written  |  in flight  |  unsubmitted  | zeros
//!  runs                [ evictable ][ ............ ][ active     ]
//! ```
//! A run covers a range of its segment file that begins at a block, and lies in one buffer; a buffer's last block is kept for the
//! terminator alone, so every write of a run is one lease. Writes are whole blocks. The last block of a write is usually partial and is
//! written again by the next one, and two writes that share a block are never in flight together. So that a busy log can still have
//! several in flight, a write may jump over the shared block; a *waiting* piece then brings that block up to date once the earlier write
//! has completed.
//!
//! Nothing changes in memory that a write in flight may read: a file system or a device that keeps checksums or copies would store one
//! that does not match. What is appended while the partial block is being written begins a new run with a copy of that block:
//!
//! ```text
//!  buffer  | run 1: batch batch bat.ch zeros | run 2: bat.ch batch ...
//!            in flight, with its zeros          the same block of the file again, and what follows
//! ```

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;
use std::sync::atomic::AtomicU64;

use crate::io::{BLOCK_BYTES, Buffer, Io, Slice, WriteLeases};
use crate::log::limits::{PIPELINED_WRITE_BYTES_MIN, TERMINATOR_BYTES};
use crate::log::memory::notes::{self, LogName};
use crate::log::memory::pieces::{Piece, PieceState, Pieces};
use crate::log::segments::active::ActiveSegment;
use crate::log::segments::segment::Segment;
use crate::log::types::{Offset, block_ceil, block_floor};

pub(crate) struct Tail<I: Io> {
    buffers: VecDeque<Buffer>,
    first_buffer: u64,
    /// In log order; each buffer has one at least.
    runs: VecDeque<Run<I>>,
    first_run: u64,
    pieces: Pieces<I>,
    in_flight: usize,
    /// The bytes of the last, partial block while no buffer holds them.
    partial: Vec<u8>,
    abandoned: bool,
    /// Bytes that were written, or given up, since somebody asked.
    settled: u64,
    /// Under which the buffers' notes say whose they are, where those outlive the process.
    name: Option<Rc<LogName>>,
}

struct Run<I: Io> {
    segment: Rc<ActiveSegment<I>>,
    /// Its first byte in the segment file.
    base: u64,
    buffer: u64,
    /// Its first byte in the buffer, at a block as well.
    start: usize,
    bytes: usize,
    /// Bytes of it that have a piece or were in the file before.
    submitted: usize,
    /// One past the last offset of the batches that end in this run or before.
    next_offset: Offset,
}

/// A write to hand to the kernel: pieces that lie one behind the other in the file, each with its lease.
pub(crate) struct Write<I: Io> {
    pub(crate) pieces: Range<u64>,
    pub(crate) segment: Rc<ActiveSegment<I>>,
    pub(crate) blocks: Range<u64>,
    pub(crate) leases: WriteLeases,
}

/// What may be in the next write.
#[derive(Clone, Copy)]
pub(crate) struct WriteLimits {
    /// It begins beside fewer than so many writes of the same log.
    pub(crate) in_flight_max: usize,
    /// So many buffers are written at once.
    pub(crate) buffers_max: usize,
}

pub(crate) enum Next<I: Io> {
    Write(Write<I>),
    /// The blocks are not allocated.
    NoSpace(Rc<ActiveSegment<I>>, Range<u64>),
    Nothing,
}

impl<I: Io> Tail<I> {
    /// `partial` is what the file holds of the block that the log ends in.
    pub(crate) fn new(partial: Vec<u8>, name: Option<Rc<LogName>>) -> Tail<I> {
        assert!(
            partial.len() < BLOCK_BYTES,
            "the partial block must be shorter than a block"
        );
        Tail {
            buffers: VecDeque::new(),
            first_buffer: 0,
            runs: VecDeque::new(),
            first_run: 0,
            pieces: Pieces::new(),
            in_flight: 0,
            partial,
            abandoned: false,
            settled: 0,
            name,
        }
    }

    /// Fresh buffers that `bytes` more bytes of `segment` need; of a segment yet to begin if there is none.
    pub(crate) fn buffers_needed(
        &mut self,
        bytes: usize,
        buffer_bytes: usize,
        segment: Option<&Rc<ActiveSegment<I>>>,
    ) -> usize {
        let area = buffer_bytes - BLOCK_BYTES;
        let (room, carried) = match segment {
            Some(segment) => {
                self.reopen(segment);
                (self.room(segment), self.carried(segment))
            }
            None => (0, 0),
        };
        if bytes <= room {
            0
        } else {
            // A run that fills its buffer ends at a block, so there is something to carry on only where there is no room.
            (bytes - room + carried * usize::from(room == 0)).div_ceil(area)
        }
    }

    /// Whether so many bytes of `segment` fit behind the newest ones.
    pub(crate) fn has_room(&self, segment: &Rc<ActiveSegment<I>>, bytes: usize) -> bool {
        self.open_room(segment) >= bytes
    }

    /// Buffers with bytes that are not written.
    pub(crate) fn unwritten_buffers(&self) -> usize {
        let oldest = match self
            .pieces
            .iter()
            .find(|piece| piece.state != PieceState::Done)
        {
            Some(piece) => Some(piece.run),
            None => self.unsubmitted(),
        };
        let buffer = |run: u64| self.runs[(run - self.first_run) as usize].buffer;
        oldest.map_or(0, |run| {
            (self.first_buffer + self.buffers.len() as u64 - buffer(run)) as usize
        })
    }

    /// Copies the pieces of a batch to the end. `fresh` holds as many buffers as [`Tail::buffers_needed`] just said.
    pub(crate) fn append<'a>(
        &mut self,
        segment: &Rc<ActiveSegment<I>>,
        parts: impl Iterator<Item = &'a [u8]>,
        fresh: &mut Vec<Buffer>,
    ) {
        let mut parts = parts.filter(|part| !part.is_empty());
        let mut next = parts.next();
        while next.is_some() {
            let mut room = self.open_room(segment);
            if room == 0 {
                self.begin_run(segment, fresh);
                room = self.open_room(segment);
            }
            let (run, buffer) = self
                .newest()
                .expect("a write buffer with free space should exist");
            let begin = buffer.len();
            while let Some(part) = next
                && room > 0
            {
                let (now, later) = part.split_at(room.min(part.len()));
                buffer.extend_from_slice(now);
                room -= now.len();
                next = if later.is_empty() {
                    parts.next()
                } else {
                    Some(later)
                };
            }
            let taken = buffer.len() - begin;
            if taken <= BLOCK_BYTES / 2 {
                buffer.prefetch_spare(taken);
            }
            run.bytes += taken;
            let (start, whole) = (run.start, run.bytes);
            if self.is_noted() {
                notes::grown(self.newest_notes(), start, whole);
            }
            segment.buffered.set(segment.buffered.get() + taken as u64);
        }
    }

    /// Makes a filled buffer the newest one. The log must end at a block.
    pub(crate) fn link(&mut self, segment: &Rc<ActiveSegment<I>>, buffer: Buffer) {
        let bytes = buffer.len();
        assert!(self.carried(segment) == 0 && bytes + BLOCK_BYTES <= buffer.capacity());
        self.push_buffer(segment, buffer);
        self.push_run(segment, 0);
        let (run, _) = self.newest().expect("a run was just begun");
        run.bytes = bytes;
        if self.is_noted() {
            notes::grown(self.newest_notes(), 0, bytes);
        }
        segment.buffered.set(segment.buffered.get() + bytes as u64);
    }

    /// The bytes so far end with a whole batch.
    pub(crate) fn end_batch(&mut self, next_offset: Offset) {
        let (run, _) = self.newest().expect("a batch should not be empty");
        run.next_offset = next_offset;
    }

    pub(crate) fn buffer_count(&self) -> usize {
        self.buffers.len()
    }

    /// The next write that may begin, if `prepared` says that its blocks may be written.
    pub(crate) fn next_write(
        &mut self,
        limits: WriteLimits,
        prepared: impl Fn(&ActiveSegment<I>, &Range<u64>) -> bool,
    ) -> Next<I> {
        if self.in_flight >= limits.in_flight_max {
            return Next::Nothing;
        }
        if let Some(number) = self.pieces.ready() {
            return self.submit(number..number + 1);
        }
        let Some(number) = self.unsubmitted() else {
            return Next::Nothing;
        };
        let index = (number - self.first_run) as usize;
        let last = index + 1 == self.runs.len();
        let end = self.end_to_write(index);
        let run = &self.runs[index];
        let (from, to) = (run.submitted, run.bytes);
        let start = block_floor(from as u64);
        let shared = self.pieces.shared_until(&run.segment, run.base + start);
        let begin = shared.map_or(from, |until| until.saturating_sub(run.base) as usize);
        if !last && shared.is_some_and(|until| end <= until) {
            // All of it lies in a block that is being written, which must not delay the next runs.
            self.pieces.push(Piece {
                segment: Rc::clone(&run.segment),
                run: number,
                from,
                to,
                blocks: run.base + start..end,
                state: PieceState::Waiting,
                next_offset: Some(run.next_offset),
            });
            self.runs[index].submitted = to;
            return self.next_write(limits, prepared);
        }
        // A full run goes at once; what may still grow only if it is worth a write of its own.
        let enough = if last {
            begin + PIPELINED_WRITE_BYTES_MIN
        } else {
            begin + 1
        };
        if shared.is_some() && to < enough {
            return Next::Nothing;
        }
        let blocks = run.base + block_floor(begin as u64)..end;
        if !prepared(&run.segment, &blocks) {
            return Next::NoSpace(Rc::clone(&run.segment), blocks);
        }
        let (segment, base, next_offset) = (Rc::clone(&run.segment), run.base, run.next_offset);
        if begin > from {
            self.pieces.push(Piece {
                segment: Rc::clone(&segment),
                run: number,
                from,
                to: begin,
                blocks: base + start..base + begin as u64,
                state: PieceState::Waiting,
                next_offset: None,
            });
        }
        self.pieces.push(Piece {
            segment,
            run: number,
            from: begin,
            to,
            blocks,
            state: PieceState::Waiting,
            next_offset: Some(next_offset),
        });
        self.runs[index].submitted = to;
        let first = self.pieces.end() - 1;
        self.join_following(index, limits.buffers_max, prepared);
        self.submit(first..self.pieces.end())
    }

    /// Makes pieces of the runs behind one whose piece was just made, as far as they may be in the same write.
    fn join_following(
        &mut self,
        index: usize,
        buffers_max: usize,
        prepared: impl Fn(&ActiveSegment<I>, &Range<u64>) -> bool,
    ) {
        for next in index + 1..self.runs.len().min(index + buffers_max) {
            let end = self.end_to_write(next);
            let run = &mut self.runs[next];
            let last = self.pieces.get(self.pieces.end() - 1);
            let blocks = run.base..end;
            if !Rc::ptr_eq(&run.segment, &last.segment) || !prepared(&run.segment, &blocks) {
                return;
            }
            assert!(
                last.blocks.end == blocks.start && run.submitted == 0,
                "the buffers of a write must be contiguous"
            );
            run.submitted = run.bytes;
            self.pieces.push(Piece {
                segment: Rc::clone(&run.segment),
                run: self.first_run + next as u64,
                from: 0,
                to: run.bytes,
                blocks,
                state: PieceState::Waiting,
                next_offset: Some(run.next_offset),
            });
        }
    }

    /// Where the blocks end that hold a run's bytes. The newest batch is followed by zeros, so that recovery can never read on into
    /// what the file held before.
    fn end_to_write(&self, index: usize) -> u64 {
        let run = &self.runs[index];
        let goes_on = self
            .runs
            .get(index + 1)
            .is_some_and(|next| Rc::ptr_eq(&next.segment, &run.segment));
        let terminator = if goes_on { 0 } else { TERMINATOR_BYTES };
        run.base + block_ceil((run.bytes + terminator) as u64)
    }

    /// A write of these pieces has completed. Returns one past the last offset that is now in the file, if that moved.
    pub(crate) fn complete(&mut self, pieces: Range<u64>) -> Option<Offset> {
        self.in_flight -= 1;
        if self.abandoned {
            return None;
        }
        self.pieces.set_state(pieces, PieceState::Done);
        let mut written = None;
        while let Some(piece) = self.pieces.pop_done() {
            self.note_written(&piece);
            self.settled += (piece.to - piece.from) as u64;
            written = piece.next_offset.or(written);
        }
        written
    }

    /// Bytes that have left the backlog since this was asked last.
    pub(crate) fn take_settled(&mut self) -> u64 {
        std::mem::take(&mut self.settled)
    }

    pub(crate) fn is_noted(&self) -> bool {
        self.name.is_some()
    }

    fn note_written(&self, piece: &Piece<I>) {
        if self.name.is_some() {
            let run = &self.runs[(piece.run - self.first_run) as usize];
            let buffer = &self.buffers[(run.buffer - self.first_buffer) as usize];
            notes::written(buffer.notes(), run.start, piece.to);
        }
    }

    fn newest_notes(&self) -> &[AtomicU64] {
        self.buffers.back().map_or(&[], Buffer::notes)
    }

    /// A write of these pieces came to nothing: they wait to be written again.
    pub(crate) fn failed(&mut self, pieces: Range<u64>) {
        self.in_flight -= 1;
        if self.abandoned {
            return;
        }
        self.pieces.set_state(pieces, PieceState::Waiting);
    }

    /// After a failed write this process writes nothing more.
    pub(crate) fn abandon(&mut self) {
        self.abandoned = true;
        let given_up = self.pieces.clear();
        let unsubmitted = self.runs.iter().map(|run| run.bytes - run.submitted);
        self.settled += (given_up + unsubmitted.sum::<usize>()) as u64;
        self.runs
            .iter_mut()
            .for_each(|run| run.submitted = run.bytes);
    }

    /// The log is deleted: nothing of it is to be written by the next process.
    pub(crate) fn forget(&self) {
        if self.is_noted() {
            let notes = self.buffers.iter().map(Buffer::notes);
            notes.for_each(notes::forget);
        }
    }

    /// Zeroes what other logs have left behind this one's bytes.
    pub(crate) fn wipe_spare(&mut self) {
        self.buffers.iter_mut().for_each(Buffer::wipe_spare);
    }

    /// Bytes that no write has been begun for.
    pub(crate) fn unsubmitted_bytes(&self) -> usize {
        let runs = self.runs.iter().rev();
        let unsubmitted = runs.map(|run| run.bytes - run.submitted);
        unsubmitted.take_while(|bytes| *bytes > 0).sum()
    }

    /// Whether there are bytes that no write has been begun for.
    pub(crate) fn has_next(&self) -> bool {
        let waiting = |piece: &Piece<I>| piece.state == PieceState::Waiting;
        self.unsubmitted().is_some() || self.pieces.iter().any(waiting)
    }

    /// Whether some bytes of the segment are not in the file.
    pub(crate) fn has_unwritten(&self, segment: &Rc<ActiveSegment<I>>) -> bool {
        self.pieces
            .iter()
            .any(|piece| Rc::ptr_eq(&piece.segment, segment))
            || self
                .runs
                .iter()
                .rev()
                .take_while(|run| run.submitted < run.bytes)
                .any(|run| Rc::ptr_eq(&run.segment, segment))
    }

    /// Whether there are bytes that are being written or are still to be.
    pub(crate) fn is_unwritten(&self) -> bool {
        self.in_flight > 0 || self.has_next()
    }

    /// Gives up the oldest buffer. `None`: there is none; `Some(false)`: it is not written.
    pub(crate) fn evict_oldest(&mut self) -> Option<bool> {
        let number = self.first_buffer;
        let runs = self.runs.iter().take_while(|run| run.buffer == number);
        let (count, submitted) = runs.fold((0usize, true), |(count, submitted), run| {
            (count + 1, submitted && run.submitted == run.bytes)
        });
        let last = self.runs.get(count.checked_sub(1)?)?;
        let behind = self.first_run + count as u64;
        // What was answered and could not be written waits for the next process.
        let is_unwritten = |run: &Run<I>| {
            self.is_noted() && !notes::is_written(self.buffers[0].notes(), run.start)
        };
        if !submitted || self.abandoned && self.runs.iter().take(count).any(is_unwritten) {
            return Some(false);
        }
        if self.pieces.iter().any(|piece| piece.run < behind) {
            return Some(false);
        }
        if self.runs.len() == count {
            let end = last.start + last.bytes;
            let partial = block_floor(end as u64) as usize..end;
            self.partial.clear();
            self.partial
                .extend_from_slice(&self.buffers[0].as_slice()[partial]);
        }
        self.runs.drain(..count);
        self.first_run = behind;
        self.buffers.pop_front();
        self.first_buffer += 1;
        Some(true)
    }

    /// Where the part of the segment begins that is in memory.
    pub(crate) fn start_in(&self, segment: &Rc<Segment<I>>) -> Option<u64> {
        self.runs_from(segment, 0).next().map(|run| run.base)
    }

    /// The bytes of a range of the segment, as many as are in memory without a gap from its start on.
    pub(crate) fn slices(
        &self,
        segment: &Rc<Segment<I>>,
        range: Range<u64>,
        slices: &mut Vec<Slice>,
    ) {
        let mut position = range.start;
        for run in self.runs_from(segment, position) {
            if position < run.base || position >= range.end {
                return;
            }
            let end = (run.base + run.bytes as u64).min(range.end);
            if position < end {
                let buffer = &self.buffers[(run.buffer - self.first_buffer) as usize];
                let at = |position: u64| run.start + (position - run.base) as usize;
                slices.push(buffer.slice(at(position)..at(end)));
                position = end;
            }
        }
    }

    /// The segment's runs that end behind a position. A large tail has too many to look at each.
    fn runs_from(&self, segment: &Rc<Segment<I>>, position: u64) -> impl Iterator<Item = &Run<I>> {
        let end = |run: &Run<I>| (run.segment.segment.base, run.base + run.bytes as u64);
        let first = self
            .runs
            .partition_point(|run| end(run) <= (segment.base, position));
        let runs = self.runs.range(first..);
        runs.take_while(move |run| run.segment.is(segment))
    }

    /// The newest run and its buffer.
    fn newest(&mut self) -> Option<(&mut Run<I>, &mut Buffer)> {
        Some((self.runs.back_mut()?, self.buffers.back_mut()?))
    }

    /// The newest run and its buffer, if they are the segment's.
    fn active(&self, segment: &Rc<ActiveSegment<I>>) -> Option<(&Run<I>, &Buffer)> {
        let run = self.runs.back()?;
        Rc::ptr_eq(&run.segment, segment).then_some(())?;
        Some((run, self.buffers.back()?))
    }

    /// Takes back the zeros that the last write put behind the newest bytes, so that appends go on there, unless somebody may still read
    /// the buffer.
    fn reopen(&mut self, segment: &Rc<ActiveSegment<I>>) {
        if self.active(segment).is_some()
            && let Some((run, buffer)) = self.newest()
        {
            let end = run.start + run.bytes;
            let _ = buffer.len() == end || buffer.truncate(end);
        }
    }

    /// Bytes that the newest run still takes; none when it is another segment's, or when zeros follow it that are being written.
    fn open_room(&self, segment: &Rc<ActiveSegment<I>>) -> usize {
        match self.active(segment) {
            Some((run, buffer)) if buffer.len() == run.start + run.bytes => {
                buffer.capacity() - BLOCK_BYTES - buffer.len()
            }
            _ => 0,
        }
    }

    /// Bytes that can be appended without a fresh buffer.
    fn room(&self, segment: &Rc<ActiveSegment<I>>) -> usize {
        match self.open_room(segment) {
            0 => self.room_for_run(segment),
            room => room,
        }
    }

    /// Bytes that a new run behind the zeros in the newest buffer would take.
    fn room_for_run(&self, segment: &Rc<ActiveSegment<I>>) -> usize {
        let used = |buffer: &Buffer| buffer.len() + BLOCK_BYTES + self.carried(segment);
        self.active(segment).map_or(0, |(_, buffer)| {
            buffer.capacity().saturating_sub(used(buffer))
        })
    }

    /// Bytes of the log's last block, with which a new run of the segment begins.
    fn carried(&self, segment: &Rc<ActiveSegment<I>>) -> usize {
        (segment.buffered.get() % BLOCK_BYTES as u64) as usize
    }

    /// Begins a run with a copy of the log's partial block, in the newest buffer if it has room.
    fn begin_run(&mut self, segment: &Rc<ActiveSegment<I>>, fresh: &mut Vec<Buffer>) {
        let position = segment.buffered.get();
        let carried = self.carried(segment);
        let partial = self.active(segment).map(|(run, buffer)| {
            let end = run.start + run.bytes;
            buffer.slice(end - carried..end)
        });
        if self.room_for_run(segment) == 0 {
            let buffer = fresh
                .pop()
                .expect("enough write buffers should have been reserved");
            self.push_buffer(segment, buffer);
        }
        let buffer = self
            .buffers
            .back_mut()
            .expect("a write buffer with free space should exist");
        let start = buffer.len();
        match partial {
            Some(partial) => buffer.extend_from_slice(&partial),
            None => {
                assert!(
                    self.partial.len() == carried || position == 0,
                    "the partial block does not match the end of the log"
                );
                buffer.extend_from_slice(&self.partial[..carried]);
            }
        }
        self.partial.clear();
        self.push_run(segment, start);
    }

    fn push_buffer(&mut self, segment: &ActiveSegment<I>, buffer: Buffer) {
        if let Some(name) = &self.name {
            name.begin_buffer(buffer.notes(), segment.segment.base);
        }
        self.buffers.push_back(buffer);
    }

    /// Begins a run at this byte of the newest buffer, where the log's partial block lies.
    fn push_run(&mut self, segment: &Rc<ActiveSegment<I>>, start: usize) {
        let position = segment.buffered.get();
        let carried = self.carried(segment);
        let number = self.first_buffer + self.buffers.len() as u64 - 1;
        if self.name.is_some() {
            notes::begin_run(self.newest_notes(), start, block_floor(position), carried);
        }
        let next_offset = self
            .runs
            .back()
            .map_or(Offset::default(), |previous| previous.next_offset);
        self.runs.push_back(Run {
            segment: Rc::clone(segment),
            base: block_floor(position),
            buffer: number,
            start,
            bytes: carried,
            submitted: carried,
            next_offset,
        });
    }

    /// The first run with bytes that no piece covers.
    fn unsubmitted(&self) -> Option<u64> {
        let behind = self
            .runs
            .iter()
            .rev()
            .take_while(|run| run.submitted < run.bytes)
            .count();
        (behind > 0).then(|| self.first_run + (self.runs.len() - behind) as u64)
    }

    /// Makes one write of pieces that follow each other.
    fn submit(&mut self, pieces: Range<u64>) -> Next<I> {
        self.in_flight += 1;
        self.pieces.set_state(pieces.clone(), PieceState::InFlight);
        let first = self.pieces.get(pieces.start);
        let segment = Rc::clone(&first.segment);
        let blocks = first.blocks.start..self.pieces.get(pieces.end - 1).blocks.end;
        let (runs, buffers) = (&self.runs, &mut self.buffers);
        let mut leases = pieces.clone().map(|number| {
            let piece = self.pieces.get(number);
            let run = &runs[(piece.run - self.first_run) as usize];
            assert!(
                piece.to <= run.bytes && piece.from <= piece.to,
                "the write range is out of its buffer's bounds"
            );
            let buffer = &mut buffers[(run.buffer - self.first_buffer) as usize];
            let at = |position: u64| run.start + (position - run.base) as usize;
            let range = at(piece.blocks.start)..at(piece.blocks.end);
            // The zeros behind the newest bytes are appended like any others: nothing may change them while they are written.
            let zeros = range.end.saturating_sub(buffer.len());
            buffer.append(zeros, |behind| behind.fill(0));
            buffer.write_lease(range)
        });
        let first = leases.next().expect("a write should not be empty");
        let leases = leases.fold(WriteLeases::from(first), WriteLeases::followed_by);
        Next::Write(Write {
            pieces,
            segment,
            blocks,
            leases,
        })
    }
}

#[cfg(test)]
mod tests;
