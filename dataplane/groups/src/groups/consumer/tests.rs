//! Random histories of a group: members that come, read, give up late, die and return, answers that are lost, and coordinators that take over.
//! Some speak the classic protocol (`classic_clients.rs`).
//!
//! Held after each step: no partition is read by two members that live. Held in the end, when all is well again: each partition is read.

mod classic_clients;
mod many;
mod rules;

use self::classic_clients::ClassicClient;
use super::*;
use crate::messages::consumer_group::Partitions;
use crate::messages::group::{JoinAnswer, SyncAnswer};
use control_api::groups::StoredConsumer;
use control_api::ids::{LeaderEpoch, PartitionEpoch, TopicId};
use control_api::image::{PartitionRecord, TopicRecord};
use std::collections::{BTreeMap, BTreeSet};

const CONFIG: ConsumerConfig = ConsumerConfig {
    session_ms: 45_000,
    interval_ms: 5_000,
    members_max: 10,
    has_room: true,
    migration: Migration::new(true, true),
};
const CLIENTS: usize = 4;
const REBALANCE_MS: u64 = 20_000;

/// Topics "t0", "t1" and so on, with so many partitions.
fn image(index: u64, partitions: &[usize]) -> MetadataImage {
    let mut image = MetadataImage {
        index,
        feature_level: control_api::level::Level::NEWEST,
        ..MetadataImage::default()
    };
    for (number, count) in (0_u8..).zip(partitions) {
        let (id, name) = (TopicId([number + 1; 16]), format!("t{number}"));
        let partition = PartitionRecord {
            replicas: Vec::new(),
            in_sync: Vec::new(),
            leader: None,
            leader_epoch: LeaderEpoch(0),
            partition_epoch: PartitionEpoch(0),
        };
        let topic = TopicRecord {
            id,
            name: name.clone(),
            partitions: vec![partition; *count],
            configs: BTreeMap::new(),
        };
        image.topic_ids.insert(name, id);
        image.topics.insert(id, topic);
    }
    image
}

#[derive(Clone, Debug, Default)]
struct Client {
    id: Option<Name>,
    instance_id: Option<Name>,
    epoch: i32,
    waits: Option<Ticket>,
    /// What it reads.
    reads: Partitions,
    /// What it was told to read, until it does.
    told: Option<Partitions>,
    /// Whether it has said everything that does not change, and nothing was lost since.
    is_known: bool,
    /// Whether it does what it was told last, and has not said so yet.
    acknowledges: bool,
    classic: Option<ClassicClient>,
}

struct World {
    random: u64,
    now: Instant,
    image: MetadataImage,
    partitions: Vec<usize>,
    group: ConsumerGroup,
    clients: Vec<Client>,
    tickets: u64,
    answers: BTreeMap<Ticket, BeatAnswer>,
    joins: BTreeMap<Ticket, JoinAnswer>,
    syncs: BTreeMap<Ticket, SyncAnswer>,
    under_way: Option<ConsumersUpdate>,
    stored: StoredConsumers,
}

impl World {
    fn new(seed: u64) -> World {
        let partitions = vec![3, 4];
        let clients = (0..CLIENTS).map(|number| Client {
            instance_id: (number == 0).then(|| Name::from("instance")),
            ..Client::default()
        });
        World {
            random: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
            now: Instant(1),
            image: image(1, &partitions),
            partitions,
            group: ConsumerGroup::new(0),
            clients: clients.collect(),
            tickets: 0,
            answers: BTreeMap::new(),
            joins: BTreeMap::new(),
            syncs: BTreeMap::new(),
            under_way: None,
            stored: StoredConsumers::default(),
        }
    }

