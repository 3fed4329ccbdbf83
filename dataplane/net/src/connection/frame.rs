//! Cuts a connection's bytes into request frames, without copying those of a frame that arrived in one or a few receive buffers.
//!
//! ```text
//! received slices   [ ..frame 1.. | ..frame 2.. | start of ][ 3 | ..frame 4.. ]
//! Frame 1, 2, 4: one piece where it lies.   Frame 3: two pieces.
//! ```
//! While a connection waits for the rest of a frame, what it has is copied out if it is small (a slow client must not pin a
//! receive buffer), held if the shard's budget allows, copied otherwise, and received as a large frame if there is no memory for that.
//! A large frame gets a buffer of its own and the socket is
//! received straight into it. Behind a large frame another one is expected: its length is received alone, because what a burst
//! leaves in receive buffers would have to be copied out of them.

mod decrypted;
mod large;

use self::large::{LargeReceive, Progress};
use crate::connection::frame_memory::{LargeBuffer, SharedRecords};
use crate::connection::stream::Stream;
use crate::io::{Buffer, BufferLoan, Charge, Instant, Io, Slice};
use crate::limits::*;
use crate::task::pace;
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

pub use self::large::BatchFinder;
pub use crate::connection::frame_memory::FrameMemory;

/// Why a connection's bytes make no frame. Each ends the connection.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error(transparent)]
    BadLength(#[from] wire::FrameError),
    #[error(
        "the peer sent a TLS handshake to a plaintext listener: set its security.protocol to PLAINTEXT or SASL_PLAINTEXT, or use another listener"
    )]
    UnexpectedTls,
    #[error("the connection closed in the middle of a frame")]
    Truncated,
    #[error("a frame arrived too slowly while other connections were waiting for memory")]
    Stalled,
    #[error("cannot allocate memory for a frame of {0} bytes")]
    NoMemory(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// One request without its length prefix: `head`, then `pieces`.
pub struct Frame {
    head: Vec<u8>,
    pieces: Vec<Slice>,
    /// Of memory that is its own, which `pieces` view.
    own: Option<LargeBuffer>,
    /// For the pieces that were received into the buffers of logs.
    loans: Box<[BufferLoan]>,
    /// `own` is from the budget of parked frames. It is not shared, or one slow partition could use that budget up.
    is_parked: bool,
    /// For the receive buffers that it keeps while it waits.
    pinned: Option<Charge>,
    /// For all of its bytes, if more than a little is in `head`.
    copied: Option<Charge>,
}

impl Frame {
    pub fn bytes(&self) -> usize {
        self.head.len() + self.pieces.iter().map(|piece| piece.len()).sum::<usize>()
    }

    /// The frame's bytes in order, for a fragmented reader.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        let head = (!self.head.is_empty()).then_some(self.head.as_slice());
        head.into_iter()
            .chain(self.pieces.iter().map(|piece| &piece[..]))
    }

    /// Appends the whole frame to `target`.
    pub fn copy_to(&self, target: &mut Vec<u8>) {
        self.parts().for_each(|part| target.extend_from_slice(part));
    }

    /// Makes sure that the frame keeps few receive buffers from others, because it has to wait: it moves out of them if too many that
    /// wait lie there already. The reader has made sure of the memory for that.
    pub fn settle(&mut self, memory: &Rc<FrameMemory>) {
        if self.own.is_some() || self.pinned.is_some() {
            return;
        }
        self.pinned = memory.pin(self.pieces.len());
        if self.pinned.is_some() {
            return;
        }
        if self.copied.is_some() || self.bytes() <= FRAME_BYTES_COPIED_MAX {
            self.head.reserve_exact(self.bytes() - self.head.len());
            self.pieces
                .drain(..)
                .for_each(|piece| self.head.extend_from_slice(&piece));
            return;
        }
        let Some(mut own) = memory.parked(self.bytes()) else {
            return;
        };
        let Some(buffer) = &mut own.buffer else {
            return;
        };
        self.parts().for_each(|part| buffer.extend_from_slice(part));
        let whole = buffer.slice(0..buffer.len());
        self.head.clear();
        self.pieces.clear();
        self.pieces.push(whole);
        self.own = Some(own);
        self.is_parked = true;
    }

    /// Moves the frame to the heap before a long wait, unless it is in a large frame's buffer. The caller accounts for its bytes.
    pub fn detach(&mut self) {
        if self.own.is_none() || self.bytes() <= FRAME_BYTES_HELD_MAX {
            let mut head = Vec::with_capacity(self.bytes());
            self.copy_to(&mut head);
            self.clear();
            self.head = head;
        }
    }

    /// Whether [`Frame::settle`] left it in the receive buffers.
    pub fn is_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    /// Releases its memory and leaves it empty.
    pub fn clear(&mut self) {
        self.head = Vec::new();
        self.pieces.clear();
        self.loans = Box::default();
        (self.own, self.pinned, self.copied) = (None, None, None);
    }

    /// Shared views of `pieces`, which are parts of this frame, for another shard to read. Little is copied, since a view of it would keep
    /// a whole receive buffer; and so is what lies in the copied head, and everything once other shards keep too many receive buffers.
    /// `None` while there is no memory for that.
    pub fn share<'a>(
        &self,
        memory: &Rc<FrameMemory>,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<SharedRecords> {
        if let Some(own) = self.own.as_ref().filter(|_| !self.is_parked) {
            let slices = pieces.map(|piece| self.view(piece).unwrap_or_default());
            return Some(SharedRecords::new(slices.collect(), Some(own.lend()), None));
        }
        let bytes = pieces.clone().map(<[u8]>::len).sum();
        if bytes <= FRAME_BYTES_COPIED_MAX {
            let (slice, lent) = memory.copy_small(bytes, pieces)?;
            return Some(SharedRecords::new(vec![slice], Some(lent), None));
        }
        let pinned = memory.pin(self.pieces.len()).filter(|_| !self.is_parked);
        let mut moved_bytes = 0;
        let mut slices: Vec<Slice> = Vec::new();
        for piece in pieces.clone() {
            let view = pinned.as_ref().and_then(|_| self.view(piece));
            moved_bytes += if view.is_none() { piece.len() } else { 0 };
            slices.push(view.unwrap_or_default());
        }
        if moved_bytes == 0 {
            return Some(SharedRecords::new(slices, None, pinned));
        }
        let mut moved = memory.hop(moved_bytes)?;
        let buffer = moved.buffer.as_mut()?;
        for (slice, piece) in slices.iter_mut().zip(pieces) {
            if slice.is_empty() {
                let start = buffer.len();
                buffer.extend_from_slice(piece);
                *slice = buffer.slice(start..buffer.len());
            }
        }
        Some(SharedRecords::new(slices, Some(moved.lend()), pinned))
    }

    /// A view of a part of this frame, if it lies in shared memory.
    fn view(&self, piece: &[u8]) -> Option<Slice> {
        let start = piece.as_ptr().addr();
        let holder = self.pieces.iter().find(|holder| {
            let from = holder.as_ptr().addr();
            from <= start && start + piece.len() <= from + holder.len()
        })?;
        let offset = start - holder.as_ptr().addr();
        Some(holder.slice(offset..offset + piece.len()))
    }
}

