//! A rustls connection that knows where the peer's records begin and end. It does no I/O, and may move between threads.

use crate::io::{Gather, GatherPart};
use crate::security::tls::TlsError;
use rustls::Connection;
use smallvec::SmallVec;
use std::io::{self, BufRead, IoSlice, Read, Write};

/// The plaintext of a full record (RFC 8446, section 5.1).
pub(super) const RECORD_BYTES: usize = 16 * 1024;

/// Content type, version and a 16-bit length.
const HEADER_BYTES: usize = 5;

pub(in crate::connection) struct Records {
    pub(super) connection: Connection,
    pub(super) position: Position,
}

/// A position in a sequence of records.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// Complete records before it.
    pub(super) records: u64,
    /// Bytes of the current record before it, and as much of the header as they include.
    offset: usize,
    header: [u8; HEADER_BYTES],
}

/// The part of a message that is not encrypted yet.
pub(super) struct Plaintext<'a> {
    message: &'a Gather,
    next_part: usize,
    rest_of_part: &'a [u8],
}

impl Records {
    pub(super) fn new(mut connection: Connection) -> Box<Records> {
        // Each record leaves rustls as soon as it is encrypted.
        connection.set_buffer_limit(None);
        Box::new(Records {
            connection,
            position: Position::default(),
        })
    }

    /// Processes up to about one record from the front of `input`. Returns false, and takes nothing, after the peer's `close_notify`.
    pub(super) fn decrypt(&mut self, input: &mut &[u8]) -> Result<bool, TlsError> {
        let offered = *input;
        let taken = self.connection.read_tls(input)?;
        self.position.advance(&offered[..taken]);
        self.connection.process_new_packets()?;
        Ok(taken > 0)
    }

    /// Passes decrypted bytes to `sink` until `missing` is 0 or there are no more. Returns false at the peer's `close_notify`.
    pub(super) fn read(&mut self, missing: &mut usize, sink: &mut impl FnMut(&[u8])) -> bool {
        let mut reader = self.connection.reader();
        while *missing > 0 {
            let bytes = match reader.fill_buf() {
                Ok([]) => return false,
                Ok(chunk) => {
                    let bytes = chunk.len().min(*missing);
                    sink(&chunk[..bytes]);
                    bytes
                }
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            };
            reader.consume(bytes);
            *missing -= bytes;
        }
        true
    }

    /// Between records, shrinks the input buffer of rustls to 4 KiB. rustls does that only at the start of a read.
    pub(super) fn shrink(&mut self) {
        struct Nothing;
        impl Read for Nothing {
            fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
                Err(io::ErrorKind::WouldBlock.into())
            }
        }
        if self.position.offset == 0 {
            let _would_block = self.connection.read_tls(&mut Nothing);
        }
    }

    /// Appends the next `bytes` bytes of `plaintext` to `output`, in records that are full even where they span parts.
    pub(super) fn encrypt(
        &mut self,
        plaintext: &mut Plaintext<'_>,
        mut bytes: usize,
        output: &mut Vec<u8>,
    ) -> io::Result<()> {
        while bytes > 0 {
            let record_bytes = bytes.min(RECORD_BYTES);
            let pieces = plaintext.take(record_bytes);
            let output_start = output.len();
            let written = self.connection.writer().write_vectored(&pieces)?;
            self.flush(output);
            // TLS 1.2 cannot change keys. Once they are used up, rustls sends `close_notify` and discards the plaintext.
            if written < record_bytes || output.len() < output_start + record_bytes {
                return Err(io::Error::other("the TLS session has used up its keys"));
            }
            bytes -= record_bytes;
        }
        Ok(())
    }

    /// Appends the records that rustls has queued to `output`.
    pub(super) fn flush(&mut self, output: &mut Vec<u8>) {
        while self.connection.wants_write() && self.connection.write_tls(output).is_ok() {}
    }
}

impl Position {
    pub(super) fn advance(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (step, rest) = bytes.split_at(self.rest_of_record().min(bytes.len()));
            if self.offset < HEADER_BYTES {
                self.header[self.offset..][..step.len()].copy_from_slice(step);
            }
            self.offset += step.len();
            if self.rest_of_record() == 0 {
                (self.records, self.offset) = (self.records + 1, 0);
            }
            bytes = rest;
        }
    }

    /// Bytes that the peer is certain to send before `plaintext_bytes` more can be decrypted. A record is longer than its plaintext.
    pub(super) fn bytes_needed(&self, plaintext_bytes: usize) -> usize {
        (self.rest_of_record()).max(plaintext_bytes.saturating_sub(self.offset))
    }

    /// While the header is incomplete, only the rest of the header.
    fn rest_of_record(&self) -> usize {
        if self.offset < HEADER_BYTES {
            return HEADER_BYTES - self.offset;
        }
        let length = u16::from_be_bytes([self.header[3], self.header[4]]);
        HEADER_BYTES + usize::from(length) - self.offset
    }
}

impl<'a> Plaintext<'a> {
    pub(super) fn of(message: &'a Gather) -> Self {
        Plaintext {
            message,
            next_part: 0,
            rest_of_part: &[],
        }
    }

    /// The message must have that many bytes left.
    fn take(&mut self, mut bytes: usize) -> SmallVec<[IoSlice<'a>; 8]> {
        let (mut pieces, message) = (SmallVec::new(), self.message);
        while bytes > 0 {
            while self.rest_of_part.is_empty() {
                self.rest_of_part = match &message.parts[self.next_part] {
                    GatherPart::Inline(range) => &message.inline[range.clone()],
                    GatherPart::Shared(slice) => &slice[..],
                };
                self.next_part += 1;
            }
            let (piece, rest) = (self.rest_of_part).split_at(bytes.min(self.rest_of_part.len()));
            pieces.push(IoSlice::new(piece));
            self.rest_of_part = rest;
            bytes -= piece.len();
        }
        pieces
    }
}
