//! Members that speak the classic protocol in a group of the consumer protocol (KIP-848), while its clients are exchanged one by one.
//!
//! ```text
//!  classic member                                     the coordinator
//!     --Heartbeat------> it is to read something else: REBALANCE_IN_PROGRESS
//!     --JoinGroup------> says what it still reads, as others do in their heartbeats; its epoch is its generation
//!     --SyncGroup------> is told what it may read, as if another member had assigned it
//! ```
//! None of them ever leads, and none waits for another.

use super::members::{Classic, Member};
use super::storing::Answer;
use super::subscriptions::Subscription;
use super::{ConsumerConfig, ConsumerGroup, Effect};
use crate::groups::classic::{self, ClassicGroup};
use crate::groups::members::Member as ClassicMember;
use crate::groups::subscription::{self, CONSUMER, known};
use crate::io::Instant;
use crate::messages::consumer_group::Beat;
use crate::messages::group::{
    Join, JoinAnswer, JoinRefusal, Joined, Leaving, Name, Sender, Sync, SyncAnswer, Synced, Ticket,
};
use control_api::image::MetadataImage;
use wire::ErrorCode;

impl ConsumerGroup {
    /// A group whose members all spoke the classic protocol until now. They keep what they have until they join again, which they are told to.
    ///
    /// `None` if the coordinator cannot stand in for their assignor: it hands out user data, or its messages are not those of consumers.
    pub fn upgraded(now: Instant, classic: &ClassicGroup, image: &MetadataImage) -> Option<Self> {
        let generation = classic.generation();
        let mut group = ConsumerGroup::new(generation);
        for (id, member) in classic.members().iter() {
            let assignor = classic.protocol().map(|name| &**name);
            let assigned = subscription::assignment(&member.assignment, assignor)?;
            let assigned = known(&assigned, image);
            let mut protocols = member.protocols().iter();
            let chosen = protocols.find(|one| Some(&one.name) == classic.protocol());
            let chosen = chosen.or(member.protocols().first())?;
            let said = subscription::subscription(&chosen.metadata)?;
            let subscription = Subscription {
                names: said.topics.into_iter().collect(),
                regex: None,
                principal: None,
            };
            let member = Member::of_classic(member, now, generation, said.rack, assigned);
            group.wake_at = group.wake_at.min(member.due());
            group.members.add(id.clone(), member, subscription);
            group.storing.touch(id);
        }
        group.epoch += 1;
        Some(group)
    }

    /// Takes over the unsent responses of the classic group that this one replaces.
    pub fn supersede(&mut self, classic: &mut ClassicGroup) {
        let responses = classic.take_effects().into_iter();
        self.effects.extend(responses.map(Effect::Classic));
    }

    /// Whether nobody speaks the consumer protocol any more, and all that has changed is stored.
    pub fn speaks_classic(&self) -> bool {
        !self.is_empty() && self.members.are_all_classic() && self.storing.is_done()
    }

    /// The same members in a group of the classic protocol.
    pub fn downgraded(&self, now: Instant, image: &MetadataImage) -> ClassicGroup {
        let members = self.members.iter();
        let members =
            members.filter_map(|(id, member)| Some((id.clone(), member.to_classic(id, image)?)));
        let members: Vec<(Name, ClassicMember)> = members.collect();
        let epochs = self.members.iter().map(|(_, member)| member.epoch);
        let generation = epochs.fold(self.epoch_before_removal, i32::max);
        // A static member that only changes its protocol causes no rebalance.
        let is_stable =
            self.replaced_at == Some(self.epoch) && self.members.are_settled(self.epoch);
        ClassicGroup::continued(now, generation, members, is_stable)
    }

    pub fn join(
        &mut self,
        now: Instant,
        ticket: Ticket,
        join: Join,
        config: &ConsumerConfig,
        image: &MetadataImage,
    ) {
        let id = match join.member_id.is_empty() {
            true => join.new_id.clone(),
            false => join.member_id.clone(),
        };
        let answer = self.try_join(now, &id, join, config, image);
        self.answer_when_stored(&id, ticket, Answer::Join(answer));
    }

