//! A consumer group through changes of its coordinator: members that join, process, commit, pause and die, and messages that arrive late and
//! twice. Each seed is another history.
//!
//! The group, what controllers keep of it, and the form in which that is stored are production's code, all of it pure. Held after each step:
//!
//! 1. What a partition has committed never goes back, and has everything that was acknowledged.
//! 2. Whoever begins with a partition skips no record that nobody has processed.
//! 3. Every request is answered, once, or waits.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use control_api::groups::{
    Authority, CoordinatorClaim, GroupAction, GroupChange, PartitionOffset, StoredGroup,
    StoredMembers,
};
use control_api::ids::TopicId;
use control_api::image::coordinator_shard;
use control_api::level::Level;
use control_api::message::{ControlError, OffsetSelection, Response};
use controlplane::command::OffsetsCommand;
use controlplane::offsets::OffsetsState;
use dataplane::groups::classic::{ClassicGroup, Effect, GroupConfig};
use dataplane::groups::stored;
use dataplane::io::Instant;
use dataplane::messages::group::{
    Join, JoinAnswer, Joined, Leaving, Name, Opaque, Protocol, Sender, Sync, SyncAnswer, Ticket,
};
use millrace_tests::sweep::for_each_seed;
use std::collections::BTreeMap;
use wire::ErrorCode;

const GROUP: &str = "g";
const TOPIC: TopicId = TopicId([1; 16]);
const PARTITIONS: u32 = 3;
const CLIENTS: usize = 3;
const STEPS: usize = 400;
/// Within so many somebody commits.
const STEPS_MORE: usize = 20_000;
const SESSION_MS: u64 = 10_000;

struct Random(u64);

impl Random {
    fn below(&mut self, end: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 % end as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}

struct World {
    random: Random,
    now: Instant,
    offsets: OffsetsState,
    /// By epoch. Only the last one is the group's coordinator; the others do not know that yet.
    coordinators: BTreeMap<i32, Coordinator>,
    under_way: Vec<Message>,
    late: Vec<Commit>,
    clients: Vec<Client>,
    numbers: u64,
    joined: BTreeMap<Ticket, JoinAnswer>,
    synced: BTreeMap<Ticket, SyncAnswer>,
    /// By partition: what was acknowledged, what was committed when it was looked at last, and up to where somebody has processed.
    acknowledged: [i64; PARTITIONS as usize],
    committed: [i64; PARTITIONS as usize],
    processed: [i64; PARTITIONS as usize],
    commits: usize,
}

struct Coordinator {
    group: ClassicGroup,
    decisions: u64,
}

/// To `offsets`.
struct Message {
    change: GroupChange,
    waits: Option<Waits>,
}

/// What a client sent to a coordinator before its connection broke.
struct Commit {
    coordinator: i32,
    sender: Sender,
    offsets: Vec<(u32, i64)>,
}

enum Waits {
    Generation(i32),
    Member(Ticket, Joined),
    Commit(Vec<(u32, i64)>),
    Operator,
}

#[derive(Default)]
struct Client {
    /// The epoch of the coordinator that it talks to.
    coordinator: i32,
    id: Option<Name>,
    instance: Option<Name>,
    generation: i32,
    joining: Option<Ticket>,
    syncing: Option<Ticket>,
    /// For the leader to bring.
    assignments: Vec<(Name, Opaque)>,
    needs_sync: bool,
    /// Where it is in each partition that it owns, once it has asked.
    owned: BTreeMap<u32, Option<i64>>,
    sleeps_until: Instant,
}

impl Client {
    /// It begins anew, in the process that it is.
    fn lose(&mut self) {
        let instance = self.instance.take();
        let coordinator = self.coordinator;
        *self = Client {
            instance,
            coordinator,
            ..Client::default()
        };
    }

