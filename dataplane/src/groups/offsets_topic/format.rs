//! Kafka's records for committed offsets: `OffsetCommitKey` version 1 and `OffsetCommitValue` version 3.
//!
//! ```text
//! key     version i16 | group string | topic string | partition i32
//! value   version i16 | offset i64 | leader epoch i32 | metadata string | commit time i64
//! ```
//! Kafka itself writes value version 4, which monitors such as Burrow did not read at first.

use control_api::message::CommittedOffset;

const KEY_VERSION: i16 = 1;
const VALUE_VERSION: i16 = 3;

/// The part with which all keys of one group begin.
pub(super) fn key_prefix(group: &str) -> Vec<u8> {
    let mut bytes = KEY_VERSION.to_be_bytes().to_vec();
    write_string(&mut bytes, group);
    bytes
}

/// The rest of a key.
pub(super) fn key_suffix(topic: &str, partition: u32) -> Vec<u8> {
    let mut bytes = Vec::new();
    write_string(&mut bytes, topic);
    bytes.extend(partition.to_be_bytes());
    bytes
}

/// Splits a key into its prefix and its suffix.
pub(super) fn split_key(key: &[u8]) -> Option<(&[u8], &[u8])> {
    let rest = key.strip_prefix(&KEY_VERSION.to_be_bytes())?;
    let length = u16::from_be_bytes(*rest.first_chunk()?);
    key.split_at_checked(4 + usize::from(length))
}

pub(super) fn value(offset: &CommittedOffset) -> Vec<u8> {
    let mut bytes = VALUE_VERSION.to_be_bytes().to_vec();
    bytes.extend(offset.offset.to_be_bytes());
    bytes.extend(offset.leader_epoch.to_be_bytes());
    write_string(&mut bytes, &offset.metadata);
    bytes.extend(offset.timestamp_ms.to_be_bytes());
    bytes
}

/// The controllers accept no name or metadata that is too long for the length field.
fn write_string(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend((text.len() as u16).to_be_bytes());
    bytes.extend(text.as_bytes());
}
