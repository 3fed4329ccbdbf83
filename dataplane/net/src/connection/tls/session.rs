//! An established TLS session, shared by the task that reads a stream and the task that writes it.
//!
//! ```text
//! socket -> a large frame's own memory, decrypted in place
//! socket -> direct buffer, decrypted in place ----> the frame's own memory
//! socket -> receive buffer -> the session's copy -> the frame's own memory
//! message -> send buffer, encrypted in place -> socket
//! ```
//! The reader decrypts only what it is asked for. The rest of the last record stays in the session and later records stay in the socket, so
//! a session that waits holds no shared buffer. Neither task borrows the session across an await. Only the writer sends: the reply to a
//! key update goes before the next record, and an alert leaves with [`Session::close`].

use super::cipher::RECORD_BYTES;
use super::memory::TURN_BYTES;
use super::records::{Plaintext, Reading, Records};
use crate::connection::frame_memory::FrameMemory;
use crate::io::{BLOCK_BYTES, Buffer, Charge, Gather, Io};
use crate::security::tls::TlsError;
use crate::task::{pace, select};
use std::cell::{Cell, RefCell, RefMut};
use std::io;
use std::rc::Rc;

/// A peer that does not read gets no `close_notify`.
const CLOSE_MS_MAX: u64 = 200;

/// Other tasks run after this many records. Tiny records and key updates cost far more for each byte than full records.
const RECORDS_PER_TURN_MAX: u64 = 256;

pub(in crate::connection) struct Session {
    /// `None` after a hand-off.
    records: RefCell<Option<Box<Records>>>,
    memory: Rc<FrameMemory>,
    /// For short direct receives, such as the header that an idle connection waits for.
    small_buffer: Cell<Option<Buffer>>,
    /// The number of records at which the reader next lets other tasks run.
    turn_end: Cell<u64>,
    /// Stays set after a send that failed or was dropped: the peer could not decrypt anything that followed.
    is_sending: Cell<bool>,
    sent_bytes: Cell<u64>,
}

/// How ciphertext is taken from the socket.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::connection) enum Receive {
    /// Through the ring's receive buffers. A dropped read loses nothing.
    Buffered,
    /// In few large operations that never read past what is needed, so that a burst does not fill the ring's receive buffers.
    Direct,
}

/// Positions in a buffer that is being decrypted.
struct InPlace {
    plaintext_end: usize,
    next_record: usize,
}

impl Session {
    pub(in crate::connection) fn new(records: Box<Records>, memory: &Rc<FrameMemory>) -> Rc<Self> {
        Rc::new(Session {
            turn_end: Cell::new(records.position.records + RECORDS_PER_TURN_MAX),
            records: RefCell::new(Some(records)),
            memory: memory.clone(),
            small_buffer: Cell::new(None),
            is_sending: Cell::new(false),
            sent_bytes: Cell::new(0),
        })
    }

    pub(in crate::connection) fn sent_bytes(&self) -> u64 {
        self.sent_bytes.get()
    }

