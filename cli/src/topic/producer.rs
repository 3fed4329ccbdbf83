//! An idempotent producer for one topic. It has at most one batch in flight for each partition, so a retry cannot reorder records.

use super::partitioner::partition_of;
use anyhow::{Context, Result, ensure};
use bench::idempotence::{ProducerId, sequence_after};
use kafka_client::clock::wall_clock_ms;
use kafka_client::configs::Resource;
use kafka_client::error::{check, is_denied, name_permission};
use kafka_client::metadata::Metadata;
use kafka_client::{Client, REQUEST_TIMEOUT_MS, retry};
use rand::seq::IteratorRandom;
use std::collections::BTreeMap;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{ApiKey, Array, BATCH_HEADER_BYTES, BatchBuilder, Compression, ErrorCode, Records};

const PENDING_BYTES_MAX: usize = 256 << 10;
/// Upper bounds for the lengths, deltas and attributes around a record and a header.
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;
const ACKS_ALL: i16 = -1;

pub(super) struct Producer<'a> {
    client: &'a mut Client,
    topic: &'a str,
    /// `None` after a failure, until it is fetched again.
    metadata: Option<Metadata>,
    partitions: i32,
    fixed_partition: Option<i32>,
    /// Where records without a key go. It changes after each flush.
    sticky_partition: i32,
    compression: Compression,
    id: ProducerId,
    sequences: BTreeMap<i32, i32>,
    /// For each partition, its batch and the number of records in it.
    pending: BTreeMap<i32, (BatchBuilder, i32)>,
    pending_bytes: usize,
    pending_bytes_max: usize,
    acknowledged: u64,
}

pub(super) struct NewRecord<'a> {
    /// `None` leaves the choice to the producer.
    pub(super) partition: Option<i32>,
    /// `None` is the current time.
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

/// For each partition, an encoded batch and the number of records in it.
type Batches = BTreeMap<i32, (Vec<u8>, i32)>;

impl<'a> Producer<'a> {
    pub(super) async fn new(
        client: &'a mut Client,
        topic: &'a str,
        fixed_partition: Option<i32>,
        compression: Compression,
    ) -> Result<Self> {
        let metadata = retry(async || client.metadata(Some(&[topic])).await).await?;
        let partitions = i32::try_from(metadata.topic(topic)?.len())?;
        let highest = fixed_partition.unwrap_or(0);
        ensure!(
            highest < partitions,
            "topic {topic} has no partition {highest}"
        );
        let configs = match client.configs(Resource::Topic(topic)).await {
            // A producer's ACLs need not include DescribeConfigs.
            Err(error) if is_denied(&error) => Vec::new(),
            configs => configs?,
        };
        let limit = configs.iter().find(|it| it.name == "max.message.bytes");
        let limit = limit.and_then(|config| config.value.as_ref()?.parse::<usize>().ok());
        let id = retry(async || init_producer_id(client).await).await;
        let id = id.context("cannot get a producer id")?;
        let mut producer = Producer {
            client,
            topic,
            metadata: Some(metadata),
            partitions,
            fixed_partition,
            sticky_partition: 0,
            compression,
            id,
            sequences: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
            pending_bytes_max: limit.unwrap_or(usize::MAX).min(PENDING_BYTES_MAX),
            acknowledged: 0,
        };
        producer.choose_sticky_partition();
        Ok(producer)
    }

