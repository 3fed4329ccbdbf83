//! Transactional clients. They share the topics of the other clients, so every fault and every check applies to their records too.
//!
//! ```text
//!   workload.rs    what the clients do in a random history
//!     ├── producer.rs   one instance of a transactional producer, in either protocol generation
//!     │     └── calls.rs    its requests, as values that can be sent again later
//!     └── consumer.rs   `read_committed` fetches and stable offsets
//! ```
//! They report what they are told to `checks/transactions.rs`.

pub mod calls;
pub mod consumer;
pub mod producer;
pub mod workload;

use wire::Batch;

const RECORD_PREFIX: &str = "x";
const MARKER_PREFIX: &str = "marker:";

/// The value of a transactional record: `x<transaction>:<index>:`, then padding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    pub transaction: usize,
    /// Rises within a transaction.
    pub index: usize,
}

impl RecordId {
    pub fn parse(value: &[u8]) -> Option<RecordId> {
        let rest = value.strip_prefix(RECORD_PREFIX.as_bytes())?;
        let mut parts = rest.split(|byte| *byte == b':');
        let mut number = || std::str::from_utf8(parts.next()?).ok()?.parse().ok();
        Some(RecordId {
            transaction: number()?,
            index: number()?,
        })
    }

    fn value(self, padding: usize) -> Vec<u8> {
        let RecordId { transaction, index } = self;
        format!("{RECORD_PREFIX}{transaction}:{index}:{:padding$}", "").into_bytes()
    }
}

/// The value by which the checks know a marker.
pub(super) fn marker_value(batch: &Batch<'_>) -> Vec<u8> {
    let marker = decode_marker(batch);
    let (id, epoch) = (batch.header.producer_id, batch.header.producer_epoch);
    let (commit, number) = (marker.commit, marker.coordinator_epoch);
    format!("{MARKER_PREFIX}{id}:{epoch}:{commit}:{number}").into_bytes()
}

pub fn is_marker(value: &[u8]) -> bool {
    value.starts_with(MARKER_PREFIX.as_bytes())
}

/// Whether this is the value of a transactional record or of a marker.
pub fn is_transactional(value: &[u8]) -> bool {
    is_marker(value) || RecordId::parse(value).is_some()
}

fn decode_marker(batch: &Batch<'_>) -> wire::marker::TransactionMarker {
    wire::marker::decode(&batch.records.to_vec()).expect("a control batch holds a marker")
}
