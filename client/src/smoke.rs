//! Tests that a cluster works: one record goes into a new topic and comes out again. The topic is deleted whatever happened.

use crate::clock::wall_clock_ms;
use crate::error::{Refusal, check};
use crate::settings::Settings;
use crate::{Client, REQUEST_TIMEOUT_MS};
use anyhow::{Context, Result, ensure};
use std::time::Duration;
use wire::messages::create_topics::{CreatableTopic, CreateTopicsRequest};
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{Array, BatchBuilder, ErrorCode, RecordIter, Records};

pub const TOPIC_PREFIX: &str = "millrace-smoke-";
/// A leader learns of a new topic a moment after the broker that created it.
const ATTEMPTS_MAX: usize = 60;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(50);
const FETCH_BYTES_MAX: i32 = 1 << 20;

/// Uses the settings of this process.
pub async fn run(bootstrap: &str) -> Result<()> {
    let client = &mut Client::connect(vec![bootstrap.to_owned()], Settings::of_process()).await?;
    // Two tests at the same time must not share a topic.
    let topic = &format!("{TOPIC_PREFIX}{:016x}", rand::random::<u64>());
    create(client, topic)
        .await
        .context("cannot create the test topic")?;
    let exchanged = exchange(client, topic).await;
    let deleted = client.delete_topic(topic).await;
    exchanged.and(deleted.context("cannot delete the test topic"))
}

async fn create(client: &mut Client, name: &str) -> Result<()> {
    let topics = [CreatableTopic {
        name,
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    }];
    let request = CreateTopicsRequest {
        topics: Array::from(&topics),
        timeout_ms: REQUEST_TIMEOUT_MS,
        ..Default::default()
    };
    let response = client.call_any(&request, |response| {
        let mut topics = response.topics.iter();
        topics.try_for_each(|it| check(it.error_code, it.error_message))
    });
    response.await
}

async fn exchange(client: &mut Client, topic: &str) -> Result<()> {
    let produced = until_led(client, topic, async |client, leader| {
        produce(client, leader, topic).await
    });
    produced.await.context("cannot produce the test record")?;
    let fetched = until_led(client, topic, async |client, leader| {
        fetch(client, leader, topic).await
    });
    let value = fetched.await.context("cannot consume the test record")?;
    ensure!(
        value == topic.as_bytes(),
        "the consumed record differs from the produced one"
    );
    Ok(())
}

/// Repeats a request to the leader while the partition is new to it, or the result is `None`.
async fn until_led<T>(
    client: &mut Client,
    topic: &str,
    request: impl AsyncFn(&mut Client, &str) -> Result<Option<T>>,
) -> Result<T> {
    let mut result = Ok(None);
    for _ in 0..ATTEMPTS_MAX {
        let attempt = async {
            let metadata = client.metadata(Some(&[topic])).await?;
            let unknown = Refusal(ErrorCode::UnknownTopicOrPartition.code());
            ensure!(metadata.topics.contains_key(topic), unknown);
            request(client, metadata.leader(topic, 0)?).await
        };
        result = attempt.await;
        let is_passing = |error: &anyhow::Error| {
            error
                .downcast_ref()
                .copied()
                .is_some_and(Refusal::is_passing)
        };
        if !result.as_ref().map_or_else(is_passing, Option::is_none) {
            break;
        }
        monoio::time::sleep(ATTEMPT_PAUSE).await;
    }
    result?.context("timed out")
}

async fn produce(client: &mut Client, leader: &str, topic: &str) -> Result<Option<()>> {
    let now_ms = wall_clock_ms();
    let batch = BatchBuilder::new(now_ms)
        .record(now_ms, None, Some(topic.as_bytes()), &[])
        .build();
    let partitions = [PartitionProduceData {
        index: 0,
        records: Some(Records::from_slice(&batch)),
    }];
    let topics = [TopicProduceData {
        name: topic,
        partition_data: Array::from(&partitions),
        ..Default::default()
    }];
    let request = ProduceRequest {
        acks: -1,
        timeout_ms: REQUEST_TIMEOUT_MS,
        topic_data: Array::from(&topics),
        ..Default::default()
    };
    let response = client.call(leader, &request, |response| {
        let topics = response.responses.iter();
        let partition = topics.flat_map(|it| it.partition_responses.iter()).next();
        let partition = partition.context("the response has no partition")?;
        check(partition.error_code, partition.error_message).map(Some)
    });
    response.await
}

/// The value of the first record, if it can be read already.
async fn fetch(client: &mut Client, leader: &str, topic: &str) -> Result<Option<Vec<u8>>> {
    let partitions = [FetchPartition {
        partition_max_bytes: FETCH_BYTES_MAX,
        ..Default::default()
    }];
    let topics = [FetchTopic {
        topic,
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: 100,
        min_bytes: 1,
        max_bytes: FETCH_BYTES_MAX,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let response = client.call(leader, &request, |response| {
        check(response.error_code, None)?;
        let topics = response.responses.iter();
        let partition = topics.flat_map(|it| it.partitions.iter()).next();
        let partition = partition.context("the response has no partition")?;
        check(partition.error_code, None)?;
        let records = partition.records.unwrap_or_default();
        let Some(batch) = records.batches().next().transpose()? else {
            return Ok(None);
        };
        batch.validate()?;
        let payload = batch.records.to_vec();
        let record = RecordIter::new(&payload).next();
        let record = record.context("the batch has no records")??;
        Ok(record.value.map(<[u8]>::to_vec))
    });
    response.await
}