    /// Passes the next `bytes` bytes to `sink`, or fewer at the end of the stream, and returns how many.
    pub(in crate::connection) async fn read<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        bytes: usize,
        receive: Receive,
        sink: impl FnMut(&[u8]),
    ) -> io::Result<usize> {
        let mut reading = Reading {
            missing: bytes,
            sink,
            has_ended: false,
        };
        self.decrypt(&[], &mut reading)?;
        while reading.wants_more() {
            if self.ends_turn()? {
                pace::give_way().await;
            }
            let needed = self.prepare_receive(reading.missing)?;
            if receive == Receive::Direct
                && let Some((buffer, charge)) = self.direct_buffer(needed)
            {
                // Boxed, so that the future of a connection with small frames stays small.
                let receiving = self.read_direct(io, socket, buffer, needed, &mut reading);
                let buffer = Box::pin(receiving).await?;
                self.recycle(buffer, charge);
                continue;
            }
            let mut slice = io.receive(socket).await?;
            reading.has_ended = slice.is_empty();
            let taken = self.decrypt(&slice, &mut reading)?;
            if taken < slice.len() {
                slice.advance(taken);
                io.give_back(socket, std::iter::once(slice));
            }
        }
        Ok(bytes - reading.missing)
    }

    /// As [`Session::read`] into `buffer`, which also takes most of the ciphertext on its way.
    pub(in crate::connection) async fn read_into<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        mut buffer: Buffer,
        bytes: usize,
    ) -> (io::Result<usize>, Buffer) {
        let start = buffer.len();
        let end = start + bytes;
        let mut result = self.read_earlier(&mut buffer, bytes);
        if let Ok(true) = result
            && end - buffer.len() > RECORD_BYTES
            && buffer.is_alone()
        {
            let received;
            (received, buffer) = self.receive_in_place(io, socket, buffer, end).await;
            result = received.map(|()| true);
        }
        if let Err(error) = result {
            return (Err(error), buffer);
        }
        let missing = end - buffer.len();
        let append = |plaintext: &[u8]| buffer.extend_from_slice(plaintext);
        let rest = (self.read(io, socket, missing, Receive::Direct, append)).await;
        (rest.map(|_| buffer.len() - start), buffer)
    }

    /// Appends what was decrypted earlier. Returns whether a new record is needed next.
    fn read_earlier(&self, buffer: &mut Buffer, bytes: usize) -> io::Result<bool> {
        let mut records = self.records()?;
        records.read(&mut Reading {
            missing: bytes,
            sink: |plaintext: &[u8]| buffer.extend_from_slice(plaintext),
            has_ended: false,
        });
        records.shrink();
        Ok(records.is_drained() && records.check().is_ok())
    }

    /// Fills `buffer` with ciphertext up to `end`, and leaves only its plaintext there. A record
    /// is longer than its plaintext, so the peer is certain to send that much.
    ///
    /// ```text
    /// [ plaintext | unused: headers and tags | ciphertext ]
    ///             ^ plaintext_end            ^ next_record
    /// ```
    async fn receive_in_place<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        mut buffer: Buffer,
        end: usize,
    ) -> (io::Result<()>, Buffer) {
        let mut progress = InPlace {
            plaintext_end: buffer.len(),
            next_record: buffer.len(),
        };
        let mut result = Ok(());
        while result.is_ok()
            && buffer.len() < end
            && self.records().is_ok_and(|it| !it.has_peer_closed())
        {
            let bytes = (end - buffer.len()).min(TURN_BYTES);
            let received;
            (received, buffer) = io.receive_into(socket, buffer, bytes).await;
            let is_short = received.as_ref().is_ok_and(|it| *it < bytes);
            let memory = buffer.contents_mut().expect("the buffer has no slices");
            result = match received {
                Ok(_) => self.decrypt_whole_records(memory, &mut progress).await,
                Err(error) => Err(error),
            };
            if is_short {
                break;
            }
        }
        let mut unfinished = &buffer.as_slice()[progress.next_record..];
        while result.is_ok() && !unfinished.is_empty() {
            let taken = (self.records()).and_then(|mut it| it.decrypt(unfinished).map_err(invalid));
            result = taken.map(|taken| unfinished = &unfinished[taken..]);
        }
        assert!(buffer.truncate(progress.plaintext_end));
        (result, buffer)
    }

    async fn decrypt_whole_records(&self, memory: &mut [u8], at: &mut InPlace) -> io::Result<()> {
        loop {
            if self.ends_turn()? {
                pace::give_way().await;
            }
            let rest = &mut memory[at.plaintext_end..];
            let start = at.next_record - at.plaintext_end;
            let decrypted = self.records()?.decrypt_to_front(rest, start);
            let Some(record) = decrypted.map_err(invalid)? else {
                return Ok(());
            };
            at.plaintext_end += record.content_bytes;
            at.next_record += record.bytes;
        }
    }

    /// Encrypts and sends a message, one turn's bytes at a time.
    pub(in crate::connection) async fn send<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        message: Gather,
    ) -> (io::Result<()>, Gather) {
        let sent = self.send_in_turns(io, socket, &message).await;
        (sent, message)
    }

    /// Sends `close_notify`, or the alert of an earlier error, if the socket takes it soon.
    pub(in crate::connection) async fn close<I: Io>(&self, io: &I, socket: &I::Socket) {
        if self.is_sending.replace(true) {
            return;
        }
        let Some(Ok(alert)) = self.records.take().map(|records| records.close()) else {
            return;
        };
        let sending = io.send(socket, Gather::of(alert));
        select::until(io, io.now().after_ms(CLOSE_MS_MAX), sending).await;
    }

    /// Takes the state out, for another shard.
    pub(in crate::connection) fn take(&self) -> io::Result<Box<Records>> {
        let records = self.records.take().filter(|_| !self.is_sending.get());
        records.ok_or_else(ended)
    }

    async fn send_in_turns<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        message: &Gather,
    ) -> io::Result<()> {
        if self.is_sending.replace(true) {
            return Err(ended());
        }
        let (mut plaintext, mut left) = (Plaintext::of(message), message.bytes());
        let turn_bytes = message.bytes_per_turn.unwrap_or(usize::MAX);
        while left > 0 {
            let mut buffer = self.memory.tls.send_buffer(left.min(turn_bytes));
            let (bytes, mut records) =
                (buffer.plaintext_bytes, std::mem::take(&mut buffer.records));
            self.records()?
                .encrypt(&mut plaintext, bytes, &mut records)
                .map_err(invalid)?;
            (self.sent_bytes).set(self.sent_bytes.get() + records.len() as u64);
            let (sent, returned) = io.send(socket, Gather::of(records)).await;
            self.memory.tls.recycle_send_buffer(returned.inline);
            sent?;
            left -= bytes;
        }
        self.is_sending.set(false);
        Ok(())
    }

    /// Receives up to `needed` bytes into `buffer` and decrypts them. They never hold a record beyond the end of the read.
    async fn read_direct<I: Io>(
        &self,
        io: &I,
        socket: &I::Socket,
        buffer: Buffer,
        needed: usize,
        reading: &mut Reading<impl FnMut(&[u8])>,
    ) -> io::Result<Buffer> {
        let bytes = needed.min(buffer.remaining());
        let (received, mut buffer) = io.receive_into(socket, buffer, bytes).await;
        let is_short = received? < bytes;
        let mut input = buffer.take_contents().expect("the buffer has no slices");
        while !input.is_empty() && reading.wants_more() {
            if self.ends_turn()? {
                pace::give_way().await;
            }
            let mut records = self.records()?;
            let taken = records.decrypt_in_place(input, reading).map_err(invalid)?;
            records.read(reading);
            input = &mut input[taken..];
        }
        reading.has_ended |= is_short;
        Ok(buffer)
    }

    /// Serves the read from what was decrypted earlier, then from `input` until the read or the turn ends. Returns the bytes taken of `input`.
    fn decrypt(&self, input: &[u8], reading: &mut Reading<impl FnMut(&[u8])>) -> io::Result<usize> {
        let (mut records, mut rest) = (self.records()?, input);
        loop {
            records.read(reading);
            let has_turn = records.position.records < self.turn_end.get();
            if rest.is_empty() || !reading.wants_more() || !has_turn {
                return Ok(input.len() - rest.len());
            }
            rest = &rest[records.decrypt(rest).map_err(invalid)?..];
        }
    }

    /// Whether the reader must let other tasks run now.
    fn ends_turn(&self) -> io::Result<bool> {
        let records = self.records()?.position.records;
        let has_ended = records >= self.turn_end.get();
        if has_ended {
            self.turn_end.set(records + RECORDS_PER_TURN_MAX);
        }
        Ok(has_ended)
    }

    /// Frees what a waiting session does not need, and returns how many bytes are certain to arrive.
    fn prepare_receive(&self, missing: usize) -> io::Result<usize> {
        let mut records = self.records()?;
        records.check().map_err(invalid)?;
        records.shrink();
        Ok(records.position.bytes_needed(missing))
    }

    fn direct_buffer(&self, needed: usize) -> Option<(Buffer, Option<Charge>)> {
        if needed > BLOCK_BYTES {
            let (buffer, charge) = self.memory.tls.receive_buffer()?;
            return Some((buffer, Some(charge)));
        }
        let small = self.small_buffer.take();
        Some((small.or_else(|| Buffer::allocate(BLOCK_BYTES))?, None))
    }

    fn recycle(&self, mut buffer: Buffer, charge: Option<Charge>) {
        match charge {
            Some(_) => self.memory.tls.recycle_receive_buffer(buffer),
            None => self.small_buffer.set(buffer.clear().then_some(buffer)),
        }
    }

    fn records(&self) -> io::Result<RefMut<'_, Records>> {
        RefMut::filter_map(self.records.borrow_mut(), |it| it.as_deref_mut()).map_err(|_| ended())
    }
}

fn invalid(error: rustls::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, TlsError::from(error))
}

fn ended() -> io::Error {
    io::Error::new(io::ErrorKind::NotConnected, "the TLS session has ended")
}
