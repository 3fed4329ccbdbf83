//! Compresses whole batches, for the load generator and the command.

use std::borrow::Cow;

use anyhow::Result;
use wire::Compression;

/// `--compression`
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

impl From<Codec> for Compression {
    fn from(codec: Codec) -> Self {
        match codec {
            Codec::None => Compression::None,
            Codec::Gzip => Compression::Gzip,
            Codec::Snappy => Compression::Snappy,
            Codec::Lz4 => Compression::Lz4,
            Codec::Zstd => Compression::Zstd,
        }
    }
}

/// The payload of a batch of these records.
pub fn compress(compression: Compression, records: &[u8]) -> Result<Cow<'_, [u8]>> {
    Ok(match compression {
        Compression::None => Cow::Borrowed(records),
        codec => Cow::Owned(compression::compress(codec, records)?),
    })
}

#[cfg(test)]
mod tests {
    use kafka_client::records::decompress;
    use wire::{Batch, BatchBuilder, RecordIter, Records};

    use super::*;
    use crate::filler::Filler;

    const CODECS: [Codec; 5] = [
        Codec::None,
        Codec::Gzip,
        Codec::Snappy,
        Codec::Lz4,
        Codec::Zstd,
    ];

    fn builder(records: usize) -> BatchBuilder {
        let mut filler = Filler::new(1000);
        let mut builder = BatchBuilder::new(0);
        for _ in 0..records {
            builder.record(0, None, Some(filler.next(1000)), &[]);
        }
        builder
    }

    #[test]
    fn a_batch_of_every_codec_is_valid_and_gives_its_records_back() {
        for codec in CODECS {
            // Several blocks of every codec.
            let builder = builder(300);
            let compression = codec.into();
            let payload = compress(compression, builder.records()).unwrap();
            let bytes = builder.build_compressed(compression, &payload);
            let batch = Batch::first(&Records::from_slice(&bytes)).unwrap();
            assert_eq!(batch.validate().err(), None, "{codec:?}");
            assert_eq!(batch.header.attributes.compression(), Ok(compression));
            let found = decompress(&batch).unwrap();
            assert!(*found == *builder.records(), "{codec:?}");
            assert_eq!(RecordIter::new(&found).count(), 300);
            assert!(codec == Codec::None || payload.len() < builder.records().len());
        }
    }

    #[test]
    fn frames_are_those_that_other_clients_read() {
        let builder = builder(100);
        let payload = |codec: Codec| compress(codec.into(), builder.records()).unwrap();
        assert_eq!(payload(Codec::Gzip)[..2], [0x1f, 0x8b]);
        assert_eq!(payload(Codec::Lz4)[..4], 0x184d_2204_u32.to_le_bytes());
        // Version 1, and blocks that do not refer to each other, which is all that Kafka's Java client reads.
        assert_eq!(payload(Codec::Lz4)[4] & 0b1110_0000, 0b0110_0000);
        assert_eq!(payload(Codec::Zstd)[..4], 0xfd2f_b528_u32.to_le_bytes());
        let snappy = payload(Codec::Snappy);
        assert_eq!(&snappy[1..7], b"SNAPPY");
        let length = u32::from_be_bytes(*snappy[16..].first_chunk().unwrap()) as usize;
        let block = &snappy[20..20 + length];
        assert_eq!(snap::raw::decompress_len(block), Ok(32 << 10));
    }

    #[test]
    fn damaged_payloads_are_errors() {
        for codec in &CODECS[1..] {
            let bytes = builder(1).build_compressed((*codec).into(), b"\x82SNAPPY and no more");
            let batch = Batch::first(&Records::from_slice(&bytes)).unwrap();
            assert!(decompress(&batch).is_err(), "{codec:?}");
        }
    }
}