    fn sender(&self) -> Sender {
        Sender {
            member_id: self.id.clone().unwrap_or_default(),
            instance_id: self.instance.clone(),
            generation: self.generation,
        }
    }
}

impl World {
    fn new(seed: u64) -> World {
        let mut offsets = OffsetsState::default();
        offsets.apply(&OffsetsCommand::RaiseFeatureLevel(Level::GROUPS));
        let mut world = World {
            random: Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1),
            now: Instant(1),
            offsets,
            coordinators: BTreeMap::new(),
            under_way: Vec::new(),
            late: Vec::new(),
            clients: Vec::new(),
            numbers: 0,
            joined: BTreeMap::new(),
            synced: BTreeMap::new(),
            acknowledged: [0; PARTITIONS as usize],
            committed: [0; PARTITIONS as usize],
            processed: [0; PARTITIONS as usize],
            commits: 0,
        };
        for number in 0..CLIENTS {
            // One of them keeps its place when it begins anew.
            let instance = (number == 0).then(|| Name::from("instance"));
            world.clients.push(Client {
                instance,
                ..Client::default()
            });
        }
        world.hand_over();
        world
    }

    fn step(&mut self) {
        match self.random.below(40) {
            0 => self.hand_over(),
            1 => self.delete_group(),
            2 => {
                let client = self.random.below(CLIENTS);
                self.clients[client].lose();
            }
            3 => {
                let client = self.random.below(CLIENTS);
                let ms = self.random.below(4 * SESSION_MS as usize);
                self.clients[client].sleeps_until = self.now.after_ms(ms as u64);
            }
            4 => self.deliver_late(),
            5..10 => self.pass(self.random.0 % 4_000),
            10..24 => self.deliver(),
            _ => {
                let client = self.random.below(CLIENTS);
                self.act(client);
            }
        }
        self.check();
    }

    /// Another broker coordinates the group from now on. The one before may be dead, or not know of it.
    fn hand_over(&mut self) {
        let last = self.coordinators.keys().last().copied().unwrap_or_default();
        if self.random.one_in(2) {
            self.coordinators.remove(&last);
        }
        let epoch = last + 1;
        let shard = coordinator_shard(GROUP);
        let claim = CoordinatorClaim { shard, epoch };
        let claimed = self
            .offsets
            .apply(&OffsetsCommand::ClaimCoordinators(vec![claim]));
        assert_eq!(claimed, Response::Done(vec![Ok(())]));
        let mut known = Vec::new();
        let page = self
            .offsets
            .group_page(&[shard], &Default::default(), usize::MAX);
        page.append_to(&mut known);
        let group = match known.pop() {
            Some(StoredGroup {
                members: StoredMembers::Classic(generation),
                ..
            }) => ClassicGroup::restored(self.now, stored::from_store(generation)),
            _ => ClassicGroup::new(0),
        };
        let decisions = 0;
        self.coordinators
            .insert(epoch, Coordinator { group, decisions });
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        let epochs: Vec<i32> = self.coordinators.keys().copied().collect();
        for epoch in epochs {
            self.with_group(epoch, |group, now| {
                if group.wake_at() <= now {
                    group.pass(now);
                }
            });
        }
    }

    /// What a coordinator does with its group, and what the group wants done then.
    fn with_group<T>(
        &mut self,
        epoch: i32,
        action: impl FnOnce(&mut ClassicGroup, Instant) -> T,
    ) -> Option<T> {
        let coordinator = self.coordinators.get_mut(&epoch)?;
        let output = action(&mut coordinator.group, self.now);
        for effect in coordinator.group.take_effects() {
            match effect {
                Effect::Join(ticket, answer) => {
                    assert!(self.joined.insert(ticket, answer).is_none());
                }
                Effect::Sync(ticket, answer) => {
                    assert!(self.synced.insert(ticket, answer).is_none());
                }
                Effect::Store(generation) => {
                    let waits = Waits::Generation(generation.number);
                    let action = GroupAction::Complete(stored::to_store(generation, 0));
                    self.send(epoch, action, waits);
                }
                Effect::StoreThenJoin(generation, ticket, joined) => {
                    let waits = Waits::Member(ticket, joined);
                    let action = GroupAction::Complete(stored::to_store(generation, 0));
                    self.send(epoch, action, waits);
                }
            }
        }
        Some(output)
    }

