//! `millrace topic list --deleted`, and what the brokers say about deleted topics.

use crate::output::{Format, Table, counted};
use crate::time::format_time;
use anyhow::{Context, Result};
use kafka_client::deleted_topics::DeletedTopic;
use kafka_client::{Client, retry};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// A deleted topic, over all running brokers.
pub(super) struct Listed {
    /// As the broker at `address` has listed it.
    pub(super) topic: DeletedTopic,
    pub(super) address: String,
    bytes: u64,
    pub(super) complete_partitions: BTreeSet<i32>,
    awaited_partitions: BTreeSet<i32>,
}

impl Listed {
    pub(super) fn is_named(&self, name_or_id: &str) -> bool {
        self.topic.name == name_or_id || self.topic.id == name_or_id
    }

    /// Those that not even a broker which is down or starting may have.
    pub(super) fn erased_partitions(&self) -> usize {
        let awaited = (self.awaited_partitions).difference(&self.complete_partitions);
        self.incomplete_partitions().saturating_sub(awaited.count())
    }

    pub(super) fn incomplete_partitions(&self) -> usize {
        (self.topic.partitions).saturating_sub(self.complete_partitions.len())
    }
}

/// In the order of their deletion.
pub(super) async fn read_all(client: &mut Client) -> Result<Vec<Listed>> {
    let all = retry(async || {
        let mut all: BTreeMap<(u64, String), Listed> = BTreeMap::new();
        for (id, address) in client.metadata(Some(&[])).await?.brokers {
            let topics = client.deleted_topics(&address).await;
            for topic in topics.with_context(|| format!("broker {id}"))? {
                let key = (topic.index, topic.id.clone());
                let listed = all.entry(key).or_insert_with(|| Listed {
                    topic: topic.clone(),
                    address: address.clone(),
                    bytes: 0,
                    complete_partitions: BTreeSet::new(),
                    awaited_partitions: BTreeSet::new(),
                });
                listed.bytes = listed.bytes.saturating_add(topic.bytes);
                listed.complete_partitions.extend(topic.complete_partitions);
                listed.awaited_partitions.extend(topic.awaited_partitions);
            }
        }
        Ok(all.into_values().collect())
    });
    all.await.context("cannot list the deleted topics")
}

pub(super) async fn list(client: &mut Client, format: Format) -> Result<()> {
    let mut table = Table::new(&[
        "topic",
        "id",
        "partitions",
        "complete",
        "bytes",
        "deleted",
        "expires",
    ]);
    for listed in read_all(client).await? {
        let topic = &listed.topic;
        table.row([
            json!(topic.name),
            json!(topic.id),
            json!(topic.partitions),
            json!(listed.complete_partitions.len()),
            json!(listed.bytes),
            json!(topic.deleted_ms.map(format_time)),
            json!(topic.expires_ms.map(format_time)),
        ]);
    }
    format.table(&table)
}

pub(super) fn summarize(topics: &[Listed]) -> String {
    let summaries = topics.iter().map(|it| {
        let partitions = counted(it.topic.partitions as u64, "partition");
        format!("{} ({partitions}, {} bytes)", it.topic.id, it.bytes)
    });
    Vec::from_iter(summaries).join(", ")
}
