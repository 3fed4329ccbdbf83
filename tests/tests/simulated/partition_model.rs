//! One partition with three replicas: every short history of brokers that crash, are fenced, come back with or without their data, and of
//! leaders that have the in-sync set changed, by proposals that come late, twice or never.
//!
//! Who leads and who is in sync is production's code. Replication is a few lines of this file: whoever takes itself for the leader writes
//! after each step, which reaches at once who runs and knows of no newer leader, and is acknowledged when all have it that the leader
//! must take for members. Held after each step:
//!
//! 1. Every member of the in-sync set has all that was acknowledged, and so has every replica that is eligible.
//! 2. The leader is in sync, and was one of these before it was elected.
//! 3. No epoch goes back, and each leader has its own.
//! 4. A proposal of an earlier state changes nothing.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use control_api::ids::{
    BrokerId, DiskId, Incarnation, LeaderEpoch, Position, RegisteredBroker, TopicId,
};
use control_api::image::PartitionRecord;
use control_api::level::{Level, Levels};
use control_api::message::{BrokerDisk, BrokerRegistration, NewTopic, Response};
use control_api::partitions::InSyncChange;
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;
use millrace_tests::sweep::for_each_seed;
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{Hash, Hasher};

const BROKERS: i32 = 3;
/// The last feature level that elects without reports, which this model does not have.
const LEGACY: Level = Level(9);
const PROPOSALS_MAX: usize = 2;
const TOPIC: TopicId = TopicId([7; 16]);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Crash(i32),
    /// Its session ended, whether it runs or not.
    Fence(i32),
    /// The process goes on and is heard again.
    Unfence(i32),
    ShutDown(i32),
    /// Another process takes the place of a fenced one, with its disk or an empty one.
    Return {
        id: i32,
        with_data: bool,
    },
    /// The metadata reaches it.
    Learn(i32),
    /// The leader wants another broker in the set, or out of it.
    Propose {
        leader: i32,
        other: i32,
    },
    /// It may come again later.
    Deliver(usize),
}

#[derive(Clone)]
struct Process {
    runs: bool,
    registered: RegisteredBroker,
    disk: DiskId,
    /// Everything that was acknowledged.
    has_all: bool,
    /// The newest leader that it has heard of.
    heard: LeaderEpoch,
    /// What the metadata here says of the partition.
    known: PartitionRecord,
    /// What it proposed since: any of that may have been taken, whatever it has heard.
    proposed: Vec<InSyncChange>,
}

#[derive(Clone)]
struct World {
    meta: MetaState,
    /// `min.insync.replicas`: a leader acknowledges nothing while it knows of fewer.
    in_sync_min: usize,
    last: Position,
    processes: BTreeMap<i32, Process>,
    proposals: Vec<(RegisteredBroker, InSyncChange)>,
}

#[derive(Default)]
struct Seen {
    states: usize,
    steps: u64,
    elections: u64,
    joined: u64,
    refused: u64,
    unclean: u64,
}

impl World {
    fn new(level: Level, unclean: bool, in_sync_min: usize) -> World {
        let mut meta = MetaState::default();
        let mut last = Position { term: 1, index: 0 };
        let mut run = |command| {
            last.index += 1;
            meta.apply(last, &command).0
        };
        run(MetaCommand::Bootstrap {
            cluster_id: "model".to_owned(),
            feature_level: level,
        });
        let mut registered = Vec::new();
        for id in 1..=BROKERS {
            let Response::Registered { epoch, .. } = run(MetaCommand::RegisterBroker(
                registration(id, 0, first_disk(id)),
            )) else {
                panic!("broker {id} is not registered")
            };
            let id = BrokerId(id);
            registered.push(RegisteredBroker { id, epoch });
            run(MetaCommand::UnfenceBroker(RegisteredBroker { id, epoch }));
        }
        let configs = [
            ("unclean.leader.election.enable", unclean.to_string()),
            ("min.insync.replicas", in_sync_min.to_string()),
        ];
        let configs = configs.map(|(key, value)| (key.to_owned(), value));
        run(MetaCommand::CreateTopics(vec![NewTopic {
            name: "t".to_owned(),
            id: TOPIC,
            partitions: -1,
            replication_factor: -1,
            assignment: vec![(1..=BROKERS).map(BrokerId).collect()],
            configs: configs.into(),
        }]));
        let known = meta.image().topics.get(&TOPIC).unwrap().partitions[0].clone();
        let process = |registered: RegisteredBroker| Process {
            runs: true,
            registered,
            disk: first_disk(registered.id.0),
            has_all: true,
            heard: known.leader_epoch,
            known: known.clone(),
            proposed: Vec::new(),
        };
        let processes = registered.into_iter();
        World {
            processes: processes.map(|one| (one.id.0, process(one))).collect(),
            meta,
            in_sync_min,
            last,
            proposals: Vec::new(),
        }
    }

