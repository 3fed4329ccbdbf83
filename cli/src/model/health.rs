//! A cluster's health as far as its brokers can tell. The controllers know more, such as lost data.

use crate::health::verdict::{Health, PartitionState, Replication};
use crate::voters::{self, UNREACHABLE, Voter};
use anyhow::{Context, Result};
use config_tables::topic_config::MIN_ISR;
use kafka_client::error::check;
use kafka_client::metadata::{Metadata, Reassignment};
use kafka_client::{Client, address_of};
use std::collections::BTreeMap;
use wire::messages::describe_cluster::DescribeClusterRequest;

pub(crate) struct Broker {
    pub(crate) id: i32,
    pub(crate) address: String,
    pub(crate) rack: Option<String>,
    pub(crate) is_fenced: bool,
}

/// `under_replicated` includes the partitions below their minimum ISR.
#[derive(Default)]
pub(crate) struct PartitionCounts {
    pub(crate) all: usize,
    pub(crate) offline: usize,
    pub(crate) under_min_isr: usize,
    pub(crate) under_replicated: usize,
}

pub(crate) struct BrokersView {
    pub(crate) cluster_id: String,
    pub(crate) brokers: Vec<Broker>,
    pub(crate) voters: Result<Vec<Voter>>,
    pub(crate) partitions: PartitionCounts,
}

impl BrokersView {
    pub(crate) async fn read(
        client: &mut Client,
        metadata: &Metadata,
        moves: &[Reassignment],
    ) -> Result<BrokersView> {
        let request = DescribeClusterRequest {
            include_fenced_brokers: true,
            ..Default::default()
        };
        let brokers = client.call_any(&request, |response| {
            check(response.error_code, response.error_message)?;
            let brokers = response.brokers.iter().map(|it| Broker {
                id: it.broker_id,
                address: address_of(it.host, it.port),
                rack: it.rack.map(str::to_owned),
                is_fenced: it.is_fenced,
            });
            Ok(brokers.collect())
        });
        Ok(BrokersView {
            cluster_id: metadata.cluster_id.clone().unwrap_or_default(),
            brokers: brokers.await.context("cannot describe the cluster")?,
            voters: voters::describe(client).await,
            partitions: PartitionCounts::read(client, metadata, moves).await,
        })
    }

    pub(crate) fn health(&self) -> Health {
        let mut health = Health::default();
        let problems = &mut health.problems;
        let fenced = self.brokers.iter().filter(|it| it.is_fenced);
        problems.extend(fenced.map(|it| format!("broker {} is fenced", it.id)));
        match &self.voters {
            Ok(voters) => {
                let down = voters.iter().filter(|it| it.role == UNREACHABLE);
                problems.extend(down.map(|it| format!("controller {} is unreachable", it.id)));
            }
            Err(error) if kafka_client::error::is_denied(error) => {}
            Err(error) => {
                problems.push(format!("the controller quorum is unavailable ({error:#})"))
            }
        }
        let line = |state, count| (count > 0).then(|| format!("{state} partitions: {count}"));
        let counts = &self.partitions;
        problems.extend(line("offline", counts.offline));
        problems.extend(line("under min ISR", counts.under_min_isr));
        (health.warnings).extend(line("under-replicated", counts.under_replicated));
        health
    }
}

impl PartitionCounts {
    /// A topic whose configs the user may not read counts as having a minimum ISR of one.
    pub(crate) async fn read(
        client: &mut Client,
        metadata: &Metadata,
        moves: &[Reassignment],
    ) -> PartitionCounts {
        let short = metadata.topics.iter();
        let short = short.filter(|(_, it)| it.values().any(|it| it.is_under_replicated()));
        let short = Vec::from_iter(short.map(|(name, _)| name.as_str()));
        let min_isrs = client.topic_config_values(&short, MIN_ISR).await;
        let min_isrs = min_isrs.unwrap_or_default();
        let moves = BTreeMap::from_iter(moves.iter().map(|it| {
            let (topic, index) = &it.partition;
            ((topic.as_str(), *index), it.adding.as_slice())
        }));
        let mut counts = PartitionCounts::default();
        for (name, partitions) in &metadata.topics {
            let min_isr = min_isrs.get(name).and_then(|it| it.parse().ok());
            for (index, partition) in partitions {
                let adding = moves.get(&(name.as_str(), *index));
                let adding = adding.copied().unwrap_or_default();
                let original =
                    Vec::from_iter(partition.replicas.iter().filter(|id| !adding.contains(id)));
                let mut replication = Replication {
                    has_leader: partition.leader.is_some(),
                    replicas: partition.replicas.len(),
                    in_sync: partition.isr.len(),
                    adding: adding.len(),
                    min_isr: min_isr.unwrap_or(1),
                };
                // The rule of `min_isr_cap`.
                if original.iter().all(|id| partition.isr.contains(id)) {
                    replication.min_isr = replication.min_isr.min(original.len());
                }
                counts.add(replication);
            }
        }
        counts
    }

    fn add(&mut self, mut replication: Replication) {
        self.all += 1;
        self.offline += usize::from(replication.state() == PartitionState::Offline);
        self.under_min_isr += usize::from(replication.state() == PartitionState::UnderMinIsr);
        // As in Kafka's tools, an offline partition may be under-replicated too.
        replication.has_leader = true;
        self.under_replicated += usize::from(replication.state() != PartitionState::InSync);
    }
}
