//! How much space records take, on the brokers' disks and in the object store.
//!
//! A partition's local size is that of its leader. Uploaded records count in both places until
//! their local retention ends.

use anyhow::Result;
use config_tables::topic_config::{REMOTE_BYTES_KEY, REMOTE_PARTITION_BYTES_KEY};
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::TopicPartition;
use std::collections::BTreeMap;

/// The size of every replica, by broker.
#[derive(Default)]
pub(crate) struct LocalSizes(pub(crate) BTreeMap<i32, BTreeMap<TopicPartition, i64>>);

impl LocalSizes {
    /// `gaps` gets a line for each broker that does not respond.
    pub(crate) async fn read(
        client: &mut Client,
        metadata: &Metadata,
        gaps: &mut Vec<String>,
    ) -> LocalSizes {
        let mut sizes = LocalSizes::default();
        for (id, address) in &metadata.brokers {
            match client.log_dirs(address).await {
                Ok(dirs) => {
                    let replicas = dirs.into_iter().flat_map(|it| it.sizes);
                    sizes.0.insert(*id, replicas.collect());
                }
                Err(error) => gaps.push(format!("no sizes on broker {id}: {error:#}")),
            }
        }
        sizes
    }

    pub(crate) fn of_replica(&self, broker: i32, partition: &TopicPartition) -> Option<i64> {
        self.0.get(&broker)?.get(partition).copied()
    }

    pub(crate) fn of_broker(&self, broker: i32) -> Option<i64> {
        Some(sum(self.0.get(&broker)?.values().copied()))
    }
}

/// For the tiered topics among these.
pub(crate) async fn remote_by_topic(
    client: &mut Client,
    metadata: &Metadata,
) -> Result<BTreeMap<String, i64>> {
    let values = values_of(client, metadata, REMOTE_BYTES_KEY.name).await?;
    let sizes = values.into_iter();
    Ok(sizes
        .filter_map(|(name, it)| Some((name, it.parse().ok()?)))
        .collect())
}

/// It lacks a topic with so many partitions that their sizes exceed the protocol's longest string.
pub(crate) async fn remote_by_partition(
    client: &mut Client,
    metadata: &Metadata,
) -> Result<BTreeMap<TopicPartition, i64>> {
    let mut sizes = BTreeMap::new();
    for (name, list) in values_of(client, metadata, REMOTE_PARTITION_BYTES_KEY.name).await? {
        let numbered = (0..).zip(list.split(','));
        sizes.extend(
            numbered
                .filter_map(|(index, it)| Some(((name.clone(), index), it.parse::<i64>().ok()?))),
        );
    }
    Ok(sizes)
}

async fn values_of(
    client: &mut Client,
    metadata: &Metadata,
    key: &str,
) -> Result<BTreeMap<String, String>> {
    let topics = Vec::from_iter(metadata.topics.keys().map(String::as_str));
    client.topic_config_values(&topics, key).await
}

pub(crate) fn sum(sizes: impl IntoIterator<Item = i64>) -> i64 {
    sizes.into_iter().fold(0, i64::saturating_add)
}
