//! The bad records that a Produce response names (KIP-467).

use crate::partition::admission::bad_records::{BadRecord, BadRecords, Fault, NAMED_RECORDS_MAX};
use wire::Array;
use wire::messages::produce::{BatchIndexAndErrorMessage, PartitionProduceResponse};

/// An upper bound of one message without its topic's name.
const MESSAGE_BYTES: usize = 200;

/// Those of one request.
#[derive(Default)]
pub(super) struct RecordErrors {
    batches: Vec<RefusedBatch>,
    named_records: usize,
}

pub(super) struct RefusedBatch {
    /// Among all partitions of the request.
    pub(super) position: usize,
    /// As `topic-number`.
    pub(super) partition: String,
    pub(super) records: BadRecords,
}

impl RecordErrors {
    pub(super) fn add(&mut self, batch: RefusedBatch) {
        let count = batch.records.named.len();
        if count > 0 && self.named_records + count <= NAMED_RECORDS_MAX {
            self.named_records += count;
            self.batches.push(batch);
        }
    }

    /// The memory that they take in the response.
    pub(super) fn bytes(&self) -> usize {
        let bytes =
            |it: &RefusedBatch| it.records.named.len() * (MESSAGE_BYTES + it.partition.len());
        self.batches.iter().map(bytes).sum()
    }

    /// Calls `encode` with a copy of `responses` that has the record errors.
    #[cold]
    pub(super) fn attach<T>(
        &self,
        responses: &[PartitionProduceResponse<'_>],
        encode: impl FnOnce(&[PartitionProduceResponse<'_>]) -> T,
    ) -> T {
        let mut messages = Vec::with_capacity(self.named_records);
        for batch in &self.batches {
            let records = batch.records.named.iter();
            messages.extend(records.map(|record| message(record, &batch.partition)));
        }
        let records = self.batches.iter().flat_map(|it| &it.records.named);
        let errors = records
            .zip(&messages)
            .map(|(record, message)| BatchIndexAndErrorMessage {
                batch_index: record.index,
                batch_index_error_message: Some(message),
            });
        let errors = Vec::from_iter(errors);
        let mut responses = responses.to_vec();
        let mut start = 0;
        for batch in &self.batches {
            let end = start + batch.records.named.len();
            let response = &mut responses[batch.position];
            // The partition may have answered otherwise, as it does for a duplicate.
            if batch.records.error().map(|it| it.code()) == Some(response.error_code) {
                response.record_errors = Array::from(&errors[start..end]);
            }
            start = end;
        }
        encode(&responses)
    }
}

/// Clients show these messages, and their tests match on Kafka's words.
fn message(record: &BadRecord, partition: &str) -> String {
    match record.fault {
        Fault::NoKey => format!(
            "Compacted topic cannot accept message without key in topic partition {partition}"
        ),
        Fault::Timestamp { found, min, max } => format!(
            "Timestamp {found} of message with offset {} is out of range. \
             The timestamp should be within [{min}, {max}]",
            record.index
        ),
        Fault::SchemaId { is_key, id } => {
            let part = if is_key { "key" } else { "value" };
            match id {
                Some(id) => {
                    format!("The {part}'s schema id {id} belongs to no subject of {partition}")
                }
                None => format!("The {part} has no schema id, which {partition} requires"),
            }
        }
        Fault::TimestampType => "Invalid timestamp type: only brokers set LogAppendTime".to_owned(),
    }
}
