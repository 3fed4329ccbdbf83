//! A Streams group (KIP-1071): its topology, its members, and the assignment of tasks.
//!
//! ```text
//! topology + existing topics --layout.rs--> tasks --assignor.rs--> targets --members.rs--> each member's assignment
//! ```

mod assignor;
mod layout;
mod members;
#[cfg(test)]
mod tests;
mod topics;

use self::members::{Member, Members};
use self::topics::Topics;
use super::classic::NEVER;
use crate::io::Instant;
use crate::limits::{ASSIGNMENT_INTERVAL_MS, LARGE_GROUP_MEMBERS_MIN};
use crate::messages::group::{Commit, Name};
use crate::messages::roster::{
    AWAY, EndpointPartitions, Heartbeat, HeartbeatReply, JOINING, Refusal, StreamsHeartbeat,
    StreamsReply, StreamsStatus, TaskProgress, TaskSets, name_tasks,
};
use config_tables::streams_config::StreamsConfig;
use control_api::groups::roster::{StreamsMember, Tasks};
use control_api::groups::topology::Topology;
use control_api::image::MetadataImage;
use std::cmp::Reverse;
use wire::ErrorCode;

#[derive(Default)]
pub(super) struct StreamsGroup {
    pub(super) epoch: i32,
    pub(super) assigned_epoch: i32,
    /// Members whose records must be stored. The caller takes them after each step.
    pub(super) changed: Vec<Name>,
    /// Whether the next update must include the topology.
    pub(super) sends_topology: bool,
    topics: Option<Topics>,
    members: Members,
    /// As of the last heartbeat.
    config: StreamsConfig,
    /// The end of the initial rebalance delay.
    delayed_until: Option<Instant>,
    /// A large group computes no assignment before this.
    next_assignment_at: Instant,
    /// Rises whenever the partitions of a query endpoint change.
    endpoint_epoch: i32,
    shutdown_requester: Option<Name>,
}

impl StreamsGroup {
    pub(super) fn restore(
        now: Instant,
        epoch: i32,
        topology: Option<Topology>,
        mut members: Vec<StreamsMember>,
    ) -> StreamsGroup {
        let mut group = StreamsGroup {
            // The target assignment is not stored.
            epoch: epoch + i32::from(!members.is_empty()),
            assigned_epoch: epoch,
            topics: topology.map(Topics::new),
            ..StreamsGroup::default()
        };
        // Members are stored in parts. If two records have one active task, the member with the lower epoch had released it.
        members.sort_by_key(|member| Reverse(member.info.epoch));
        for mut record in members {
            for tasks in [&mut record.assigned, &mut record.revoking] {
                tasks
                    .active
                    .retain(|task, _| !group.members.is_active(task));
            }
            let mut member = Member::new(record);
            if !member.record.revoking.is_empty() {
                member.revoke_by = now.after_ms(member.record.rebalance_ms);
            }
            group
                .members
                .put(&member.record.info.id.as_str().into(), member);
        }
        group
    }

    pub(super) fn member(&self, id: &str) -> Option<&StreamsMember> {
        self.members.get(id).map(|member| &member.record)
    }

    pub(super) fn topology(&self) -> Option<&Topology> {
        self.topics.as_ref().map(Topics::topology)
    }

    /// With the partition counts of the internal topics, once these exist.
    pub(super) fn described_topology(&self) -> Option<Topology> {
        self.topics.as_ref().map(Topics::described)
    }

    pub(super) fn progress(&self) -> Vec<TaskProgress> {
        self.members
            .iter()
            .map(|member| member.progress.clone())
            .collect()
    }

    pub(super) fn bytes(&self) -> usize {
        self.members.bytes() + self.topics.as_ref().map_or(0, Topics::bytes)
    }

    pub(super) fn revoke_by(&self, id: &str) -> Instant {
        self.members
            .get(id)
            .map_or(NEVER, |member| member.revoke_by)
    }

    pub(super) fn delayed_until(&self) -> Instant {
        self.delayed_until.unwrap_or(NEVER)
    }

