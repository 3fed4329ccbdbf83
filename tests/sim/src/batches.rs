//! Builds record batches with any codec, and decodes them again.

#![allow(clippy::unwrap_used, reason = "an invalid batch fails the test")]

use std::io::Write;

use dataplane_log::log::decompress::Decompressor;
use wire::{Batch, BatchBuilder, Compression, RecordIter, Records, TimestampType};

pub const CODECS: [Compression; 5] = [
    Compression::None,
    Compression::Gzip,
    Compression::Snappy,
    Compression::Lz4,
    Compression::Zstd,
];

/// Everything that a consumer learns about a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    pub offset: i64,
    pub leader_epoch: i32,
    pub timestamp: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

pub fn build(builder: &BatchBuilder, codec: Compression) -> Vec<u8> {
    let records = builder.records();
    let payload = match codec {
        Compression::None => return builder.build(),
        Compression::Gzip => {
            let mut encoder = flate2::write::GzEncoder::new(vec![], flate2::Compression::fast());
            encoder.write_all(records).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Snappy => snap::raw::Encoder::new().compress_vec(records).unwrap(),
        Compression::Lz4 => {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(vec![]);
            encoder.write_all(records).unwrap();
            encoder.finish().unwrap()
        }
        Compression::Zstd => zstd::bulk::compress(records, 1).unwrap(),
    };
    builder.build_compressed(codec, &payload)
}

/// The records of one batch. Panics if they contradict its header.
pub fn decode(batch: &Batch<'_>) -> Vec<Record> {
    batch.check_crc().unwrap();
    let header = &batch.header;
    let payload = decompress(batch);
    let records = RecordIter::new(&payload).map(|record| {
        let record = record.unwrap();
        let headers = record.headers;
        let text = |key| {
            str::from_utf8(key)
                .expect("the tests write text")
                .to_owned()
        };
        let headers = headers.map(|it| (text(it.key), it.value.map(<[u8]>::to_vec)));
        Record {
            offset: header.base_offset + i64::from(record.offset_delta),
            leader_epoch: header.partition_leader_epoch,
            timestamp: match header.attributes.timestamp_type() == TimestampType::LogAppendTime {
                true => header.max_timestamp,
                false => header.base_timestamp + record.timestamp_delta,
            },
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.collect(),
        }
    });
    let records: Vec<Record> = records.collect();
    assert_eq!(records.len(), header.records_count as usize, "{header:?}");
    let offsets = header.base_offset..=header.last_offset();
    let are_inside = records.iter().all(|it| offsets.contains(&it.offset));
    assert!(are_inside, "a record lies outside of {header:?}");
    records
}

/// The records of whole batches that lie back to back.
pub fn decode_all(bytes: &[u8]) -> Vec<Record> {
    let batches = Records::from_slice(bytes).batches();
    batches.flat_map(|batch| decode(&batch.unwrap())).collect()
}

fn decompress(batch: &Batch<'_>) -> Vec<u8> {
    let codec = batch.header.attributes.compression().unwrap();
    let payload = batch.records.to_vec();
    if codec == Compression::None {
        return payload;
    }
    let (mut decompressor, mut bytes) = (Decompressor::default(), Vec::new());
    let mut stream = decompressor.begin(codec, &payload).unwrap();
    while let Some(step) = stream.step().unwrap() {
        bytes.extend_from_slice(step);
    }
    bytes
}
