//! Finds the first record at or after a time.
//!
//! ListOffsets also matches transaction markers, which have the broker's time. If the records have
//! older event times, its offset is too low, so the search continues through the records.

use anyhow::{Context, Result};
use kafka_client::error::check;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::{Offsets, TopicPartition};
use kafka_client::records::{AbortedFilter, read_records};
use kafka_client::{Client, retry};
use std::collections::BTreeMap;
use std::ops::{ControlFlow, Range};
use wire::Array;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};

/// Usually the first batch has the record, and a broker returns that batch whatever its size.
const FIRST_FETCH_BYTES: i32 = 4 << 10;
const FETCH_BYTES: i32 = 1 << 20;
const FIRST_RECORD_FETCHES_MAX: usize = 3;
const FETCH_WAIT_MS: i32 = 500;

/// Partitions without such a record are left out.
pub(crate) async fn first_offsets_at(
    client: &mut Client,
    logs: &BTreeMap<TopicPartition, Range<i64>>,
    time_ms: i64,
) -> Result<Offsets> {
    let partitions = Vec::from_iter(logs.keys().cloned());
    let mut found = Offsets::new();
    let mut cached = None;
    for (partition, listed) in client.offsets_at(&partitions, time_ms).await? {
        let end = logs.get(&partition).map_or(listed, |log| log.end);
        let mut search = Search {
            partition: &partition,
            time_ms,
            next: listed,
            bytes_max: FIRST_FETCH_BYTES,
        };
        while search.next < end {
            let step = retry(async || search.step(client, &mut cached).await).await;
            let (topic, index) = &partition;
            let timestamp =
                step.with_context(|| format!("cannot search partition {topic}-{index}"))?;
            if timestamp.is_some() {
                found.insert(partition.clone(), search.next);
                break;
            }
        }
    }
    Ok(found)
}

/// The timestamp of the first record among these offsets, if a few fetches find one.
pub(crate) async fn first_timestamp(
    client: &mut Client,
    partition: &TopicPartition,
    offsets: Range<i64>,
    cached: &mut Option<Metadata>,
) -> Result<Option<i64>> {
    let mut search = Search {
        partition,
        time_ms: i64::MIN,
        next: offsets.start,
        bytes_max: FIRST_FETCH_BYTES,
    };
    for _ in 0..FIRST_RECORD_FETCHES_MAX {
        let timestamp = search.step(client, cached).await?;
        if timestamp.is_some() || search.next >= offsets.end {
            return Ok(timestamp);
        }
    }
    Ok(None)
}

struct Search<'a> {
    partition: &'a TopicPartition,
    time_ms: i64,
    /// All records below this offset are earlier than the time.
    next: i64,
    bytes_max: i32,
}

impl Search<'_> {
    /// One fetch. If the search ends at `next`, returns the timestamp of that record.
    async fn step(
        &mut self,
        client: &mut Client,
        cached: &mut Option<Metadata>,
    ) -> Result<Option<i64>> {
        let (topic, index) = self.partition;
        // After a failure, the next step reads the metadata again.
        let metadata = match cached.take().filter(|it| it.topics.contains_key(topic)) {
            Some(metadata) => metadata,
            None => client.metadata(Some(&[topic])).await?,
        };
        let partitions = [FetchPartition {
            partition: *index,
            fetch_offset: self.next,
            partition_max_bytes: self.bytes_max,
            ..Default::default()
        }];
        let topics = [FetchTopic {
            topic,
            partitions: Array::from(&partitions),
            ..Default::default()
        }];
        let request = FetchRequest {
            max_bytes: FETCH_BYTES,
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            topics: Array::from(&topics),
            ..Default::default()
        };
        let mut timestamp = None;
        let fetched = client.call(metadata.leader(topic, *index)?, &request, |response| {
            check(response.error_code, None)?;
            let mut all = response
                .responses
                .iter()
                .flat_map(|it| it.partitions.iter());
            let data = all.next().context("the response has no partition")?;
            check(data.error_code, None)?;
            read_records(data.records, AbortedFilter::default(), |record| {
                let is_found = record.offset >= self.next && record.timestamp >= self.time_ms;
                timestamp = is_found.then_some(record.timestamp);
                Ok(match is_found {
                    true => ControlFlow::Break(()),
                    false => ControlFlow::Continue(()),
                })
            })
        });
        self.next = fetched.await?.max(self.next);
        self.bytes_max = FETCH_BYTES;
        *cached = Some(metadata);
        Ok(timestamp)
    }
}

/// Timestamps with a special meaning in ListOffsets (KIP-405 and KIP-1005).
pub(crate) const EARLIEST_LOCAL: i64 = -4;

pub(crate) const LATEST_TIERED: i64 = -5;
