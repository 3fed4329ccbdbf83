//! Applies the broker's limits to the decompression of a batch, and measures its work.
//!
//! The output comes in steps, so that a caller can yield between them. A stream that a consumer
//! could not read is an error.

use std::io::{self, ErrorKind};

use compression::Decoder;
use wire::Compression;

use crate::limits::{
    DECOMPRESSED_BYTES_FREE, DECOMPRESSED_BYTES_PER_BYTE, INSPECTED_BYTES_AT_ONCE,
    SNAPPY_BLOCK_BYTES_MAX,
};
use crate::log::limits::BATCH_BYTES_MAX;

/// Starts decompressions. Their contexts and buffers come from the thread's pool.
pub struct Decompressor {
    /// The largest Snappy or LZ4 block, which is decompressed as a whole.
    block_bytes_max: usize,
}

impl Default for Decompressor {
    fn default() -> Self {
        Decompressor::for_blocks_of(SNAPPY_BLOCK_BYTES_MAX)
    }
}

/// The most that one step returns.
pub const STEP_BYTES: usize = compression::STEP_BYTES;

const _: () = assert!(
    INSPECTED_BYTES_AT_ONCE >= STEP_BYTES as u64,
    "a turn has at least one step"
);

/// What a call counts for at least.
const STEP_WORK_MIN: usize = 1024;

/// The records of one batch on their way out.
pub struct Decompression<'a> {
    decoder: Decoder<'a>,
    /// The error for a block above the decoder's limit.
    large_block: ErrorKind,
    left: u64,
    work: u64,
}

impl Decompressor {
    /// One that leaves blocks of more than so many bytes to another: they are an error of the kind `ResourceBusy`.
    pub fn for_blocks_of(bytes_max: usize) -> Self {
        Decompressor {
            block_bytes_max: bytes_max.min(SNAPPY_BLOCK_BYTES_MAX),
        }
    }

    /// Begins with `records`, what follows a batch's header.
    pub fn begin<'a>(
        &'a mut self,
        codec: Compression,
        records: &'a [u8],
    ) -> io::Result<Decompression<'a>> {
        Decompression::new(codec, records, self.block_bytes_max)
    }
}

impl<'a> Decompression<'a> {
    /// For a batch that was accepted. After compaction it may exceed the ratio for producers.
    pub(crate) fn of_stored(codec: Compression, records: &'a [u8]) -> io::Result<Self> {
        let mut decompression = Self::new(codec, records, SNAPPY_BLOCK_BYTES_MAX)?;
        decompression.left = decompressed_bytes_max(BATCH_BYTES_MAX);
        Ok(decompression)
    }

    fn new(codec: Compression, records: &'a [u8], block_bytes_max: usize) -> io::Result<Self> {
        Ok(Decompression {
            decoder: Decoder::new(codec, records, block_bytes_max)?,
            large_block: match block_bytes_max {
                SNAPPY_BLOCK_BYTES_MAX => ErrorKind::FileTooLarge,
                _ => ErrorKind::ResourceBusy,
            },
            work: 0,
            left: decompressed_bytes_max(records.len()),
        })
    }

    /// The next bytes, perhaps none yet; `None` at the end. More of them than a batch may hold are an error of the kind `FileTooLarge`.
    pub fn step(&mut self) -> io::Result<Option<&[u8]>> {
        let mut read_bytes = 0;
        let bytes = match self.decoder.step_counting(&mut read_bytes) {
            Ok(Some(bytes)) => bytes,
            Err(error) if error.kind() == ErrorKind::ResourceBusy => {
                return Err(self.large_block.into());
            }
            other => return other,
        };
        self.work += bytes.len().max(read_bytes).max(STEP_WORK_MIN) as u64;
        self.left = self
            .left
            .checked_sub(bytes.len() as u64)
            .ok_or(ErrorKind::FileTooLarge)?;
        Ok(Some(bytes))
    }

    /// What the steps so far have cost, in bytes.
    pub fn work(&self) -> u64 {
        self.work
    }
}

/// What so many compressed bytes may come to.
fn decompressed_bytes_max(compressed: usize) -> u64 {
    DECOMPRESSED_BYTES_FREE + compressed as u64 * DECOMPRESSED_BYTES_PER_BYTE
}

#[cfg(test)]
mod tests {
    use crate::log::decompress::*;
    use crate::test_codecs::{CODECS, compress};
    use std::io::Write;

    /// As snappy-java frames it.
    fn framed(records: &[u8]) -> Vec<u8> {
        let mut framed = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
        for chunk in records.chunks(300) {
            let block = compress(Compression::Snappy, chunk);
            framed.extend((block.len() as u32).to_be_bytes());
            framed.extend(block);
        }
        framed
    }