/// Reads frames off one stream.
pub struct FrameReader<I: Io> {
    io: I,
    stream: Stream<I>,
    memory: Rc<FrameMemory>,
    /// A longer frame ends the connection.
    bytes_max: usize,
    /// What was copied out of the receive buffers; comes before `pieces`.
    head: Vec<u8>,
    /// Bytes of `head` that were taken already.
    head_taken: usize,
    pieces: VecDeque<Slice>,
    /// Bytes left in `head` and `pieces`.
    available: usize,
    /// The last frame was a large one and nothing came behind it, so the next one is likely to be large too.
    expects_large: bool,
    /// Where a length is received alone; made for the first one.
    prefix: Option<Buffer>,
    /// When the last of them came.
    received: Instant,
    /// How often others had their turn while this waited for bytes.
    turns: u64,
    /// For a frame of which more than a little is in `head`.
    copied: Option<Charge>,
    spare_pieces: Vec<Slice>,
    spare_head: Vec<u8>,
    /// With TLS: the unfinished frame, unless it is small or large.
    decrypting: Option<LargeBuffer>,
    /// With TLS: a read that cannot be resumed is under way, or was dropped.
    is_interrupted: bool,
    finder: Option<Box<dyn BatchFinder>>,
}

impl<I: Io> FrameReader<I> {
    pub fn new(io: I, stream: Stream<I>, memory: Rc<FrameMemory>) -> Self {
        FrameReader {
            io,
            stream,
            bytes_max: memory.budgets.frame,
            memory,
            head: Vec::new(),
            head_taken: 0,
            pieces: VecDeque::new(),
            available: 0,
            expects_large: false,
            prefix: None,
            received: Instant(0),
            turns: 0,
            copied: None,
            spare_pieces: Vec::new(),
            spare_head: Vec::new(),
            decrypting: None,
            is_interrupted: false,
            finder: None,
        }
    }

