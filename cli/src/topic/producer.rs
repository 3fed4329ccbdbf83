//! An idempotent producer for one topic. It sends what the accumulator holds to all leaders at
//! once, with several requests in flight to each.

use super::accumulator::{Accumulator, Appender, OpenBatches};
use anyhow::{Context, Result};
use bench::idempotence::{ProducerId, sequence_after};
use futures::future::join_all;
use kafka_client::clock::now;
use kafka_client::configs::Resource;
use kafka_client::error::{check, is_denied};
use kafka_client::metadata::Metadata;
use kafka_client::{Client, REQUEST_TIMEOUT_MS, retry};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use wire::{Array, Compression, ErrorCode, Records};

/// A request is larger only if its one batch is.
const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Well below the number of partitions that a broker accepts in one request.
const REQUEST_BATCHES_MAX: usize = 5_000;
/// The assumption about `max.message.bytes` if the topic's configs cannot be read.
const UNKNOWN_MESSAGE_BYTES_MAX: usize = 256 << 10;
const ACKS_ALL: i16 = -1;

pub(super) struct Producer<'a> {
    client: &'a mut Client,
    topic: &'a str,
    /// `None` after a failure, until it is fetched again.
    metadata: Option<Metadata>,
    accumulator: Arc<Accumulator>,
    compression: Compression,
    id: ProducerId,
    partitions: Vec<Partition>,
    /// The partitions with batches that are not acknowledged.
    unfinished: BTreeSet<i32>,
    acknowledged: u64,
    /// What a leader gets at once, beyond one request. It grows while no broker throttles, because
    /// requests behind a throttled one could wait for longer than a response may take.
    window_bytes: usize,
    /// Until then a broker reads no request (KIP-219).
    throttled_until: Option<Instant>,
}

#[derive(Default)]
struct Partition {
    next_sequence: i32,
    unacknowledged: VecDeque<Batch>,
    /// Until then the broker may accept any sequence, so a second batch could overtake the first.
    is_known_to_broker: bool,
}

struct Batch {
    bytes: Vec<u8>,
    records: i32,
}

/// What one leader has acknowledged.
struct Delivery {
    /// For each partition, how many of its batches, without a gap.
    acknowledged: BTreeMap<i32, usize>,
    /// The first error. The batches after a failed one fail because of it.
    result: Result<()>,
    sent_bytes: usize,
    throttle: Duration,
}

impl<'a> Producer<'a> {
    pub(super) async fn new(
        client: &'a mut Client,
        topic: &'a str,
        compression: Compression,
    ) -> Result<(Self, Appender)> {
        let metadata = retry(async || client.metadata(Some(&[topic])).await).await?;
        let count = metadata.topic(topic)?.len();
        let configs = match client.configs(Resource::Topic(topic)).await {
            // A producer's ACLs need not include DescribeConfigs.
            Err(error) if is_denied(&error) => Vec::new(),
            configs => configs?,
        };
        let limit = configs.iter().find(|it| it.name == "max.message.bytes");
        let limit = limit.and_then(|config| config.value.as_ref()?.parse::<usize>().ok());
        let id = retry(async || init_producer_id(client).await).await;
        let id = id.context("cannot get a producer id")?;
        let accumulator = Arc::new(Accumulator::new(
            i32::try_from(count)?,
            available(&metadata, topic, count),
            limit.unwrap_or(UNKNOWN_MESSAGE_BYTES_MAX),
        ));
        let appender = Appender(Arc::clone(&accumulator));
        let producer = Producer {
            client,
            topic,
            metadata: Some(metadata),
            accumulator,
            compression,
            id,
            partitions: Vec::from_iter((0..count).map(|_| Partition::default())),
            unfinished: BTreeSet::new(),
            acknowledged: 0,
            window_bytes: 0,
            throttled_until: None,
        };
        Ok((producer, appender))
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged
    }

    /// Returns when the appender is dropped and every record is acknowledged.
    pub(super) async fn run(&mut self) -> Result<()> {
        // Blocking is harmless, because this thread has no request in flight meanwhile.
        while let Some(batches) = self.accumulator.drain() {
            self.encode(batches)?;
            while !self.unfinished.is_empty() {
                if let Some(end) = self.throttled_until.take() {
                    monoio::time::sleep(end.saturating_duration_since(now())).await;
                }
                let before = self.acknowledged;
                // Progress restarts the time for retries. An error that lasts occurs again.
                let attempt = async || match self.deliver().await {
                    Err(_) if self.acknowledged > before => Ok(()),
                    result => result,
                };
                retry(attempt).await?;
            }
        }
        Ok(())
    }

    fn encode(&mut self, batches: OpenBatches) -> Result<()> {
        for (index, batches) in batches {
            let partition = &mut self.partitions[index as usize];
            for mut batch in batches {
                let builder = &mut batch.builder;
                builder.producer(self.id.id, self.id.epoch, partition.next_sequence);
                partition.next_sequence = sequence_after(partition.next_sequence, batch.records);
                let payload = bench::codec::compress(self.compression, builder.records())?;
                // A batch that grows could exceed the topic's limit.
                let bytes = if payload.len() < builder.records().len() {
                    builder.build_compressed(self.compression, &payload)
                } else {
                    builder.build_compressed(Compression::None, builder.records())
                };
                partition.unacknowledged.push_back(Batch {
                    bytes,
                    records: batch.records,
                });
            }
            self.unfinished.insert(index);
        }
        Ok(())
    }

