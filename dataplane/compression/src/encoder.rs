//! Compresses the records of one batch, at Kafka's default levels.

use std::io;

use wire::Compression;

use crate::pool::{Pool, Pooled};
use crate::{gzip, lz4, snappy, take, zstandard};

thread_local! {
    static POOL: Pool<Contexts> = Pool::default();
}

#[derive(Default)]
struct Contexts {
    gzip: Option<gzip::Encoder>,
    snappy: Option<snap::raw::Encoder>,
    zstd: Option<zstandard::Encoder>,
    /// Input that is not compressed yet.
    block: Vec<u8>,
}

/// Takes its input in pieces of any size.
pub struct Encoder {
    codec: Compression,
    contexts: Pooled<Contexts>,
    output: Vec<u8>,
}

/// The payload of a batch of these records.
pub fn compress(codec: Compression, records: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = Encoder::with_size(codec, Some(records.len() as u64))?;
    encoder.write(records)?;
    encoder.finish()
}

impl Encoder {
    pub fn new(codec: Compression) -> io::Result<Self> {
        Self::with_size(codec, None)
    }

    fn with_size(codec: Compression, input_bytes: Option<u64>) -> io::Result<Self> {
        let mut contexts = Pooled::take(&POOL);
        let mut output = Vec::new();
        contexts.block.clear();
        match codec {
            Compression::None => {}
            Compression::Gzip => contexts.gzip.get_or_insert_default().reset(),
            Compression::Snappy => output.extend_from_slice(snappy::HEADER),
            Compression::Lz4 => lz4::write_header(&mut output),
            Compression::Zstd => contexts.zstd.get_or_insert_default().reset(input_bytes)?,
        }
        Ok(Encoder {
            codec,
            contexts,
            output,
        })
    }

    pub fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let block_bytes = match self.codec {
            Compression::None => return io::Write::write_all(&mut self.output, bytes),
            Compression::Lz4 => lz4::BLOCK_BYTES,
            Compression::Gzip | Compression::Snappy | Compression::Zstd => snappy::BLOCK_BYTES,
        };
        self.contexts.count_use(bytes.len());
        while !bytes.is_empty() {
            if self.contexts.block.len() == block_bytes {
                self.encode_block(false)?;
            }
            let block = &mut self.contexts.block;
            let count = bytes.len().min(block_bytes - block.len());
            block.extend_from_slice(take(&mut bytes, count)?);
        }
        Ok(())
    }

    /// The length of the output so far.
    pub fn bytes(&self) -> usize {
        self.output.len()
    }

    pub fn finish(mut self) -> io::Result<Vec<u8>> {
        self.encode_block(true)?;
        Ok(self.output)
    }

    fn encode_block(&mut self, is_last: bool) -> io::Result<()> {
        let contexts = &mut *self.contexts;
        let block = &contexts.block;
        let output = &mut self.output;
        match self.codec {
            Compression::None => {}
            Compression::Lz4 => lz4::encode(block, output, is_last)?,
            Compression::Snappy => {
                let encoder = contexts.snappy.get_or_insert_with(snap::raw::Encoder::new);
                snappy::encode(encoder, block, output)?;
            }
            Compression::Gzip => {
                let encoder = contexts.gzip.get_or_insert_default();
                encoder.encode(block, output, is_last)?;
            }
            Compression::Zstd => {
                let encoder = contexts.zstd.get_or_insert_default();
                encoder.encode(block, output, is_last)?;
            }
        }
        contexts.block.clear();
        Ok(())
    }
}
