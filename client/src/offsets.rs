//! The ListOffsets request, sent to the leader of each partition.

use crate::Client;
use crate::client::retry_if;
use crate::error::check;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use wire::Array;
use wire::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};

pub type TopicPartition = (String, i32);
pub type Offsets = BTreeMap<TopicPartition, i64>;

pub const READ_UNCOMMITTED: i8 = 0;
pub const READ_COMMITTED: i8 = 1;
pub const LATEST: i64 = -1;
pub const EARLIEST: i64 = -2;
const CONSUMER_REPLICA_ID: i32 = -1;

impl Client {
    /// The log start offset and the high watermark. Partitions without a leader are left out.
    pub async fn log_ranges(
        &mut self,
        partitions: &[TopicPartition],
    ) -> Result<BTreeMap<TopicPartition, Range<i64>>> {
        let starts = self.offsets_at(partitions, EARLIEST).await?;
        let ends = self.offsets_at(partitions, LATEST).await?;
        let ranges = starts.into_iter().filter_map(|(partition, start)| {
            let end = *ends.get(&partition)?;
            Some((partition, start..end))
        });
        Ok(ranges.collect())
    }

    /// The first offset at or after a timestamp. Partitions without a leader or without such a record are left out.
    pub async fn offsets_at(
        &mut self,
        partitions: &[TopicPartition],
        timestamp: i64,
    ) -> Result<Offsets> {
        self.find_offsets(partitions, timestamp, READ_UNCOMMITTED)
            .await
    }

    /// Where a `read_committed` consumer stops. Partitions without a leader are left out.
    pub async fn last_stable_offsets(&mut self, partitions: &[TopicPartition]) -> Result<Offsets> {
        self.find_offsets(partitions, LATEST, READ_COMMITTED).await
    }

    /// As one broker sees it. It is an error if that does not lead the partition.
    pub async fn offset_on(
        &mut self,
        leader: &str,
        (topic, index): (&str, i32),
        timestamp: i64,
        isolation_level: i8,
    ) -> Result<i64> {
        let partition = ListOffsetsPartition {
            partition_index: index,
            timestamp,
            ..Default::default()
        };
        let topics = ByTopic::from([(topic, vec![partition])]);
        let offsets = list_offsets(self, leader, &topics, isolation_level).await?;
        offsets
            .into_values()
            .next()
            .context("the response has no offset")
    }

    async fn find_offsets(
        &mut self,
        partitions: &[TopicPartition],
        timestamp: i64,
        isolation_level: i8,
    ) -> Result<Offsets> {
        let names: BTreeSet<&str> = partitions.iter().map(|it| it.0.as_str()).collect();
        let names: Vec<&str> = names.into_iter().collect();
        retry_if(self.retries, async || {
            let metadata = self.metadata(Some(names.as_slice())).await?;
            let mut by_leader: BTreeMap<&str, ByTopic<'_>> = BTreeMap::new();
            for (topic, index) in partitions {
                if let Ok(leader) = metadata.leader(topic, *index) {
                    let topics = by_leader.entry(leader).or_default();
                    topics.entry(topic).or_default().push(ListOffsetsPartition {
                        partition_index: *index,
                        timestamp,
                        ..Default::default()
                    });
                }
            }
            let mut offsets = Offsets::new();
            for (leader, topics) in &by_leader {
                offsets.extend(list_offsets(self, leader, topics, isolation_level).await?);
            }
            Ok(offsets)
        })
        .await
    }
}

type ByTopic<'a> = BTreeMap<&'a str, Vec<ListOffsetsPartition>>;

async fn list_offsets(
    client: &mut Client,
    leader: &str,
    topics: &ByTopic<'_>,
    isolation_level: i8,
) -> Result<Offsets> {
    let topics = topics.iter().map(|(name, partitions)| ListOffsetsTopic {
        name,
        partitions: Array::from(partitions),
    });
    let topics: Vec<_> = topics.collect();
    let request = ListOffsetsRequest {
        replica_id: CONSUMER_REPLICA_ID,
        isolation_level,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let response = client.call(leader, &request, decode);
    response.await
}

fn decode(response: ListOffsetsResponse<'_>) -> Result<Offsets> {
    let mut offsets = Offsets::new();
    for topic in response.topics.iter() {
        for partition in topic.partitions.iter() {
            let (name, index) = (topic.name, partition.partition_index);
            check(partition.error_code, None)
                .with_context(|| format!("cannot list the offsets of {name}-{index}"))?;
            if partition.offset >= 0 {
                offsets.insert((name.to_owned(), index), partition.offset);
            }
        }
    }
    Ok(offsets)
}
