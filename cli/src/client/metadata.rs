//! The Metadata request: brokers, topics and partition leaders. It never creates a topic.

use super::error::check;
use super::{Client, address_of};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponsePartition,
};
use wire::{ApiKey, Array, ErrorCode, Reader};

pub(crate) struct Metadata {
    /// The addresses of the unfenced brokers.
    pub(crate) brokers: BTreeMap<i32, String>,
    pub(crate) topics: BTreeMap<String, Partitions>,
}

pub(crate) type Partitions = BTreeMap<i32, Partition>;

pub(crate) struct Partition {
    pub(crate) leader: Option<i32>,
    pub(crate) replicas: Vec<i32>,
    pub(crate) isr: Vec<i32>,
}

impl Partition {
    pub(crate) fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }
}

impl Metadata {
    pub(crate) fn topic(&self, name: &str) -> Result<&Partitions> {
        self.topics.get(name).with_context(|| {
            format!("topic {name} does not exist; `millrace topic list` shows the topics")
        })
    }

    /// The address of a partition's leader. Without a leader, the error is retriable.
    pub(crate) fn leader(&self, topic: &str, index: i32) -> Result<&str> {
        let partition = self.topic(topic)?.get(&index);
        let partition =
            partition.with_context(|| format!("topic {topic} has no partition {index}"))?;
        let address = partition.leader.and_then(|id| self.brokers.get(&id));
        let address = address.ok_or(bench::topic::Refusal(ErrorCode::LeaderNotAvailable.code()));
        let address =
            address.with_context(|| format!("partition {topic}-{index} has no leader"))?;
        Ok(address)
    }
}

impl Client {
    /// The metadata of the named topics, or of all. Topics that do not exist are left out.
    pub(crate) async fn metadata(&mut self, names: Option<&[&str]>) -> Result<Metadata> {
        let topics = names.unwrap_or_default().iter();
        let topics: Vec<_> = topics
            .map(|name| MetadataRequestTopic {
                name: Some(*name),
                ..Default::default()
            })
            .collect();
        let request = MetadataRequest {
            topics: names.map(|_| Array::from(&topics)),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let api = (ApiKey::Metadata, 9);
        let response = self.call_any(api, |out, version| request.encode(out, version), decode);
        let metadata = response.await?;
        for address in metadata.brokers.values() {
            if !self.addresses.contains(address) {
                self.addresses.push(address.clone());
            }
        }
        Ok(metadata)
    }
}

fn decode(reader: &mut Reader<'_>, version: i16) -> Result<Metadata> {
    let response = MetadataResponse::decode(reader, version)?;
    let mut topics = BTreeMap::new();
    for topic in response.topics.iter() {
        let name = topic.name.unwrap_or_default();
        if topic.error_code != ErrorCode::UnknownTopicOrPartition.code() {
            check(topic.error_code, None).with_context(|| format!("topic {name}"))?;
            let partitions = topic.partitions.iter().map(partition);
            topics.insert(name.to_owned(), partitions.collect());
        }
    }
    let brokers = response.brokers.iter();
    let brokers = brokers.map(|broker| (broker.node_id, address_of(broker.host, broker.port)));
    let brokers = brokers.collect();
    Ok(Metadata { brokers, topics })
}

fn partition(found: MetadataResponsePartition<'_>) -> (i32, Partition) {
    let partition = Partition {
        leader: (found.leader_id >= 0).then_some(found.leader_id),
        replicas: found.replica_nodes.iter().collect(),
        isr: found.isr_nodes.iter().collect(),
    };
    (found.partition_index, partition)
}