    /// Sends each leader its batches, and removes those that are acknowledged.
    async fn deliver(&mut self) -> Result<()> {
        let metadata = match self.metadata.take() {
            Some(metadata) => metadata,
            None => {
                let metadata = self.client.metadata(Some(&[self.topic])).await?;
                let available = available(&metadata, self.topic, self.partitions.len());
                self.accumulator.set_available(available);
                metadata
            }
        };
        let mut by_leader: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        for &index in &self.unfinished {
            let leader = metadata.leader(self.topic, index)?;
            by_leader.entry(leader).or_default().push(index);
        }
        let deliveries = by_leader.iter().map(|it| self.deliver_to(it.0, it.1));
        let mut result = Ok(());
        let mut throttle = Duration::ZERO;
        for delivery in join_all(deliveries).await {
            throttle = throttle.max(delivery.throttle);
            self.window_bytes = self.window_bytes.max(2 * delivery.sent_bytes);
            for (index, count) in delivery.acknowledged {
                self.finish(index, count);
            }
            result = result.and(delivery.result);
        }
        if !throttle.is_zero() {
            self.window_bytes = 0;
            self.throttled_until = Some(now() + throttle);
        }
        self.metadata = result.is_ok().then_some(metadata);
        result
    }

    fn finish(&mut self, index: i32, count: usize) {
        let partition = &mut self.partitions[index as usize];
        partition.is_known_to_broker |= count > 0;
        for batch in partition.unacknowledged.drain(..count) {
            self.acknowledged += u64::from(batch.records.unsigned_abs());
        }
        if partition.unacknowledged.is_empty() {
            self.unfinished.remove(&index);
        }
    }

    async fn deliver_to(&self, leader: &str, indexes: &[i32]) -> Delivery {
        let mut contents = self.fill_requests(indexes);
        let mut sent_bytes = 0;
        contents.retain(|request| {
            let fits = sent_bytes <= self.window_bytes;
            let batches = request.iter().filter_map(|it| it.records.as_ref());
            sent_bytes += batches.map(Records::len).sum::<usize>() * usize::from(fits);
            fits
        });
        let topics = Vec::from_iter(contents.iter().map(|data| {
            [TopicProduceData {
                name: self.topic,
                partition_data: Array::from(data),
                ..Default::default()
            }]
        }));
        let requests = Vec::from_iter(topics.iter().map(|topics| ProduceRequest {
            transactional_id: None,
            acks: ACKS_ALL,
            timeout_ms: REQUEST_TIMEOUT_MS,
            topic_data: Array::from(topics),
        }));
        let mut acknowledged = BTreeMap::new();
        let mut failed = BTreeSet::new();
        let mut throttle_ms = 0;
        let read = |position: usize, response: ProduceResponse<'_>| {
            throttle_ms = throttle_ms.max(response.throttle_time_ms);
            let mut outcomes = outcomes(&response);
            let mut result = Ok(());
            for PartitionProduceData { index, .. } in &contents[position] {
                let outcome = outcomes.remove(index).context("the response omits it");
                if let Err(error) = outcome.and_then(|it| it) {
                    failed.insert(*index);
                    result = result.and(Err(error.context(format!("partition {index}"))));
                } else if !failed.contains(index) {
                    *acknowledged.entry(*index).or_default() += 1;
                }
            }
            result
        };
        let result = self.client.pipeline(leader, &requests, read).await;
        Delivery {
            acknowledged,
            result,
            sent_bytes,
            throttle: Duration::from_millis(throttle_ms.unsigned_abs().into()),
        }
    }

    /// The batches of each request: at most one of a partition, and each partition's in order.
    fn fill_requests(&self, indexes: &[i32]) -> Vec<Vec<PartitionProduceData<'_>>> {
        let mut requests: Vec<Vec<PartitionProduceData<'_>>> = Vec::new();
        for position in 0.. {
            let batches = indexes.iter().filter_map(|&index| {
                let partition = &self.partitions[index as usize];
                let batch = partition.unacknowledged.get(position)?;
                (position == 0 || partition.is_known_to_broker).then_some((index, batch))
            });
            let mut request = Vec::new();
            let mut bytes = 0;
            for (index, batch) in batches {
                bytes += batch.bytes.len();
                let is_full = bytes > REQUEST_BYTES_MAX || request.len() == REQUEST_BATCHES_MAX;
                if is_full && !request.is_empty() {
                    requests.push(std::mem::take(&mut request));
                    bytes = batch.bytes.len();
                }
                request.push(PartitionProduceData {
                    index,
                    records: Some(Records::from_slice(&batch.bytes)),
                });
            }
            if request.is_empty() {
                break;
            }
            requests.push(request);
        }
        requests
    }
}

/// For each partition in the response, whether its batch is stored.
fn outcomes(response: &ProduceResponse<'_>) -> BTreeMap<i32, Result<()>> {
    let topics = response.responses.iter();
    let partitions = topics.flat_map(|topic| topic.partition_responses.iter());
    let outcomes = partitions.map(|it| match ErrorCode::from_i16(it.error_code) {
        Some(ErrorCode::DuplicateSequenceNumber) => (it.index, Ok(())),
        _ => {
            let of_record = it
                .record_errors
                .iter()
                .find_map(|it| it.batch_index_error_message);
            (
                it.index,
                check(it.error_code, of_record.or(it.error_message)),
            )
        }
    });
    outcomes.collect()
}

/// Those of the first `count` partitions that have a leader.
fn available(metadata: &Metadata, topic: &str, count: usize) -> Vec<i32> {
    let indexes = (0..).take(count);
    Vec::from_iter(indexes.filter(|index| metadata.leader(topic, *index).is_ok()))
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
