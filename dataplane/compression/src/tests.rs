//! Compares the framing with that of the libraries, and reuses contexts after failures.

use std::io::{ErrorKind, Read, Write};

use lz4_flex::frame::{BlockSize, FrameDecoder, FrameEncoder, FrameInfo};
use wire::Compression::{self, Gzip, Lz4, Snappy, Zstd};

use super::*;

const CODECS: [Compression; 5] = [Compression::None, Gzip, Snappy, Lz4, Zstd];

/// Random bytes below `symbols`: 1 compresses best, and 256 not at all.
fn sample(length: usize, symbols: u64) -> Vec<u8> {
    let mut state = length as u64;
    let next = |_| {
        state = state.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        ((state >> 33) % symbols) as u8
    };
    (0..length).map(next).collect()
}

fn decode(codec: Compression, payload: &[u8]) -> io::Result<Vec<u8>> {
    Decoder::new(codec, payload, usize::MAX)?.into_vec(usize::MAX)
}

fn read_all(mut reader: impl Read) -> io::Result<Vec<u8>> {
    let mut all = Vec::new();
    reader.read_to_end(&mut all).map(|_| all)
}

fn lz4_frame(info: FrameInfo, content: &[u8]) -> Vec<u8> {
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(content).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn the_libraries_and_the_decoder_read_what_the_encoder_writes() {
    for length in [0, 1, 1000, 32_768, 65_535, 65_536, 65_537, 131_072, 300_000] {
        for content in [1, 4, 256].map(|symbols| sample(length, symbols)) {
            for codec in CODECS {
                let mut encoder = Encoder::new(codec).unwrap();
                for piece in content.chunks(7001) {
                    encoder.write(piece).unwrap();
                }
                for payload in [encoder.finish(), compress(codec, &content)] {
                    let payload = &payload.unwrap()[..];
                    assert!(decode(codec, payload).unwrap() == content, "{codec:?}");
                    let by_library = match codec {
                        Gzip => read_all(flate2::read::GzDecoder::new(payload)),
                        Lz4 => read_all(FrameDecoder::new(payload)),
                        Zstd => zstd::decode_all(payload),
                        Compression::None | Snappy => continue,
                    };
                    assert!(by_library.unwrap() == content, "{codec:?}, {length}");
                }
            }
        }
    }
}

#[test]
fn an_abandoned_or_failed_stream_does_not_affect_the_next() {
    let content = sample(200_000, 16);
    for codec in CODECS {
        let payload = compress(codec, &content).unwrap();
        Encoder::new(codec).unwrap().write(&content[9..]).unwrap();
        assert!(compress(codec, &content).unwrap() == payload, "{codec:?}");
        let mut abandoned = Decoder::new(codec, &payload, usize::MAX).unwrap();
        abandoned.step().unwrap();
        drop(abandoned);
        assert!(decode(codec, &payload).unwrap() == content, "{codec:?}");
        let truncated = decode(codec, &payload[..payload.len() - 1]);
        assert_eq!(truncated.is_ok(), codec == Compression::None);
        assert!(decode(codec, &payload).unwrap() == content, "{codec:?}");
    }
}

#[test]
fn gzip_members_may_end_anywhere_in_a_step() {
    for length in STEP_BYTES - 70..STEP_BYTES {
        let content = sample(length, 256);
        let payload = compress(Gzip, &content).unwrap().repeat(2);
        assert!(decode(Gzip, &payload).unwrap() == content.repeat(2));
    }
}

#[test]
fn an_lz4_buffer_follows_the_content_and_not_the_declared_block_size() {
    for content in [1, 4, 256].map(|symbols| sample(1000, symbols)) {
        let payload = lz4_frame(FrameInfo::new().block_size(BlockSize::Max4MB), &content);
        let input = &mut &payload[..];
        let mut frame = lz4::Frame::read_header(input).unwrap();
        let mut output = Vec::new();
        let count = frame.decode(input, &mut output, usize::MAX).unwrap();
        assert_eq!(output[..count.unwrap()], content);
        assert!(output.capacity() <= 2000, "{}", output.capacity());

        let within = |bytes_max| Decoder::new(Lz4, &payload, bytes_max)?.into_vec(usize::MAX);
        assert_eq!(within(1000).unwrap(), content);
        assert_eq!(within(999).unwrap_err().kind(), ErrorKind::ResourceBusy);
    }
}

#[test]
fn a_damaged_lz4_frame_is_accepted_only_if_the_library_reads_the_same() {
    let content = sample(300, 3);
    for options in 0..8 {
        let info = FrameInfo::new()
            .block_checksums(options & 1 != 0)
            .content_checksum(options & 2 != 0)
            .content_size((options & 4 != 0).then_some(content.len() as u64));
        let payload = lz4_frame(info, &content);
        assert_eq!(decode(Lz4, &payload).unwrap(), content);
        for bit in 0..payload.len() * 8 {
            let mut damaged = payload.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            if let Ok(decoded) = decode(Lz4, &damaged) {
                let by_library = read_all(FrameDecoder::new(&damaged[..]));
                assert_eq!(by_library.ok(), Some(decoded), "{options}, bit {bit}");
            }
        }
    }
}

#[test]
fn only_the_last_lz4_block_may_be_empty() {
    let payload = compress(Lz4, b"content").unwrap();
    let (blocks, end_mark) = payload.split_at(payload.len() - 4);
    for empty in [&[0, 0, 0, 0x80][..], &[1, 0, 0, 0, 0]] {
        for end in [end_mark, &[]] {
            assert_eq!(
                decode(Lz4, &[blocks, empty, end].concat()).unwrap(),
                b"content"
            );
            assert!(decode(Lz4, &[blocks, empty, empty, end].concat()).is_err());
        }
    }
}