    fn all(codec: Compression, records: &[u8]) -> io::Result<Vec<u8>> {
        let mut decompressor = Decompressor::default();
        let mut decompression = decompressor.begin(codec, records)?;
        let mut all = Vec::new();
        loop {
            match decompression.step()? {
                None => return Ok(all),
                Some(bytes) => all.extend_from_slice(bytes),
            }
        }
    }

    /// Text that compresses somewhat, longer than a step.
    fn text() -> Vec<u8> {
        (0..40_000u32)
            .flat_map(|number| {
                format!("{} ", number.wrapping_mul(2_654_435_761) % 1000).into_bytes()
            })
            .collect()
    }

    #[test]
    fn what_every_codec_made_comes_out_in_steps() {
        let text = text();
        assert!(text.len() > 2 * STEP_BYTES);
        for codec in CODECS {
            assert!(
                all(codec, &compress(codec, &text)).unwrap() == text,
                "{codec:?}"
            );
        }
        assert!(all(Compression::Snappy, &framed(&text)).unwrap() == text);
        let twice = [framed(&text), framed(&text)].concat();
        assert_eq!(
            all(Compression::Snappy, &twice).unwrap().len(),
            2 * text.len()
        );
    }

    #[test]
    fn a_stream_that_is_cut_or_goes_on_is_an_error() {
        let text = &text()[..2000];
        let streams = CODECS[1..]
            .iter()
            .map(|codec| (*codec, compress(*codec, text)))
            .chain([(Compression::Snappy, framed(text))]);
        for (codec, stream) in streams {
            for end in 0..stream.len() {
                let cut = all(codec, &stream[..end]);
                // Where a stream ends between two of Java's blocks, only the records can say that some are missing.
                let shorter = cut.as_ref().is_ok_and(|cut| cut.len() < text.len());
                assert!(
                    cut.is_err() || codec == Compression::Snappy && shorter || end == 0,
                    "{codec:?} cut at {end}: {cut:?}"
                );
            }
            for rest in [&b"\0"[..], b"rest", &[0; 40]] {
                let longer = [&stream[..], rest].concat();
                // To a raw block its end is known, so bytes behind it are damage.
                assert!(all(codec, &longer).is_err(), "{codec:?} and {rest:?}");
            }
        }
    }

    #[test]
    fn what_is_no_stream_is_an_error() {
        for codec in &CODECS[1..] {
            assert!(all(*codec, &[0xee; 64]).is_err(), "{codec:?}");
            assert!(
                all(*codec, b"this is no stream of any kind").is_err(),
                "{codec:?}"
            );
        }
        // Raw blocks that claim 4 GiB and a little more than they can hold, and a framed one that claims more than is there.
        assert!(all(Compression::Snappy, &[0xff, 0xff, 0xff, 0xff, 0x0f, 0]).is_err());
        assert!(all(Compression::Snappy, &[0xe8, 0x07, 0, 1]).is_err());
        assert!(
            all(
                Compression::Snappy,
                b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01\xff\xff\xff\xff"
            )
            .is_err()
        );
    }

    #[test]
    fn lz4_blocks_that_depend_on_each_other_are_refused() {
        let info = lz4_flex::frame::FrameInfo::new().block_mode(lz4_flex::frame::BlockMode::Linked);
        let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(&text()).unwrap();
        assert!(all(Compression::Lz4, &encoder.finish().unwrap()).is_err());
    }

    #[test]
    fn a_bomb_is_given_up_at_the_limit() {
        let zeros = vec![0; decompressed_bytes_max(0) as usize * 5 / 4];
        for codec in [Compression::Zstd, Compression::Gzip] {
            let bomb = compress(codec, &zeros);
            assert!(decompressed_bytes_max(bomb.len()) < zeros.len() as u64);
            let error = all(codec, &bomb).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::FileTooLarge, "{codec:?}");
        }
        let block = compress(Compression::Snappy, &zeros[..SNAPPY_BLOCK_BYTES_MAX + 1]);
        let error = all(Compression::Snappy, &block).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::FileTooLarge);
    }

    #[test]
    fn a_large_block_can_be_left_to_another() {
        let block = compress(Compression::Snappy, &text()[..20_000]);
        let mut small = Decompressor::for_blocks_of(10_000);
        let refused = small
            .begin(Compression::Snappy, &block)
            .unwrap()
            .step()
            .map(drop);
        assert_eq!(refused.unwrap_err().kind(), ErrorKind::ResourceBusy);
        assert_eq!(all(Compression::Snappy, &block).unwrap().len(), 20_000);
    }

    #[test]
    fn a_stream_that_was_given_up_does_not_harm_the_next() {
        let mut decompressor = Decompressor::default();
        let text = text();
        let stream = compress(Compression::Zstd, &text);
        for _ in 0..2 {
            let mut decompression = decompressor.begin(Compression::Zstd, &stream).unwrap();
            let start = decompression.step().unwrap().unwrap();
            assert!(!start.is_empty());
            assert_eq!(start, &text[..start.len()]);
        }
    }
}
