//! Reads the committed records of one partition, for `mirror reverse` and `mirror rollback`.

use anyhow::{Context, Result, ensure};
use kafka_client::Client;
use kafka_client::error::check;
use kafka_client::offsets::{READ_COMMITTED, TopicPartition};
use kafka_client::records::AbortedFilter;
use kafka_client::records::{Fetched, read_records};
use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};
use wire::Array;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};

const FETCH_BYTES_MAX: i32 = 1 << 20;
const WAIT_MS: i32 = 500;
/// So many responses in a row may be empty, as while a block is loaded from the object store.
const EMPTY_FETCHES_MAX: u32 = 120;

/// All that a consumer sees of a record.
#[derive(Debug)]
pub(crate) struct OwnedRecord {
    pub(crate) offset: i64,
    pub(crate) timestamp: i64,
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

pub(crate) struct RecordReader<'a> {
    partition: &'a TopicPartition,
    /// What is not fetched yet.
    offsets: Range<i64>,
    fetched: VecDeque<OwnedRecord>,
}

/// Sends one `read_committed` fetch to the partition's leader.
pub(crate) async fn fetch<T>(
    client: &mut Client,
    (topic, partition): &TopicPartition,
    position: FetchPartition,
    read: impl Fn(&PartitionData<'_>) -> Result<T>,
) -> Result<T> {
    let partitions = [FetchPartition {
        partition: *partition,
        ..position
    }];
    let topics = [FetchTopic {
        topic,
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = FetchRequest {
        max_wait_ms: WAIT_MS,
        min_bytes: i32::from(position.partition_max_bytes > 0),
        max_bytes: FETCH_BYTES_MAX,
        isolation_level: READ_COMMITTED,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let fetched = kafka_client::retry(async || {
        let metadata = client.metadata(Some(&[topic])).await?;
        let leader = metadata.leader(topic, *partition)?;
        let calling = client.call(leader, &request, |response| {
            check(response.error_code, None)?;
            let data = response
                .responses
                .iter()
                .flat_map(|it| it.partitions.iter())
                .next();
            let data = data.context("the response lacks the partition")?;
            check(data.error_code, None)?;
            read(&data)
        });
        calling.await
    });
    (fetched.await).with_context(|| format!("cannot read {topic}-{partition}"))
}

impl<'a> RecordReader<'a> {
    pub(crate) fn new(partition: &'a TopicPartition, offsets: Range<i64>) -> Self {
        RecordReader {
            partition,
            offsets,
            fetched: VecDeque::new(),
        }
    }

    pub(crate) async fn next(&mut self, client: &mut Client) -> Result<Option<OwnedRecord>> {
        let mut empty_fetches = 0;
        while self.fetched.is_empty() && !self.offsets.is_empty() {
            let from = self.offsets.start;
            let position = FetchPartition {
                fetch_offset: from,
                partition_max_bytes: FETCH_BYTES_MAX,
                ..Default::default()
            };
            let decoding = |data: &PartitionData<'_>| decode(data, &self.offsets);
            (self.fetched, self.offsets.start) =
                fetch(client, self.partition, position, decoding).await?;
            empty_fetches = if self.offsets.start == from {
                empty_fetches + 1
            } else {
                0
            };
            let (topic, number) = self.partition;
            ensure!(
                empty_fetches < EMPTY_FETCHES_MAX,
                "{topic}-{number} does not advance at offset {from}"
            );
        }
        Ok(self.fetched.pop_front())
    }
}

/// The committed records at these offsets, and the offset to fetch next.
fn decode(data: &PartitionData<'_>, offsets: &Range<i64>) -> Result<(VecDeque<OwnedRecord>, i64)> {
    let mut records = VecDeque::new();
    let unread = read_records(data.records, AbortedFilter::new(data), |fetched| {
        if offsets.contains(&fetched.offset) {
            records.push_back(to_owned(fetched));
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((records, unread.max(offsets.start)))
}

fn to_owned(fetched: Fetched<'_>) -> OwnedRecord {
    let record = fetched.record;
    let headers = record
        .headers
        .map(|it| (it.key.to_owned(), it.value.map(<[u8]>::to_vec)));
    OwnedRecord {
        offset: fetched.offset,
        timestamp: fetched.timestamp,
        key: record.key.map(<[u8]>::to_vec),
        value: record.value.map(<[u8]>::to_vec),
        headers: headers.collect(),
    }
}