    fn below(&mut self, end: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random % end as u64) as usize
    }

    fn step(&mut self) {
        let client = self.below(CLIENTS);
        match self.below(50) {
            0 => self.hand_over(),
            1 => {
                let topic = self.below(self.partitions.len());
                self.partitions[topic] += 1;
                self.image = image(self.image.index + 1, &self.partitions);
            }
            // Killed, and another process in its place.
            2 => self.clients[client] = self.fresh(client),
            3 => self.leave(client),
            // An answer is lost.
            4 => self.clients[client].forget(),
            5..12 => {
                let ms = self.below(6_000) as u64;
                self.pass(ms);
            }
            12..22 => {
                let goes_well = self.below(8) > 0;
                self.store(goes_well);
            }
            22..32 => self.clients[client].obey(),
            _ => self.beat(client),
        }
        self.check();
    }

    fn fresh(&mut self, client: usize) -> Client {
        Client {
            instance_id: self.clients[client].instance_id.clone(),
            classic: ClassicClient::by_chance(self.below(4)),
            ..Client::default()
        }
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now.after_ms(ms);
        if self.group.wake_at() <= self.now {
            self.group.pass(self.now);
            self.take_effects();
        }
    }

    fn take_effects(&mut self) {
        for effect in self.group.take_effects() {
            match effect {
                Effect::Answer(ticket, answer) => {
                    let before = self.answers.insert(ticket, answer);
                    assert!(before.is_none(), "a ticket is answered once");
                }
                Effect::Classic(classic::Effect::Join(ticket, answer)) => {
                    let before = self.joins.insert(ticket, answer);
                    assert!(before.is_none(), "a ticket is answered once");
                }
                Effect::Classic(classic::Effect::Sync(ticket, answer)) => {
                    let before = self.syncs.insert(ticket, answer);
                    assert!(before.is_none(), "a ticket is answered once");
                }
                Effect::Classic(other) => panic!("{other:?}"),
                Effect::Store(change) => {
                    assert!(self.under_way.is_none(), "one change at a time");
                    self.under_way = Some(change);
                }
            }
        }
    }

    fn store(&mut self, goes_well: bool) {
        let Some(change) = self.under_way.take() else {
            return;
        };
        // Nobody knows what became of it then.
        if goes_well || self.below(2) == 0 {
            self.apply(&change);
        }
        let result = match goes_well {
            true => Ok(()),
            false => Err(ErrorCode::CoordinatorNotAvailable),
        };
        self.group.stored(self.now, result);
        self.take_effects();
    }

    /// Another broker coordinates the group from now on.
    fn hand_over(&mut self) {
        if let Some(change) = self.under_way.take()
            && self.below(2) == 0
        {
            self.apply(&change);
        }
        self.group = ConsumerGroup::restored(self.now, self.stored.clone(), &CONFIG);
        self.clients.iter_mut().for_each(Client::forget);
    }

    fn apply(&mut self, update: &ConsumersUpdate) {
        let change = update.resolve(&self.stored);
        self.stored
            .apply(&change.expect("omitted topic names are stored"));
    }

    fn beat(&mut self, place: usize) {
        let mut client = self.clients[place].clone();
        client.hear(self);
        if client.waits.is_none() && client.classic.is_some() {
            self.speak_classic(&mut client);
        } else if client.waits.is_none() {
            self.tickets += 1;
            let (ticket, id) = (
                Ticket(self.tickets),
                Name::from(format!("m{}", self.tickets)),
            );
            let id = client.id.get_or_insert(id).clone();
            let joins = client.epoch == 0;
            let says_all = joins || !client.is_known;
            let says_owned = says_all || client.acknowledges;
            let beat = Beat {
                member_id: id,
                instance_id: client.instance_id.clone(),
                epoch: client.epoch,
                rack: None,
                client_id: "client".into(),
                client_host: "/host".into(),
                rebalance_ms: says_all.then_some(REBALANCE_MS),
                topics: says_all.then(|| BTreeSet::from(["t0".to_owned()])),
                regex: says_all.then(|| "t[1-9]".to_owned()),
                is_regex_invalid: false,
                viewer: None,
                assignor: None,
                owned: says_owned.then(|| client.reads.clone()),
            };
            client.is_known = true;
            client.acknowledges = false;
            client.waits = Some(ticket);
            self.group
                .beat(self.now, ticket, beat, &CONFIG, &self.image);
            self.take_effects();
        }
        self.clients[place] = client;
    }

    fn leave(&mut self, place: usize) {
        let fresh = self.fresh(place);
        let client = std::mem::replace(&mut self.clients[place], fresh);
        if client.classic.is_some() {
            return self.leave_classic(client);
        }
        self.tickets += 1;
        if let Some(member_id) = client.id {
            let departure = Departure {
                member_id,
                returns: client.instance_id.is_some(),
                instance_id: client.instance_id,
            };
            self.group.leave(Ticket(self.tickets), &departure);
            self.take_effects();
        }
    }

    fn check(&self) {
        self.group.members.check();
        let mut read = Partitions::new();
        for client in &self.clients {
            // Whoever is taken for dead learns that when it asks.
            let id = client.id.as_ref();
            if id.is_some_and(|id| self.group.members.get(id).is_some()) {
                for one in &client.reads {
                    assert!(read.insert(*one), "{one:?} is read by two");
                }
            }
        }
    }

    /// Everybody does what is asked, and nothing else happens.
    fn settle(&mut self) {
        for _ in 0..60 {
            for client in 0..CLIENTS {
                self.beat(client);
                self.store(true);
                let mut known = self.clients[client].clone();
                known.hear(self);
                known.obey();
                self.clients[client] = known;
                self.check();
            }
            self.pass(1_000);
        }
        assert_eq!(self.group.state(), "Stable", "{:#?}", self.group);
        let read: usize = self.clients.iter().map(|client| client.reads.len()).sum();
        assert_eq!(read, self.partitions.iter().sum::<usize>());
        let shares = self.clients.iter().map(|client| client.reads.len());
        assert!(shares.clone().max() <= shares.min().map(|least| least + 1));
    }
}