    fn send(&mut self, epoch: i32, action: GroupAction, waits: Waits) {
        let coordinator = self.coordinators.get_mut(&epoch).unwrap();
        coordinator.decisions += 1;
        let number = coordinator.decisions;
        let change = GroupChange {
            group: GROUP.into(),
            by: Authority { epoch, number },
            action,
        };
        let waits = Some(waits);
        self.under_way.push(Message { change, waits });
    }

    /// Anything that is under way arrives, and may be there again.
    fn deliver(&mut self) {
        if self.under_way.is_empty() {
            return;
        }
        let place = self.random.below(self.under_way.len());
        let message = self.under_way.swap_remove(place);
        let change = message.change.clone();
        if self.random.one_in(4) {
            let (change, waits) = (change.clone(), None);
            self.under_way.push(Message { change, waits });
        }
        let epoch = change.by.epoch;
        let Response::Done(results) = self
            .offsets
            .apply(&OffsetsCommand::ChangeGroups(vec![change]))
        else {
            panic!("changes are answered one by one");
        };
        let result = results.into_iter().next().unwrap();
        let code = |error: ControlError| match error {
            ControlError::FencedCommit => ErrorCode::NotCoordinator,
            other => panic!("{other}"),
        };
        match message.waits {
            None => {}
            Some(Waits::Generation(number)) => {
                let result = result.map_err(code);
                self.with_group(epoch, |group, now| group.stored(now, number, result));
            }
            Some(Waits::Member(ticket, joined)) => {
                let answer = result.map(|()| joined);
                let refused =
                    |error| dataplane::messages::group::JoinRefusal::nameless(code(error));
                self.joined.insert(ticket, answer.map_err(refused));
            }
            Some(Waits::Commit(offsets)) if result.is_ok() => {
                self.commits += 1;
                for (partition, offset) in offsets {
                    let known = &mut self.acknowledged[partition as usize];
                    *known = offset.max(*known);
                }
            }
            Some(Waits::Commit(_)) => {}
            // The group has nothing any more, whoever begins it anew.
            Some(Waits::Operator) if result.is_ok() => {
                self.acknowledged = [0; PARTITIONS as usize];
                self.committed = [0; PARTITIONS as usize];
                self.processed = [0; PARTITIONS as usize];
            }
            Some(Waits::Operator) => {}
        }
    }

    /// Not while its sender may go on in the same generation.
    fn deliver_late(&mut self) {
        if self.late.is_empty() {
            return;
        }
        let place = self.random.below(self.late.len());
        let Commit {
            coordinator,
            sender,
            offsets,
        } = self.late.swap_remove(place);
        let goes_on = |client: &Client| {
            client.id.as_ref() == Some(&sender.member_id) && client.generation <= sender.generation
        };
        if self.clients.iter().any(goes_on) {
            return;
        }
        let allowed = self.with_group(coordinator, |group, now| group.check_commit(now, &sender));
        if let Some(Ok(())) = allowed {
            self.commit(coordinator, offsets);
        }
    }

    fn delete_group(&mut self) {
        let epoch = *self.coordinators.keys().last().unwrap();
        let is_empty = self.coordinators[&epoch].group.is_empty();
        if is_empty && self.offsets.knows(GROUP) {
            self.send(epoch, GroupAction::Delete, Waits::Operator);
        }
    }

