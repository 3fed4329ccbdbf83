//! Cuts a TLS stream into frames. Each frame is decrypted into memory of its own, and nothing behind it is read.
//!
//! ```text
//! up to FRAME_BYTES_COPIED_MAX   the reader's `head`
//! up to FRAME_BYTES_HELD_MAX     a pooled buffer, charged as an unfinished frame; a large frame if that budget is full
//! larger                         a large frame
//! ```

use super::{Frame, FrameError, FrameReader};
use crate::connection::tls::session::{Receive, Session};
use crate::io::Io;
use crate::limits::{FRAME_BYTES_COPIED_MAX, FRAME_BYTES_HELD_MAX};
use crate::task::pace;
use std::io;

const PREFIX_BYTES: usize = 4;

impl<I: Io> FrameReader<I> {
    pub(super) async fn next_decrypted(
        &mut self,
        session: &Session,
    ) -> Result<Option<Frame>, FrameError> {
        let turns = self.turns;
        let (frame, waits) = pace::with_waits(self.decrypt_frame(session)).await;
        self.turns = turns + waits;
        self.received = self.io.now();
        frame
    }

    /// A dropped call resumes from `head` and `decrypting`, except in and after a large frame.
    async fn decrypt_frame(&mut self, session: &Session) -> Result<Option<Frame>, FrameError> {
        if self.is_interrupted {
            return Err(io::Error::other("a read of a large frame was cancelled").into());
        }
        self.is_interrupted = std::mem::take(&mut self.expects_large);
        let receive = match self.is_interrupted {
            true => Receive::Direct,
            false => Receive::Buffered,
        };
        let has_prefix = self.fill_head(session, PREFIX_BYTES, receive).await?;
        self.is_interrupted = false;
        let Some(prefix) = self.head.first_chunk().filter(|_| has_prefix) else {
            return match self.head.is_empty() {
                true => Ok(None),
                false => Err(FrameError::Truncated),
            };
        };
        let bytes = wire::frame_length(*prefix, self.bytes_max)?;
        if bytes <= FRAME_BYTES_COPIED_MAX {
            let filling = self.fill_head(session, PREFIX_BYTES + bytes, Receive::Buffered);
            if !filling.await? {
                return Err(FrameError::Truncated);
            }
            self.head.drain(..PREFIX_BYTES);
            self.available = bytes;
            return Ok(Some(self.cut(bytes)));
        }
        if self.decrypting.is_none() && bytes <= FRAME_BYTES_HELD_MAX {
            self.decrypting = self.memory.decrypted(bytes);
        }
        if let Some(buffer) = (self.decrypting.as_mut()).and_then(|own| own.buffer.as_mut()) {
            let (socket, missing) = (self.stream.socket(), bytes - buffer.len());
            let append = |plaintext: &[u8]| buffer.extend_from_slice(plaintext);
            let reading = session.read(&self.io, socket, missing, Receive::Buffered, append);
            if reading.await? < missing {
                return Err(FrameError::Truncated);
            }
            let whole = buffer.slice(0..bytes);
            self.head.clear();
            let mut frame = self.cut(0);
            frame.pieces.push(whole);
            frame.own = self.decrypting.take();
            return Ok(Some(frame));
        }
        self.head.clear();
        self.is_interrupted = true;
        let mut frame = Box::pin(self.receive_large(bytes)).await?;
        self.is_interrupted = false;
        self.expects_large = bytes > FRAME_BYTES_HELD_MAX;
        // Batches that wait for a slow partition on another shard must not fill the last budget that such frames have.
        frame.is_parked = !self.expects_large;
        Ok(Some(frame))
    }

    /// Decrypts until `head` has `bytes` bytes; false if the stream ends first.
    async fn fill_head(
        &mut self,
        session: &Session,
        bytes: usize,
        receive: Receive,
    ) -> io::Result<bool> {
        let (socket, head) = (self.stream.socket(), &mut self.head);
        let missing = bytes.saturating_sub(head.len());
        // Exactly, because `recycle` drops a vector that is larger than a small frame.
        head.reserve_exact(missing);
        let append = |plaintext: &[u8]| head.extend_from_slice(plaintext);
        let reading = session.read(&self.io, socket, missing, receive, append);
        Ok(reading.await? == missing)
    }
}
