//! Reads the records of one partition out of a fetch response.

mod aborted;

pub use self::aborted::AbortedFilter;
use anyhow::{Context, Result};
use compression::Decoder;
use std::borrow::Cow;
use std::ops::ControlFlow;
use wire::{Batch, BatchError, Compression, Record, RecordIter, Records, TimestampType, marker};

/// A damaged batch may claim any size.
const RECORD_BYTES_MAX: usize = 1 << 30;

/// A record with the offset and the timestamp that its batch gives it.
pub struct Fetched<'a> {
    pub offset: i64,
    pub timestamp: i64,
    pub record: Record<'a>,
}

/// Visits the records in order, without markers and aborted transactions.
///
/// Returns the first offset that was not read: that of the record at which `visit` broke off, or
/// the one after the last whole batch. Without a whole batch, it is 0.
pub fn read_records(
    records: Option<Records<'_>>,
    mut aborted: AbortedFilter,
    mut visit: impl FnMut(Fetched<'_>) -> Result<ControlFlow<()>>,
) -> Result<i64> {
    let mut next = 0;
    for batch in records.unwrap_or_default().batches() {
        let batch = match batch {
            // A broker may cut the last batch at the byte limit.
            Err(BatchError::TooShort { .. }) => break,
            batch => batch?,
        };
        batch.check_crc()?;
        let header = &batch.header;
        let payload = decompress(&batch)?;
        let is_abort_marker =
            header.attributes.is_control() && marker::decode(&payload).is_some_and(|it| !it.commit);
        if !aborted.skips(header, is_abort_marker) {
            for record in RecordIter::new(&payload) {
                let record = record?;
                let offset = header
                    .base_offset
                    .saturating_add(record.offset_delta.into());
                let timestamp = match header.attributes.timestamp_type() {
                    TimestampType::LogAppendTime => header.max_timestamp,
                    TimestampType::CreateTime => {
                        header.base_timestamp.saturating_add(record.timestamp_delta)
                    }
                };
                if visit(Fetched {
                    offset,
                    timestamp,
                    record,
                })?
                .is_break()
                {
                    return Ok(offset);
                }
            }
        }
        next = next.max(header.last_offset().saturating_add(1));
    }
    Ok(next)
}

/// The records of a batch, in one piece.
pub fn decompress<'a>(batch: &Batch<'a>) -> Result<Cow<'a, [u8]>> {
    let payload = batch
        .records
        .contiguous()
        .context("internal error: the batch is not contiguous in memory")?;
    let records = match batch.header.attributes.compression()? {
        Compression::None => return Ok(Cow::Borrowed(payload)),
        // A batch that compaction has emptied may name a codec and have no payload.
        _ if payload.is_empty() && batch.header.records_count == 0 => Ok(Vec::new()),
        codec => Decoder::new(codec, payload, RECORD_BYTES_MAX)
            .and_then(|decoder| decoder.into_vec(RECORD_BYTES_MAX)),
    };
    Ok(Cow::Owned(records.context("cannot decompress the batch")?))
}