    /// Kafka's name of the state of a group with members.
    pub(super) fn state(&self) -> &'static str {
        if self
            .topics
            .as_ref()
            .is_some_and(|it| it.layout().problem.is_some())
        {
            "NotReady"
        } else if self.assigned_epoch < self.epoch {
            "Assigning"
        } else if self
            .members
            .iter()
            .all(|member| member.is_settled(self.epoch))
        {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    /// With `resends`, the response has the tasks and the endpoints even if they have not changed.
    pub(super) fn heartbeat(
        &mut self,
        now: Instant,
        (heartbeat, streams): (&Heartbeat, &StreamsHeartbeat),
        (has_room, resends): (bool, bool),
        config: StreamsConfig,
        image: &MetadataImage,
    ) -> Result<HeartbeatReply, Refusal> {
        let id = &heartbeat.member_id;
        let known = self.find(heartbeat, streams)?;
        if known.is_none() && (self.members.len() >= config.members_max || !has_room) {
            return Err(ErrorCode::GroupMaxSizeReached.into());
        }
        let before = known.as_ref().and_then(|id| self.members.get(id)).cloned();
        let has_new_layout = self.update_topics(streams.topology.as_ref(), image)?;
        self.epoch += i32::from(has_new_layout);
        let topics = self.topics.as_ref().ok_or(ErrorCode::UnknownMemberId)?;
        let owned = streams
            .owned
            .as_ref()
            .map(|it| topics.owned(it))
            .transpose()?;
        if let Some(before) = &before {
            check_epoch(&before.record, heartbeat.epoch, owned.as_ref())?;
        }
        let mut member = before
            .clone()
            .unwrap_or_else(|| Member::new(StreamsMember::default()));
        let affects_assignment = update(&mut member.record, heartbeat, streams);
        if has_room {
            topics.update_offsets(&mut member.progress, streams);
        }

        if self.members.len() == 0 {
            self.sends_topology = true;
            self.delayed_until =
                (config.initial_delay_ms > 0).then(|| now.after_ms(config.initial_delay_ms));
        }
        let has_new_config = (config.standby_replicas, &config.rack_tags)
            != (self.config.standby_replicas, &self.config.rack_tags);
        self.config = config;
        if let Some(replaced) = known.filter(|known| known != id) {
            self.remove(id);
            self.members.remove(&replaced);
            self.changed.push(replaced);
        }
        self.epoch += i32::from(
            !has_new_layout && (before.is_none() || affects_assignment || has_new_config),
        );
        if streams.requests_shutdown {
            self.shutdown_requester = Some(id.clone());
        }
        let member = self.advance(now, heartbeat, member, owned.as_ref());
        let before = before.map(|it| it.record);
        let record = &member.record;
        if before.as_ref() != Some(record) {
            self.changed.push(id.clone());
        }
        let has_new_tasks = before
            .as_ref()
            .is_none_or(|it| it.assigned != record.assigned);
        if before.as_ref().and_then(|it| it.endpoint.as_ref()) != record.endpoint.as_ref()
            || (has_new_tasks && record.endpoint.is_some())
        {
            self.endpoint_epoch = self.endpoint_epoch.wrapping_add(1);
        }
        let missed_response = before.is_none_or(|it| it.info.epoch != heartbeat.epoch)
            || owned.is_some_and(|owned| !is_up_to_date(&record.assigned, &owned));
        let sends_endpoints = resends || streams.endpoint_epoch != self.endpoint_epoch;
        Ok(self.reply(
            record,
            resends || has_new_tasks || missed_response,
            sends_endpoints,
        ))
    }

    pub(super) fn leave(
        &mut self,
        heartbeat: &Heartbeat,
        streams: &StreamsHeartbeat,
    ) -> Result<(), ErrorCode> {
        let id = &heartbeat.member_id;
        self.find(heartbeat, streams)?;
        if streams.requests_shutdown {
            self.shutdown_requester = Some(id.clone());
        }
        let Some(mut member) = self
            .members
            .get(id)
            .filter(|_| heartbeat.epoch == AWAY)
            .cloned()
        else {
            self.remove(id);
            return Ok(());
        };
        (member.record.info.epoch, member.revoke_by) = (AWAY, NEVER);
        member.record.revoking = Tasks::default();
        // Its successor starts again at epoch 0.
        member
            .record
            .assigned
            .active
            .values_mut()
            .for_each(|since| *since = 0);
        self.members.put(id, member);
        self.changed.push(id.clone());
        Ok(())
    }

    pub(super) fn remove(&mut self, id: &Name) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        self.changed.push(id.clone());
        self.epoch += 1;
        self.endpoint_epoch = self
            .endpoint_epoch
            .wrapping_add(i32::from(member.record.endpoint.is_some()));
        if self.members.len() == 0 {
            (
                self.assigned_epoch,
                self.delayed_until,
                self.shutdown_requester,
            ) = (self.epoch, None, None);
        }
    }

