//! Batches without records. They keep a compacted log's offsets contiguous, so recovery and replication need not know about gaps.

use std::ops::Range;

use wire::{
    BATCH_HEADER_BYTES, BatchAttributes, BatchHeader, CRC_START, Compression, NO_TIMESTAMP,
};

/// The bytes of a batch that its length does not count.
const LENGTH_START: usize = 12;

/// A batch that stands for removed offsets of one leader epoch. The range has between 1 and 2^31 offsets.
pub(crate) fn filler(offsets: Range<i64>, leader_epoch: i32) -> BatchHeader {
    filler_with_sequence(offsets, leader_epoch, -1)
}

/// A mirror keeps its source's epoch in the base sequence, so a filler takes that of the last batch that it replaces.
pub fn filler_with_sequence(
    offsets: Range<i64>,
    leader_epoch: i32,
    base_sequence: i32,
) -> BatchHeader {
    let last_offset_delta = i32::try_from(offsets.end - 1 - offsets.start);
    emptied(BatchHeader {
        base_offset: offsets.start,
        partition_leader_epoch: leader_epoch,
        last_offset_delta: last_offset_delta.expect("a segment should span at most 2^31 offsets"),
        producer_id: -1,
        producer_epoch: -1,
        base_sequence,
        ..BatchHeader::parse(&[0; BATCH_HEADER_BYTES])
    })
}

pub(crate) fn is_filler(header: &BatchHeader) -> bool {
    header.records_count == 0 && header.producer_id < 0
}

/// The same offsets and producer sequences, without the records.
pub(crate) fn emptied(header: BatchHeader) -> BatchHeader {
    let header = BatchHeader {
        magic: 2,
        attributes: BatchAttributes::default(),
        base_timestamp: NO_TIMESTAMP,
        max_timestamp: NO_TIMESTAMP,
        records_count: 0,
        ..header
    };
    with_payload(header, Compression::None, &[])
}

/// The header with the codec, length and CRC of `payload`.
pub fn with_payload(mut header: BatchHeader, codec: Compression, payload: &[u8]) -> BatchHeader {
    const CODEC: i16 = 0x07;
    header.attributes = BatchAttributes(header.attributes.0 & !CODEC | codec as i16);
    let bytes = BATCH_HEADER_BYTES - LENGTH_START + payload.len();
    header.batch_length = i32::try_from(bytes).unwrap_or(i32::MAX);
    let covered = &header.to_bytes()[CRC_START..];
    header.crc = crc32c::crc32c_append(crc32c::crc32c(covered), payload);
    header
}

/// The part of a filler from `offset` on, if it starts before that offset and contains it.
pub fn trim_filler(header: &BatchHeader, offset: i64) -> Option<[u8; BATCH_HEADER_BYTES]> {
    let contains = header.base_offset < offset && offset <= header.last_offset();
    let end = header.last_offset().checked_add(1)?;
    (is_filler(header) && contains).then(|| {
        filler_with_sequence(
            offset..end,
            header.partition_leader_epoch,
            header.base_sequence,
        )
        .to_bytes()
    })
}