impl Client {
    /// Its connection is gone, and with it what it waited for. The next heartbeat says everything, and is told everything.
    fn forget(&mut self) {
        self.waits = None;
        self.is_known = false;
        self.told = None;
        if let Some(classic) = &mut self.classic {
            classic.must_sync = true;
        }
    }

    fn hear(&mut self, world: &World) {
        if let Some(answer) = self.waits.and_then(|ticket| world.joins.get(&ticket)) {
            return self.hear_joined(answer);
        }
        let Some(answer) = self.waits.and_then(|ticket| world.answers.get(&ticket)) else {
            return;
        };
        self.waits = None;
        match answer {
            Ok(beaten) => {
                self.epoch = beaten.epoch;
                self.told = beaten.assignment.clone().or(self.told.take());
            }
            Err(ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) => {
                *self = Client {
                    id: self.id.take(),
                    instance_id: self.instance_id.take(),
                    ..Client::default()
                };
            }
            Err(ErrorCode::UnreleasedInstanceId) => self.epoch = 0,
            Err(_) => self.is_known = false,
        }
    }

    /// Reads what it was told to, and nothing else. Not while a heartbeat is on its way that says something else: real clients do, as with
    /// Kafka, for as long as the answer takes.
    fn obey(&mut self) {
        if self.waits.is_none()
            && let Some(told) = self.told.take()
        {
            if let Some(classic) = &mut self.classic {
                // It says so when it has given something up.
                classic.must_join |= !self.reads.is_subset(&told);
            }
            self.reads = told;
            self.acknowledges = true;
        }
    }
}

#[test]
fn no_partition_is_read_by_two_members_and_in_the_end_each_is_read() {
    for seed in 0..250 {
        let mut world = World::new(seed);
        for _ in 0..300 {
            // In half of the histories each member is a part of its own, so that coordinators change between parts.
            if seed % 2 == 1 {
                world.group.storing.part_bytes_max = 1;
            }
            world.step();
        }
        world.settle();
    }
}

/// The group's state as stored is what a member is told, at the latest.
#[test]
fn nobody_is_told_what_is_not_stored() {
    let mut world = World::new(1);
    world.beat(1);
    assert!(world.answers.is_empty());
    world.store(true);
    assert_eq!(world.answers.len(), 1);
    let stored: Vec<&StoredConsumer> = world.stored.members.iter().collect();
    assert_eq!((stored.len(), stored[0].assigned.len()), (1, 7));
    // What changes nothing waits for nothing.
    world.beat(1);
    assert_eq!(world.answers.len(), 2);
}
