//! The members of a share group and their assignments (KIP-932).
//!
//! Members may share a partition, so nothing is revoked: each gets its new assignment with its next heartbeat. Delivery is the business
//! of the partition leaders (`dataplane::share`).

use super::consumer::assignors::{Assignor, Candidate, Topics};
use super::consumer::subscriptions::{Subscription, SubscriptionId, Subscriptions};
use crate::messages::consumer_group::Partitions;
use crate::messages::group::Name;
use crate::messages::roster::{Heartbeat, HeartbeatReply, JOINING, Refusal};
use config_tables::share_config::ShareConfig;
use control_api::groups::roster::ShareMember;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wire::ErrorCode;

#[derive(Default)]
pub(super) struct ShareGroup {
    pub(super) epoch: i32,
    pub(super) assigned_epoch: i32,
    /// Members whose records must be stored. The caller takes them after each step.
    pub(super) changed: Vec<Name>,
    members: BTreeMap<Name, Member>,
    subscriptions: Subscriptions,
    /// The topics of the target assignment.
    covered: Topics,
    /// Those whose partitions the controllers have, or are being sent, state for.
    initialized: Topics,
}

struct Member {
    record: ShareMember,
    subscription: SubscriptionId,
    target: Partitions,
}

impl ShareGroup {
    pub(super) fn restore(epoch: i32, members: impl Iterator<Item = ShareMember>) -> ShareGroup {
        let mut group = ShareGroup {
            epoch,
            assigned_epoch: epoch,
            ..ShareGroup::default()
        };
        for record in members {
            let member = Member {
                subscription: group.subscribe(record.topics.clone()),
                target: record.assigned.clone(),
                record,
            };
            group
                .members
                .insert(member.record.info.id.as_str().into(), member);
            // The target assignment is not stored.
            group.epoch = epoch + 1;
        }
        group
    }

    pub(super) fn member(&self, id: &str) -> Option<&ShareMember> {
        self.members.get(id).map(|member| &member.record)
    }

    pub(super) fn bytes(&self) -> usize {
        const MEMBER_BYTES: usize = 1024;
        const PARTITION_BYTES: usize = 48;
        let members = self.members.values().map(|Member { record, target, .. }| {
            let names = 2 * record.info.id.len() + record.info.client_id.len();
            MEMBER_BYTES + names + (record.assigned.len() + target.len()) * PARTITION_BYTES
        });
        members.sum::<usize>() + self.subscriptions.bytes()
    }

    /// With `resends`, the response has the assignment even if that has not changed.
    pub(super) fn heartbeat(
        &mut self,
        heartbeat: &Heartbeat,
        topics: Option<&BTreeSet<String>>,
        (has_room, resends): (bool, bool),
        config: &ShareConfig,
        image: &MetadataImage,
    ) -> Result<HeartbeatReply, Refusal> {
        let id = &heartbeat.member_id;
        let before = self.member(id).cloned();
        self.admit(heartbeat, config)?;
        let mut record = before.clone().unwrap_or_default();
        heartbeat.identify(&mut record.info);
        let new_topics = topics.filter(|names| !names.iter().eq(&*record.topics));
        if (new_topics.is_some() || before.is_none()) && !has_room {
            return Err(ErrorCode::GroupMaxSizeReached.into());
        }
        if let Some(names) = new_topics {
            record.topics = names.iter().cloned().collect();
        }
        let subscription = match self.members.get(id) {
            Some(member) if new_topics.is_none() => member.subscription,
            Some(_) | None => self.resubscribe(id, &record),
        };
        if self.subscriptions.resolve(subscription, image) || new_topics.is_some() {
            self.epoch += 1;
        }
        if self.assigned_epoch != self.epoch {
            self.assign(image);
        }
        let member = self.members.get_mut(id).ok_or(ErrorCode::UnknownMemberId)?;
        if record.info.epoch != self.assigned_epoch {
            record.info.previous_epoch = record.info.epoch;
            record.info.epoch = self.assigned_epoch;
            record.assigned = member.target.clone();
        }
        let knows_assignment = before
            .as_ref()
            .is_some_and(|it| it.info.epoch == heartbeat.epoch && it.assigned == record.assigned);
        let reply = HeartbeatReply {
            epoch: record.info.epoch,
            interval_ms: config.heartbeat_ms,
            partitions: (resends || topics.is_some() || !knows_assignment)
                .then(|| record.assigned.clone()),
            ..HeartbeatReply::default()
        };
        if before.as_ref() != Some(&record) {
            member.record = record;
            self.changed.push(id.clone());
        }
        Ok(reply)
    }

    pub(super) fn remove(&mut self, id: &Name) {
        let Some(member) = self.members.remove(id) else {
            return;
        };
        self.subscriptions.release(member.subscription);
        self.changed.push(id.clone());
        self.epoch += 1;
        if self.members.is_empty() {
            self.assigned_epoch = self.epoch;
            // An operator may delete the state of an empty group.
            self.covered.clear();
            self.initialized.clear();
        }
    }

