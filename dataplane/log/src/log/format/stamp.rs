//! What a batch is given when it is appended.

use std::ops::Range;

use control_api::ids::LeaderEpoch;
use wire::{BATCH_HEADER_BYTES, Batch};

use crate::log::types::Offset;

/// What the leader gives to a batch.
#[derive(Clone, Copy)]
pub(crate) struct Stamp {
    pub(crate) base_offset: Offset,
    pub(crate) epoch: LeaderEpoch,
    /// The time at which it was appended, where the topic wants that in place of the records' times.
    pub(crate) log_append_time: Option<i64>,
}

/// The batch's header with its stamp. Offset and epoch lie outside what the CRC covers; the times, and whose they are, do not, but most
/// producers' word holds, and a leader's always.
#[inline]
pub(crate) fn stamped_header(batch: &Batch<'_>, stamp: &Stamp) -> [u8; BATCH_HEADER_BYTES] {
    const LOG_APPEND_TIME: i16 = 0x08;
    const CRC: Range<usize> = 17..21;
    let mut header = batch.header;
    header.base_offset = stamp.base_offset.0;
    header.partition_leader_epoch = stamp.epoch.0;
    let sent = (header.attributes, header.max_timestamp);
    (header.attributes.0, header.max_timestamp) = match stamp.log_append_time {
        Some(now_ms) => (header.attributes.0 | LOG_APPEND_TIME, now_ms),
        None => (header.attributes.0 & !LOG_APPEND_TIME, batch.max_timestamp),
    };
    let mut bytes = header.to_bytes();
    if sent != (header.attributes, header.max_timestamp) {
        let crc = batch
            .records
            .pieces()
            .fold(crc32c::crc32c(&bytes[CRC.end..]), crc32c::crc32c_append);
        bytes[CRC].copy_from_slice(&crc.to_be_bytes());
    }
    bytes
}
