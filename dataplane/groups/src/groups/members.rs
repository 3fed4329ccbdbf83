//! The members of a group, and what they have in common: who leads them, which protocols all of them know, and how many have joined.

use crate::io::Instant;
use crate::messages::group::{
    DescribedMember, GenerationMember, Join, JoinedMember, Name, Opaque, Protocol, Ticket,
};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub instance_id: Option<Name>,
    pub client_id: String,
    pub client_host: String,
    pub session_ms: u64,
    pub rebalance_ms: u64,
    pub assignment: Opaque,
    /// Its SyncGroup, while that waits.
    pub syncing: Option<Ticket>,
    /// Whether it was told of a generation and has not asked for its assignment since.
    pub owes_sync: bool,
    /// It has had no answer since it came, so it cannot send heartbeats.
    pub is_new: bool,
    /// When it is taken for dead.
    pub expires: Instant,
    protocols: Vec<Protocol>,
    /// Its JoinGroup, while that waits.
    joining: Option<Ticket>,
}

/// What a member takes of memory beside what it says.
const MEMBER_BYTES: usize = 512;
const PROTOCOL_BYTES: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    by_id: BTreeMap<Name, Member>,
    /// The members that have an instance id, by that.
    instances: BTreeMap<Name, Name>,
    leader: Option<Name>,
    joining: usize,
    /// How many members know each protocol.
    known_by: BTreeMap<Name, usize>,
    bytes: usize,
}

impl Member {
    pub fn new(join: Join, ticket: Ticket, expires: Instant) -> Self {
        Member {
            instance_id: join.instance_id,
            client_id: join.client_id,
            client_host: join.client_host,
            session_ms: join.session_ms,
            rebalance_ms: join.rebalance_ms,
            assignment: Opaque::default(),
            syncing: None,
            owes_sync: false,
            is_new: true,
            expires,
            protocols: join.protocols,
            joining: Some(ticket),
        }
    }

    /// One of a stored generation, of whose protocols only the chosen one is known.
    pub fn stored(member: GenerationMember, protocol: Option<Name>, expires: Instant) -> Self {
        let metadata = member.metadata;
        let protocols = protocol.map(|name| Protocol { name, metadata });
        Member {
            instance_id: member.instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            session_ms: member.session_ms,
            rebalance_ms: member.rebalance_ms,
            assignment: member.assignment,
            syncing: None,
            owes_sync: false,
            is_new: false,
            expires,
            protocols: protocols.into_iter().collect(),
            joining: None,
        }
    }

    /// One that has been in the group under the other protocol's rules, with all ways to assign partitions that it knows.
    pub fn with_protocols(self, protocols: Vec<Protocol>) -> Self {
        Member { protocols, ..self }
    }

    /// In the order in which it prefers them.
    pub fn protocols(&self) -> &[Protocol] {
        &self.protocols
    }

    pub fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Whoever waits for an answer sends no heartbeats; a new member's client may be gone all the same.
    pub fn is_waiting(&self) -> bool {
        !self.is_new && (self.joining.is_some() || self.syncing.is_some())
    }

    pub fn knows_exactly(&self, protocols: &[Protocol]) -> bool {
        self.protocols == protocols
    }

    fn metadata(&self, protocol: Option<&Name>) -> Opaque {
        let mut known = self.protocols.iter();
        let chosen = known.find(|known| Some(&known.name) == protocol);
        chosen.map_or_else(Opaque::default, |chosen| chosen.metadata.clone())
    }

    fn bytes(&self) -> usize {
        let protocols = self.protocols.iter();
        let protocols = protocols.map(|one| PROTOCOL_BYTES + one.name.len() + one.metadata.len());
        // Ids begin with one of them.
        let instance = self.instance_id.as_ref().map_or(0, |name| name.len());
        let names = 3 * (self.client_id.len() + instance);
        MEMBER_BYTES + names + protocols.sum::<usize>() + self.assignment.len()
    }
}

