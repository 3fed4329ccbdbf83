//! The codecs of record batches, framed as Kafka's clients frame them. Internal to Millrace.
//!
//! Time and resident memory follow the bytes that a stream holds, never a size that it declares.
//! Each thread keeps a few codec contexts and buffers, so a small batch does not pay for their
//! creation. No result depends on what a context was used for before.

mod decoder;
mod encoder;
mod gzip;
mod lz4;
mod pool;
mod snappy;
#[cfg(test)]
mod tests;
mod zstandard;

pub use decoder::{Decoder, STEP_BYTES};
pub use encoder::{Encoder, compress};

use std::io;

#[cold]
fn invalid(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

/// Removes `count` bytes from the front of `input`.
fn take<'a>(input: &mut &'a [u8], count: usize) -> io::Result<&'a [u8]> {
    let taken = input.split_off(..count);
    taken.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

fn take_array<const N: usize>(input: &mut &[u8]) -> io::Result<[u8; N]> {
    take(input, N)?.try_into().map_err(invalid)
}

/// The first `count` bytes of a reused buffer. Only bytes that it gains are zeroed.
fn prefix(buffer: &mut Vec<u8>, count: usize) -> &mut [u8] {
    if buffer.len() < count {
        buffer.resize(count, 0);
    }
    &mut buffer[..count]
}
