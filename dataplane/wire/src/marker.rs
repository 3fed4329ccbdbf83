//! Transaction markers: control batches of one record that commit or abort a producer's transaction (KIP-98).
//!
//! ```text
//! key   = version i16 | type i16 (0 abort, 1 commit)
//! value = version i16 | coordinator epoch i32
//! ```

use crate::batch_header::{CONTROL, TRANSACTIONAL};
use crate::{BATCH_HEADER_BYTES, BatchAttributes, BatchBuilder, RecordIter};

/// The length of every batch that `encode` returns.
pub const BATCH_BYTES: usize = BATCH_HEADER_BYTES + 17;

const ABORT: i16 = 0;
const COMMIT: i16 = 1;
const NO_SEQUENCE: i32 = -1;

/// The content of a marker's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionMarker {
    pub commit: bool,
    pub coordinator_epoch: i32,
}

/// A whole control batch with base offset 0.
pub fn encode(
    producer_id: i64,
    epoch: i16,
    marker: TransactionMarker,
    timestamp_ms: i64,
) -> Vec<u8> {
    let mut key = [0; 4];
    key[2..].copy_from_slice(&if marker.commit { COMMIT } else { ABORT }.to_be_bytes());
    let mut value = [0; 6];
    value[2..].copy_from_slice(&marker.coordinator_epoch.to_be_bytes());
    BatchBuilder::new(timestamp_ms)
        .producer(producer_id, epoch, NO_SEQUENCE)
        .attributes(BatchAttributes(TRANSACTIONAL | CONTROL))
        .record(timestamp_ms, Some(&key), Some(&value), &[])
        .build()
}

/// The marker in `records`, the bytes of a control batch after its header. `None` if the batch is empty, is corrupt or holds
/// another type of control record. As in Kafka, later versions of the key and the value may append fields.
pub fn decode(records: &[u8]) -> Option<TransactionMarker> {
    let record = RecordIter::new(records).next()?.ok()?;
    let commit = match i16::from_be_bytes(after_version(record.key?)?) {
        ABORT => false,
        COMMIT => true,
        _ => return None,
    };
    Some(TransactionMarker {
        commit,
        coordinator_epoch: i32::from_be_bytes(after_version(record.value?)?),
    })
}

fn after_version<const N: usize>(bytes: &[u8]) -> Option<[u8; N]> {
    let (version, rest) = bytes.split_first_chunk()?;
    (i16::from_be_bytes(*version) >= 0).then_some(*rest.first_chunk()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_has_a_fixed_length_and_decodes_only_when_whole() {
        for (commit, coordinator_epoch) in [(true, 0), (false, i32::MAX), (false, -1)] {
            let marker = TransactionMarker {
                commit,
                coordinator_epoch,
            };
            let batch = encode(i64::MAX, 7, marker, 1_700_000_000_000);
            assert_eq!(batch.len(), BATCH_BYTES);
            assert_eq!(decode(&batch[BATCH_HEADER_BYTES..]), Some(marker));
            for end in BATCH_HEADER_BYTES..BATCH_BYTES {
                assert_eq!(decode(&batch[BATCH_HEADER_BYTES..end]), None);
            }
        }
    }

    #[test]
    fn other_control_records_are_not_markers() {
        let decoded = |key: &[u8], value: &[u8]| {
            let mut builder = BatchBuilder::new(0);
            decode(builder.record(0, Some(key), Some(value), &[]).records())
        };
        assert!(decoded(&[0, 1, 0, 1, 9], &[0, 1, 0, 0, 0, 0, 9]).is_some());
        assert_eq!(decoded(&[0, 0, 0, 2], &[0; 6]), None);
        assert_eq!(decoded(&[0xff, 0xff, 0, 1], &[0; 6]), None);
        assert_eq!(decoded(&[0, 0, 0, 1], &[0; 5]), None);
    }
}
