//! Reads the records of one partition out of a fetch response.

use super::aborted::AbortedFilter;
use anyhow::Result;
use std::ops::ControlFlow;
use wire::{BatchError, Record, RecordIter, Records, TimestampType, marker};

/// A record with the offset and the timestamp that its batch gives it.
pub(crate) struct Fetched<'a> {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) record: Record<'a>,
}

/// Visits the records in order, without markers and aborted transactions.
///
/// Returns the first offset that was not read: that of the record at which `visit` broke off, or
/// the one after the last whole batch. Without a whole batch, it is 0.
pub(crate) fn read_records(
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
        let payload = bench::codec::records(&batch)?;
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
