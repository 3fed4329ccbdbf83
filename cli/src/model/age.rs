//! How old the records are that a group has yet to read, by their timestamps.

use super::lag::{Logs, Progress};
use crate::model::time_search::first_timestamp;
use kafka_client::Client;
use kafka_client::clock::wall_clock_ms;
use kafka_client::offsets::TopicPartition;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Range;

const REMEMBERED_MAX: usize = 1_000;

/// A partition, and the offsets in it that a group has not read.
pub(crate) type Backlog = (TopicPartition, Range<i64>);

/// Remembers timestamps, so that a stuck group costs one fetch.
#[derive(Default)]
pub(crate) struct AgeReader(BTreeMap<(TopicPartition, i64), Option<i64>>);

/// The partitions with the most lag. The age of each costs a fetch.
pub(crate) fn largest_backlogs(progress: &Progress, logs: &Logs, count: usize) -> Vec<Backlog> {
    let lagging = progress
        .partitions()
        .filter(|it| progress.lag(it, logs) > Some(0));
    let mut backlogs = Vec::from_iter(lagging.filter_map(|key| {
        let log = logs.get(key)?;
        Some((key.clone(), progress.offset(key)?.max(log.start)..log.end))
    }));
    backlogs.sort_by_key(|(key, _)| Reverse(progress.lag(key, logs)));
    backlogs.truncate(count);
    backlogs
}

impl AgeReader {
    /// In seconds. It stops at the first partition that it cannot read, as without the permission.
    pub(crate) async fn read(
        &mut self,
        client: &mut Client,
        backlogs: &[Backlog],
    ) -> BTreeMap<TopicPartition, i64> {
        if self.0.len() >= REMEMBERED_MAX {
            self.0.clear();
        }
        let mut ages = BTreeMap::new();
        let mut metadata = None;
        for (partition, offsets) in backlogs {
            let key = (partition.clone(), offsets.start);
            if !self.0.contains_key(&key) {
                let read = first_timestamp(client, partition, offsets.clone(), &mut metadata).await;
                let Ok(timestamp) = read else {
                    break;
                };
                self.0.insert(key.clone(), timestamp);
            }
            if let Some(timestamp @ 0..) = self.0[&key] {
                ages.insert(
                    key.0,
                    wall_clock_ms().saturating_sub(timestamp).max(0) / 1_000,
                );
            }
        }
        ages
    }
}
