//! One LZ4 frame of independent blocks, which is all that Kafka's Java client reads.
//!
//! ```text
//! | magic u32 | flags | block size code | [content size u64] | header checksum |
//! | (length u32 | block | [checksum u32])* | 0 u32 | [content checksum u32] |
//! ```
//! lz4_flex decodes the blocks. Its frame decoder allocates and zeroes the declared block size for
//! each frame, and Go clients declare 4 MiB for any batch.

use std::hash::Hasher;
use std::io;

use lz4_flex::block::{self, DecompressError};
use twox_hash::XxHash32;

use crate::{invalid, prefix, take, take_array};

const MAGIC: [u8; 4] = 0x184D_2204_u32.to_le_bytes();
/// Version 1 with independent blocks.
const REQUIRED_FLAGS: u8 = 0b0110_0000;
const BLOCK_CHECKSUMS: u8 = 0b0001_0000;
const CONTENT_SIZE: u8 = 0b0000_1000;
const CONTENT_CHECKSUM: u8 = 0b0000_0100;
/// Set in the length of a block that is stored as it is.
const UNCOMPRESSED: u32 = 1 << 31;

/// The size of the blocks that the encoder writes, and its code.
pub(crate) const BLOCK_BYTES: usize = 64 * 1024;
const BLOCK_CODE: u8 = 0x40;

pub(crate) struct Frame {
    declared_block_bytes: usize,
    declared_content_bytes: Option<u64>,
    has_block_checksums: bool,
    content_hash: Option<XxHash32>,
    content_bytes: u64,
    has_ended: bool,
}

impl Frame {
    pub(crate) fn read_header(input: &mut &[u8]) -> io::Result<Frame> {
        if take_array(input)? != MAGIC {
            return Err(invalid("not an LZ4 frame"));
        }
        let descriptor = *input;
        let [flags, block_code] = take_array(input)?;
        if flags & !(BLOCK_CHECKSUMS | CONTENT_SIZE | CONTENT_CHECKSUM) != REQUIRED_FLAGS {
            return Err(invalid("unsupported LZ4 frame flags"));
        }
        let declared_block_bytes = match block_code {
            BLOCK_CODE => BLOCK_BYTES,
            0x50 => 256 << 10,
            0x60 => 1 << 20,
            0x70 => 4 << 20,
            _ => return Err(invalid("invalid LZ4 block size")),
        };
        let declared_content_bytes = match flags & CONTENT_SIZE {
            0 => None,
            _ => Some(u64::from_le_bytes(take_array(input)?)),
        };
        let checksum = header_checksum(&descriptor[..descriptor.len() - input.len()]);
        if take_array(input)? != [checksum] {
            return Err(invalid("LZ4 header checksum mismatch"));
        }
        Ok(Frame {
            declared_block_bytes,
            declared_content_bytes,
            has_block_checksums: flags & BLOCK_CHECKSUMS != 0,
            content_hash: (flags & CONTENT_CHECKSUM != 0).then(XxHash32::default),
            content_bytes: 0,
            has_ended: false,
        })
    }

    /// Decodes one block. Returns its length, or `None` at the end.
    pub(crate) fn decode(
        &mut self,
        input: &mut &[u8],
        output: &mut Vec<u8>,
        block_bytes_max: usize,
    ) -> io::Result<Option<usize>> {
        if self.has_ended {
            return Ok(None);
        }
        let field = u32::from_le_bytes(take_array(input)?);
        let length = (field & !UNCOMPRESSED) as usize;
        if field == 0 {
            return self.read_trailer(input).map(|()| None);
        }
        if length > self.declared_block_bytes {
            return Err(oversized_block());
        }
        let block = take(input, length)?;
        if self.has_block_checksums {
            check_hash(input, XxHash32::oneshot(0, block))?;
        }
        let bytes_max = block_bytes_max.min(self.declared_block_bytes);
        let count = match field & UNCOMPRESSED {
            0 => decompress(block, output, bytes_max)?,
            _ if length > bytes_max => None,
            _ => {
                prefix(output, length).copy_from_slice(block);
                Some(length)
            }
        };
        let count = match count {
            // Kafka and earlier releases accept an empty last block, also in place of the end mark.
            Some(0) if input.is_empty() => {
                self.has_ended = true;
                0
            }
            Some(0) if !input.starts_with(&[0; 4]) => return Err(invalid("empty LZ4 block")),
            Some(count) => count,
            None if bytes_max == self.declared_block_bytes => return Err(oversized_block()),
            None => return Err(io::ErrorKind::ResourceBusy.into()),
        };
        self.content_bytes += count as u64;
        if let Some(hash) = &mut self.content_hash {
            hash.write(&output[..count]);
        }
        Ok(Some(count))
    }

    fn read_trailer(&mut self, input: &mut &[u8]) -> io::Result<()> {
        if let Some(hash) = &self.content_hash {
            check_hash(input, hash.finish_32())?;
        }
        if (self.declared_content_bytes).is_some_and(|bytes| bytes != self.content_bytes) {
            return Err(invalid("LZ4 content size mismatch"));
        }
        if !input.is_empty() {
            return Err(invalid("bytes after the LZ4 frame"));
        }
        self.has_ended = true;
        Ok(())
    }
}

/// A block does not store its uncompressed size, so the buffer grows until the block fits.
/// `None` if it needs more than `bytes_max`.
fn decompress(block: &[u8], output: &mut Vec<u8>, bytes_max: usize) -> io::Result<Option<usize>> {
    let mut capacity = output.len().max(2 * block.len());
    loop {
        capacity = capacity.min(bytes_max);
        match block::decompress_into(block, prefix(output, capacity)) {
            Ok(count) => return Ok(Some(count)),
            Err(DecompressError::OutputTooSmall { .. }) if capacity == bytes_max => {
                return Ok(None);
            }
            Err(DecompressError::OutputTooSmall { .. }) => capacity *= 2,
            Err(error) => return Err(invalid(error)),
        }
    }
}

pub(crate) fn write_header(output: &mut Vec<u8>) {
    let descriptor = [REQUIRED_FLAGS, BLOCK_CODE];
    output.extend(MAGIC);
    output.extend(descriptor);
    output.push(header_checksum(&descriptor));
}

pub(crate) fn encode(block: &[u8], output: &mut Vec<u8>, is_last: bool) -> io::Result<()> {
    assert!(block.len() <= BLOCK_BYTES);
    if !block.is_empty() {
        let length_at = output.len();
        let start = length_at + size_of::<u32>();
        output.resize(start + block::get_maximum_output_size(block.len()), 0);
        let count = block::compress_into(block, &mut output[start..]).map_err(io::Error::other)?;
        output.truncate(start + count.min(block.len()));
        let mut field = count as u32;
        if count >= block.len() {
            output[start..].copy_from_slice(block);
            field = block.len() as u32 | UNCOMPRESSED;
        }
        output[length_at..start].copy_from_slice(&field.to_le_bytes());
    }
    if is_last {
        output.extend(0_u32.to_le_bytes());
    }
    Ok(())
}

fn header_checksum(descriptor: &[u8]) -> u8 {
    (XxHash32::oneshot(0, descriptor) >> 8) as u8
}

fn check_hash(input: &mut &[u8], computed: u32) -> io::Result<()> {
    match u32::from_le_bytes(take_array(input)?) == computed {
        true => Ok(()),
        false => Err(invalid("LZ4 checksum mismatch")),
    }
}

fn oversized_block() -> io::Error {
    invalid("an LZ4 block exceeds the frame's block size")
}
