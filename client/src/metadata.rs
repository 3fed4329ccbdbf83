//! Brokers, topics and partition leaders, and the creation and deletion of topics. Asking for a topic never creates it.

use crate::error::{Refusal, check, name_permission};
use crate::offsets::TopicPartition;
use crate::{Client, REQUEST_TIMEOUT_MS, address_of};
use anyhow::{Context, Result, bail};
use std::collections::{BTreeMap, BTreeSet};
use wire::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use wire::messages::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponse, MetadataResponsePartition,
};
use wire::messages::{
    DeleteTopicsRequest, DescribeLogDirsRequest, ListPartitionReassignmentsRequest,
};
use wire::{ApiKey, Array, ErrorCode, Uuid};

/// How many addresses a client remembers for when its broker fails.
const ADDRESSES_MAX: usize = 256;

pub struct Metadata {
    pub cluster_id: Option<String>,
    /// The addresses of the unfenced brokers.
    pub brokers: BTreeMap<i32, String>,
    pub topics: BTreeMap<String, Partitions>,
    /// All zero if the broker is too old to tell.
    pub topic_ids: BTreeMap<String, Uuid>,
    /// The error codes of the topics that exist but could not be described.
    pub errors: BTreeMap<String, i16>,
}

pub type Partitions = BTreeMap<i32, Partition>;

pub struct Partition {
    pub leader: Option<i32>,
    /// -1 if the broker is too old to tell.
    pub leader_epoch: i32,
    pub replicas: Vec<i32>,
    pub isr: Vec<i32>,
}

pub struct Reassignment {
    pub partition: TopicPartition,
    pub replicas: Vec<i32>,
    pub adding: Vec<i32>,
    pub removing: Vec<i32>,
}

pub struct LogDir {
    pub path: String,
    pub total_bytes: Option<i64>,
    pub usable_bytes: Option<i64>,
    pub sizes: BTreeMap<TopicPartition, i64>,
}

impl Partition {
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }
}

impl Metadata {
    pub fn topic(&self, name: &str) -> Result<&Partitions> {
        self.topics.get(name).with_context(|| {
            format!("topic {name} does not exist; `millrace topic list` shows the topics")
        })
    }

    /// The address of a partition's leader. Without a leader, the error is retriable.
    pub fn leader(&self, topic: &str, index: i32) -> Result<&str> {
        let partition = self.topic(topic)?.get(&index);
        let partition =
            partition.with_context(|| format!("topic {topic} has no partition {index}"))?;
        let address = partition.leader.and_then(|id| self.brokers.get(&id));
        let address = address.ok_or(Refusal(ErrorCode::LeaderNotAvailable.code()));
        let address =
            address.with_context(|| format!("partition {topic}-{index} has no leader"))?;
        Ok(address)
    }
}

impl Client {
    /// The metadata of the named topics, or of all. Topics that do not exist are left out.
    pub async fn metadata(&mut self, names: Option<&[&str]>) -> Result<Metadata> {
        let metadata = self.metadata_with_errors(names).await?;
        if let Some((name, code)) = metadata.errors.first_key_value() {
            let checked = check(*code, None).with_context(|| format!("topic {name}"));
            checked.map_err(|error| name_permission(ApiKey::Metadata, error))?;
        }
        Ok(metadata)
    }

    /// As [`Client::metadata`], but the error of one topic does not fail the call.
    pub async fn metadata_with_errors(&mut self, names: Option<&[&str]>) -> Result<Metadata> {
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
        let response = self.call_any(&request, decode);
        let metadata = response.await?;
        for address in metadata.brokers.values() {
            if self.addresses.len() < ADDRESSES_MAX && !self.addresses.contains(address) {
                self.addresses.push(address.clone());
            }
        }
        Ok(metadata)
    }

    /// The partitions with these indexes, or all partitions, of each topic. Each must exist.
    pub async fn partitions(
        &mut self,
        topics: &[&str],
        indexes: &[i32],
    ) -> Result<Vec<TopicPartition>> {
        let (metadata, mut found) = (self.metadata(Some(topics)).await?, BTreeSet::new());
        for topic in topics {
            let known = metadata.topic(topic)?;
            if let Some(index) = indexes.iter().find(|it| !known.contains_key(it)) {
                bail!("topic {topic} has no partition {index}");
            }
            let chosen = known
                .keys()
                .filter(|it| indexes.is_empty() || indexes.contains(it));
            found.extend(chosen.map(|index| ((*topic).to_owned(), *index)));
        }
        Ok(found.into_iter().collect())
    }

