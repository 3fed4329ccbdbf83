//! A group of the classic protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup.
//!
//! ```text
//!          somebody joins                      all have joined,                          the leader's assignment
//!                                              or the time is over                       is stored
//!   Empty ----------------> PreparingRebalance ------------------> CompletingRebalance ------------------> Stable
//!     ^                          |        ^                                |                                 |
//!     +--------------------------+        +--------------------------------+---------------------------------+
//!            nobody is left                   a member comes, goes, or asks for something else
//! ```
//! Nothing here has a clock or waits: whoever asks hands in the time and a [`Ticket`], and finds the answer among the effects, at once or
//! after a later step. Each ticket is answered once. Codes and rules are those of Kafka's `GroupMetadataManager`.

mod rebalance;

use super::members::{Member, Members};
use crate::io::Instant;
use crate::messages::group::{
    Description, Generation, Join, JoinAnswer, JoinRefusal, Joined, Leaving, Name, Opaque, Sender,
    Sync, SyncAnswer, Synced, Ticket,
};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wire::ErrorCode;

/// A moment that does not come.
pub const NEVER: Instant = Instant(u64::MAX);

/// A new member whose first request waits cannot send heartbeats, and its client may be gone: it is forgotten after this long, and
/// comes again if it is there.
const NEW_MEMBER_MS_MAX: u64 = 5 * 60 * 1000;

/// How long an empty group that the control plane may not have stays in memory. Kafka removes empty groups without offsets at this interval.
const EMPTY_GROUP_MS_MAX: u64 = 10 * 60 * 1000;

/// What a broker is told to hold groups to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupConfig {
    /// How long an empty group waits for more members after each that comes.
    pub initial_rebalance_delay_ms: u64,
    pub session_ms: RangeInclusive<u64>,
    pub members_max: usize,
}

/// What is to be done, in this order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    Join(Ticket, JoinAnswer),
    Sync(Ticket, SyncAnswer),
    /// Then the group is to be told ([`ClassicGroup::stored`]).
    Store(Generation),
    /// The same generation, with a member that has another id now, who is told once that is stored.
    StoreThenJoin(Generation, Ticket, Joined),
}

#[derive(Clone, Debug)]
pub struct ClassicGroup {
    generation: i32,
    phase: Phase,
    protocol_type: Option<Name>,
    protocol: Option<Name>,
    members: Members,
    /// Ids that clients were given and have not come back with, each until a moment.
    promised: BTreeMap<Name, Instant>,
    /// The members' metadata when the generation began, which decided who owns which topics. `None` before the first generation.
    subscriptions: Option<Vec<Opaque>>,
    subscriptions_bytes: usize,
    /// The group exists until then even if it is empty: a JoinGroup has created it, or its last member's departure is not stored yet.
    retained_until: Option<Instant>,
    /// When members are out that owe a SyncGroup.
    sync_ends: Instant,
    /// Nothing is due before.
    wake_at: Instant,
    initial_delay_ms: u64,
    /// None between two steps.
    effects: Vec<Effect>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Empty,
    PreparingRebalance {
        ends: Instant,
        /// In a group that was empty: until then it may wait for more members.
        initial: Option<Instant>,
    },
    CompletingRebalance {
        is_assigned: bool,
    },
    Stable,
}

impl ClassicGroup {
    /// An empty group whose next generation is the one after this.
    pub fn new(generation: i32) -> Self {
        ClassicGroup {
            generation,
            phase: Phase::Empty,
            protocol_type: None,
            protocol: None,
            members: Members::default(),
            promised: BTreeMap::new(),
            subscriptions: None,
            subscriptions_bytes: 0,
            retained_until: None,
            sync_ends: NEVER,
            wake_at: NEVER,
            initial_delay_ms: 0,
            effects: Vec::new(),
        }
    }

    /// A group whose coordinator was another one until now. Its members have their whole sessions to find this one.
    pub fn restored(now: Instant, stored: Generation) -> Self {
        let mut group = ClassicGroup::new(stored.number);
        group.protocol_type = stored.protocol_type;
        for member in stored.members {
            let id = member.member_id.clone();
            let expires = group.due(now.after_ms(member.session_ms));
            let member = Member::stored(member, stored.protocol.clone(), expires);
            group.members.add(id, member);
        }
        if let Some(leader) = &stored.leader {
            group.members.set_leader(leader);
        }
        if !group.members.is_empty() {
            group.protocol = stored.protocol;
            group.phase = Phase::Stable;
            group.record_subscriptions();
            // Only the last part of a large generation names the leader. Without it members are missing, and none has its assignment.
            if stored.leader.is_none() {
                group.rebalance(now);
            }
        }
        group
    }

