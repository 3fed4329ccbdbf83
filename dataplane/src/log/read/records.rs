//! Finds one record inside a batch by its timestamp: the only place where the log looks into records.
//!
//! Compressed records are decompressed step by step, while other tasks have their turns. A batch that is not what its codec says,
//! which only an older version can have stored, is answered for by its header.

use wire::{BatchHeader, RecordWalk, TimestampType};

use crate::limits::INSPECTED_BYTES_AT_ONCE;
use crate::log::decompress::Decompressor;
use crate::log::types::Offset;
use crate::task::pace;

/// The first record of a batch, from an offset on, with a timestamp of at least `timestamp`; `records` is what follows the header.
pub(crate) async fn first_at_or_after(
    header: &BatchHeader,
    records: &[u8],
    timestamp: i64,
    from: Offset,
) -> Option<(Offset, i64)> {
    if header.max_timestamp < timestamp || header.last_offset() < from.0 {
        return None;
    }
    let base = Offset(header.base_offset);
    let whole_batch = (base.max(from), header.max_timestamp);
    if header.attributes.timestamp_type() == TimestampType::LogAppendTime {
        return Some(whole_batch);
    }
    let skipped = i32::try_from(from.0.saturating_sub(base.0).max(0)).unwrap_or(i32::MAX);
    match find(header, records, timestamp, skipped).await {
        Some(found) => found.map(|(delta, found)| {
            let offset = header.base_offset.saturating_add(i64::from(delta));
            (Offset(offset), found)
        }),
        None => Some(whole_batch),
    }
}

/// The offset delta and the time of the record, if there is one; nothing at all where the records make no sense before it.
async fn find(
    header: &BatchHeader,
    records: &[u8],
    timestamp: i64,
    from: i32,
) -> Option<Option<(i32, i64)>> {
    let codec = header.attributes.compression().ok()?;
    let mut decompressor = Decompressor::default();
    let mut decompression = decompressor.begin(codec, records).ok()?;
    let mut walk = RecordWalk::seeking(header, timestamp, from);
    let mut turn_ends = INSPECTED_BYTES_AT_ONCE;
    while let Some(bytes) = decompression.step().ok()? {
        let fed = walk.feed(bytes);
        if walk.found().is_some() {
            return Some(walk.found());
        }
        fed.ok()?;
        if decompression.work() >= turn_ends {
            turn_ends = decompression.work() + INSPECTED_BYTES_AT_ONCE;
            pace::give_way().await;
        }
    }
    walk.finish().ok().map(|_| None)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use wire::{Batch, BatchBuilder, Compression, Records};

    use super::*;
    use crate::log::decompress::tests::{CODECS, compress};

    fn builder() -> BatchBuilder {
        let mut builder = BatchBuilder::new(1000);
        for timestamp in [1000, 1005, 1003, 1010] {
            builder.record(timestamp, Some(b"key"), Some(&[7; 500]), &[]);
        }
        builder
    }

    fn find(bytes: &[u8], timestamp: i64) -> Option<(i64, i64)> {
        find_from(bytes, timestamp, 0)
    }

    fn find_from(bytes: &[u8], timestamp: i64, from: i64) -> Option<(i64, i64)> {
        let batch = Batch::first(&Records::from_slice(bytes)).unwrap();
        let records = batch.records.contiguous().unwrap();
        let mut found = pin!(first_at_or_after(
            &batch.header,
            records,
            timestamp,
            Offset(from)
        ));
        loop {
            if let Poll::Ready(found) = found.as_mut().poll(&mut Context::from_waker(Waker::noop()))
            {
                return found.map(|(offset, at)| (offset.0, at));
            }
        }
    }

    fn check(bytes: &[u8]) {
        assert_eq!(find(bytes, 0), Some((0, 1000)));
        assert_eq!(find(bytes, 1001), Some((1, 1005)));
        assert_eq!(find(bytes, 1006), Some((3, 1010)));
        assert_eq!(find(bytes, 1011), None);
        assert_eq!(find_from(bytes, 0, 2), Some((2, 1003)));
        assert_eq!(find_from(bytes, 1004, 2), Some((3, 1010)));
        assert_eq!(find_from(bytes, 0, 4), None);
    }

    #[test]
    fn what_was_deleted_of_a_batch_is_not_found_for_its_time() {
        let mut builder = BatchBuilder::new(1000);
        for timestamp in [1010, 1005] {
            builder.record(timestamp, None, None, &[]);
        }
        let bytes = builder.build();
        assert_eq!(find_from(&bytes, 1006, 0), Some((0, 1010)));
        assert_eq!(find_from(&bytes, 1006, 1), None);
    }

    #[test]
    fn the_first_record_late_enough_is_found_under_every_codec() {
        let builder = builder();
        for codec in CODECS {
            check(&builder.build_compressed(codec, &compress(codec, builder.records())));
        }
    }

    #[test]
    fn a_record_behind_more_than_one_turn_is_found() {
        let mut builder = BatchBuilder::new(1000);
        for number in 0..1000 {
            builder.record(1000 + number, None, Some(&[7; 2000]), &[]);
        }
        for codec in CODECS {
            let bytes = builder.build_compressed(codec, &compress(codec, builder.records()));
            assert_eq!(find(&bytes, 1990), Some((990, 1990)), "{codec:?}");
        }
    }

    #[test]
    fn records_that_make_no_sense_are_answered_for_by_their_batch() {
        let builder = builder();
        for codec in CODECS {
            let bytes = builder.build_compressed(codec, &[0xee; 64]);
            assert_eq!(find(&bytes, 1001), Some((0, 1010)));
        }
        let bytes = builder.build_compressed(Compression::None, &builder.records()[..600]);
        assert_eq!(find(&bytes, 1010), Some((0, 1010)));
    }

    #[test]
    fn under_log_append_time_every_record_has_the_batches_time() {
        let mut bytes = builder().build();
        wire::stamp_log_append_time(&mut bytes, 5000);
        assert_eq!(find(&bytes, 4000), Some((0, 5000)));
        assert_eq!(find_from(&bytes, 4000, 2), Some((2, 5000)));
    }
}