    fn act(&mut self, place: usize) {
        if self.now < self.clients[place].sleeps_until {
            return;
        }
        let mut client = std::mem::take(&mut self.clients[place]);
        self.hear(&mut client);
        if !self.coordinators.contains_key(&client.coordinator) || self.random.one_in(16) {
            // What it waited for does not come.
            client.joining = None;
            client.syncing = None;
            client.coordinator = *self.coordinators.keys().last().unwrap();
        }
        if client.joining.is_some() || client.syncing.is_some() {
            self.clients[place] = client;
            return;
        }
        if client.generation == 0 {
            self.join(&mut client);
        } else if client.needs_sync {
            self.sync(&mut client);
        } else if self.random.one_in(12) {
            self.leave(&mut client);
        } else {
            self.work(&mut client);
        }
        self.clients[place] = client;
    }

    fn ticket(&mut self) -> Ticket {
        self.numbers += 1;
        Ticket(self.numbers)
    }

    fn join(&mut self, client: &mut Client) {
        let ticket = self.ticket();
        let protocol = Protocol {
            name: Name::from("range"),
            metadata: Opaque::default(),
        };
        let join = Join {
            member_id: client.id.clone().unwrap_or_default(),
            new_id: Name::from(format!("m{}", self.numbers)),
            instance_id: client.instance.clone(),
            client_id: "c".into(),
            client_host: "/h".into(),
            session_ms: SESSION_MS,
            rebalance_ms: SESSION_MS,
            protocol_type: Name::from("consumer"),
            protocols: vec![protocol],
            takes_id_first: true,
            may_skip_assignment: true,
        };
        let config = GroupConfig {
            initial_rebalance_delay_ms: 1_000,
            session_ms: 1..=u64::MAX,
            members_max: 10,
        };
        client.joining = Some(ticket);
        client.owned.clear();
        self.with_group(client.coordinator, |group, now| {
            group.join(now, ticket, join, &config);
        });
    }

    fn sync(&mut self, client: &mut Client) {
        let ticket = self.ticket();
        let sync = Sync {
            sender: client.sender(),
            protocol_type: Some("consumer".into()),
            protocol: Some("range".into()),
            assignments: std::mem::take(&mut client.assignments),
        };
        client.syncing = Some(ticket);
        self.with_group(client.coordinator, |group, now| {
            group.sync(now, ticket, sync)
        });
    }

    fn leave(&mut self, client: &mut Client) {
        let leaving = Leaving {
            member_id: client.id.clone().unwrap_or_default(),
            instance_id: None,
        };
        self.with_group(client.coordinator, |group, now| {
            group.leave(now, &[leaving])
        });
        client.lose();
    }

    /// Reads on, and commits what it has processed.
    fn work(&mut self, client: &mut Client) {
        for (partition, next) in &mut client.owned {
            let place = *partition as usize;
            let Some(next) = next else {
                let which = OffsetSelection::Partitions(vec![(TOPIC, *partition)]);
                let committed = self.offsets.fetch(GROUP, &which);
                let begin = committed.first().map_or(0, |committed| committed.offset);
                let processed = self.processed[place];
                assert!(
                    begin <= processed,
                    "records {processed}..{begin} are skipped"
                );
                *next = Some(begin);
                continue;
            };
            *next += self.random.below(3) as i64;
            self.processed[place] = self.processed[place].max(*next);
        }
        let sender = client.sender();
        let commits = self.random.one_in(2);
        let offsets = client.owned.iter();
        let offsets = offsets.filter_map(|(partition, next)| Some((*partition, (*next)?)));
        let offsets: Vec<(u32, i64)> = offsets.collect();
        let is_commit = |message: &Message| matches!(message.waits, Some(Waits::Commit(_)));
        if commits && self.random.one_in(8) && !self.under_way.iter().any(is_commit) {
            self.late.push(Commit {
                coordinator: client.coordinator,
                sender,
                offsets,
            });
            client.generation = 0;
            return;
        }
        let allowed = self.with_group(client.coordinator, |group, now| match commits {
            true => group.check_commit(now, &sender),
            false => group.heartbeat(now, &sender),
        });
        match allowed {
            None => {}
            Some(Ok(())) if commits => self.commit(client.coordinator, offsets),
            Some(Ok(())) => {}
            Some(Err(ErrorCode::RebalanceInProgress)) => client.generation = 0,
            Some(Err(_)) => client.lose(),
        }
    }

