//! Receives a frame into memory of its own, and its large batches into the buffers of their logs.

use std::ops::Range;

use super::{Frame, FrameError};
use crate::connection::frame_memory::{FrameMemory, LargeBuffer};
use crate::connection::sender_watch::SenderWatch;
use crate::connection::stream::Stream;
use crate::io::{Buffer, BufferLoan, Io, Slice};
use crate::task::pace;

/// A finder sees this much, which holds the fields before a batch unless their names are very long.
const LOOKAHEAD_BYTES: usize = 1024;

/// Knows where the batches lie in the frames of a connection, and which logs they are for.
/// After `None`, the rest of the frame is received into the frame's own memory.
pub trait BatchFinder {
    /// `received` is the start of a frame.
    fn first(&mut self, received: &[u8]) -> Option<BufferLoan>;

    /// `received` follows the batch of the last loan.
    fn next(&mut self, _received: &[u8]) -> Option<BufferLoan> {
        None
    }
}

enum Piece {
    Own(Range<usize>),
    InPlace(Slice),
}

pub(super) struct LargeReceive<'a, I: Io> {
    pub(super) io: &'a I,
    pub(super) stream: &'a Stream<I>,
    pub(super) memory: &'a FrameMemory,
    pub(super) own: LargeBuffer,
    pub(super) frame_bytes: usize,
    pub(super) progress: Progress,
}

#[derive(Default)]
pub(super) struct Progress {
    received_bytes: usize,
    charged_bytes: usize,
    bytes_in_turn: usize,
    sender: SenderWatch,
}

impl<I: Io> LargeReceive<'_, I> {
    /// The frame's own buffer holds what has arrived so far.
    pub(super) async fn finish(
        mut self,
        mut finder: Option<&mut Box<dyn BatchFinder>>,
        mut slices: Vec<Slice>,
    ) -> Result<Frame, FrameError> {
        let mut buffer = self.own.buffer.take().expect("a new frame has a buffer");
        self.progress.received_bytes = buffer.len();
        let mut pieces = Vec::new();
        let mut loans = Vec::new();
        let mut piece_start = 0;
        while let Some(finder) = &mut finder {
            let wanted = (piece_start + LOOKAHEAD_BYTES).saturating_sub(buffer.len());
            buffer = self.fill(buffer, wanted.min(self.missing_bytes())).await?;
            let received = &buffer.as_slice()[piece_start..];
            let loan = if loans.is_empty() {
                finder.first(received)
            } else {
                finder.next(received)
            };
            let fits =
                |it: &BufferLoan| it.head_bytes() + it.missing_bytes() <= self.missing_bytes();
            let Some(mut loan) = loan.filter(fits) else {
                break;
            };
            buffer = self.fill(buffer, loan.head_bytes()).await?;
            pieces.push(Piece::Own(piece_start..buffer.len()));
            piece_start = buffer.len();
            while let Some((lent, bytes)) = loan.next_buffer() {
                let lent = self.fill(lent, bytes).await?;
                pieces.push(Piece::InPlace(loan.filled(lent)));
            }
            loans.push(loan);
        }
        buffer = self.fill(buffer, self.missing_bytes()).await?;
        if piece_start < buffer.len() {
            pieces.push(Piece::Own(piece_start..buffer.len()));
        }
        slices.extend(pieces.into_iter().map(|piece| match piece {
            Piece::Own(range) => buffer.slice(range),
            Piece::InPlace(slice) => slice,
        }));
        self.own.buffer = Some(buffer);
        Ok(Frame {
            head: Vec::new(),
            pieces: slices,
            own: Some(self.own),
            loans: loans.into(),
            is_parked: false,
            pinned: None,
            copied: None,
        })
    }

    fn missing_bytes(&self) -> usize {
        self.frame_bytes - self.progress.received_bytes
    }

    /// Appends the frame's next bytes to a buffer, step by step as memory is charged for them.
    async fn fill(&mut self, mut buffer: Buffer, bytes: usize) -> Result<Buffer, FrameError> {
        let progress = &mut self.progress;
        let end = progress.received_bytes + bytes;
        while progress.received_bytes < end {
            let step_max = self.memory.step_bytes(&self.own, progress.received_bytes);
            let step = step_max.min(end - progress.received_bytes);
            let uncharged = progress.received_bytes + step - progress.charged_bytes;
            (self.memory.charge_step(self.io, &mut self.own, uncharged)).await;
            progress.charged_bytes += uncharged;
            let receiving = self.stream.receive_into(self.io, buffer, step);
            let is_contended = || self.memory.is_contended(&self.own);
            let socket = self.stream.socket();
            let watched = (progress.sender).receive(self.io, socket, is_contended, receiving);
            let (received, returned) = watched.await.ok_or(FrameError::Stalled)?;
            buffer = returned;
            if received? < step {
                return Err(FrameError::Truncated);
            }
            progress.received_bytes += step;
            progress.bytes_in_turn += step;
            // Memory that is touched for the first time takes long, so long frames take turns.
            if progress.bytes_in_turn >= step_max && progress.received_bytes < self.frame_bytes {
                progress.bytes_in_turn = 0;
                pace::give_way().await;
            }
        }
        Ok(buffer)
    }
}