    /// From now on, large batches are received into the buffers of their logs.
    pub fn receive_in_place(&mut self, finder: impl BatchFinder + 'static) {
        self.finder = Some(Box::new(finder));
    }

    /// Limits the length of the frames that follow. `None` restores the shard's limit.
    pub fn limit_frames(&mut self, bytes_max: Option<usize>) {
        self.bytes_max = bytes_max
            .unwrap_or(usize::MAX)
            .min(self.memory.budgets.frame);
    }

    /// The next frame, or `None` when the client closed the connection between frames.
    pub async fn next(&mut self) -> Result<Option<Frame>, FrameError> {
        if let Some(session) = self.stream.tls.clone() {
            return self.next_decrypted(&session).await;
        }
        if self.expects_large && !self.receive_prefix().await? {
            return Ok(None);
        }
        loop {
            let mut held_bytes = None;
            if let Some(bytes) = self.announced_bytes()? {
                self.expects_large = false;
                if self.needs_parking_room(bytes) {
                    self.release_buffers();
                    self.memory.wait_to_park(&self.io).await;
                    continue;
                }
                if self.available >= 4 + bytes {
                    self.skip(4);
                    return Ok(Some(self.cut(bytes)));
                }
                if bytes <= FRAME_BYTES_HELD_MAX {
                    held_bytes = self.settle(bytes);
                }
                if held_bytes.is_none() {
                    self.skip(4);
                    // Boxed, so that this future stays small for the many small frames.
                    let frame = Box::pin(self.receive_large(bytes)).await?;
                    self.expects_large = self.available == 0;
                    return Ok(Some(frame));
                }
            } else {
                self.copy_out();
            }
            if !self.receive(held_bytes.unwrap_or(0)).await? {
                return if self.available == 0 {
                    Ok(None)
                } else {
                    Err(FrameError::Truncated)
                };
            }
        }
    }

    /// When the frame that [`FrameReader::next`] returned was here whole; frames that came together share it.
    pub fn received(&self) -> Instant {
        self.received
    }

    /// Changes whenever other tasks have had their turn since the last frame.
    pub fn turns(&self) -> u64 {
        self.turns
    }

    /// Takes a finished frame's vectors back, so that the next frame needs no allocation.
    pub fn recycle(&mut self, mut frame: Frame) {
        // A large head was for an unusual frame, and would stay with an idle connection.
        if frame.head.capacity() <= FRAME_BYTES_COPIED_MAX {
            self.spare_head = std::mem::take(&mut frame.head);
            self.spare_head.clear();
        }
        self.spare_pieces = std::mem::take(&mut frame.pieces);
        self.spare_pieces.clear();
    }

