//! Finds one record inside a batch by its timestamp.
//!
//! Compressed records are decompressed step by step, while other tasks have their turns. A batch that is not what its codec says,
//! which only an older version can have stored, is answered for by its header.

use std::io;

use wire::BatchHeader;

use crate::log::record_stream::RecordStream;
use crate::log::types::Offset;
use crate::task::pace::Pace;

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
    let whole_batch = (Offset(header.base_offset).max(from), header.max_timestamp);
    let found = find(header, records, timestamp, from).await;
    found.unwrap_or(Some(whole_batch))
}

async fn find(
    header: &BatchHeader,
    records: &[u8],
    timestamp: i64,
    from: Offset,
) -> io::Result<Option<(Offset, i64)>> {
    let mut pace = Pace::default();
    let mut records = RecordStream::new(header, records)?;
    while let Some(record) = records.next(|_| ()).await? {
        if record.offset >= from && record.timestamp >= timestamp {
            return Ok(Some((record.offset, record.timestamp)));
        }
        pace.step().await;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use wire::{Batch, BatchBuilder, Compression, Records};

    use super::*;
    use crate::test_codecs::{CODECS, compress};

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