    fn commit(&mut self, coordinator: i32, offsets: Vec<(u32, i64)>) {
        let commits = offsets.iter().map(|(partition, offset)| PartitionOffset {
            topic: TOPIC,
            partition: *partition,
            offset: *offset,
            leader_epoch: -1,
            metadata: String::new(),
            timestamp_ms: 0,
            retention_ms: -1,
        });
        let action = GroupAction::Commit(commits.collect());
        self.send(coordinator, action, Waits::Commit(offsets));
    }

    fn hear(&mut self, client: &mut Client) {
        if let Some(answer) = client.joining.and_then(|ticket| self.joined.get(&ticket)) {
            client.joining = None;
            match answer.clone() {
                Ok(joined) => {
                    client.id = Some(joined.member_id);
                    client.generation = joined.generation;
                    client.needs_sync = true;
                    client.assignments = match joined.skip_assignment {
                        true => Vec::new(),
                        false => assign(joined.members.into_iter().map(|one| one.member_id)),
                    };
                }
                Err(refusal) => match refusal.error {
                    ErrorCode::MemberIdRequired => client.id = Some(refusal.member_id),
                    ErrorCode::RebalanceInProgress | ErrorCode::NotCoordinator => {}
                    _ => client.lose(),
                },
            }
        }
        if let Some(answer) = client.syncing.and_then(|ticket| self.synced.get(&ticket)) {
            client.syncing = None;
            client.needs_sync = false;
            // To keep its commits of one generation in order is the member's own affair.
            let sender = client.sender();
            self.late.retain(|late| {
                (&late.sender.member_id, late.sender.generation)
                    != (&sender.member_id, sender.generation)
            });
            match answer {
                Ok(synced) => {
                    let owned = synced.assignment.iter();
                    client.owned = owned.map(|number| (u32::from(*number), None)).collect();
                }
                Err(ErrorCode::RebalanceInProgress | ErrorCode::NotCoordinator) => {
                    client.generation = 0;
                }
                Err(_) => client.lose(),
            }
        }
    }

    fn check(&mut self) {
        for committed in self.offsets.fetch(GROUP, &OffsetSelection::All) {
            let place = committed.partition as usize;
            let (before, acknowledged) = (self.committed[place], self.acknowledged[place]);
            let now = committed.offset;
            assert!(
                now >= before,
                "partition {place} went back from {before} to {now}"
            );
            assert!(
                now >= acknowledged,
                "{acknowledged} was acknowledged, and {now} is there"
            );
            self.committed[place] = now;
        }
    }
}

/// Each partition to one of them.
fn assign(members: impl Iterator<Item = Name>) -> Vec<(Name, Opaque)> {
    let members: Vec<Name> = members.collect();
    let count = members.len() as u32;
    let members = (0..).zip(members);
    let assigned = members.map(|(place, member)| {
        let own = (0..PARTITIONS).filter(|partition| partition % count == place);
        let own: Vec<u8> = own.map(|partition| partition as u8).collect();
        (member, Opaque::from(own))
    });
    assigned.collect()
}

#[test]
fn no_commit_is_lost_or_undone_and_no_record_skipped_whoever_coordinates() {
    for_each_seed(300, |seed| {
        let mut world = World::new(seed);
        (0..STEPS).for_each(|_| world.step());
        // However the members were troubled, some get to work again.
        let commits = world.commits;
        let goes_on = (0..STEPS_MORE).any(|_| {
            world.step();
            world.commits > commits
        });
        assert!(goes_on, "nobody works any more");
    });
}
