//! A group of the consumer protocol (KIP-848): ConsumerGroupHeartbeat.
//!
//! ```text
//!  a member comes, goes, or reads something else      the epoch rises, and every partition has an owner to be     assignors.rs
//!
//!  member --heartbeat--> is told to give up what is to be another's
//!         --heartbeat--> has given it up: it is at the new epoch, and reads what nobody else has
//!         --heartbeat--> reads the rest, once that was given up
//! ```
//! So members go on reading what they keep, and none waits for all others. As in `classic.rs`, there is no clock here, and whoever asks
//! finds the answer among the effects. What a member is told, the control plane knows first: an answer waits until it does. Codes and rules
//! are those of Kafka's `GroupMetadataManager` and `CurrentAssignmentBuilder`.

pub mod assignors;
mod classic_members;
pub mod members;
mod persistence;
pub(super) mod storing;
pub(super) mod subscriptions;

pub use self::persistence::NEVER_STORED;

use self::members::reconcile::Report;
use self::members::{AWAY, Classic, Members};
use self::storing::{Answer, Storing};
use self::subscriptions::Subscription;
use super::classic::{self, NEVER};
use crate::io::Instant;
use crate::limits::{ASSIGNMENT_INTERVAL_MS, LARGE_GROUP_MEMBERS_MIN};
use crate::messages::consumer_group::{Beat, BeatAnswer, Beaten, ConsumerDescription, Departure};
use crate::messages::group::{Commit, Name, Sender, Ticket};
use control_api::groups::StoredConsumers;
use control_api::groups::parts::ConsumersUpdate;
use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use std::cmp::Reverse;
use wire::ErrorCode;

/// What a broker is told to hold groups to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerConfig {
    pub session_ms: u64,
    /// Between two heartbeats of a member.
    pub interval_ms: u64,
    pub members_max: usize,
    /// Whether the coordinator has memory for a new member or a new subscription.
    pub has_room: bool,
    pub migration: Migration,
}

/// Which way a group may go while it has members (`group.consumer.migration.policy`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Migration {
    /// To the consumer protocol, when the first member comes that speaks it.
    pub upgrades: bool,
    /// Back to the classic one, when the last such member has gone.
    pub downgrades: bool,
}

impl Migration {
    pub const fn new(upgrades: bool, downgrades: bool) -> Self {
        Migration {
            upgrades,
            downgrades,
        }
    }
}

/// What is to be done, in this order.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    Answer(Ticket, BeatAnswer),
    /// To a member that speaks the classic protocol.
    Classic(classic::Effect),
    /// Then the group is to be told ([`ConsumerGroup::stored`]).
    Store(ConsumersUpdate),
}

#[derive(Clone, Debug)]
pub struct ConsumerGroup {
    epoch: i32,
    /// The epoch at which it was decided who is to own what.
    assigned_epoch: i32,
    /// The epoch before members were last removed. A downgrade continues with it as the generation, as in Kafka.
    epoch_before_removal: i32,
    /// The epoch at which a classic member last took over the instance id of a member of the consumer protocol.
    replaced_at: Option<i32>,
    /// A large group computes no target assignment before this.
    next_assignment_at: Instant,
    members: Members,
    storing: Storing,
    /// Nothing is due before.
    wake_at: Instant,
    /// None between two steps.
    effects: Vec<Effect>,
}

impl ConsumerGroup {
    /// An empty group whose next epoch is the one after this.
    pub fn new(epoch: i32) -> Self {
        ConsumerGroup {
            epoch,
            assigned_epoch: epoch,
            epoch_before_removal: epoch,
            replaced_at: None,
            next_assignment_at: Instant(0),
            members: Members::default(),
            storing: Storing::default(),
            wake_at: NEVER,
            effects: Vec::new(),
        }
    }

    /// A group whose coordinator was another one until now. Its members have their whole sessions to find this one.
    pub fn restored(now: Instant, mut stored: StoredConsumers, config: &ConsumerConfig) -> Self {
        let mut group = ConsumerGroup::new(stored.epoch);
        // If two records have the same partition, the one with the lower epoch is out of date: its member had released the partition.
        stored.members.sort_by_key(|member| Reverse(member.epoch));
        for member in stored.members {
            let due = group.members.restore(member, now, config.session_ms);
            group.wake_at = group.wake_at.min(due);
        }
        // Who was to own what is not stored.
        group.epoch += 1;
        group
    }

    pub fn epoch(&self) -> i32 {
        self.epoch
    }

    pub fn len(&self) -> usize {
        self.members.len()
    }

    pub fn is_empty(&self) -> bool {
        self.members.is_empty()
    }

    /// Whether there is nothing to remember but its epoch.
    pub fn is_vacant(&self) -> bool {
        self.members.is_empty() && self.storing.is_done()
    }

    /// When [`ConsumerGroup::pass`] is to be called next.
    pub fn wake_at(&self) -> Instant {
        self.wake_at
    }

    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        self.members.bytes()
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    pub fn beat(
        &mut self,
        now: Instant,
        ticket: Ticket,
        beat: Beat,
        config: &ConsumerConfig,
        image: &MetadataImage,
    ) {
        let id = beat.member_id.clone();
        let answer = self.try_beat(now, beat, config, image);
        self.answer_when_stored(&id, ticket, Answer::Beat(answer));
    }