    /// Who may lead.
    fn complete(&self) -> Vec<BrokerId> {
        let eligible = self.meta.eligible(TOPIC, 0);
        [&self.record().in_sync[..], eligible].concat()
    }

    fn record(&self) -> &PartitionRecord {
        &self.meta.image().topics.get(&TOPIC).unwrap().partitions[0]
    }

    fn leads(&self, id: i32) -> bool {
        let process = &self.processes[&id];
        process.runs && process.known.leader == Some(BrokerId(id))
    }

    /// What may happen now. What would change nothing is left out.
    fn actions(&self) -> Vec<Action> {
        let mut actions = Vec::new();
        for id in 1..=BROKERS {
            let process = &self.processes[&id];
            let broker = &self.meta.image().brokers[&BrokerId(id)];
            if process.runs {
                actions.push(Action::Crash(id));
            }
            if process.runs && process.known != *self.record() {
                actions.push(Action::Learn(id));
            }
            if broker.fenced {
                let returns = [true, false].map(|with_data| Action::Return { id, with_data });
                actions.extend(returns);
                if process.runs && !broker.shutting_down {
                    actions.push(Action::Unfence(id));
                }
            } else {
                actions.push(Action::Fence(id));
                if process.runs && !broker.shutting_down {
                    actions.push(Action::ShutDown(id));
                }
            }
            if self.leads(id) && self.proposals.len() < PROPOSALS_MAX {
                let others = (1..=BROKERS).filter(|other| *other != id);
                let others = others.filter(|other| self.may_propose(id, *other));
                actions.extend(others.map(|other| Action::Propose { leader: id, other }));
            }
        }
        actions.extend((0..self.proposals.len()).map(Action::Deliver));
        actions
    }

    fn act(&mut self, action: Action, seen: &mut Seen) {
        let broker = |world: &World, id| world.processes[&id].registered;
        match action {
            Action::Crash(id) => self.process(id).runs = false,
            Action::Fence(id) => self.propose(MetaCommand::FenceBroker(broker(self, id)), seen),
            Action::Unfence(id) => self.propose(MetaCommand::UnfenceBroker(broker(self, id)), seen),
            Action::ShutDown(id) => {
                self.propose(MetaCommand::ShutDownBroker(broker(self, id)), seen);
            }
            Action::Return { id, with_data } => self.come_back(id, with_data, seen),
            Action::Learn(id) => {
                let record = self.record().clone();
                let process = self.process(id);
                process.heard = process.heard.max(record.leader_epoch);
                // What names an earlier state was taken by now, or never will be.
                let current = record.partition_epoch;
                let proposed = &mut process.proposed;
                proposed.retain(|change| change.partition_epoch >= current);
                process.known = record;
            }
            Action::Propose { leader, other } => self.ask(leader, other),
            Action::Deliver(which) => self.deliver(which, seen),
        }
        self.check_members(seen);
        // Whoever has just come back has not been sent anything yet.
        let returned = match action {
            Action::Return { id, .. } => Some(id),
            _ => None,
        };
        for id in 1..=BROKERS {
            if self.leads(id) {
                self.write(id, returned);
            }
        }
        self.check_members(seen);
    }

    fn check_members(&self, seen: &Seen) {
        if seen.unclean == 0 {
            for member in &self.complete() {
                assert!(
                    self.processes[&member.0].has_all,
                    "{member:?} lacks something"
                );
            }
        }
    }

    fn process(&mut self, id: i32) -> &mut Process {
        self.processes.get_mut(&id).unwrap()
    }

    fn apply(&mut self, command: &MetaCommand) -> Response {
        self.last.index += 1;
        self.meta.apply(self.last, command).0
    }

    fn propose(&mut self, command: MetaCommand, seen: &mut Seen) {
        let (before, electable) = (self.record().clone(), self.complete());
        let response = self.apply(&command);
        assert_eq!(response, Response::Done(vec![Ok(())]), "{command:?}");
        self.check(&before, &electable, seen);
    }

