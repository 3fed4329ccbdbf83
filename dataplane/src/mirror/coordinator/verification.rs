//! Asks the source whether its logs still end with the records that were copied.
//!
//! Equal end offsets do not show that: the source may have lost records and got as many others.

use super::round::Topic;
use crate::mirror::epoch::SourceEpoch;
use anyhow::Result;
use kafka_client::Client;
use kafka_client::error::check;
use kafka_client::metadata::Metadata;
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};

#[derive(Clone, Copy)]
struct CopyEnd {
    offset: i64,
    epoch: SourceEpoch,
}

/// By topic and partition.
type CopyEnds<'a> = BTreeMap<&'a str, BTreeMap<i32, CopyEnd>>;

/// Why these topics cannot be promoted yet, or `None` if the source has confirmed every partition.
pub(super) async fn find_obstacle(
    client: &mut Client,
    metadata: &Metadata,
    topics: &[&Topic],
) -> Result<Option<String>> {
    let mut by_leader: BTreeMap<&str, CopyEnds<'_>> = BTreeMap::new();
    for topic in topics {
        let name = topic.name.as_str();
        for (number, end) in (0_i32..)
            .zip(&topic.local_ends)
            .filter(|it| *it.1 != Some(0))
        {
            let stored = topic.record.last_epochs.get(&number.unsigned_abs());
            let Some(stored) = stored.filter(|it| Some(it.end) == *end) else {
                return Ok(Some(format!(
                    "the leader of {name}-{number} has not reported its last epoch"
                )));
            };
            let Ok(leader) = metadata.leader(name, number) else {
                return Ok(Some(format!("{name}-{number} has no leader at the source")));
            };
            let end = CopyEnd {
                offset: stored.end,
                epoch: SourceEpoch::decode(stored.source_epoch),
            };
            by_leader
                .entry(leader)
                .or_default()
                .entry(name)
                .or_default()
                .insert(number, end);
        }
    }
    for (leader, ends) in by_leader {
        if let Some(obstacle) = ask(client, leader, ends).await? {
            return Ok(Some(obstacle));
        }
    }
    Ok(None)
}

async fn ask(client: &mut Client, leader: &str, mut ends: CopyEnds<'_>) -> Result<Option<String>> {
    let position = |(number, end): (&i32, &CopyEnd)| FetchPartition {
        partition: *number,
        fetch_offset: end.offset,
        last_fetched_epoch: end.epoch.number(),
        ..Default::default()
    };
    let positions = Vec::from_iter(
        ends.values()
            .map(|it| Vec::from_iter(it.iter().map(position))),
    );
    let topics = ends
        .keys()
        .zip(&positions)
        .map(|(topic, positions)| FetchTopic {
            topic,
            partitions: Array::from(positions),
            ..Default::default()
        });
    let topics = Vec::from_iter(topics);
    let request = FetchRequest {
        max_bytes: 1,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let confirmed = client.call(leader, &request, |response| {
        check(response.error_code, None)?;
        let mut confirmed = Vec::new();
        for topic in response.responses.iter() {
            for data in topic.partitions.iter() {
                let end = ends
                    .get(topic.topic)
                    .and_then(|it| it.get(&data.partition_index));
                if end.is_some_and(|it| confirms(&data, *it)) {
                    confirmed.push((topic.topic.to_owned(), data.partition_index));
                }
            }
        }
        Ok(confirmed)
    });
    for (topic, number) in confirmed.await? {
        ends.get_mut(topic.as_str()).map(|it| it.remove(&number));
    }
    let unconfirmed = ends
        .iter()
        .find_map(|(topic, it)| Some((topic, it.keys().next()?)));
    Ok(unconfirmed.map(|(topic, number)| {
        format!("the source does not confirm the last record of {topic}-{number}")
    }))
}

fn confirms(data: &PartitionData<'_>, end: CopyEnd) -> bool {
    let diverging = &data.diverging_epoch;
    data.error_code == 0
        && (diverging.end_offset < 0 || end.epoch.lowered(diverging, end.offset).is_some())
}