    pub(super) fn has_partition(&self, index: i32) -> bool {
        (0..self.partitions).contains(&index)
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Adds a record to its partition's batch. Flushes first if a batch could grow beyond the topic's limit.
    pub(super) async fn send(&mut self, record: NewRecord<'_>) -> Result<()> {
        let NewRecord {
            key,
            value,
            headers,
            ..
        } = record;
        let mut bytes = RECORD_OVERHEAD_BYTES + key.map_or(0, <[u8]>::len);
        bytes += value.map_or(0, <[u8]>::len);
        for (name, value) in headers {
            bytes += HEADER_OVERHEAD_BYTES + name.len() + value.map_or(0, <[u8]>::len);
        }
        if BATCH_HEADER_BYTES + self.pending_bytes + bytes > self.pending_bytes_max {
            self.flush().await?;
        }
        let by_key = key.map(|key| partition_of(key, self.partitions));
        let partition = self.fixed_partition.or(record.partition).or(by_key);
        let partition = partition.unwrap_or(self.sticky_partition);
        let timestamp = record.timestamp.unwrap_or_else(wall_clock_ms);
        let entry = self.pending.entry(partition);
        let (builder, count) = entry.or_insert_with(|| (BatchBuilder::new(timestamp), 0));
        builder.record_with_headers(timestamp, key, value, headers);
        *count += 1;
        self.pending_bytes += bytes;
        Ok(())
    }

    /// Returns when every pending record is acknowledged.
    pub(super) async fn flush(&mut self) -> Result<()> {
        if self.pending.is_empty() {
            return Ok(());
        }
        let mut batches = Batches::new();
        for (partition, (mut builder, count)) in std::mem::take(&mut self.pending) {
            let sequence = self.sequences.entry(partition).or_default();
            builder.producer(self.id.id, self.id.epoch, *sequence);
            *sequence = sequence_after(*sequence, count);
            let payload = bench::codec::compress(self.compression, builder.records())?;
            let batch = builder.build_compressed(self.compression, &payload);
            batches.insert(partition, (batch, count));
        }
        self.pending_bytes = 0;
        retry(async || self.deliver(&mut batches).await).await?;
        self.choose_sticky_partition();
        Ok(())
    }

    /// Sends each leader its batches, and removes those that are acknowledged.
    async fn deliver(&mut self, batches: &mut Batches) -> Result<()> {
        let metadata = match self.metadata.take() {
            Some(metadata) => metadata,
            None => self.client.metadata(Some(&[self.topic])).await?,
        };
        let mut by_leader: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for &partition in batches.keys() {
            let leader = metadata.leader(self.topic, partition)?;
            by_leader.entry(leader).or_default().push(partition);
        }
        for (leader, partitions) in by_leader {
            let mut failure = Ok(());
            for (partition, result) in self.request(leader, &partitions, batches).await? {
                if result.is_err() {
                    let result = result.map_err(|error| name_permission(ApiKey::Produce, error));
                    failure = result.with_context(|| format!("partition {partition}"));
                } else if let Some((_, count)) = batches.remove(&partition) {
                    self.acknowledged += u64::from(count.unsigned_abs());
                }
            }
            failure?;
        }
        ensure!(batches.is_empty(), "a broker's response omits a partition");
        self.metadata = Some(metadata);
        Ok(())
    }

    async fn request(
        &mut self,
        leader: &str,
        partitions: &[i32],
        batches: &Batches,
    ) -> Result<Vec<(i32, Result<()>)>> {
        let data = partitions.iter().map(|&index| PartitionProduceData {
            index,
            records: batches.get(&index).map(|it| Records::from_slice(&it.0)),
        });
        let data: Vec<_> = data.collect();
        let topics = [TopicProduceData {
            name: self.topic,
            partition_data: Array::from(&data),
            ..Default::default()
        }];
        let request = ProduceRequest {
            transactional_id: None,
            acks: ACKS_ALL,
            timeout_ms: REQUEST_TIMEOUT_MS,
            topic_data: Array::from(&topics),
        };
        let response = self.client.call(leader, &request, |response| {
            let topics = response.responses.iter();
            let results = topics.flat_map(|topic| topic.partition_responses.iter());
            let results = results.map(|it| match ErrorCode::from_i16(it.error_code) {
                Some(ErrorCode::DuplicateSequenceNumber) => (it.index, Ok(())),
                _ => (it.index, check(it.error_code, it.error_message)),
            });
            Ok(results.collect::<Vec<_>>())
        });
        response.await
    }

    /// Prefers a partition that has a leader.
    fn choose_sticky_partition(&mut self) {
        let has_leader = |index: &i32| {
            let metadata = self.metadata.as_ref();
            metadata.is_some_and(|metadata| metadata.leader(self.topic, *index).is_ok())
        };
        let available = (0..self.partitions).filter(has_leader);
        let chosen = available.choose(&mut rand::rng());
        self.sticky_partition = chosen.unwrap_or(0);
    }
}

async fn init_producer_id(client: &mut Client) -> Result<ProducerId> {
    let request = InitProducerIdRequest {
        transactional_id: None,
        ..Default::default()
    };
    let response = client.call_any(&request, |response| {
        check(response.error_code, None)?;
        Ok(ProducerId {
            id: response.producer_id,
            epoch: response.producer_epoch,
        })
    });
    response.await
}
