//! The floor's checks of a batch. Unlike `wire::Batch::validate`, they take one contiguous slice and read only the length of each record.

use wire::{BATCH_HEADER_BYTES, BatchHeader, Compression, ErrorCode};

/// The CRC covers the batch from this byte on.
const CRC_START: usize = 21;

/// `bytes` must be exactly one batch. Compressed records are covered only by the CRC.
#[inline]
pub(super) fn validate(bytes: &[u8]) -> Result<BatchHeader, ErrorCode> {
    let Some((header, records)) = bytes.split_first_chunk::<BATCH_HEADER_BYTES>() else {
        return Err(ErrorCode::InvalidRecord);
    };
    let header = BatchHeader::parse(header);
    if header.magic != 2 || header.batch_bytes() != Ok(bytes.len()) || header.records_count <= 0 {
        return Err(ErrorCode::InvalidRecord);
    }
    if crc32c::crc32c(&bytes[CRC_START..]) != header.crc {
        return Err(ErrorCode::CorruptMessage);
    }
    let is_plain = header.attributes.compression() == Ok(Compression::None);
    if is_plain && count_records(records) != Some(header.records_count) {
        return Err(ErrorCode::InvalidRecord);
    }
    Ok(header)
}

/// Each record starts with its length as a zigzag varint. Returns `None` if a length is invalid.
#[inline]
fn count_records(mut records: &[u8]) -> Option<i32> {
    let mut count = 0;
    while !records.is_empty() {
        let last = records.iter().take(5).position(|byte| *byte < 0x80)?;
        let (varint, rest) = records.split_at(last + 1);
        let digits = varint.iter().rev().map(|byte| usize::from(byte & 0x7f));
        let zigzag = digits.fold(0, |value, digit| value << 7 | digit);
        records = rest.get(zigzag / 2..).filter(|_| zigzag % 2 == 0)?;
        count += 1;
    }
    Some(count)
}