    fn try_beat(
        &mut self,
        now: Instant,
        mut beat: Beat,
        config: &ConsumerConfig,
        image: &MetadataImage,
    ) -> BeatAnswer {
        let id = beat.member_id.clone();
        let joins = beat.epoch == 0;
        let subscribes = beat.topics.is_some() || beat.regex.is_some();
        let says_all = beat.rebalance_ms.is_some() && subscribes && beat.owned.is_some();
        self.check_size(&id, beat.instance_id.as_ref(), config)?;
        let replaced = self.find(&beat)?;
        if let Some(member) = self.members.get(&id) {
            member.check_epoch(beat.epoch, beat.owned.as_ref())?;
        }
        if beat.is_regex_invalid {
            return Err(ErrorCode::InvalidRegularExpression);
        }
        if let Some(replaced) = replaced {
            self.replace(&replaced, &id);
        }
        let subscription = self.admit(&mut beat, config)?;
        let before = self.members.get(&id).map(|member| member.assigned.clone());
        self.hear(now, beat, subscription, None, image);
        let member = self.members.renew(now, &id, config.session_ms);
        let member = member.ok_or(ErrorCode::UnknownMemberId)?;
        self.wake_at = self.wake_at.min(member.due());
        let is_told = joins || says_all || before.as_ref() != Some(&member.assigned);
        Ok(Beaten {
            epoch: member.epoch,
            assignment: is_told.then(|| member.assigned.clone()),
            interval_ms: config.interval_ms,
        })
    }

    /// A known member, or one that replaces a static member, fits into a full group.
    fn check_size(
        &self,
        id: &str,
        instance_id: Option<&Name>,
        config: &ConsumerConfig,
    ) -> Result<(), ErrorCode> {
        let replaces = instance_id.is_some_and(|one| self.members.of_instance(one).is_some());
        let is_known = replaces || self.members.get(id).is_some();
        match is_known || self.members.len() < config.members_max {
            true => Ok(()),
            false => Err(ErrorCode::GroupMaxSizeReached),
        }
    }

    /// The sender's subscription if that is new, or an error if there is no room for it.
    fn admit(
        &self,
        beat: &mut Beat,
        config: &ConsumerConfig,
    ) -> Result<Option<Subscription>, ErrorCode> {
        let Some(subscription) = self.members.new_subscription(beat) else {
            return Ok(None);
        };
        if config.has_room {
            Ok(Some(subscription))
        } else {
            Err(ErrorCode::GroupMaxSizeReached)
        }
    }

    /// Goes by what a member says, and brings it as near to what it is to have as can be.
    fn hear(
        &mut self,
        now: Instant,
        mut beat: Beat,
        subscription: Option<Subscription>,
        classic: Option<Classic>,
        image: &MetadataImage,
    ) {
        let (id, owned) = (beat.member_id.clone(), beat.owned.take());
        let assignor = self.members.preferred_assignor();
        let heard = self.members.hear(beat, subscription, classic);
        let has_other_topics = self.members.resolve(&id, image);
        let has_other_assignor = assignor != self.members.preferred_assignor();
        if heard.has_resubscribed || has_other_topics || has_other_assignor {
            self.epoch += 1;
        }
        self.assign(now, image);
        let report = Report {
            owned: owned.as_ref(),
            has_resubscribed: heard.has_resubscribed,
        };
        if self
            .members
            .reconcile(now, &id, self.assigned_epoch, &report)
            || heard.differs
        {
            self.storing.touch(&id);
        }
    }

    /// Whether the sender may be a member. Returns the static member that it replaces, if any.
    fn find(&self, beat: &Beat) -> Result<Option<Name>, ErrorCode> {
        let (id, joins) = (&beat.member_id, beat.epoch == 0);
        let Some(instance_id) = &beat.instance_id else {
            let is_member = joins || self.members.get(id).is_some();
            return is_member.then_some(None).ok_or(ErrorCode::UnknownMemberId);
        };
        let Some(known) = self.members.of_instance(instance_id).cloned() else {
            return joins.then_some(None).ok_or(ErrorCode::UnknownMemberId);
        };
        if !joins {
            return (known == *id)
                .then_some(None)
                .ok_or(ErrorCode::FencedInstanceId);
        }
        match self.members.get(&known) {
            // In the classic protocol a static member does not say that it leaves.
            Some(member) if member.epoch == AWAY || member.classic.is_some() => Ok(Some(known)),
            // It repeats a join that failed.
            Some(member) if known == *id && member.is_unacknowledged => Ok(None),
            _ => Err(ErrorCode::UnreleasedInstanceId),
        }
    }

    fn replace(&mut self, known: &Name, id: &Name) {
        if known != id && self.members.get(id).is_some() {
            self.dismiss(id);
        }
        self.members.replace(known, id);
        self.storing.touch_first(known);
        self.storing.touch_first(id);
    }