    /// -1 is the cluster's default for either number.
    pub async fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        replicas: i16,
        configs: &[(&str, &str)],
    ) -> Result<()> {
        let configs = Vec::from_iter(configs.iter().map(|&(name, value)| CreatableTopicConfig {
            name,
            value: Some(value),
        }));
        let topics = [CreatableTopic {
            name,
            num_partitions: partitions,
            replication_factor: replicas,
            assignments: Array::default(),
            configs: Array::from(&configs),
        }];
        let request = CreateTopicsRequest {
            topics: Array::from(&topics),
            timeout_ms: REQUEST_TIMEOUT_MS,
            validate_only: false,
        };
        let response = self.call_any(&request, |response| {
            let mut results = response.topics.iter();
            results.try_for_each(|result| check(result.error_code, result.error_message))
        });
        response.await
    }

    pub async fn delete_topic(&mut self, name: &str) -> Result<()> {
        let names = [name];
        let request = DeleteTopicsRequest {
            topic_names: Array::from(&names),
            timeout_ms: REQUEST_TIMEOUT_MS,
            ..Default::default()
        };
        let response = self.call_any(&request, |response| {
            let mut results = response.responses.iter();
            results.try_for_each(|topic| check(topic.error_code, topic.error_message))
        });
        response.await
    }

    /// The partitions that are being reassigned.
    pub async fn reassignments(&mut self) -> Result<Vec<Reassignment>> {
        let request = ListPartitionReassignmentsRequest {
            timeout_ms: REQUEST_TIMEOUT_MS,
            topics: None,
        };
        let response = self.call_any(&request, |response| {
            check(response.error_code, response.error_message)?;
            let all = response.topics.iter().flat_map(|topic| {
                topic.partitions.iter().map(move |it| Reassignment {
                    partition: (topic.name.to_owned(), it.partition_index),
                    replicas: it.replicas.iter().collect(),
                    adding: it.adding_replicas.iter().collect(),
                    removing: it.removing_replicas.iter().collect(),
                })
            });
            Ok(all.collect())
        });
        response.await.context("cannot list the reassignments")
    }

    /// The data directories of one broker, with the size of every replica.
    pub async fn log_dirs(&mut self, address: &str) -> Result<Vec<LogDir>> {
        let request = DescribeLogDirsRequest { topics: None };
        let response = self.call(address, &request, |response| {
            check(response.error_code, None)?;
            let dirs = response.results.iter().map(|dir| {
                check(dir.error_code, None)?;
                let sizes = dir.topics.iter().flat_map(|topic| {
                    let partitions = topic.partitions.iter();
                    partitions.map(move |it| {
                        (
                            (topic.name.to_owned(), it.partition_index),
                            it.partition_size,
                        )
                    })
                });
                Ok(LogDir {
                    path: dir.log_dir.to_owned(),
                    total_bytes: Some(dir.total_bytes).filter(|it| *it >= 0),
                    usable_bytes: Some(dir.usable_bytes).filter(|it| *it >= 0),
                    sizes: sizes.collect(),
                })
            });
            dirs.collect()
        });
        response.await
    }
}

fn decode(response: MetadataResponse<'_>) -> Result<Metadata> {
    let (mut topics, mut topic_ids, mut errors) =
        (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for topic in response.topics.iter() {
        let name = topic.name.unwrap_or_default();
        if topic.error_code == 0 {
            let partitions = topic.partitions.iter().map(partition);
            topics.insert(name.to_owned(), partitions.collect());
            topic_ids.insert(name.to_owned(), topic.topic_id);
        } else if topic.error_code != ErrorCode::UnknownTopicOrPartition.code() {
            errors.insert(name.to_owned(), topic.error_code);
        }
    }
    let brokers = response.brokers.iter();
    let brokers = brokers.map(|broker| (broker.node_id, address_of(broker.host, broker.port)));
    let brokers = brokers.collect();
    Ok(Metadata {
        cluster_id: response.cluster_id.map(str::to_owned),
        brokers,
        topics,
        topic_ids,
        errors,
    })
}

fn partition(found: MetadataResponsePartition<'_>) -> (i32, Partition) {
    let partition = Partition {
        leader: (found.leader_id >= 0).then_some(found.leader_id),
        leader_epoch: found.leader_epoch,
        replicas: found.replica_nodes.iter().collect(),
        isr: found.isr_nodes.iter().collect(),
    };
    (found.partition_index, partition)
}
