//! One transaction on one partition, for a writer that uses its transactional id as a lock.

use crate::clock::wall_clock_ms;
use crate::error::check;
use crate::{Client, Coordinator, REQUEST_TIMEOUT_MS};
use anyhow::{Context, Result};
use std::ops::Range;
use wire::messages::add_partitions_to_txn::AddPartitionsToTxnTopic;
use wire::messages::produce::{PartitionProduceData, TopicProduceData};
use wire::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, ProduceRequest,
};
use wire::{Array, BatchAttributes, BatchBuilder, Records};

const TIMEOUT_MS: i32 = 60_000;
/// Half of the default `max.message.bytes`. A larger record gets a batch of its own.
const BATCH_BYTES_MAX: usize = 512 << 10;
const ACKS_ALL: i16 = -1;

/// A key, and a value unless it is a tombstone.
pub type KeyedRecord = (Vec<u8>, Option<Vec<u8>>);

pub struct Transaction {
    id: &'static str,
    producer_id: i64,
    producer_epoch: i16,
}

impl Transaction {
    /// Fences every earlier user of the id, and aborts its open transaction.
    pub async fn begin(client: &mut Client, id: &'static str) -> Result<Transaction> {
        let request = InitProducerIdRequest {
            transactional_id: Some(id),
            transaction_timeout_ms: TIMEOUT_MS,
            ..Default::default()
        };
        let begun = client.call_coordinator(Coordinator::Transaction(id), &request, |response| {
            check(response.error_code, None)?;
            Ok(Transaction {
                id,
                producer_id: response.producer_id,
                producer_epoch: response.producer_epoch,
            })
        });
        begun.await
    }

    /// Call it once. Returns the offsets from the first record to the last. It repeats no write.
    pub async fn append(
        &self,
        client: &mut Client,
        leader: &str,
        partition: (&str, i32),
        records: &[KeyedRecord],
    ) -> Result<Range<i64>> {
        self.add_partition(client, partition).await?;
        let mut offsets: Option<Range<i64>> = None;
        let mut sequence = 0;
        let mut records = records.iter().peekable();
        while records.peek().is_some() {
            let now_ms = wall_clock_ms();
            let mut batch = BatchBuilder::new(now_ms);
            batch.attributes(BatchAttributes::TRANSACTIONAL);
            batch.producer(self.producer_id, self.producer_epoch, sequence);
            let mut count = 0;
            let bytes = |(key, value): &KeyedRecord| key.len() + value.as_ref().map_or(0, Vec::len);
            while let Some((key, value)) = records
                .next_if(|it| count == 0 || batch.records().len() + bytes(it) <= BATCH_BYTES_MAX)
            {
                batch.record(now_ms, Some(key), value.as_deref(), &[]);
                count += 1;
            }
            let base = self
                .produce(client, leader, partition, &batch.build())
                .await?;
            offsets.get_or_insert(base..base).end = base + i64::from(count);
            sequence += count;
        }
        offsets.context("there is no record")
    }

    async fn add_partition(&self, client: &mut Client, (name, index): (&str, i32)) -> Result<()> {
        let indexes = [index];
        let topics = [AddPartitionsToTxnTopic {
            name,
            partitions: Array::from(&indexes),
        }];
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: self.id,
            v3_and_below_producer_id: self.producer_id,
            v3_and_below_producer_epoch: self.producer_epoch,
            v3_and_below_topics: Array::from(&topics),
            ..Default::default()
        };
        let added =
            client.call_coordinator(Coordinator::Transaction(self.id), &request, |response| {
                let topics = response.results_by_topic_v3_and_below.iter();
                let mut results = topics.flat_map(|it| it.results_by_partition);
                results.try_for_each(|it| check(it.partition_error_code, None))
            });
        added.await
    }

    async fn produce(
        &self,
        client: &mut Client,
        leader: &str,
        (name, index): (&str, i32),
        batch: &[u8],
    ) -> Result<i64> {
        let partitions = [PartitionProduceData {
            index,
            records: Some(Records::from_slice(batch)),
        }];
        let topics = [TopicProduceData {
            name,
            partition_data: Array::from(&partitions),
            ..Default::default()
        }];
        let request = ProduceRequest {
            transactional_id: Some(self.id),
            acks: ACKS_ALL,
            timeout_ms: REQUEST_TIMEOUT_MS,
            topic_data: Array::from(&topics),
        };
        let produced = client.call(leader, &request, |response| {
            let mut results = response
                .responses
                .iter()
                .flat_map(|it| it.partition_responses);
            let result = results.next().context("the response is empty")?;
            check(result.error_code, result.error_message)?;
            Ok(result.base_offset)
        });
        produced.await
    }

    pub async fn end(self, client: &mut Client, committed: bool) -> Result<()> {
        let request = EndTxnRequest {
            transactional_id: self.id,
            producer_id: self.producer_id,
            producer_epoch: self.producer_epoch,
            committed,
        };
        let coordinator = Coordinator::Transaction(self.id);
        (client.call_coordinator(coordinator, &request, |it| check(it.error_code, None))).await
    }
}
