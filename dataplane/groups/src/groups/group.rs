//! A group of either protocol, as its coordinator has it. One that is empty becomes what the next member speaks; one with members changes its
//! protocol with them (KIP-848): to the newer one when the first comes that speaks it, and back when the last of those has gone.

use super::classic::{self, ClassicGroup, GroupConfig};
use super::consumer::{self, ConsumerConfig, ConsumerGroup};
use super::roster::{self, RosterGroup};
use super::subscription::CONSUMER;
use crate::io::Instant;
use crate::messages::consumer_group::Beat;
use crate::messages::group::{Commit, Join, Leaving, Name, Sender, Sync, Ticket};
use control_api::groups::roster::RosterKind;
use control_api::image::MetadataImage;
use std::sync::Arc;
use wire::ErrorCode;

pub enum Group {
    Classic(ClassicGroup),
    Consumer(ConsumerGroup),
    /// A share group or a Streams group.
    Roster(Box<RosterGroup>),
}

pub enum Effect {
    Classic(classic::Effect),
    Consumer(consumer::Effect),
    Roster(roster::Effect),
}

impl Group {
    /// A member of the classic protocol joins.
    pub fn join(
        &mut self,
        now: Instant,
        ticket: Ticket,
        join: Join,
        (config, consumers): (&GroupConfig, &ConsumerConfig),
        image: &MetadataImage,
    ) -> Result<(), ErrorCode> {
        match self {
            Group::Consumer(group) if !group.is_empty() => {
                group.join(now, ticket, join, consumers, image);
            }
            Group::Roster(group) if group.kind() == RosterKind::Streams && group.is_empty() => {
                if !group.is_idle() {
                    return Err(ErrorCode::CoordinatorLoadInProgress);
                }
                let mut classic = ClassicGroup::new(group.epoch());
                classic.join(now, ticket, join, config);
                *self = Group::Classic(classic);
            }
            _ => self.classic()?.join(now, ticket, join, config),
        }
        Ok(())
    }

    pub fn sync(
        &mut self,
        now: Instant,
        ticket: Ticket,
        sync: Sync,
        image: &MetadataImage,
    ) -> Result<(), ErrorCode> {
        match self {
            Group::Consumer(group) if !group.is_empty() => group.sync(now, ticket, &sync, image),
            _ => self.of_members()?.sync(now, ticket, sync),
        }
        Ok(())
    }

    pub fn heartbeat(
        &mut self,
        now: Instant,
        sender: &Sender,
        image: &MetadataImage,
    ) -> Result<(), ErrorCode> {
        match self {
            Group::Consumer(group) if !group.is_empty() => group.heartbeat(now, sender, image),
            _ => self.of_members()?.heartbeat(now, sender),
        }
    }

    /// One result for each, in order.
    pub fn leave(
        &mut self,
        now: Instant,
        leaving: &[Leaving],
    ) -> Result<Vec<Result<(), ErrorCode>>, ErrorCode> {
        match self {
            Group::Consumer(group) if !group.is_empty() => Ok(group.leave_classic(leaving)),
            Group::Roster(_) => Ok(vec![Err(ErrorCode::UnknownMemberId); leaving.len()]),
            _ => Ok(self.of_members()?.leave(now, leaving)),
        }
    }

    /// Removes these members as if their sessions had expired. Unknown ones are ignored.
    pub fn remove_members(&mut self, now: Instant, ids: &[Name]) {
        let leaving = Vec::from_iter(ids.iter().map(|id| Leaving {
            member_id: id.clone(),
            instance_id: None,
        }));
        match self {
            Group::Classic(group) => drop(group.leave(now, &leaving)),
            Group::Consumer(group) => drop(group.leave_classic(&leaving)),
            Group::Roster(group) => group.remove_members(now, ids),
        }
    }

    /// For a request that only members send: nobody knows them where the group is empty.
    fn of_members(&mut self) -> Result<&mut ClassicGroup, ErrorCode> {
        self.classic().map_err(|_| ErrorCode::UnknownMemberId)
    }

