//! A member of a consumer group (KIP-848) or a share group (KIP-932). In both, the coordinator
//! assigns the partitions. It has no thread of its own: the caller sends the heartbeats between
//! fetches.

use crate::output;
use anyhow::{Context, Result};
use kafka_client::clock::now;
use kafka_client::error::{check, code_of};
use kafka_client::offsets::{Offsets, TopicPartition};
use kafka_client::{Client, Coordinator, retry};
use process_support::printable::Printable;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions,
    ConsumerGroupHeartbeatResponse,
};
use wire::messages::{ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse};
use wire::{Array, ErrorCode, Uuid};

const EPOCH_JOIN: i32 = 0;
const EPOCH_LEAVE: i32 = -1;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// Shorter than the coordinator's default, because a member learns of a new assignment only from a heartbeat.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) enum Protocol {
    Consumer,
    Share,
}

pub(super) struct Membership<'a> {
    group: &'a str,
    protocol: Protocol,
    id: String,
    epoch: i32,
    assignment: Assignment,
    /// The part of the assignment whose topic names are known.
    partitions: BTreeSet<TopicPartition>,
    heartbeat_due: Instant,
}

/// Partition indexes by topic id. They are sorted, so that equal assignments compare equal.
type Assignment = BTreeMap<Uuid, Vec<i32>>;

struct Heartbeat {
    epoch: i32,
    interval: Duration,
    /// `None` if it is unchanged.
    assignment: Option<Assignment>,
}

