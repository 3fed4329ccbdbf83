//! Snappy as snappy-java frames it, or one raw block as librdkafka sends it.
//!
//! ```text
//! | magic, 8 bytes | version u32 | oldest compatible version u32 | (length u32 | block)* |
//! ```

use std::io;

use crate::{invalid, prefix, take, take_array};

const MAGIC: &[u8] = b"\x82SNAPPY\0";
pub(crate) const HEADER: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";
/// The uncompressed size of snappy-java's blocks.
pub(crate) const BLOCK_BYTES: usize = 32 * 1024;
/// A copy of 64 bytes takes at least two.
const RATIO_MAX: usize = 32;

pub(crate) enum Framing {
    Java,
    Raw,
}

impl Framing {
    pub(crate) fn of(input: &[u8]) -> Framing {
        match input.starts_with(MAGIC) {
            true => Framing::Java,
            false => Framing::Raw,
        }
    }

    /// Decodes one block. Returns its length, or `None` at the end.
    pub(crate) fn decode(
        &self,
        input: &mut &[u8],
        output: &mut Vec<u8>,
        block_bytes_max: usize,
    ) -> io::Result<Option<usize>> {
        // Streams may be concatenated.
        if input.starts_with(MAGIC) {
            take(input, HEADER.len())?;
        }
        if input.is_empty() {
            return Ok(None);
        }
        let length = match self {
            Framing::Java => u32::from_be_bytes(take_array(input)?) as usize,
            Framing::Raw => input.len(),
        };
        let block = take(input, length)?;
        let declared = snap::raw::decompress_len(block)?;
        if declared == 0 || declared > block.len().saturating_mul(RATIO_MAX) {
            return Err(invalid("invalid length of a Snappy block"));
        }
        if declared > block_bytes_max {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        let count = snap::raw::Decoder::new().decompress(block, prefix(output, declared))?;
        Ok(Some(count))
    }
}

pub(crate) fn encode(
    encoder: &mut snap::raw::Encoder,
    block: &[u8],
    output: &mut Vec<u8>,
) -> io::Result<()> {
    if block.is_empty() {
        return Ok(());
    }
    let length_at = output.len();
    let start = length_at + size_of::<u32>();
    output.resize(start + snap::raw::max_compress_len(block.len()), 0);
    let count = encoder.compress(block, &mut output[start..])?;
    output.truncate(start + count);
    output[length_at..start].copy_from_slice(&(count as u32).to_be_bytes());
    Ok(())
}