    /// ConsumerGroupHeartbeat. A classic group is converted when the sender joins, and stays classic if the request is rejected.
    pub fn beat(
        &mut self,
        now: Instant,
        ticket: Ticket,
        beat: Beat,
        config: &ConsumerConfig,
        image: &MetadataImage,
    ) -> Result<(), ErrorCode> {
        if let Group::Roster(_) = self {
            return Err(ErrorCode::GroupIdNotFound);
        }
        if let Group::Classic(classic) = self {
            *self = Group::Consumer(convert(now, classic, &beat, config, image)?);
        }
        if let Group::Consumer(consumer) = self {
            consumer.beat(now, ticket, beat, config, image);
        }
        Ok(())
    }

    /// DeleteGroups. Forgets the member ids that have not been used yet.
    pub fn delete(&mut self) -> Result<(), ErrorCode> {
        if !self.is_empty() {
            return Err(ErrorCode::NonEmptyGroup);
        }
        if let Group::Classic(classic) = self {
            *classic = ClassicGroup::new(classic.generation());
        }
        Ok(())
    }

    /// OffsetDelete.
    pub fn check_offset_deletion(&self) -> Result<(), ErrorCode> {
        match self {
            Group::Roster(group) if group.kind() == RosterKind::Share => {
                Err(ErrorCode::GroupIdNotFound)
            }
            Group::Classic(_) | Group::Consumer(_) | Group::Roster(_) => Ok(()),
        }
    }

    /// What is to be carried out. The group leaves the consumer protocol once nobody in it speaks that any more; `may_downgrade` is asked
    /// only then, with the number of members.
    pub fn end_step(
        &mut self,
        now: Instant,
        image: &MetadataImage,
        may_downgrade: impl FnOnce(usize) -> bool,
    ) -> Vec<Effect> {
        // First, or its last answers would go with the group that is replaced.
        let mut effects = self.take_effects();
        if let Group::Consumer(consumer) = self
            && consumer.speaks_classic()
            && may_downgrade(consumer.len())
        {
            *self = Group::Classic(consumer.downgraded(now, image));
            effects.extend(self.take_effects());
        }
        effects
    }

    /// For a member of the classic protocol. An error if others are in the group.
    fn classic(&mut self) -> Result<&mut ClassicGroup, ErrorCode> {
        if let Group::Consumer(consumer) = self {
            if !consumer.is_empty() {
                return Err(ErrorCode::InconsistentGroupProtocol);
            }
            if !consumer.is_vacant() {
                // It is not stored yet that the last one has left.
                return Err(ErrorCode::CoordinatorLoadInProgress);
            }
            *self = Group::Classic(ClassicGroup::new(consumer.epoch()));
        }
        match self {
            Group::Classic(classic) => Ok(classic),
            Group::Consumer(_) | Group::Roster(_) => Err(ErrorCode::InconsistentGroupProtocol),
        }
    }

    /// Of its generation, or its epoch.
    pub fn number(&self) -> i32 {
        match self {
            Group::Classic(classic) => classic.generation(),
            Group::Consumer(consumer) => consumer.epoch(),
            Group::Roster(roster) => roster.epoch(),
        }
    }

    pub fn is_empty(&self) -> bool {
        match self {
            Group::Classic(classic) => classic.is_empty(),
            Group::Consumer(consumer) => consumer.is_empty(),
            Group::Roster(roster) => roster.is_empty(),
        }
    }

    /// Whether there is nothing to remember but its number.
    pub fn is_vacant(&self) -> bool {
        match self {
            Group::Classic(classic) => classic.is_vacant(),
            Group::Consumer(consumer) => consumer.is_vacant(),
            Group::Roster(roster) => roster.is_vacant(),
        }
    }

