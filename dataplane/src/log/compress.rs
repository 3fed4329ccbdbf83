//! Compresses the records of a batch, for `compression.type` and for the cleaner.

use std::io::{self, Write};

use wire::Compression;

/// The uncompressed bytes of a Snappy block, as Kafka's clients frame them.
const SNAPPY_BLOCK_BYTES: usize = 32 * 1024;
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01";

/// Compresses what it is given, piece by piece.
pub(crate) enum Compressor {
    None(Vec<u8>),
    Gzip(flate2::write::GzEncoder<Vec<u8>>),
    Snappy { framed: Vec<u8>, block: Vec<u8> },
    Lz4(lz4_flex::frame::FrameEncoder<Vec<u8>>),
    Zstd(zstd::stream::write::Encoder<'static, Vec<u8>>),
}

impl Compressor {
    pub(crate) fn new(codec: Compression) -> io::Result<Self> {
        let out = Vec::new();
        Ok(match codec {
            Compression::None => Compressor::None(out),
            Compression::Gzip => Compressor::Gzip(flate2::write::GzEncoder::new(
                out,
                flate2::Compression::default(),
            )),
            Compression::Snappy => Compressor::Snappy {
                framed: SNAPPY_MAGIC.to_vec(),
                block: out,
            },
            Compression::Lz4 => Compressor::Lz4(lz4_flex::frame::FrameEncoder::new(out)),
            Compression::Zstd => Compressor::Zstd(zstd::stream::write::Encoder::new(
                out,
                zstd::DEFAULT_COMPRESSION_LEVEL,
            )?),
        })
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Compressor::None(out) => out.write_all(bytes),
            Compressor::Gzip(encoder) => encoder.write_all(bytes),
            Compressor::Lz4(encoder) => encoder.write_all(bytes),
            Compressor::Zstd(encoder) => encoder.write_all(bytes),
            Compressor::Snappy { framed, block } => {
                block.extend_from_slice(bytes);
                let whole = block.len() / SNAPPY_BLOCK_BYTES * SNAPPY_BLOCK_BYTES;
                for full in block[..whole].chunks(SNAPPY_BLOCK_BYTES) {
                    add_snappy_block(framed, full)?;
                }
                block.drain(..whole);
                Ok(())
            }
        }
    }

    /// What has come out so far.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Compressor::None(out) => out.len(),
            Compressor::Gzip(encoder) => encoder.get_ref().len(),
            Compressor::Snappy { framed, .. } => framed.len(),
            Compressor::Lz4(encoder) => encoder.get_ref().len(),
            Compressor::Zstd(encoder) => encoder.get_ref().len(),
        }
    }

    pub(crate) fn finish(self) -> io::Result<Vec<u8>> {
        match self {
            Compressor::None(out) => Ok(out),
            Compressor::Gzip(encoder) => encoder.finish(),
            Compressor::Lz4(encoder) => encoder.finish().map_err(io::Error::other),
            Compressor::Zstd(encoder) => encoder.finish(),
            Compressor::Snappy { mut framed, block } => {
                if !block.is_empty() {
                    add_snappy_block(&mut framed, &block)?;
                }
                Ok(framed)
            }
        }
    }
}

fn add_snappy_block(framed: &mut Vec<u8>, block: &[u8]) -> io::Result<()> {
    let compressed = snap::raw::Encoder::new().compress_vec(block);
    let compressed = compressed.map_err(io::Error::other)?;
    let bytes = u32::try_from(compressed.len()).map_err(io::Error::other)?;
    framed.extend_from_slice(&bytes.to_be_bytes());
    framed.extend_from_slice(&compressed);
    Ok(())
}