impl<'a> Membership<'a> {
    /// The first heartbeat joins the group.
    pub(super) fn new(group: &'a str, protocol: Protocol) -> Self {
        Membership {
            group,
            protocol,
            id: Uuid(rand::random()).to_string(),
            epoch: EPOCH_JOIN,
            assignment: Assignment::default(),
            partitions: BTreeSet::new(),
            heartbeat_due: now(),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn partitions(&self) -> &BTreeSet<TopicPartition> {
        &self.partitions
    }

    /// A topic that was created again has the name of an assigned one, but another id.
    pub(super) fn is_assigned(&self, topic: &Uuid) -> bool {
        self.assignment.contains_key(topic)
    }

    pub(super) fn is_heartbeat_due(&self) -> bool {
        now() >= self.heartbeat_due
    }

    /// Acknowledges the current assignment and receives the next. The caller must have committed its partitions.
    pub(super) async fn heartbeat(&mut self, client: &mut Client, topics: &[&str]) -> Result<()> {
        let response = match self.send(client, self.epoch, Some(topics)).await {
            Err(error) if self.rejoin_after(&error) => return Ok(()),
            response => response.with_context(|| format!("cannot join group {}", self.group))?,
        };
        self.epoch = response.epoch;
        let changed = response.assignment.filter(|new| *new != self.assignment);
        let assigned: usize = self.assignment.values().map(Vec::len).sum();
        let needs_names = changed.is_some() || self.partitions.len() < assigned;
        match changed {
            // The next heartbeat stays due: another member may be waiting for a revoked partition.
            Some(assignment) => self.assignment = assignment,
            None => self.heartbeat_due = now() + response.interval.min(HEARTBEAT_INTERVAL_MAX),
        }
        if needs_names {
            self.resolve_names(client, topics).await?;
        }
        Ok(())
    }

    /// A broker's metadata may lack a new topic. The next heartbeat then tries again.
    async fn resolve_names(&mut self, client: &mut Client, topics: &[&str]) -> Result<()> {
        let metadata = retry(async || client.metadata(Some(topics)).await).await?;
        self.partitions.clear();
        for (name, id) in &metadata.topic_ids {
            let indexes = self.assignment.get(id).into_iter().flatten();
            self.partitions
                .extend(indexes.map(|index| (name.clone(), *index)));
        }
        Ok(())
    }

    /// Returns false if the member has lost its partitions and nothing was committed.
    pub(super) async fn commit(&mut self, client: &mut Client, offsets: &Offsets) -> Result<bool> {
        let member = Some((self.id.as_str(), self.epoch));
        let committed = client.commit(self.group, member, offsets).await;
        match committed {
            Err(error) if self.rejoin_after(&error) => Ok(false),
            committed => committed.map(|()| true),
        }
    }

    /// Hands the partitions to the other members now, instead of after the session timeout.
    pub(super) async fn leave(&self, client: &mut Client) {
        if self.epoch == EPOCH_JOIN {
            return;
        }
        match self.send(client, EPOCH_LEAVE, None).await {
            Err(error) if !is_fenced(&error) => {
                output::report(&error.context(format!("cannot leave group {}", self.group)));
            }
            _ => {}
        }
    }

    /// If the error means that the coordinator has removed this member, drops the partitions and returns true.
    fn rejoin_after(&mut self, error: &anyhow::Error) -> bool {
        if self.epoch == EPOCH_JOIN || !is_fenced(error) {
            return false;
        }
        output::warn(format!(
            "millrace: removed from group {} ({}); rejoining. Records since the last commit may be delivered again",
            Printable(self.group),
            error.root_cause()
        ));
        self.epoch = EPOCH_JOIN;
        self.assignment = Assignment::default();
        self.partitions.clear();
        self.heartbeat_due = now();
        true
    }

    async fn send(
        &self,
        client: &mut Client,
        epoch: i32,
        topics: Option<&[&str]>,
    ) -> Result<Heartbeat> {
        let coordinator = Coordinator::Group(self.group);
        let subscribed_topic_names = topics.map(Array::from);
        match self.protocol {
            Protocol::Consumer => {
                let owned = self.assignment.iter().map(|(id, indexes)| {
                    ConsumerGroupHeartbeatRequestTopicPartitions {
                        topic_id: *id,
                        partitions: Array::from(indexes),
                    }
                });
                let owned = Vec::from_iter(owned);
                let request = ConsumerGroupHeartbeatRequest {
                    group_id: self.group,
                    member_id: &self.id,
                    member_epoch: epoch,
                    rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
                    subscribed_topic_names,
                    topic_partitions: Some(Array::from(&owned)),
                    ..Default::default()
                };
                client.call_coordinator(coordinator, &request, decode).await
            }
            Protocol::Share => {
                let request = ShareGroupHeartbeatRequest {
                    group_id: self.group,
                    member_id: &self.id,
                    member_epoch: epoch,
                    rack_id: None,
                    subscribed_topic_names,
                };
                client
                    .call_coordinator(coordinator, &request, decode_share)
                    .await
            }
        }
    }
}

fn is_fenced(error: &anyhow::Error) -> bool {
    matches!(
        code_of(error),
        Some(
            ErrorCode::UnknownMemberId
                | ErrorCode::FencedMemberEpoch
                | ErrorCode::StaleMemberEpoch
                | ErrorCode::GroupIdNotFound
        )
    )
}

fn decode(response: ConsumerGroupHeartbeatResponse<'_>) -> Result<Heartbeat> {
    check(response.error_code, response.error_message)?;
    let assignment = response.assignment.map(|assignment| {
        let topics = assignment.topic_partitions.iter();
        topics
            .map(|it| (it.topic_id, sorted(it.partitions)))
            .collect()
    });
    Ok(Heartbeat {
        epoch: response.member_epoch,
        interval: Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()),
        assignment,
    })
}

fn decode_share(response: ShareGroupHeartbeatResponse<'_>) -> Result<Heartbeat> {
    check(response.error_code, response.error_message)?;
    let assignment = response.assignment.map(|assignment| {
        let topics = assignment.topic_partitions.iter();
        topics
            .map(|it| (it.topic_id, sorted(it.partitions)))
            .collect()
    });
    Ok(Heartbeat {
        epoch: response.member_epoch,
        interval: Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()),
        assignment,
    })
}

fn sorted(indexes: Array<'_, i32>) -> Vec<i32> {
    let mut indexes = Vec::from_iter(indexes.iter());
    indexes.sort_unstable();
    indexes
}
