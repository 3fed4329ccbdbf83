//! A member of a consumer group that subscribes to one topic. It uses the consumer protocol (KIP-848), in which the coordinator assigns
//! the partitions. It has no thread of its own: the caller sends the heartbeats between fetches.

use crate::output;
use anyhow::{Context, Result};
use kafka_client::clock::now;
use kafka_client::error::{check, code_of};
use kafka_client::offsets::Offsets;
use kafka_client::{Client, Coordinator};
use process_support::printable::Printable;
use std::time::{Duration, Instant};
use wire::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatRequestTopicPartitions,
    ConsumerGroupHeartbeatResponse,
};
use wire::{Array, ErrorCode, Uuid};

const EPOCH_JOIN: i32 = 0;
const EPOCH_LEAVE: i32 = -1;
const REBALANCE_TIMEOUT_MS: i32 = 300_000;
/// Shorter than the coordinator's default, because a member learns of a new assignment only from a heartbeat.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(1);

pub(super) struct Membership<'a> {
    group: &'a str,
    topic: &'a str,
    id: String,
    epoch: i32,
    assignment: Assignment,
    heartbeat_due: Instant,
}

#[derive(Default, PartialEq, Eq)]
struct Assignment {
    topic_id: Uuid,
    /// Sorted, so that equal assignments compare equal.
    partitions: Vec<i32>,
}

struct Heartbeat {
    epoch: i32,
    interval: Duration,
    /// `None` if it is unchanged.
    assignment: Option<Assignment>,
}

impl<'a> Membership<'a> {
    /// The first heartbeat joins the group.
    pub(super) fn new(group: &'a str, topic: &'a str) -> Self {
        Membership {
            group,
            topic,
            id: Uuid(rand::random()).to_string(),
            epoch: EPOCH_JOIN,
            assignment: Assignment::default(),
            heartbeat_due: now(),
        }
    }

    pub(super) fn partitions(&self) -> &[i32] {
        &self.assignment.partitions
    }

    pub(super) fn is_heartbeat_due(&self) -> bool {
        now() >= self.heartbeat_due
    }

    /// Acknowledges the current assignment and receives the next. The caller must have committed its partitions.
    pub(super) async fn heartbeat(&mut self, client: &mut Client) -> Result<()> {
        let response = match self.send(client, self.epoch).await {
            Err(error) if self.rejoin_after(&error) => return Ok(()),
            response => response.with_context(|| format!("cannot join group {}", self.group))?,
        };
        self.epoch = response.epoch;
        match response.assignment.filter(|new| *new != self.assignment) {
            // The next heartbeat stays due: another member may be waiting for a revoked partition.
            Some(assignment) => self.assignment = assignment,
            None => self.heartbeat_due = now() + response.interval.min(HEARTBEAT_INTERVAL_MAX),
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
        match self.send(client, EPOCH_LEAVE).await {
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
        self.heartbeat_due = now();
        true
    }

    async fn send(&self, client: &mut Client, epoch: i32) -> Result<Heartbeat> {
        let names = [self.topic];
        let owned =
            (!self.partitions().is_empty()).then(|| ConsumerGroupHeartbeatRequestTopicPartitions {
                topic_id: self.assignment.topic_id,
                partitions: Array::from(&self.assignment.partitions),
            });
        let owned: Vec<_> = owned.into_iter().collect();
        let request = ConsumerGroupHeartbeatRequest {
            group_id: self.group,
            member_id: &self.id,
            member_epoch: epoch,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            subscribed_topic_names: Some(Array::from(&names)),
            topic_partitions: Some(Array::from(&owned)),
            ..Default::default()
        };
        let response = client.call_coordinator(Coordinator::Group(self.group), &request, decode);
        response.await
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
        let topic = assignment.topic_partitions.iter().next();
        let mut assignment = topic.map_or_else(Assignment::default, |topic| Assignment {
            topic_id: topic.topic_id,
            partitions: topic.partitions.iter().collect(),
        });
        assignment.partitions.sort_unstable();
        assignment
    });
    Ok(Heartbeat {
        epoch: response.member_epoch,
        interval: Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()),
        assignment,
    })
}