    fn try_join(
        &mut self,
        now: Instant,
        id: &Name,
        join: Join,
        config: &ConsumerConfig,
        image: &MetadataImage,
    ) -> JoinAnswer {
        // As in Kafka, the errors of a consumer-protocol group name no member.
        let refused = JoinRefusal::nameless;
        let inconsistent = || refused(ErrorCode::InconsistentGroupProtocol);
        if !config.migration.upgrades && !config.migration.downgrades {
            return Err(inconsistent());
        }
        self.check_size(id, join.instance_id.as_ref(), config)
            .map_err(refused)?;
        let said = self.subscription(&join).ok_or_else(inconsistent)?;
        if join.member_id.is_empty() && join.takes_id_first && join.instance_id.is_none() {
            return Err(JoinRefusal::new(ErrorCode::MemberIdRequired, id));
        }
        let owned = known(&said.owned, image);
        self.find_classic(id, &join, !owned.is_empty())
            .map_err(refused)?;
        let mut beat = Beat {
            member_id: id.clone(),
            instance_id: join.instance_id,
            epoch: 0,
            rack: said.rack,
            client_id: join.client_id,
            client_host: join.client_host,
            rebalance_ms: Some(join.rebalance_ms),
            topics: Some(said.topics),
            regex: Some(String::new()),
            is_regex_invalid: false,
            viewer: None,
            assignor: None,
            owned: Some(owned),
        };
        let subscription = self.admit(&mut beat, config).map_err(refused)?;
        let protocol = join.protocols.first().map(|one| one.name.clone());
        let classic = Classic {
            session_ms: join.session_ms,
            protocols: join.protocols,
        };
        self.hear(now, beat, subscription, Some(classic), image);
        if let Some(member) = self.members.get_mut(id) {
            member.has_joined();
        }
        let member = self.members.renew(now, id, config.session_ms);
        let member = member.ok_or_else(|| refused(ErrorCode::UnknownMemberId))?;
        self.wake_at = self.wake_at.min(member.due());
        Ok(Joined {
            generation: member.epoch,
            protocol_type: Some(Name::from(CONSUMER)),
            protocol,
            leader: Name::default(),
            member_id: id.clone(),
            members: Vec::new(),
            skip_assignment: false,
        })
    }

    /// What a member says for the protocol that it prefers. `None` if it is no consumer, or has no protocol in common with the others.
    fn subscription(&self, join: &Join) -> Option<subscription::Subscription> {
        let preferred = join.protocols.first()?;
        let mut protocols = join.protocols.iter();
        let is_supported = protocols.any(|own| self.members.all_classic_members_support(&own.name));
        match &*join.protocol_type == CONSUMER && is_supported {
            true => subscription::subscription(&preferred.metadata),
            false => None,
        }
    }

    /// Whether the sender may be a member, or become one.
    fn find_classic(&mut self, id: &Name, join: &Join, reads: bool) -> Result<(), ErrorCode> {
        let is_known = self.members.get(id).is_some();
        let Some(instance_id) = &join.instance_id else {
            // Somebody else reads by now what one that was taken for dead still does.
            return match is_known || !reads {
                true => Ok(()),
                false => Err(ErrorCode::UnknownMemberId),
            };
        };
        match self.members.of_instance(instance_id).cloned() {
            Some(known) if known == *id => Ok(()),
            Some(known) if join.member_id.is_empty() => {
                let replaced = self.members.get(&known);
                if replaced.is_some_and(|one| one.classic.is_none() && !one.is_protocol_unknown) {
                    self.replaced_at = Some(self.epoch);
                }
                self.replace(&known, id);
                Ok(())
            }
            Some(_) => Err(ErrorCode::FencedInstanceId),
            None if join.member_id.is_empty() => Ok(()),
            None => Err(ErrorCode::UnknownMemberId),
        }
    }

    pub fn sync(&mut self, now: Instant, ticket: Ticket, sync: &Sync, image: &MetadataImage) {
        let answer = self.try_sync(now, sync, image);
        let answer = Effect::Classic(classic::Effect::Sync(ticket, answer));
        self.effects.push(answer);
    }