impl Members {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// About what all of them take of memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, id: &str) -> Option<&Member> {
        self.by_id.get(id)
    }

    /// For what nothing here is counted by.
    pub fn get_mut(&mut self, id: &str) -> Option<&mut Member> {
        self.by_id.get_mut(id)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&Name, &Member)> {
        self.by_id.iter()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Member> {
        self.by_id.values_mut()
    }

    /// The ids of those for which it is true.
    pub fn which(&self, is_meant: impl Fn(&Member) -> bool) -> Vec<Name> {
        let meant = self.by_id.iter().filter(|(_, member)| is_meant(member));
        meant.map(|(id, _)| id.clone()).collect()
    }

    /// The member that has this instance id.
    pub fn of_instance(&self, instance_id: &str) -> Option<&Name> {
        self.instances.get(instance_id)
    }

    pub fn leader(&self) -> Option<&Name> {
        self.leader.as_ref()
    }

    pub fn is_leader(&self, id: &str) -> bool {
        self.leader.as_deref() == Some(id)
    }

    /// Has a member lead that is one.
    pub fn set_leader(&mut self, id: &Name) {
        if self.by_id.contains_key(id) {
            self.leader = Some(id.clone());
        }
    }

    /// How many have joined the generation that is being prepared.
    pub fn joining(&self) -> usize {
        self.joining
    }

    pub fn rebalance_ms(&self) -> u64 {
        let members = self.by_id.values();
        members
            .map(|member| member.rebalance_ms)
            .max()
            .unwrap_or_default()
    }

    /// Whether every member knows the protocol.
    pub fn all_know(&self, protocol: &str) -> bool {
        self.known_by.get(protocol).copied().unwrap_or_default() == self.by_id.len()
    }

    /// The first one to come leads.
    pub fn add(&mut self, id: Name, member: Member) {
        self.count(&member);
        if let Some(instance_id) = &member.instance_id {
            self.instances.insert(instance_id.clone(), id.clone());
        }
        self.leader.get_or_insert_with(|| id.clone());
        let before = self.by_id.insert(id, member);
        assert!(before.is_none(), "duplicate member id");
    }

    /// Another one leads if it was the leader.
    pub fn remove(&mut self, id: &str) -> Option<Member> {
        let member = self.by_id.remove(id)?;
        self.uncount(&member);
        if let Some(instance_id) = &member.instance_id {
            self.instances.remove(instance_id);
        }
        if self.is_leader(id) {
            self.leader = self.by_id.keys().next().cloned();
        }
        Some(member)
    }

    /// Gives a member another id: its client has begun anew, and is known by its instance id.
    pub fn rename(&mut self, old: &str, new: &Name) {
        let led = self.is_leader(old);
        if let Some(member) = self.remove(old) {
            self.add(new.clone(), member);
            if led {
                self.set_leader(new);
            }
        }
    }

    /// What a member says when it joins again; returns its earlier request if that still waits.
    pub fn join(&mut self, id: &Name, join: Join, ticket: Ticket) -> Option<Ticket> {
        let mut member = self.by_id.remove(id)?;
        self.uncount(&member);
        member.protocols = join.protocols;
        member.session_ms = join.session_ms;
        member.rebalance_ms = join.rebalance_ms;
        let before = member.joining.replace(ticket);
        self.count(&member);
        self.by_id.insert(id.clone(), member);
        before
    }

    /// Takes the request to join that waits.
    pub fn take_joining(&mut self, id: &str) -> Option<Ticket> {
        let ticket = self.by_id.get_mut(id)?.joining.take()?;
        self.joining -= 1;
        Some(ticket)
    }

    /// Nothing for those that are not named.
    pub fn assign(&mut self, assignments: Vec<(Name, Opaque)>) {
        let mut assignments: BTreeMap<Name, Opaque> = assignments.into_iter().collect();
        for (id, member) in &mut self.by_id {
            self.bytes -= member.assignment.len();
            member.assignment = assignments.remove(id).unwrap_or_default();
            self.bytes += member.assignment.len();
        }
    }

    /// Has one lead that has joined; whether there is one.
    pub fn elect_joined(&mut self) -> bool {
        let has_joined = |id: &Name| self.by_id.get(id).is_some_and(Member::is_joining);
        if !self.leader.as_ref().is_some_and(has_joined) {
            let joined = self.by_id.keys().find(|id| has_joined(id)).cloned();
            match joined {
                Some(joined) => self.leader = Some(joined),
                None => return false,
            }
        }
        true
    }

    /// The protocol that most members prefer among those that all know. Of two with as many votes, the one whose name comes first.
    pub fn choose_protocol(&self) -> Option<Name> {
        let mut votes: BTreeMap<&Name, usize> = BTreeMap::new();
        for member in self.by_id.values() {
            let mut names = member.protocols.iter().map(|protocol| &protocol.name);
            if let Some(name) = names.find(|name| self.all_know(name)) {
                *votes.entry(name).or_default() += 1;
            }
        }
        let most = votes.iter().rev().max_by_key(|(_, votes)| **votes);
        most.map(|(name, _)| (*name).clone())
    }

    /// What the leader is told of them.
    pub fn joined(&self, protocol: Option<&Name>) -> Vec<JoinedMember> {
        let members = self.by_id.iter();
        let members = members.map(|(id, member)| JoinedMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            metadata: member.metadata(protocol),
        });
        members.collect()
    }

    /// What tools are told of them.
    pub fn described(&self, protocol: Option<&Name>) -> Vec<DescribedMember> {
        let members = self.by_id.iter();
        let members = members.map(|(id, member)| DescribedMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            metadata: member.metadata(protocol),
            assignment: member.assignment.clone(),
        });
        members.collect()
    }

    /// What is stored of them.
    pub fn stored(&self, protocol: Option<&Name>) -> Vec<GenerationMember> {
        let members = self.by_id.iter();
        let members = members.map(|(id, member)| GenerationMember {
            member_id: id.clone(),
            instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            session_ms: member.session_ms,
            rebalance_ms: member.rebalance_ms,
            metadata: member.metadata(protocol),
            assignment: member.assignment.clone(),
        });
        members.collect()
    }

    fn count(&mut self, member: &Member) {
        for protocol in &member.protocols {
            *self.known_by.entry(protocol.name.clone()).or_default() += 1;
        }
        self.joining += usize::from(member.is_joining());
        self.bytes += member.bytes();
    }

    fn uncount(&mut self, member: &Member) {
        for protocol in &member.protocols {
            if let Some(known) = self.known_by.get_mut(&protocol.name) {
                *known -= 1;
                if *known == 0 {
                    self.known_by.remove(&protocol.name);
                }
            }
        }
        self.joining -= usize::from(member.is_joining());
        self.bytes -= member.bytes();
    }

    /// Looks at everything that is counted again, for tests.
    #[cfg(test)]
    pub(super) fn check(&self) {
        let mut again = Members::default();
        self.by_id.values().for_each(|member| again.count(member));
        assert_eq!(self.joining, again.joining);
        assert_eq!(self.known_by, again.known_by);
        assert_eq!(self.bytes, again.bytes);
        let leader = self.leader.as_ref();
        assert_eq!(leader.is_some(), !self.is_empty());
        assert!(leader.is_none_or(|leader| self.by_id.contains_key(leader)));
        let named = self.by_id.iter();
        let named =
            named.filter_map(|(id, member)| Some((member.instance_id.clone()?, id.clone())));
        assert_eq!(self.instances, named.collect());
    }
}