    /// Has the generation stored that its members are in.
    pub fn store(&mut self) {
        if self.phase == Phase::Stable {
            let generation = self.completed();
            self.push(Effect::Store(generation));
        }
    }

    pub fn generation(&self) -> i32 {
        self.generation
    }

    /// Whether there is nothing to remember but the number of its generation.
    pub fn is_vacant(&self) -> bool {
        self.phase == Phase::Empty && self.promised.is_empty() && self.retained_until.is_none()
    }

    pub fn is_empty(&self) -> bool {
        self.phase == Phase::Empty
    }

    /// When [`ClassicGroup::pass`] is to be called next.
    pub fn wake_at(&self) -> Instant {
        self.wake_at
    }

    /// About what it takes of memory.
    pub fn bytes(&self) -> usize {
        const PROMISED_BYTES: usize = 512;
        // The subscriptions share their bytes with the members, until those change them or leave.
        self.members.bytes().max(self.subscriptions_bytes) + self.promised.len() * PROMISED_BYTES
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    pub fn join(&mut self, now: Instant, ticket: Ticket, join: Join, config: &GroupConfig) {
        self.initial_delay_ms = config.initial_rebalance_delay_ms;
        if self.is_empty() && join.member_id.is_empty() {
            self.retain(now);
        }
        if let Err(refusal) = self.try_join(now, ticket, join, config.members_max) {
            self.push(Effect::Join(ticket, Err(refusal)));
        }
    }

    fn try_join(
        &mut self,
        now: Instant,
        ticket: Ticket,
        join: Join,
        members_max: usize,
    ) -> Result<(), JoinRefusal> {
        let id = join.member_id.clone();
        let refused = |error| JoinRefusal::new(error, &id);
        if !self.has_room_for(&id, members_max) {
            self.dismiss(&id);
            self.promised.remove(&id);
            self.complete_if_joined(now);
            return Err(JoinRefusal::nameless(ErrorCode::GroupMaxSizeReached));
        }
        if !self.supports(&join) {
            return Err(refused(ErrorCode::InconsistentGroupProtocol));
        }
        if id.is_empty() {
            return self.join_anew(now, ticket, join);
        }
        if join.instance_id.is_none() && self.promised.remove(&id).is_some() {
            self.add(now, ticket, id, join);
            return Ok(());
        }
        self.check_member(&id, join.instance_id.as_ref())
            .map_err(refused)?;
        let is_same = self
            .members
            .get(&id)
            .is_some_and(|member| member.knows_exactly(&join.protocols));
        let is_settled = match self.phase {
            Phase::Empty | Phase::PreparingRebalance { .. } => false,
            // Its answer may have been lost.
            Phase::CompletingRebalance { .. } => is_same,
            // The leader comes again when something has changed that only it sees, as the number of partitions.
            Phase::Stable => is_same && !self.members.is_leader(&id),
        };
        if is_settled {
            let joined = self.joined(&id);
            self.push(Effect::Join(ticket, Ok(joined)));
        } else {
            self.update(&id, join, ticket);
            self.rebalance(now);
        }
        Ok(())
    }

    /// For a client without an id.
    fn join_anew(&mut self, now: Instant, ticket: Ticket, join: Join) -> Result<(), JoinRefusal> {
        let id = join.new_id.clone();
        let known = join.instance_id.as_ref();
        let known = known.and_then(|instance_id| self.members.of_instance(instance_id));
        if let Some(known) = known.cloned() {
            self.replace(now, &known, id, join, ticket);
        } else if join.takes_id_first && join.instance_id.is_none() {
            let until = self.due(now.after_ms(join.session_ms));
            self.promised.insert(id.clone(), until);
            return Err(JoinRefusal::new(ErrorCode::MemberIdRequired, &id));
        } else {
            self.add(now, ticket, id, join);
        }
        Ok(())
    }

    fn add(&mut self, now: Instant, ticket: Ticket, id: Name, join: Join) {
        let delayed = now.after_ms(self.initial_delay_ms);
        if let Phase::PreparingRebalance {
            ends,
            initial: Some(most),
        } = &mut self.phase
        {
            *ends = delayed.min(*most);
        }
        if self.members.is_empty() {
            self.protocol_type = Some(join.protocol_type.clone());
        }
        let expires = self.due(now.after_ms(NEW_MEMBER_MS_MAX));
        self.members.add(id, Member::new(join, ticket, expires));
        self.rebalance(now);
    }

    /// The client of a member with an instance id has begun anew: it goes on in its place, and whoever still uses the old id is fenced.
    fn replace(&mut self, now: Instant, old: &Name, new: Name, join: Join, ticket: Ticket) {
        let fenced = ErrorCode::FencedInstanceId;
        let leader = self.members.leader().cloned();
        let may_skip = join.may_skip_assignment;
        if let Some(syncing) = self.members.get_mut(old).and_then(|old| old.syncing.take()) {
            self.push(Effect::Sync(syncing, Err(fenced)));
        }
        if let Some(joining) = self.members.take_joining(old) {
            self.push(Effect::Join(joining, Err(JoinRefusal::new(fenced, old))));
        }
        self.members.rename(old, &new);
        self.update(&new, join, ticket);
        self.renew(now, &new);
        let keeps_protocol = self.members.choose_protocol() == self.protocol;
        if self.phase != Phase::Stable || !keeps_protocol {
            // The leader may have been told of the old id, and would assign nothing to the new one.
            return self.rebalance(now);
        }
        self.members.take_joining(&new);
        let mut joined = self.joined(&new);
        if may_skip {
            joined.skip_assignment = self.members.is_leader(&new);
        } else {
            // Its client would assign, and nobody would ask for that.
            joined.members.clear();
            joined.leader = leader.unwrap_or_default();
        }
        let generation = self.completed();
        self.push(Effect::StoreThenJoin(generation, ticket, joined));
    }

    fn update(&mut self, id: &Name, join: Join, ticket: Ticket) {
        if let Some(earlier) = self.members.join(id, join, ticket) {
            // Its client has given that up.
            let refusal = JoinRefusal::new(ErrorCode::RebalanceInProgress, id);
            self.push(Effect::Join(earlier, Err(refusal)));
        }
    }

    pub fn sync(&mut self, now: Instant, ticket: Ticket, sync: Sync) {
        match self.try_sync(now, ticket, sync) {
            Ok(None) => {}
            Ok(Some(synced)) => self.push(Effect::Sync(ticket, Ok(synced))),
            Err(error) => self.push(Effect::Sync(ticket, Err(error))),
        }
    }

    /// `None` while it waits.
    fn try_sync(
        &mut self,
        now: Instant,
        ticket: Ticket,
        sync: Sync,
    ) -> Result<Option<Synced>, ErrorCode> {
        self.check_sender(&sync.sender)?;
        let differs = |said: Option<String>, own: Option<&Name>| {
            said.is_some_and(|said| own.is_some_and(|own| **own != *said))
        };
        if differs(sync.protocol_type, self.protocol_type.as_ref())
            || differs(sync.protocol, self.protocol.as_ref())
        {
            return Err(ErrorCode::InconsistentGroupProtocol);
        }
        let id = &sync.sender.member_id;
        let is_assigned = match self.phase {
            Phase::Empty => return Err(ErrorCode::UnknownMemberId),
            Phase::PreparingRebalance { .. } => return Err(ErrorCode::RebalanceInProgress),
            Phase::CompletingRebalance { is_assigned } => is_assigned,
            Phase::Stable => {
                self.renew(now, id);
                self.has_synced(id, None);
                return Ok(Some(self.synced(id)));
            }
        };
        self.has_synced(id, Some(ticket));
        if self.members.is_leader(id) && !is_assigned {
            self.members.assign(sync.assignments);
            self.phase = Phase::CompletingRebalance { is_assigned: true };
            let generation = self.completed();
            self.push(Effect::Store(generation));
        }
        Ok(None)
    }

    fn has_synced(&mut self, id: &str, ticket: Option<Ticket>) {
        let earlier = self.members.get_mut(id).and_then(|member| {
            member.owes_sync = false;
            std::mem::replace(&mut member.syncing, ticket)
        });
        if let Some(earlier) = earlier {
            self.push(Effect::Sync(earlier, Err(ErrorCode::RebalanceInProgress)));
        }
        if self.members.iter().all(|(_, member)| !member.owes_sync) {
            self.sync_ends = NEVER;
        }
    }

    /// What became of [`Effect::Store`].
    pub fn stored(&mut self, now: Instant, generation: i32, result: Result<(), ErrorCode>) {
        if self.is_empty() && self.generation == generation && result.is_ok() {
            self.retained_until = None;
        }
        let awaited = Phase::CompletingRebalance { is_assigned: true };
        if self.phase != awaited || self.generation != generation {
            return;
        }
        match result {
            Ok(()) => {
                self.phase = Phase::Stable;
                for id in self.members.which(|member| member.syncing.is_some()) {
                    let synced = self.synced(&id);
                    self.answer_sync(now, &id, Ok(synced));
                }
            }
            Err(error) => {
                self.refuse_syncs(now, error);
                self.rebalance(now);
            }
        }
    }

    pub fn heartbeat(&mut self, now: Instant, sender: &Sender) -> Result<(), ErrorCode> {
        self.check_sender(sender)?;
        self.renew(now, &sender.member_id);
        match self.phase {
            Phase::PreparingRebalance { .. } => Err(ErrorCode::RebalanceInProgress),
            Phase::Empty | Phase::CompletingRebalance { .. } | Phase::Stable => Ok(()),
        }
    }

    /// Whether offsets may be committed in the sender's name. Who is in no generation may do so while nobody is in the group.
    pub fn check_commit(&mut self, now: Instant, sender: &Sender) -> Result<(), ErrorCode> {
        let is_outside = sender.generation < 0;
        if is_outside && self.is_empty() {
            return Ok(());
        }
        if is_outside && sender.member_id.is_empty() && sender.instance_id.is_none() {
            return Err(ErrorCode::UnknownMemberId);
        }
        self.check_sender(sender)?;
        if let Phase::CompletingRebalance { .. } = self.phase {
            return Err(ErrorCode::RebalanceInProgress);
        }
        self.renew(now, &sender.member_id);
        Ok(())
    }

    /// Unlike a plain commit, it is accepted during any phase of a rebalance and does not count as a heartbeat.
    pub fn check_transactional_commit(&self, sender: &Sender) -> Result<(), ErrorCode> {
        match sender.generation < 0 && self.is_empty() {
            true => Ok(()),
            false => self.check_sender(sender),
        }
    }

    /// One result for each, in order.
    pub fn leave(&mut self, now: Instant, leaving: &[Leaving]) -> Vec<Result<(), ErrorCode>> {
        let results = leaving.iter().map(|leaving| self.leave_one(leaving));
        let results: Vec<_> = results.collect();
        self.go_on_without(now, results.iter().any(Result::is_ok));
        results
    }

    fn leave_one(&mut self, leaving: &Leaving) -> Result<(), ErrorCode> {
        let Leaving {
            member_id,
            instance_id,
        } = leaving;
        if self.promised.remove(member_id).is_some() {
            return Ok(());
        }
        let known = instance_id.as_ref();
        let known = known.and_then(|instance_id| self.members.of_instance(instance_id));
        let id = match member_id.is_empty() {
            true => known.cloned().ok_or(ErrorCode::UnknownMemberId)?,
            false => {
                self.check_member(member_id, instance_id.as_ref())?;
                member_id.clone()
            }
        };
        self.dismiss(&id);
        Ok(())
    }

    /// Another broker coordinates the group from now on, or this one cannot: whoever waits is told.
    pub fn resign(mut self, error: ErrorCode) -> Vec<Effect> {
        self.refuse_waiting(error);
        self.take_effects()
    }

    /// Tells the members whose JoinGroup or SyncGroup waits to join again.
    pub fn interrupt(&mut self, now: Instant) {
        let waits = |member: &Member| member.is_joining() || member.syncing.is_some();
        for id in self.members.which(waits) {
            self.renew(now, &id);
        }
        self.refuse_waiting(ErrorCode::RebalanceInProgress);
    }

    fn refuse_waiting(&mut self, error: ErrorCode) {
        for id in self.members.which(|_| true) {
            if let Some(ticket) = self.members.take_joining(&id) {
                self.push(Effect::Join(ticket, Err(JoinRefusal::new(error, &id))));
            }
            let syncing = self.members.get_mut(&id);
            if let Some(ticket) = syncing.and_then(|member| member.syncing.take()) {
                self.push(Effect::Sync(ticket, Err(error)));
            }
        }
    }

    /// As Kafka names it.
    pub fn state(&self) -> &'static str {
        match self.phase {
            Phase::Empty => "Empty",
            Phase::PreparingRebalance { .. } => "PreparingRebalance",
            Phase::CompletingRebalance { .. } => "CompletingRebalance",
            Phase::Stable => "Stable",
        }
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn protocol_type(&self) -> Option<&Name> {
        self.protocol_type.as_ref()
    }

    pub fn protocol(&self) -> Option<&Name> {
        self.protocol.as_ref()
    }

    pub fn describe(&self) -> Description {
        Description {
            state: self.state(),
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            members: self.members.described(self.protocol.as_ref()),
            subscriptions: self.subscriptions.clone(),
        }
    }

    fn record_subscriptions(&mut self) {
        let members = self.members.joined(self.protocol.as_ref()).into_iter();
        let subscriptions: Vec<Opaque> = members.map(|member| member.metadata).collect();
        self.subscriptions_bytes = subscriptions.iter().map(|one| one.len()).sum();
        self.subscriptions = Some(subscriptions);
    }

    fn retain(&mut self, now: Instant) {
        self.retained_until = Some(self.due(now.after_ms(EMPTY_GROUP_MS_MAX)));
    }

    fn has_room_for(&self, id: &str, members_max: usize) -> bool {
        let member = self.members.get(id);
        match self.phase {
            Phase::Empty => true,
            // Those who come last are the ones too many.
            Phase::PreparingRebalance { .. } => {
                member.is_some_and(Member::is_joining) || self.members.joining() < members_max
            }
            Phase::CompletingRebalance { .. } | Phase::Stable => {
                member.is_some() || self.members.len() < members_max
            }
        }
    }

    /// Whether the member has a protocol in common with all others.
    fn supports(&self, join: &Join) -> bool {
        if self.is_empty() {
            return join.has_protocols();
        }
        let mut protocols = join.protocols.iter();
        self.protocol_type.as_ref() == Some(&join.protocol_type)
            && protocols.any(|protocol| self.members.all_know(&protocol.name))
    }

    fn check_sender(&self, sender: &Sender) -> Result<(), ErrorCode> {
        self.check_member(&sender.member_id, sender.instance_id.as_ref())?;
        match sender.generation == self.generation {
            true => Ok(()),
            false => Err(ErrorCode::IllegalGeneration),
        }
    }

    fn check_member(&self, id: &Name, instance_id: Option<&Name>) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            match self.members.of_instance(instance_id) {
                Some(known) if known == id => {}
                Some(_) => return Err(ErrorCode::FencedInstanceId),
                None => return Err(ErrorCode::UnknownMemberId),
            }
        }
        match self.members.get(id) {
            Some(_) => Ok(()),
            None => Err(ErrorCode::UnknownMemberId),
        }
    }

    fn joined(&self, id: &Name) -> Joined {
        let members = match self.members.is_leader(id) {
            true => self.members.joined(self.protocol.as_ref()),
            false => Vec::new(),
        };
        Joined {
            generation: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.members.leader().cloned().unwrap_or_default(),
            member_id: id.clone(),
            members,
            skip_assignment: false,
        }
    }

    fn synced(&self, id: &str) -> Synced {
        let member = self.members.get(id);
        Synced {
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            assignment: member
                .map(|member| member.assignment.clone())
                .unwrap_or_default(),
        }
    }

    fn completed(&self) -> Generation {
        Generation {
            number: self.generation,
            protocol_type: self.protocol_type.clone(),
            protocol: self.protocol.clone(),
            leader: self.members.leader().cloned(),
            members: self.members.stored(self.protocol.as_ref()),
        }
    }

    fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }
}

#[cfg(test)]
mod tests;