    fn come_back(&mut self, id: i32, with_data: bool, seen: &mut Seen) {
        let life = u8::try_from(self.last.index).unwrap();
        let disk = match with_data {
            true => self.processes[&id].disk,
            false => DiskId([life; 16]),
        };
        let (before, electable) = (self.record().clone(), self.complete());
        let command = MetaCommand::RegisterBroker(registration(id, life, disk));
        let Response::Registered { epoch, .. } = self.apply(&command) else {
            panic!("the process before it is fenced")
        };
        self.check(&before, &electable, seen);
        let registered = RegisteredBroker {
            id: BrokerId(id),
            epoch,
        };
        let known = self.record().clone();
        let process = self.process(id);
        *process = Process {
            runs: true,
            registered,
            disk,
            has_all: with_data && process.has_all,
            heard: known.leader_epoch,
            known,
            proposed: Vec::new(),
        };
        self.propose(MetaCommand::UnfenceBroker(registered), seen);
    }

    /// A leader writes. Everybody has its log then who runs and knows of no newer leader.
    fn write(&mut self, leader: i32, returned: Option<i32>) {
        let Process {
            known,
            has_all,
            proposed,
            ..
        } = self.processes[&leader].clone();
        let epoch = known.leader_epoch;
        let late = |process: &Process| returned == Some(process.registered.id.0);
        let others = self.processes.values_mut();
        for process in others.filter(|one| one.runs && one.heard <= epoch && !late(one)) {
            process.heard = epoch;
            process.has_all = has_all;
        }
        let mut members: BTreeSet<BrokerId> = known.in_sync.iter().copied().collect();
        let joining = proposed.iter().flat_map(|change| &change.in_sync);
        members.extend(joining.map(|member| member.id));
        let follows = |process: &Process| process.runs && process.heard == epoch && !late(process);
        let enough = known.in_sync.len() >= self.in_sync_min;
        if enough && members.iter().all(|id| follows(&self.processes[&id.0])) {
            let others = self.processes.values_mut();
            others
                .filter(|process| !follows(process))
                .for_each(|process| process.has_all = false);
        }
    }

    /// Whoever is to join must follow the leader.
    fn may_propose(&self, leader: i32, other: i32) -> bool {
        let known = &self.processes[&leader].known;
        let other_one = &self.processes[&other];
        let follows = other_one.runs && other_one.heard == known.leader_epoch;
        follows || known.in_sync.contains(&BrokerId(other))
    }

    fn ask(&mut self, leader: i32, other: i32) {
        let known = &self.processes[&leader].known;
        let mut members: BTreeSet<i32> = known.in_sync.iter().map(|id| id.0).collect();
        if !members.remove(&other) {
            members.insert(other);
        }
        let members = members.iter().map(|id| self.processes[id].registered);
        let change = InSyncChange {
            topic: TOPIC,
            partition: 0,
            leader_epoch: known.leader_epoch,
            partition_epoch: known.partition_epoch,
            in_sync: members.collect(),
        };
        let process = self.process(leader);
        process.proposed.push(change.clone());
        let proposer = process.registered;
        self.proposals.push((proposer, change));
    }

    fn deliver(&mut self, which: usize, seen: &mut Seen) {
        let (broker, change) = self.proposals[which].clone();
        let (before, electable) = (self.record().clone(), self.complete());
        let asked: Vec<_> = change.in_sync.iter().map(|member| member.id).collect();
        let current = change.partition_epoch == before.partition_epoch;
        let changes = vec![change];
        let response = self.apply(&MetaCommand::AlterPartitions { broker, changes });
        let taken = matches!(response, Response::PartitionsAltered(results) if results[0].is_ok());
        if !current {
            assert_eq!(*self.record(), before, "it was said of an earlier state");
            // Whatever it could still do was tried here.
            self.proposals.remove(which);
        }
        seen.joined += u64::from(taken && self.record().in_sync.len() > before.in_sync.len());
        seen.refused += u64::from(!taken);
        self.check(&before, &[electable, asked].concat(), seen);
    }

    fn check(&self, before: &PartitionRecord, electable: &[BrokerId], seen: &mut Seen) {
        let record = self.record();
        assert!(record.leader_epoch >= before.leader_epoch);
        assert!(record.partition_epoch >= before.partition_epoch);
        let changed = record != before;
        assert_eq!(changed, record.partition_epoch > before.partition_epoch);
        let elected = record.leader != before.leader;
        assert_eq!(elected, record.leader_epoch > before.leader_epoch);
        let image = self.meta.image();
        if let Some(leader) = record.leader {
            assert!(record.in_sync.contains(&leader), "{record:?}");
            assert!(!image.brokers[&leader].fenced, "{record:?}");
            seen.elections += u64::from(elected);
            if !electable.contains(&leader) {
                let lives = |id: &BrokerId| !image.brokers[id].fenced;
                assert!(
                    !electable.iter().any(lives),
                    "one that has everything lives"
                );
                seen.unclean += 1;
            }
        }
    }