    /// Leaves what has arrived beyond the current frame to the socket, because that frame's handler may wait long.
    pub fn release_buffers(&mut self) {
        let bytes: usize = self.pieces.iter().map(|piece| piece.len()).sum();
        self.available -= bytes;
        self.io
            .give_back(self.stream.socket(), self.pieces.drain(..));
    }

    /// Whether a frame of this size must not be read now, because it would be stuck in the receive buffers if it had to wait.
    fn needs_parking_room(&self, bytes: usize) -> bool {
        let is_parked = bytes > FRAME_BYTES_COPIED_MAX && bytes <= FRAME_BYTES_HELD_MAX;
        is_parked && self.copied.is_none() && !self.memory.may_park()
    }

    /// Copies what has arrived of an unfinished frame out of the receive buffers.
    fn copy_out(&mut self) {
        for piece in self.pieces.drain(..) {
            self.head.extend_from_slice(&piece);
        }
    }

    /// The length prefix of the next frame, once its four bytes are here.
    fn announced_bytes(&self) -> Result<Option<usize>, FrameError> {
        if self.available < 4 {
            return Ok(None);
        }
        // Nearly always it lies in one piece.
        if self.head.len() == self.head_taken
            && let Some(prefix) = self.pieces.front().and_then(|piece| piece.first_chunk())
        {
            return self.frame_length(*prefix).map(Some);
        }
        let mut prefix = [0; 4];
        let pieces = self.pieces.iter().flat_map(|piece| piece.iter());
        let bytes = self.head[self.head_taken..].iter().chain(pieces);
        prefix
            .iter_mut()
            .zip(bytes)
            .for_each(|(to, from)| *to = *from);
        self.frame_length(prefix).map(Some)
    }

    fn frame_length(&self, prefix: [u8; 4]) -> Result<usize, FrameError> {
        wire::frame_length(prefix, self.bytes_max).map_err(|error| match prefix {
            // The header of a TLS handshake record.
            [22, 3, ..] => FrameError::UnexpectedTls,
            _ => error.into(),
        })
    }

    /// Receives the length of the next frame and no byte behind it; false at the end of the stream.
    async fn receive_prefix(&mut self) -> Result<bool, FrameError> {
        const PREFIX_BYTES: usize = 4;
        let buffer = self
            .prefix
            .take()
            .or_else(|| Buffer::allocate(PREFIX_BYTES));
        let mut buffer = buffer.ok_or(FrameError::NoMemory(PREFIX_BYTES))?;
        let cleared = buffer.clear();
        assert!(cleared, "the length prefix buffer is still referenced");
        let receiving = self
            .io
            .receive_into(self.stream.socket(), buffer, PREFIX_BYTES);
        let (received, buffer) = receiving.await;
        match received? {
            0 => return Ok(false),
            PREFIX_BYTES => {}
            _ => return Err(FrameError::Truncated),
        }
        self.head.clear();
        self.head_taken = 0;
        self.head.extend_from_slice(buffer.as_slice());
        self.available = PREFIX_BYTES;
        self.prefix = Some(buffer);
        self.received = self.io.now();
        Ok(true)
    }

    /// Receives once more; false at the end of the stream.
    async fn receive(&mut self, held_bytes: usize) -> Result<bool, FrameError> {
        let held = HeldBytes::new(&self.memory, held_bytes);
        let (received, waited) = pace::with_waits(self.io.receive(self.stream.socket())).await;
        self.turns += waited;
        drop(held);
        let slice = received?;
        if slice.is_empty() {
            return Ok(false);
        }
        self.received = self.io.now();
        self.available += slice.len();
        self.pieces.push_back(slice);
        Ok(true)
    }