    fn try_sync(&mut self, now: Instant, sync: &Sync, image: &MetadataImage) -> SyncAnswer {
        let id = &sync.sender.member_id;
        let (member, classic) = self.find_sender(&sync.sender)?;
        let classic = classic.ok_or(ErrorCode::RebalanceInProgress)?;
        let protocol = classic.protocols.first().map(|one| one.name.clone());
        let differs = |said: &Option<String>, own: Option<&str>| {
            said.as_deref().is_some_and(|said| own != Some(said))
        };
        if differs(&sync.protocol_type, Some(CONSUMER))
            || differs(&sync.protocol, protocol.as_deref())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let is_outdated = member.epoch < self.assigned_epoch && !member.is_revoking();
        if is_outdated || !self.storing.is_stored(id) {
            return Err(ErrorCode::RebalanceInProgress);
        }
        let assignment = classic.encode(&member.assigned, image);
        let session_ms = classic.session_ms;
        self.members.renew(now, id, session_ms);
        Ok(Synced {
            protocol_type: Some(Name::from(CONSUMER)),
            protocol,
            assignment,
        })
    }

    pub fn heartbeat(
        &mut self,
        now: Instant,
        sender: &Sender,
        image: &MetadataImage,
    ) -> Result<(), ErrorCode> {
        let id = &sender.member_id;
        if self.members.resolve(id, image) {
            self.epoch += 1;
        }
        let (member, classic) = self.find_sender(sender)?;
        // A member of the consumer protocol has the next target assignment computed with its heartbeat. Without one, a JoinGroup must do that.
        let epoch = match self.members.are_all_classic() {
            true => self.epoch,
            false => self.assigned_epoch,
        };
        // After another coordinator it is not known what it speaks, until it joins again.
        let must_join =
            classic.is_none() || member.is_behind(epoch) || self.members.may_have_more(member);
        if let Some(classic) = classic {
            let session_ms = classic.session_ms;
            self.members.renew(now, id, session_ms);
        }
        if !must_join {
            return Ok(());
        }
        if let Some(member) = self.members.get_mut(id) {
            member.must_join_by(now);
            self.wake_at = self.wake_at.min(member.due());
        }
        Err(ErrorCode::RebalanceInProgress)
    }

    /// One result for each, in order.
    pub fn leave_classic(&mut self, leaving: &[Leaving]) -> Vec<Result<(), ErrorCode>> {
        let results = leaving.iter().map(|leaving| {
            let instance_id = leaving.instance_id.as_ref();
            let known = instance_id.map(|instance_id| self.members.of_instance(instance_id));
            let id = match known {
                Some(None) => return Err(ErrorCode::UnknownMemberId),
                Some(Some(known)) if leaving.member_id.is_empty() => known.clone(),
                Some(Some(known)) if *known != leaving.member_id => {
                    return Err(ErrorCode::FencedInstanceId);
                }
                Some(Some(_)) | None => leaving.member_id.clone(),
            };
            if self.members.get(&id).is_none() {
                return Err(ErrorCode::UnknownMemberId);
            }
            self.dismiss(&id);
            Ok(())
        });
        let results = results.collect();
        self.store();
        results
    }

    fn find_sender(&self, sender: &Sender) -> Result<(&Member, Option<&Classic>), ErrorCode> {
        let instance_id = sender.instance_id.as_ref();
        let known = instance_id.map(|instance_id| self.members.of_instance(instance_id));
        match known {
            Some(None) => return Err(ErrorCode::UnknownMemberId),
            Some(Some(known)) if *known != sender.member_id => {
                return Err(ErrorCode::FencedInstanceId);
            }
            Some(Some(_)) | None => {}
        }
        let member = self.members.get(&sender.member_id);
        let member = member.filter(|member| member.classic.is_some() || member.is_protocol_unknown);
        let member = member.ok_or(ErrorCode::UnknownMemberId)?;
        match member.epoch == sender.generation {
            true => Ok((member, member.classic.as_ref())),
            false => Err(ErrorCode::IllegalGeneration),
        }
    }
}