    /// What the world is, but for how far its numbers have come.
    fn fingerprint(&self) -> u64 {
        let record = self.record();
        let mut hasher = DefaultHasher::new();
        let state = &mut hasher;
        let of = |known: &PartitionRecord| {
            let behind = record.leader_epoch.0 - known.leader_epoch.0;
            let changes = record.partition_epoch.0 - known.partition_epoch.0;
            (behind, changes, known.leader, known.in_sync.clone())
        };
        of(record).hash(state);
        self.meta.eligible(TOPIC, 0).hash(state);
        for (id, process) in &self.processes {
            let broker = &self.meta.image().brokers[&BrokerId(*id)];
            (broker.fenced, broker.shutting_down, process.runs).hash(state);
            (record.leader_epoch.0 - process.heard.0, process.has_all).hash(state);
            of(&process.known).hash(state);
            for change in &process.proposed {
                let members = change.in_sync.iter().map(|one| one.id);
                members.collect::<Vec<_>>().hash(state);
            }
        }
        for (proposer, change) in &self.proposals {
            let behind = record.leader_epoch.0 - change.leader_epoch.0;
            let changes = record.partition_epoch.0 - change.partition_epoch.0;
            let current = |one: &RegisteredBroker| self.processes[&one.id.0].registered == *one;
            let members = change.in_sync.iter().map(|one| (one.id, current(one)));
            let members: Vec<_> = members.collect();
            (proposer.id, current(proposer), behind, changes, members).hash(state);
        }
        hasher.finish()
    }
}

fn first_disk(id: i32) -> DiskId {
    DiskId([0xf0 + id as u8; 16])
}

fn registration(id: i32, life: u8, disk: DiskId) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: Incarnation([life; 16]),
        host: "localhost".into(),
        port: 9092,
        rack: None,
        version: String::new(),
        cluster_id: String::new(),
        levels: Levels {
            min: Level::FIRST,
            max: Level::TRIAL,
        },
        disk: Some(BrokerDisk {
            id: disk,
            lost_power: false,
        }),
    }
}

/// Broker 2 was away, and its leader knows that it is in sync no more.
fn with_one_behind(level: Level, unclean: bool, in_sync_min: usize, seen: &mut Seen) -> World {
    let mut world = World::new(level, unclean, in_sync_min);
    for action in [
        Action::Fence(2),
        Action::Unfence(2),
        Action::Learn(1),
        Action::Learn(2),
    ] {
        world.act(action, seen);
    }
    world
}

/// Step by step, so that the first history found is one of the shortest.
fn search(start: World, steps: usize, seen: &mut Seen) {
    let mut worlds = vec![(start, Vec::new())];
    let mut known = HashSet::new();
    for _ in 0..steps {
        let mut next_worlds = Vec::new();
        for (world, path) in &worlds {
            for action in world.actions() {
                let mut next = world.clone();
                let path = [&path[..], &[action]].concat();
                let passed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                    next.act(action, seen);
                }));
                if let Err(reason) = passed {
                    eprintln!("after {path:?}");
                    std::panic::resume_unwind(reason);
                }
                seen.steps += 1;
                if known.insert(next.fingerprint()) {
                    next_worlds.push((next, path));
                }
            }
        }
        worlds = next_worlds;
    }
    seen.states += known.len();
}

/// One step more with each seed.
#[test]
fn whoever_is_in_sync_has_everything_and_only_they_lead() {
    for_each_seed(1, |seed| {
        let mut seen = Seen::default();
        for (level, in_sync_min) in [
            (Level::TRIAL, 1),
            (Level::TRIAL, 2),
            (LEGACY, 1),
            (LEGACY, 2),
        ] {
            search(World::new(level, false, in_sync_min), 3, &mut seen);
            let world = with_one_behind(level, false, in_sync_min, &mut seen);
            search(world, 3 + seed as usize, &mut seen);
        }
        let (steps, states) = (seen.steps, seen.states);
        let (elections, joined, refused) = (seen.elections, seen.joined, seen.refused);
        println!(
            "{steps} steps, {states} states; {elections} elections, {joined} joined, {refused} refusals"
        );
        assert!(elections > 0 && joined > 0 && refused > 0);
        assert_eq!(seen.unclean, 0);
    });
}

#[test]
fn another_leads_only_where_that_is_allowed_and_nobody_in_sync_lives() {
    for_each_seed(1, |_| {
        let mut seen = Seen::default();
        search(with_one_behind(LEGACY, true, 1, &mut seen), 2, &mut seen);
        assert!(seen.unclean > 0);
    });
}
