//! Decompresses one batch in bounded steps, so that the caller can yield or stop between them.

use std::io;
use std::ops::Range;

use wire::Compression;

use crate::pool::{Pool, Pooled};
use crate::{gzip, lz4, prefix, snappy, take, zstandard};

/// The most that one step returns.
pub const STEP_BYTES: usize = 64 * 1024;

thread_local! {
    static POOL: Pool<Contexts> = Pool::default();
}

#[derive(Default)]
struct Contexts {
    gzip: Option<gzip::Decoder>,
    zstd: Option<zstandard::Decoder>,
    output: Vec<u8>,
}

enum Format {
    Plain,
    Gzip,
    Snappy(snappy::Framing),
    Lz4(lz4::Frame),
    Zstd,
}

/// A truncated stream is an error, and so are bytes after its end.
pub struct Decoder<'a> {
    input: &'a [u8],
    format: Format,
    block_bytes_max: usize,
    contexts: Pooled<Contexts>,
    /// The part of the output buffer that no step has returned yet.
    unread: Range<usize>,
}

impl<'a> Decoder<'a> {
    /// `input` is what follows a batch's header. Snappy and LZ4 decompress a whole block at once.
    /// One that exceeds `block_bytes_max` fails with [`io::ErrorKind::ResourceBusy`].
    pub fn new(
        codec: Compression,
        mut input: &'a [u8],
        block_bytes_max: usize,
    ) -> io::Result<Self> {
        let mut contexts = Pooled::take(&POOL);
        let format = match codec {
            Compression::None => Format::Plain,
            Compression::Snappy => Format::Snappy(snappy::Framing::of(input)),
            Compression::Lz4 => Format::Lz4(lz4::Frame::read_header(&mut input)?),
            Compression::Gzip => {
                contexts.gzip.get_or_insert_default().reset();
                Format::Gzip
            }
            Compression::Zstd => {
                contexts.zstd.get_or_insert_default().reset()?;
                Format::Zstd
            }
        };
        Ok(Decoder {
            input,
            format,
            block_bytes_max,
            contexts,
            unread: 0..0,
        })
    }

    /// The next uncompressed bytes, which may be none yet. `None` at the end.
    pub fn step(&mut self) -> io::Result<Option<&[u8]>> {
        self.step_counting(&mut 0)
    }

    /// As [`Decoder::step`]. It also adds the compressed bytes that it has read to `read_bytes`.
    pub fn step_counting(&mut self, read_bytes: &mut usize) -> io::Result<Option<&[u8]>> {
        if self.unread.is_empty() {
            let input_bytes = self.input.len();
            let decoded = self.decode();
            *read_bytes += input_bytes - self.input.len();
            let used_bytes = match decoded {
                Ok(count) => count.unwrap_or(0),
                Err(_) => self.contexts.output.len(),
            };
            self.contexts.count_use(used_bytes);
            let Some(count) = decoded? else {
                return Ok(None);
            };
            self.unread = 0..count;
        }
        let start = self.unread.start;
        self.unread.start = self.unread.end.min(start + STEP_BYTES);
        Ok(Some(&self.contexts.output[start..self.unread.start]))
    }

    /// All remaining bytes. More than `bytes_max` fail with [`io::ErrorKind::FileTooLarge`].
    pub fn into_vec(mut self, bytes_max: usize) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        while let Some(bytes) = self.step()? {
            if bytes.len() > bytes_max - all.len() {
                return Err(io::ErrorKind::FileTooLarge.into());
            }
            all.extend_from_slice(bytes);
        }
        Ok(all)
    }

    /// Returns how many bytes it has written to the output buffer, or `None` at the end.
    fn decode(&mut self) -> io::Result<Option<usize>> {
        let Contexts { gzip, zstd, output } = &mut *self.contexts;
        let input = &mut self.input;
        match &mut self.format {
            Format::Plain => {
                let bytes = take(input, input.len().min(STEP_BYTES))?;
                prefix(output, bytes.len()).copy_from_slice(bytes);
                Ok(Some(bytes.len()).filter(|count| *count > 0))
            }
            Format::Snappy(framing) => framing.decode(input, output, self.block_bytes_max),
            Format::Lz4(frame) => frame.decode(input, output, self.block_bytes_max),
            Format::Gzip => gzip
                .get_or_insert_default()
                .decode(input, prefix(output, STEP_BYTES)),
            Format::Zstd => zstd
                .get_or_insert_default()
                .decode(input, prefix(output, STEP_BYTES)),
        }
    }
}