    /// Decides who is to own what, if anything has changed since that was decided. That takes time in proportion to the group, so a
    /// large group does it at intervals, as Kafka does.
    fn assign(&mut self, now: Instant, image: &MetadataImage) {
        let is_due = self.members.len() < LARGE_GROUP_MEMBERS_MIN || now >= self.next_assignment_at;
        if self.assigned_epoch != self.epoch && is_due {
            self.assigned_epoch = self.epoch;
            self.next_assignment_at = now.after_ms(ASSIGNMENT_INTERVAL_MS);
            self.members.assign(image);
        }
    }

    pub fn leave(&mut self, ticket: Ticket, departure: &Departure) {
        let answer = self.try_leave(departure).map(|()| Beaten {
            epoch: match departure.returns {
                true => AWAY,
                false => members::GONE,
            },
            assignment: None,
            interval_ms: 0,
        });
        self.answer_when_stored(&departure.member_id, ticket, Answer::Beat(answer));
    }

    fn try_leave(&mut self, departure: &Departure) -> Result<(), ErrorCode> {
        let id = &departure.member_id;
        if let Some(instance) = &departure.instance_id {
            match self.members.of_instance(instance) {
                Some(known) if known == id => {}
                Some(_) => return Err(ErrorCode::FencedInstanceId),
                None => return Err(ErrorCode::UnknownMemberId),
            }
        }
        if self.members.get(id).is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        match departure.returns {
            true => {
                self.members.send_away(id);
                self.storing.touch(id);
            }
            false => self.dismiss(id),
        }
        Ok(())
    }

    fn dismiss(&mut self, id: &Name) {
        if self.members.remove(id) {
            self.storing.touch_first(id);
            self.epoch_before_removal = self.epoch;
            self.epoch += 1;
            if self.is_empty() {
                self.assigned_epoch = self.epoch;
            }
        }
    }

    /// Does what is due. To be called at [`ConsumerGroup::wake_at`], or later.
    pub fn pass(&mut self, now: Instant) {
        let epoch = self.epoch;
        for id in self.members.which(|member| member.due() <= now) {
            self.dismiss(&id);
            self.epoch_before_removal = epoch;
        }
        let due = self.members.iter().map(|(_, member)| member.due());
        self.wake_at = due.min().unwrap_or(NEVER);
        self.store();
    }

    /// Everything begins anew that members have time for: they could not be heard.
    pub fn forgive(&mut self, now: Instant, config: &ConsumerConfig) {
        self.members.forgive(now, config.session_ms);
    }

    /// Whether offsets may be read in the sender's name.
    pub fn check_reader(&self, sender: &Sender) -> Result<(), ErrorCode> {
        match self.members.get(&sender.member_id) {
            None => Err(ErrorCode::UnknownMemberId),
            Some(member) if member.epoch == sender.generation => Ok(()),
            Some(member) if member.classic.is_some() => Err(ErrorCode::IllegalGeneration),
            Some(_) => Err(ErrorCode::StaleMemberEpoch),
        }
    }

    pub fn owner(&self, partition: PartitionId) -> Option<&Name> {
        self.members.owner(partition)
    }

    /// A commit from an earlier epoch is valid for partitions that the member has owned since that epoch (KIP-1251).
    pub fn check_commit(&self, commit: &Commit) -> Result<(), ErrorCode> {
        let (id, epoch) = (&commit.sender.member_id, commit.sender.generation);
        let Some(member) = self.members.get(id) else {
            // A client that is not a member may commit while the group is empty.
            return match epoch < 0 && self.is_empty() {
                true => Ok(()),
                false => Err(ErrorCode::UnknownMemberId),
            };
        };
        let stale = match (member.classic.is_some(), commit.knows_member_epochs) {
            (true, _) => ErrorCode::IllegalGeneration,
            (false, true) => ErrorCode::StaleMemberEpoch,
            (false, false) if member.is_protocol_unknown || commit.transaction.is_some() => {
                ErrorCode::IllegalGeneration
            }
            (false, false) => return Err(ErrorCode::UnsupportedVersion),
        };
        let has_owned_all = || {
            commit.offsets.iter().all(|one| {
                let since = self
                    .members
                    .assignment_epoch(id, (one.topic, one.partition));
                since.is_some_and(|since| since <= epoch)
            })
        };
        match epoch == member.epoch || (epoch < member.epoch && has_owned_all()) {
            true => Ok(()),
            false => Err(stale),
        }
    }

    /// As Kafka names it.
    pub fn state(&self) -> &'static str {
        if self.is_empty() {
            "Empty"
        } else if self.assigned_epoch < self.epoch {
            "Assigning"
        } else if self.members.are_settled(self.epoch) {
            "Stable"
        } else {
            "Reconciling"
        }
    }

    pub fn describe(&self) -> ConsumerDescription {
        ConsumerDescription {
            state: self.state(),
            epoch: self.epoch,
            assignment_epoch: self.assigned_epoch,
            assignor: self.members.preferred_assignor().name(),
            members: self.members.described(),
        }
    }
}

#[cfg(test)]
mod tests;