    /// Computes the target assignment if it is outdated and may be computed now.
    pub(super) fn assign(&mut self, now: Instant) {
        self.delayed_until.take_if(|until| *until <= now);
        let is_due = self.members.len() < LARGE_GROUP_MEMBERS_MIN || now >= self.next_assignment_at;
        let tasks = self.topics.as_ref().filter(|_| {
            self.assigned_epoch != self.epoch && is_due && self.delayed_until.is_none()
        });
        let Some(tasks) = tasks.and_then(Topics::tasks) else {
            return;
        };
        let candidates = Vec::from_iter(self.members.iter().map(|it| (&it.record, &it.progress)));
        let targets = assignor::assign(&candidates, &tasks, &self.config);
        self.members.set_targets(targets);
        self.assigned_epoch = self.epoch;
        self.next_assignment_at = now.after_ms(ASSIGNMENT_INTERVAL_MS);
    }

    /// A commit from an earlier epoch is valid for tasks that the member has held since that epoch (KIP-1251).
    pub(super) fn check_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        let epoch = commit.sender.generation;
        let Some(member) = self.member(&commit.sender.member_id) else {
            let is_from_outside = epoch < 0 && self.members.len() == 0;
            return is_from_outside
                .then_some(())
                .ok_or(ErrorCode::UnknownMemberId);
        };
        if !commit.knows_member_epochs && commit.transaction.is_none() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let has_held_all = || {
            commit.offsets.iter().all(|offset| {
                let subtopologies = self
                    .topics
                    .iter()
                    .flat_map(|it| it.consumers_of(offset.topic));
                let mut tasks = subtopologies.map(|subtopology| (*subtopology, offset.partition));
                let since = tasks.find_map(|task| {
                    member
                        .assigned
                        .active
                        .get(&task)
                        .or(member.revoking.active.get(&task))
                });
                since.is_some_and(|since| *since <= epoch)
            })
        };
        match epoch == member.info.epoch || (epoch < member.info.epoch && has_held_all()) {
            true => Ok(()),
            false => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    /// The member that the sender is or replaces. `None` for a new one.
    fn find(
        &self,
        heartbeat: &Heartbeat,
        streams: &StreamsHeartbeat,
    ) -> Result<Option<Name>, ErrorCode> {
        let (id, is_joining) = (&heartbeat.member_id, heartbeat.epoch == JOINING);
        let by_id = self.members.get(id).map(|_| id.clone());
        let by_instance = streams
            .instance_id
            .as_ref()
            .map(|it| self.members.of_instance(it));
        match by_instance {
            None | Some(None) if is_joining => Ok(by_id),
            None => by_id.map(Some).ok_or(ErrorCode::UnknownMemberId),
            Some(None) => Err(ErrorCode::UnknownMemberId),
            // That includes a join that is repeated because its response was lost.
            Some(Some(known)) if known == id => Ok(by_id),
            Some(Some(_)) if !is_joining => Err(ErrorCode::FencedInstanceId),
            Some(Some(known)) => match self.member(known).is_some_and(|it| it.info.epoch == AWAY) {
                true => Ok(Some(known.clone())),
                false => Err(ErrorCode::UnreleasedInstanceId),
            },
        }
    }

    /// Returns whether the tasks have changed.
    fn update_topics(
        &mut self,
        sent: Option<&Topology>,
        image: &MetadataImage,
    ) -> Result<bool, Refusal> {
        match (&mut self.topics, sent) {
            (Some(topics), Some(sent))
                if sent.epoch >= topics.topology().epoch && sent != topics.topology() =>
            {
                Err(Refusal::invalid("Topology updates are not supported yet."))
            }
            (Some(topics), _) => topics.refresh(image),
            (None, Some(sent)) => {
                let mut topics = Topics::new(sent.clone());
                topics.refresh(image)?;
                self.topics = Some(topics);
                Ok(true)
            }
            (None, None) => Ok(false),
        }
    }

    /// Adds the sender to the target assignment, and moves it one step towards that.
    fn advance(
        &mut self,
        now: Instant,
        heartbeat: &Heartbeat,
        mut member: Member,
        owned: Option<&TaskSets>,
    ) -> Member {
        let id = &heartbeat.member_id;
        if self.assigned_epoch != self.epoch || self.members.get(id).is_none() {
            self.members.put(id, member.clone());
            self.assign(now);
            member = self.members.get(id).cloned().unwrap_or(member);
        }
        let before = member.record.info.epoch;
        self.members
            .reconcile(now, &mut member, self.assigned_epoch, owned);
        if member.record.info.epoch != before {
            member.record.info.previous_epoch = heartbeat.epoch;
        }
        if self.members.get(id) != Some(&member) {
            self.members.put(id, member.clone());
        }
        member
    }

    fn reply(
        &self,
        member: &StreamsMember,
        sends_tasks: bool,
        sends_endpoints: bool,
    ) -> HeartbeatReply {
        let mut streams = Box::new(StreamsReply {
            endpoint_epoch: self.endpoint_epoch,
            ..StreamsReply::default()
        });
        if let Some(topics) = &self.topics {
            let (topology, Tasks { active, standby }) = (topics.topology(), &member.assigned);
            streams.tasks = sends_tasks.then(|| {
                [
                    name_tasks(topology, active.keys()),
                    name_tasks(topology, standby),
                ]
            });
            let endpoints = self.members.iter().filter_map(|Member { record, .. }| {
                let (endpoint, Tasks { active, standby }) =
                    (record.endpoint.clone()?, &record.assigned);
                let partitions = [topics.inputs_of(active.keys()), topics.inputs_of(standby)];
                Some(EndpointPartitions {
                    endpoint,
                    partitions,
                })
            });
            streams.endpoints = sends_endpoints.then(|| endpoints.collect());
            streams.statuses = self.statuses(member, topics);
            streams
                .missing_topics
                .clone_from(&topics.layout().missing_topics);
        }
        HeartbeatReply {
            epoch: member.info.epoch,
            interval_ms: self.config.heartbeat_ms,
            partitions: None,
            streams,
        }
    }

    fn statuses(&self, member: &StreamsMember, topics: &Topics) -> Vec<(StreamsStatus, String)> {
        let mut statuses = Vec::new();
        let (own, current) = (member.topology_epoch, topics.topology().epoch);
        if own < current {
            let text = format!(
                "The member's topology epoch {own} is behind the group's topology epoch {current}."
            );
            statuses.push((StreamsStatus::StaleTopology, text));
        }
        if self.assigned_epoch != self.epoch {
            let text = "The assignment is delayed while further members may join.";
            statuses.push((StreamsStatus::AssignmentDelayed, text.to_owned()));
        }
        statuses.extend(topics.layout().problem.clone());
        if let Some(requester) = &self.shutdown_requester {
            let text = format!(
                "Streams group member {requester} encountered a fatal error and requested a shutdown for the entire application."
            );
            statuses.push((StreamsStatus::ShutdownApplication, text));
        }
        if let Some(tag) = self
            .config
            .rack_tags
            .iter()
            .find(|tag| !member.tags.contains_key(*tag))
        {
            let text = format!(
                "Rack-aware standby assignment needs the Streams config client.tag.{tag:.200}."
            );
            statuses.push((StreamsStatus::MissingClientTags, text));
        }
        statuses
    }
}

/// The previous epoch is valid if the member missed a response, and owns nothing that it has lost since.
fn check_epoch(
    member: &StreamsMember,
    epoch: i32,
    owned: Option<&TaskSets>,
) -> Result<(), ErrorCode> {
    let is_within = |owned: &TaskSets| {
        owned
            .active
            .iter()
            .all(|task| member.assigned.active.contains_key(task))
            && owned.standby.iter().all(|task| {
                member.assigned.standby.contains(task) || member.assigned.active.contains_key(task)
            })
    };
    let missed_response = epoch < member.info.epoch
        && epoch == member.info.previous_epoch
        && owned.is_some_and(is_within);
    match epoch == JOINING || epoch == member.info.epoch || missed_response {
        true => Ok(()),
        false => Err(ErrorCode::FencedMemberEpoch),
    }
}

/// False if the member may have missed a new task or a revocation.
fn is_up_to_date(assigned: &Tasks, owned: &TaskSets) -> bool {
    assigned.active.keys().eq(&owned.active) && assigned.standby == owned.standby
}

/// Copies a heartbeat's fields to the member's record. Returns whether one that the assignor reads has changed.
fn update(member: &mut StreamsMember, heartbeat: &Heartbeat, streams: &StreamsHeartbeat) -> bool {
    let before = (
        member.topology_epoch,
        member.process_id.clone(),
        member.tags.clone(),
        member.endpoint.clone(),
    );
    heartbeat.identify(&mut member.info);
    member.instance_id = streams.instance_id.clone().or(member.instance_id.take());
    member.rebalance_ms = streams.rebalance_ms.unwrap_or(member.rebalance_ms);
    member.topology_epoch = streams
        .topology
        .as_ref()
        .map_or(member.topology_epoch, |it| it.epoch);
    if let Some(process_id) = &streams.process_id {
        member.process_id.clone_from(process_id);
    }
    if let Some(tags) = &streams.tags {
        member.tags.clone_from(tags);
    }
    if streams.endpoint.is_some() || heartbeat.epoch == JOINING {
        member.endpoint.clone_from(&streams.endpoint);
    }
    (before.0, &before.1, &before.2, &before.3)
        != (
            member.topology_epoch,
            &member.process_id,
            &member.tags,
            &member.endpoint,
        )
}