    pub fn wake_at(&self) -> Instant {
        match self {
            Group::Classic(classic) => classic.wake_at(),
            Group::Consumer(consumer) => consumer.wake_at(),
            Group::Roster(roster) => roster.wake_at(),
        }
    }

    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        match self {
            Group::Classic(classic) => classic.bytes(),
            Group::Consumer(consumer) => consumer.bytes(),
            Group::Roster(roster) => roster.bytes(),
        }
    }

    pub fn pass(&mut self, now: Instant) {
        match self {
            Group::Classic(classic) => classic.pass(now),
            Group::Consumer(consumer) => consumer.pass(now),
            Group::Roster(roster) => roster.pass(now),
        }
    }

    pub fn forgive(&mut self, now: Instant, config: &ConsumerConfig) {
        match self {
            Group::Classic(classic) => classic.forgive(now),
            Group::Consumer(consumer) => consumer.forgive(now, config),
            Group::Roster(roster) => roster.forgive(now),
        }
    }

    /// Whether offsets may be committed in the sender's name.
    pub fn check_commit(&mut self, now: Instant, commit: &Commit) -> Result<(), ErrorCode> {
        let is_transactional = commit.transaction.is_some();
        match self {
            Group::Roster(roster) => roster.check_commit(commit),
            // A producer need not name the consumer, and before KIP-447 it could not.
            _ if is_transactional && commit.sender.is_anonymous() => Ok(()),
            Group::Classic(classic) if is_transactional => {
                classic.check_transactional_commit(&commit.sender)
            }
            Group::Classic(classic) => classic.check_commit(now, &commit.sender),
            Group::Consumer(consumer) => consumer.check_commit(commit),
        }
    }

    /// As Kafka names it.
    pub fn state(&self) -> &'static str {
        match self {
            Group::Classic(classic) => classic.state(),
            Group::Consumer(consumer) => consumer.state(),
            Group::Roster(roster) => roster.state(),
        }
    }

    pub fn protocol_type(&self) -> Option<Name> {
        match self {
            Group::Classic(classic) => classic.protocol_type().cloned(),
            Group::Consumer(_) => Some(Arc::from(super::subscription::CONSUMER)),
            Group::Roster(roster) => Some(Arc::from(roster.kind().name())),
        }
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        match self {
            Group::Classic(classic) => of_classic(classic.take_effects()),
            Group::Consumer(consumer) => of_consumer(consumer.take_effects()),
            Group::Roster(roster) => of_roster(roster.take_effects()),
        }
    }

    /// Another broker coordinates the group from now on, or this one cannot: whoever waits is told.
    pub fn resign(self, error: ErrorCode) -> Vec<Effect> {
        match self {
            Group::Classic(classic) => of_classic(classic.resign(error)),
            Group::Consumer(consumer) => of_consumer(consumer.resign(error)),
            Group::Roster(roster) => of_roster(roster.resign(error)),
        }
    }
}

/// The consumer-protocol group that replaces a classic one when the sender of `beat` joins.
fn convert(
    now: Instant,
    classic: &mut ClassicGroup,
    beat: &Beat,
    config: &ConsumerConfig,
    image: &MetadataImage,
) -> Result<ConsumerGroup, ErrorCode> {
    if beat.epoch != 0 {
        return Err(ErrorCode::GroupIdNotFound);
    }
    let mut consumer = match classic.is_empty() {
        // A member without topics does not raise the epoch, and must not get epoch 0.
        true => ConsumerGroup::new(classic.generation().saturating_add(1)),
        false => upgrade(now, classic, beat.instance_id.as_ref(), config, image)?,
    };
    if beat.is_regex_invalid {
        return Err(ErrorCode::InvalidRegularExpression);
    }
    consumer.supersede(classic);
    Ok(consumer)
}

/// The members of a classic group in a consumer-protocol group, if they may be in one.
fn upgrade(
    now: Instant,
    classic: &mut ClassicGroup,
    instance_id: Option<&Name>,
    config: &ConsumerConfig,
    image: &MetadataImage,
) -> Result<ConsumerGroup, ErrorCode> {
    let are_consumers = classic
        .protocol_type()
        .is_some_and(|kind| **kind == *CONSUMER);
    let members = classic.members();
    if !are_consumers || !config.migration.upgrades || members.len() > config.members_max {
        return Err(ErrorCode::GroupIdNotFound);
    }
    let replaces = instance_id.is_some_and(|id| members.of_instance(id).is_some());
    if !config.has_room || (members.len() == config.members_max && !replaces) {
        return Err(ErrorCode::GroupMaxSizeReached);
    }
    // Kafka does this before it knows whether the conversion succeeds.
    classic.interrupt(now);
    ConsumerGroup::upgraded(now, classic, image).ok_or(ErrorCode::GroupIdNotFound)
}

fn of_classic(effects: Vec<classic::Effect>) -> Vec<Effect> {
    effects.into_iter().map(Effect::Classic).collect()
}

fn of_consumer(effects: Vec<consumer::Effect>) -> Vec<Effect> {
    effects.into_iter().map(Effect::Consumer).collect()
}

fn of_roster(effects: Vec<roster::Effect>) -> Vec<Effect> {
    effects.into_iter().map(Effect::Roster).collect()
}
