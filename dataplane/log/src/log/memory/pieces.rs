//! The parts of a tail that are being written or wait for a block, in log order. Two that share a
//! block are never in flight together.

use std::collections::VecDeque;
use std::ops::Range;
use std::rc::Rc;

use crate::io::Io;
use crate::log::segments::active::ActiveSegment;
use crate::log::types::Offset;

pub(super) struct Piece<I: Io> {
    pub(super) segment: Rc<ActiveSegment<I>>,
    pub(super) run: u64,
    pub(super) from: usize,
    pub(super) to: usize,
    /// The blocks of the file that it writes.
    pub(super) blocks: Range<u64>,
    pub(super) state: PieceState,
    /// Everything before this is in the file once this and all earlier pieces are done. `None` if a
    /// later piece says so.
    pub(super) next_offset: Option<Offset>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PieceState {
    /// An earlier piece is writing one of its blocks, or its own write came to nothing.
    Waiting,
    InFlight,
    Done,
}

/// Pieces are numbered, and completed ones leave from the front.
pub(super) struct Pieces<I: Io> {
    queue: VecDeque<Piece<I>>,
    first: u64,
}

impl<I: Io> Pieces<I> {
    pub(super) fn new() -> Self {
        Pieces {
            queue: VecDeque::new(),
            first: 0,
        }
    }

    /// The number of the next piece.
    pub(super) fn end(&self) -> u64 {
        self.first + self.queue.len() as u64
    }

    pub(super) fn get(&self, number: u64) -> &Piece<I> {
        &self.queue[(number - self.first) as usize]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Piece<I>> {
        self.queue.iter()
    }

    pub(super) fn push(&mut self, piece: Piece<I>) {
        self.queue.push_back(piece);
    }

    pub(super) fn set_state(&mut self, numbers: Range<u64>, state: PieceState) {
        for number in numbers {
            self.queue[(number - self.first) as usize].state = state;
        }
    }

    /// Removes the oldest piece if it is done.
    pub(super) fn pop_done(&mut self) -> Option<Piece<I>> {
        (self.queue.front()).filter(|piece| piece.state == PieceState::Done)?;
        self.first += 1;
        self.queue.pop_front()
    }

    /// Removes all pieces, and returns their bytes.
    pub(super) fn clear(&mut self) -> usize {
        self.queue
            .drain(..)
            .map(|piece| piece.to - piece.from)
            .sum()
    }

    /// The first waiting piece whose blocks no earlier one has yet to write.
    pub(super) fn ready(&self) -> Option<u64> {
        let is_ready = |(index, piece): (usize, &Piece<I>)| {
            piece.state == PieceState::Waiting && !self.overlaps(index)
        };
        let index = self.queue.iter().enumerate().position(is_ready)?;
        Some(self.first + index as u64)
    }

    /// Up to where pieces write at or after a position of the segment.
    pub(super) fn shared_until(
        &self,
        segment: &Rc<ActiveSegment<I>>,
        position: u64,
    ) -> Option<u64> {
        self.queue
            .iter()
            .filter(|piece| piece.state != PieceState::Done && Rc::ptr_eq(&piece.segment, segment))
            .map(|piece| piece.blocks.end)
            .filter(|end| *end > position)
            .max()
    }

    fn overlaps(&self, index: usize) -> bool {
        let this = &self.queue[index];
        self.queue.iter().take(index).any(|earlier| {
            earlier.state != PieceState::Done
                && Rc::ptr_eq(&earlier.segment, &this.segment)
                && earlier.blocks.end > this.blocks.start
                && earlier.blocks.start < this.blocks.end
        })
    }
}