    /// The topics whose partitions the next update must initialize.
    pub(super) fn take_uninitialized(&mut self) -> Vec<(TopicId, u32)> {
        let covered = self.covered.iter().map(|(topic, count)| (*topic, *count));
        let new = Vec::from_iter(
            covered.filter(|(topic, count)| self.initialized.get(topic) != Some(count)),
        );
        self.initialized.extend(new.iter().copied());
        new
    }

    /// An update has failed. If it will never be accepted, its members leave, and the next assignment covers only the others' topics.
    pub(super) fn forget_initialized(&mut self, is_final: bool) {
        self.initialized.clear();
        if is_final {
            self.covered.clear();
        }
    }

    fn admit(&self, heartbeat: &Heartbeat, config: &ShareConfig) -> Result<(), ErrorCode> {
        match (self.member(&heartbeat.member_id), heartbeat.epoch) {
            (None, _) if self.members.len() >= config.members_max => {
                Err(ErrorCode::GroupMaxSizeReached)
            }
            (_, JOINING) => Ok(()),
            (None, _) => Err(ErrorCode::UnknownMemberId),
            (Some(it), epoch) if epoch == it.info.epoch || epoch == it.info.previous_epoch => {
                Ok(())
            }
            (Some(_), _) => Err(ErrorCode::FencedMemberEpoch),
        }
    }

    fn subscribe(&mut self, names: Arc<[String]>) -> SubscriptionId {
        let subscription = Subscription {
            names,
            ..Subscription::default()
        };
        self.subscriptions.acquire(subscription)
    }

    /// Adds the member if it is new.
    fn resubscribe(&mut self, id: &Name, record: &ShareMember) -> SubscriptionId {
        let subscription = self.subscribe(record.topics.clone());
        let old = self.members.remove(id);
        old.iter()
            .for_each(|old| self.subscriptions.release(old.subscription));
        let (record, target) = (
            record.clone(),
            old.map(|old| old.target).unwrap_or_default(),
        );
        self.members.insert(
            id.clone(),
            Member {
                record,
                subscription,
                target,
            },
        );
        subscription
    }

    fn assign(&mut self, image: &MetadataImage) {
        self.assigned_epoch = self.epoch;
        self.subscriptions.resolve_all(image);
        let candidates = Vec::from_iter(self.members.iter().map(|(id, member)| Candidate {
            id,
            instance_id: None,
            topics: self.subscriptions.topics(member.subscription),
            had: &member.target,
        }));
        let targets = assign(&candidates);
        let distinct = BTreeSet::from_iter(self.members.values().map(|it| it.subscription));
        let topics = distinct
            .into_iter()
            .flat_map(|id| self.subscriptions.topics(id).iter());
        self.covered = topics.map(|(topic, count)| (*topic, *count)).collect();
        for (member, target) in self.members.values_mut().zip(targets) {
            member.target = target;
        }
    }
}

/// Gives every partition to one member, and then lets each member without one share the partition that has the fewest members.
fn assign(candidates: &[Candidate<'_>]) -> Vec<Partitions> {
    let mut targets = Assignor::Uniform.assign(candidates);
    let mut sharers: BTreeMap<PartitionId, usize> = BTreeMap::new();
    for (candidate, target) in candidates.iter().zip(&mut targets) {
        if !target.is_empty() {
            continue;
        }
        // Its topics have fewer partitions than the group has members, or it would have got one.
        let topics = candidate.topics.iter();
        let partitions =
            topics.flat_map(|(topic, count)| (0..*count).map(|number| (*topic, number)));
        let cost = |it: &PartitionId| (sharers.get(it).copied(), !candidate.had.contains(it));
        if let Some(partition) = partitions.min_by_key(cost) {
            *sharers.entry(partition).or_default() += 1;
            target.insert(partition);
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_member_and_every_partition_is_used_evenly() {
        for (members, partitions) in [(1, 5), (3, 7), (7, 3), (16, 4), (5, 1)] {
            let topics = Arc::new(Topics::from([(TopicId([1; 16]), partitions)]));
            let (id, had) = (&Name::from("member"), &Partitions::new());
            let candidate = |_| Candidate {
                id,
                instance_id: None,
                topics: &topics,
                had,
            };
            let targets = assign(&Vec::from_iter((0..members).map(candidate)));
            let sharers = (0..partitions)
                .map(|number| targets.iter().flatten().filter(|it| it.1 == number).count());
            for counts in [
                Vec::from_iter(sharers),
                targets.iter().map(Partitions::len).collect(),
            ] {
                let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
                assert!(*min >= 1 && max - min <= 1, "{targets:?}");
            }
        }
    }
}