    /// Decides where an unfinished frame of `bytes` bytes waits; returns the receive-buffer bytes that it goes on to hold, or `None` if
    /// there is no room for it. A copy of more than a little is charged for the whole frame, so it never waits for more memory.
    fn settle(&mut self, bytes: usize) -> Option<usize> {
        let pinned = self.pieces.len() * RECEIVE_BUFFER_BYTES;
        let small = self.available <= FRAME_BYTES_COPIED_MAX;
        let scattered = self.pieces.len() >= FRAME_PIECES_MAX;
        if !small && !scattered && self.memory.held_bytes() + pinned <= HELD_BYTES_MAX {
            return Some(pinned);
        }
        if !small && self.copied.is_none() {
            self.copied = Some(self.memory.charge_unfinished(bytes)?);
        }
        self.copy_out();
        Some(0)
    }

    fn skip(&mut self, bytes: usize) {
        self.available -= bytes;
        let from_head = bytes.min(self.head.len() - self.head_taken);
        self.head_taken += from_head;
        let mut left = bytes - from_head;
        while left > 0 {
            let piece = self
                .pieces
                .front_mut()
                .expect("the available bytes should be buffered");
            let take = left.min(piece.len());
            piece.advance(take);
            if piece.is_empty() {
                self.pieces.pop_front();
            }
            left -= take;
        }
    }

    /// Takes the next `bytes` bytes, which have all arrived.
    fn cut(&mut self, bytes: usize) -> Frame {
        self.available -= bytes;
        let mut head = std::mem::take(&mut self.spare_head);
        let from_head = bytes.min(self.head.len() - self.head_taken);
        if self.head_taken == 0 && from_head == self.head.len() {
            std::mem::swap(&mut self.head, &mut head);
        } else {
            let taken = self.head_taken + from_head;
            head.extend_from_slice(&self.head[self.head_taken..taken]);
            self.head_taken = taken;
        }
        if self.head_taken == self.head.len() {
            self.head.clear();
            self.head_taken = 0;
        }
        let mut pieces = std::mem::take(&mut self.spare_pieces);
        let mut left = bytes - head.len();
        while left > 0 {
            let piece = self
                .pieces
                .front_mut()
                .expect("the available bytes should be buffered");
            if piece.len() > left {
                pieces.push(piece.split_to(left));
                break;
            }
            left -= piece.len();
            pieces.extend(self.pieces.pop_front());
        }
        Frame {
            head,
            pieces,
            own: None,
            loans: Box::default(),
            is_parked: false,
            pinned: None,
            copied: self.copied.take(),
        }
    }

    async fn receive_large(&mut self, bytes: usize) -> Result<Frame, FrameError> {
        let mut own = self
            .memory
            .large(bytes)
            .ok_or(FrameError::NoMemory(bytes))?;
        // What has arrived in receive buffers is received again, step by step as memory is counted for it.
        self.release_buffers();
        let start = self.cut(self.available.min(bytes));
        if let Some(buffer) = &mut own.buffer {
            start
                .parts()
                .for_each(|part| buffer.extend_from_slice(part));
        }
        self.recycle(start);
        let receive = LargeReceive {
            io: &self.io,
            stream: &self.stream,
            memory: &self.memory,
            own,
            frame_bytes: bytes,
            progress: Progress::default(),
        };
        let finder = (self.finder.as_mut()).filter(|_| bytes > FRAME_BYTES_HELD_MAX);
        let pieces = std::mem::take(&mut self.spare_pieces);
        let frame = receive.finish(finder, pieces).await?;
        self.received = self.io.now();
        self.turns += 1;
        Ok(frame)
    }
}

/// Counts receive buffers as held until it is dropped, which may be with a cancelled read.
struct HeldBytes<'a>(&'a FrameMemory, usize);

impl<'a> HeldBytes<'a> {
    fn new(memory: &'a FrameMemory, bytes: usize) -> Self {
        memory.set_held_bytes(memory.held_bytes() + bytes);
        HeldBytes(memory, bytes)
    }
}

impl Drop for HeldBytes<'_> {
    fn drop(&mut self) {
        self.0.set_held_bytes(self.0.held_bytes() - self.1);
    }
}
