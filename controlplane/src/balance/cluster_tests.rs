//! Rounds of the balancer on the real state machine, with brokers that exist only as reports.

use super::{Monitor, Round};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::balancing::{
    AutomaticMove, BalancerStatus, DiskUse, MoveReason, Obstacle, ShardReport,
};
use control_api::ids::{BrokerId, Incarnation, Position, RegisteredBroker, TopicId};
use control_api::image::PartitionRecord;
use control_api::level::{Level, Levels};
use control_api::message::{
    BrokerRegistration, ConfigChange, ConfigOperation, ConfigResource, NewTopic, Response,
};
use control_api::partitions::{InSyncChange, Reassignment};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const STATE: &str = "balancer.broker.state";

#[derive(Clone, Copy)]
struct Host {
    shards: u32,
    capacity: u64,
    /// Bytes of other programs.
    foreign: u64,
    reports: bool,
}

const HOST: Host = Host {
    shards: 1,
    capacity: 1 << 40,
    foreign: 0,
    reports: true,
};

struct Cluster {
    state: MetaState,
    monitor: Monitor,
    hosts: BTreeMap<BrokerId, Host>,
    sizes: BTreeMap<TopicId, u64>,
    index: u64,
    term: u64,
    now: Duration,
    status: BalancerStatus,
}

impl Cluster {
    fn at(feature_level: Level, racks: &[&str]) -> Self {
        let mut cluster = Cluster {
            state: MetaState::default(),
            monitor: Monitor::default(),
            hosts: BTreeMap::new(),
            sizes: BTreeMap::new(),
            index: 0,
            term: 1,
            now: Duration::ZERO,
            status: BalancerStatus::default(),
        };
        cluster.apply(MetaCommand::Bootstrap {
            cluster_id: "cluster".into(),
            feature_level,
        });
        racks.iter().for_each(|rack| cluster.add(rack, HOST));
        cluster
    }

    fn new(racks: &[&str]) -> Self {
        Cluster::at(Level::BALANCING, racks)
    }

    fn apply(&mut self, command: MetaCommand) -> Response {
        self.index += 1;
        let (term, index) = (self.term, self.index);
        self.state.apply(Position { term, index }, &command).0
    }

    fn add(&mut self, rack: &str, host: Host) {
        let id = BrokerId(self.hosts.len() as i32 + 1);
        self.hosts.insert(id, host);
        self.apply(MetaCommand::RegisterBroker(BrokerRegistration {
            id,
            incarnation: Incarnation([1; 16]),
            host: "localhost".into(),
            port: 9092,
            rack: (!rack.is_empty()).then(|| rack.to_owned()),
            version: String::new(),
            cluster_id: String::new(),
            levels: Levels::supported(),
            disk: None,
        }));
        self.apply(MetaCommand::UnfenceBroker(self.broker(id.0)));
    }

    fn broker(&self, id: i32) -> RegisteredBroker {
        let id = BrokerId(id);
        let epoch = self.state.image().brokers[&id].epoch;
        RegisteredBroker { id, epoch }
    }

    fn kill(&mut self, id: i32) {
        self.apply(MetaCommand::FenceBroker(self.broker(id)));
    }

    fn create(&mut self, partitions: i32, factor: i16, bytes: u64) -> TopicId {
        let id = TopicId((self.sizes.len() as u128 + 1).to_be_bytes());
        self.sizes.insert(id, bytes);
        self.apply(MetaCommand::CreateTopics(vec![NewTopic {
            name: format!("t{}", self.sizes.len()),
            id,
            partitions,
            replication_factor: factor,
            assignment: Vec::new(),
            configs: BTreeMap::new(),
        }]));
        assert!(self.state.image().topics.contains_key(&id));
        id
    }

    fn configure(&mut self, broker: Option<i32>, operation: ConfigOperation, replace_all: bool) {
        self.apply(MetaCommand::AlterConfigs {
            changes: vec![ConfigChange {
                resource: ConfigResource::Broker(broker.map(BrokerId)),
                operations: vec![operation],
                replace_all,
            }],
            list_defaults: BTreeMap::new(),
        });
    }

    fn set(&mut self, broker: Option<i32>, name: &str, value: &str) {
        self.configure(
            broker,
            ConfigOperation::Set(name.into(), value.into()),
            false,
        );
    }

    fn partitions(&self) -> impl Iterator<Item = ((TopicId, u32), &PartitionRecord)> {
        self.state.image().topics.values().flat_map(|topic| {
            let numbered = (0..).zip(&topic.partitions);
            numbered.map(|(number, record)| ((topic.id, number), record))
        })
    }

    /// A replica outside the ISR is empty.
    fn report(&mut self) {
        let mut logs: BTreeMap<BrokerId, Vec<_>> = BTreeMap::new();
        for ((topic, number), record) in self.partitions() {
            for id in &record.in_sync {
                let log = (topic, number, self.sizes[&topic]);
                logs.entry(*id).or_default().push(log);
            }
        }
        for broker in self.state.image().live_brokers() {
            let (host, mut sizes) = (
                self.hosts[&broker.id],
                logs.remove(&broker.id).unwrap_or_default(),
            );
            let used = host.foreign + sizes.iter().map(|it| it.2).sum::<u64>();
            for shard in (0..host.shards).filter(|_| host.reports) {
                let report = ShardReport {
                    broker: self.broker(broker.id.0),
                    shard,
                    shards: host.shards,
                    busy_percent: 0,
                    disk: Some(DiskUse {
                        capacity: host.capacity,
                        used,
                    }),
                    logs: sizes.len() as u32,
                    sizes: std::mem::take(&mut sizes),
                };
                let monitor = self.monitor.lead(self.term, self.now);
                monitor
                    .record(report, self.state.image(), self.now)
                    .unwrap();
            }
        }
    }

    fn plan(&mut self) -> Vec<AutomaticMove> {
        let monitor = self.monitor.lead(self.term, self.now);
        let holders = Round::holders(self.state.image());
        let seen = monitor.observe(self.state.image(), &holders, self.now);
        let round = Round::plan(&self.state, &holders, &seen);
        monitor.finish_round((self.index, self.now), round.progress, round.status.clone());
        self.status = round.status;
        round.moves
    }

    /// Plans with the reports that there are, and starts the moves.
    fn start_moves(&mut self) -> Vec<AutomaticMove> {
        let moves = self.plan();
        let response = self.apply(MetaCommand::MoveReplicas(moves.clone()));
        assert_eq!(
            response,
            Response::Done(vec![Ok(()); moves.len()]),
            "{moves:?}"
        );
        moves
    }

    fn round_after(&mut self, time: Duration) -> Vec<AutomaticMove> {
        self.now += time;
        self.report();
        self.start_moves()
    }

    /// The new replicas of some moves join the ISR.
    fn catch_up(&mut self, mut is_done: impl FnMut() -> bool) {
        for moving in self.state.reassignments().into_iter().filter(|_| is_done()) {
            let image = self.state.image();
            let record = &image.topics[&moving.topic].partitions[moving.partition as usize];
            let live = image
                .live_brokers()
                .filter(|it| record.replicas.contains(&it.id));
            let changes = vec![InSyncChange {
                topic: moving.topic,
                partition: moving.partition,
                leader_epoch: record.leader_epoch,
                partition_epoch: record.partition_epoch,
                in_sync: live.map(|it| self.broker(it.id.0)).collect(),
            }];
            let broker = self.broker(record.leader.unwrap().0);
            self.apply(MetaCommand::AlterPartitions { broker, changes });
        }
    }

    /// Runs until nothing moves for a while, and returns all moves.
    fn settle(&mut self) -> Vec<AutomaticMove> {
        let (mut all, mut idle) = (Vec::new(), 0);
        for _ in 0..1_000 {
            self.catch_up(|| true);
            let moves = self.round_after(MINUTE);
            idle = if moves.is_empty() { idle + 1 } else { 0 };
            if idle == 3 {
                return all;
            }
            all.extend(moves);
        }
        panic!("the moves do not stop: {:?}", &all[all.len() - 10..]);
    }

    fn count(&self, has: impl Fn(&PartitionRecord, BrokerId) -> bool) -> Vec<usize> {
        let on = |id: &BrokerId| self.partitions().filter(|(_, it)| has(it, *id)).count();
        self.hosts.keys().map(on).collect()
    }

    fn replicas(&self) -> Vec<usize> {
        self.count(|record, id| record.replicas.contains(&id))
    }

    fn leaders(&self) -> Vec<usize> {
        self.count(|record, id| record.leader == Some(id))
    }

    /// With everything that is on its way to it.
    fn peak_bytes(&self, id: BrokerId) -> u64 {
        let assigned = self
            .partitions()
            .filter(|(_, it)| it.replicas.contains(&id));
        self.hosts[&id].foreign + assigned.map(|(key, _)| self.sizes[&key.0]).sum::<u64>()
    }

    fn has_note(&self, text: &str) -> bool {
        self.status.notes.iter().any(|it| it.contains(text))
    }
}

fn assert_even(counts: &[usize]) {
    let mean = counts.iter().sum::<usize>() as f64 / counts.len() as f64;
    let is_even = |count: &usize| (*count as f64 - mean).abs() <= (mean / 10.0).max(1.0);
    assert!(counts.iter().all(is_even), "{counts:?}");
}

fn with_topic(brokers: usize, partitions: i32) -> (Cluster, TopicId) {
    let mut cluster = Cluster::new(&vec![""; brokers]);
    let topic = cluster.create(partitions, 3, 1_000);
    (cluster, topic)
}

#[test]
fn added_brokers_get_their_share_of_each_topic_and_little_else_is_copied() {
    let (mut cluster, first) = with_topic(3, 100);
    cluster.create(100, 3, 1_000);
    assert_eq!(cluster.settle(), []);
    cluster.add("", HOST);
    cluster.add("", HOST);
    assert_eq!(cluster.round_after(MINUTE), []);
    assert!(cluster.has_note("starts in 60 s"), "{:?}", cluster.status);
    cluster.round_after(MINUTE);
    assert_eq!(cluster.replicas()[3..], [4, 4]);
    assert_eq!(cluster.round_after(MINUTE), []);
    let later = cluster.settle();
    assert!(
        later
            .iter()
            .filter(|it| it.reason == MoveReason::Replicas)
            .count()
            <= 240
    );
    assert_even(&cluster.replicas());
    assert_even(&cluster.leaders());
    let partitions = &cluster.state.image().topics[&first].partitions;
    let on = |id| {
        partitions
            .iter()
            .filter(|it| it.replicas.contains(&BrokerId(id)))
            .count()
    };
    assert_even(&[1, 2, 3, 4, 5].map(on));
}

#[test]
fn a_broker_gets_replicas_in_proportion_to_its_shards() {
    let mut cluster = Cluster::new(&[""; 2]);
    cluster.create(200, 1, 1_000);
    cluster.add("", Host { shards: 2, ..HOST });
    cluster.settle();
    let counts = cluster.replicas();
    assert_even(&[counts[0], counts[1], counts[2] / 2]);
}

#[test]
fn a_dead_broker_is_replaced_after_the_delay_which_a_new_leader_restarts() {
    let (mut cluster, _) = with_topic(4, 40);
    cluster.kill(4);
    assert_eq!(cluster.round_after(MINUTE), []);
    assert_eq!(cluster.round_after(14 * MINUTE), []);
    cluster.term += 1;
    assert_eq!(cluster.round_after(MINUTE), []);
    assert_eq!(cluster.round_after(14 * MINUTE), []);
    assert_eq!(
        cluster.round_after(MINUTE)[0].reason,
        MoveReason::DeadBroker
    );
    cluster.settle();
    assert_eq!(cluster.replicas(), [40, 40, 40, 0]);
    assert_even(&cluster.leaders()[..3]);
}

#[test]
fn maintenance_and_large_outages_suspend_the_replacement() {
    let stays = |racks: &[&str], prepare: fn(&mut Cluster), note: &str| {
        let mut cluster = Cluster::new(racks);
        cluster.create(30, 3, 1_000);
        prepare(&mut cluster);
        cluster.kill(1);
        cluster.round_after(MINUTE);
        assert_eq!(cluster.round_after(60 * MINUTE), [], "{note}");
        assert!(cluster.has_note(note), "{:?}", cluster.status.notes);
    };
    stays(
        &[""; 5],
        |it| it.set(Some(1), STATE, "maintenance"),
        "while brokers 1 are down",
    );
    stays(&[""; 5], |it| it.kill(2), "2 of 5 brokers are down");
    stays(
        &["a", "a", "b", "b", "c", "c", "d"],
        |it| it.kill(2),
        "rack a",
    );
}

#[test]
fn an_upgraded_cluster_only_plans_but_empties_decommissioned_and_removed_brokers() {
    let mut cluster = Cluster::at(Level(9), &[""; 5]);
    cluster.create(20, 3, 1_000);
    cluster.apply(MetaCommand::RaiseFeatureLevel(Level::BALANCING));
    let other_tool = ConfigOperation::Set("num.partitions".into(), "2".into());
    cluster.configure(None, other_tool, true);
    cluster.add("", HOST);
    assert_eq!(cluster.settle(), []);
    assert_eq!(cluster.status.proposed.len(), 4);
    cluster.set(Some(1), STATE, "decommission");
    cluster.kill(2);
    cluster.apply(MetaCommand::UnregisterBroker(cluster.broker(2)));
    assert!(cluster.settle().iter().all(|it| it.reason.is_required()));
    assert_eq!(cluster.replicas()[..2], [0, 0]);
}

#[test]
fn removing_the_cordon_cancels_a_decommission() {
    let (mut cluster, _) = with_topic(4, 40);
    cluster.set(Some(1), STATE, "decommission");
    assert!(control_api::cordon::is_cordoned(
        cluster.state.image(),
        BrokerId(1)
    ));
    cluster.configure(
        Some(1),
        ConfigOperation::Delete("cordoned.log.dirs".into()),
        false,
    );
    assert_eq!(cluster.settle(), []);
}

#[test]
fn a_replica_that_cannot_leave_is_listed_with_the_reason() {
    let mut cluster = Cluster::new(&[""; 3]);
    let (everywhere, alone) = (cluster.create(1, 3, 1), cluster.create(3, 1, 1));
    cluster.kill(1);
    cluster.set(Some(1), STATE, "decommission");
    assert_eq!(
        cluster.settle().iter().find(|it| it.reason.is_required()),
        None
    );
    let blocked =
        |it: &Cluster| Vec::from_iter(it.status.blocked.iter().map(|it| (it.topic, it.obstacle)));
    assert_eq!(
        blocked(&cluster),
        [
            (everywhere, Obstacle::NoBroker),
            (alone, Obstacle::NoLeader)
        ]
    );
    for host in [
        Host {
            reports: false,
            ..HOST
        },
        Host {
            foreign: HOST.capacity,
            ..HOST
        },
    ] {
        cluster.add("", host);
        cluster.settle();
        assert_eq!(blocked(&cluster)[0], (everywhere, Obstacle::NoRoom));
    }
}

#[test]
fn a_move_to_a_broker_that_dies_is_redirected_and_frees_that_broker() {
    let (mut cluster, _) = with_topic(3, 1);
    cluster.add("", HOST);
    cluster.add("", HOST);
    cluster.set(Some(1), STATE, "decommission");
    assert!(
        cluster.round_after(MINUTE)[0]
            .replicas
            .contains(&BrokerId(4))
    );
    cluster.kill(4);
    cluster.round_after(MINUTE);
    cluster.round_after(15 * MINUTE);
    assert_eq!(cluster.replicas(), [1, 1, 1, 0, 1]);
    cluster.settle();
    assert_eq!(cluster.replicas(), [0, 1, 1, 0, 1]);
}

#[test]
fn an_operator_takes_over_a_move_and_the_topic_then_stays_where_it_is() {
    let (mut cluster, topic) = with_topic(3, 40);
    cluster.add("", HOST);
    cluster.round_after(MINUTE);
    let started = cluster.round_after(MINUTE);
    cluster.catch_up(|| true);
    cluster.report();
    let late = cluster.plan();
    let partition = started[0].partition;
    let replicas = Some([1, 2, 3].map(BrokerId).to_vec());
    cluster.apply(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition,
        replicas,
    }]));
    let Response::Done(results) = cluster.apply(MetaCommand::MoveReplicas(late)) else {
        panic!("each move has a result");
    };
    assert!(!results.is_empty() && results.iter().all(Result::is_err));
    assert_eq!(cluster.settle(), []);
    let is_manual = false;
    cluster.apply(MetaCommand::SetManualTopic { topic, is_manual });
    cluster.settle();
    assert_even(&cluster.replicas());
}

#[test]
fn a_move_that_was_planned_for_an_earlier_partition_epoch_is_refused() {
    let (mut cluster, _) = with_topic(4, 4);
    cluster.set(Some(1), STATE, "decommission");
    cluster.report();
    let stale = cluster.plan();
    cluster.kill(1);
    let before = cluster.state.clone();
    cluster.apply(MetaCommand::MoveReplicas(stale.clone()));
    assert!(!stale.is_empty() && cluster.state == before);
}

#[test]
fn a_full_disk_is_relieved_once_although_its_report_is_old() {
    let host = Host {
        capacity: 100_000,
        ..HOST
    };
    let mut cluster = Cluster::new(&[]);
    cluster.add(
        "",
        Host {
            foreign: 45_000,
            ..host
        },
    );
    cluster.add("", host);
    cluster.create(80, 1, 1_000);
    cluster.set(None, "balancer.delay.ms", "0");
    let mut moves = cluster.round_after(MINUTE);
    for _ in 0..10 {
        cluster.catch_up(|| true);
        moves.extend(cluster.start_moves());
    }
    assert!(
        moves.iter().all(|it| it.reason == MoveReason::Disk),
        "{moves:?}"
    );
    assert_eq!(cluster.replicas(), [35, 45]);
    assert_eq!(cluster.settle(), []);
}

#[test]
fn a_finished_move_counts_on_its_destination_before_the_next_report() {
    let mut cluster = Cluster::new(&[""]);
    cluster.create(20, 1, 1_000);
    let capacity = 10_000;
    cluster.add("", Host { capacity, ..HOST });
    cluster.set(None, "balancer.delay.ms", "0");
    cluster.report();
    for _ in 0..10 {
        cluster.start_moves();
        cluster.catch_up(|| true);
    }
    assert_eq!(cluster.replicas(), [13, 7]);
}

#[test]
fn rounds_on_random_clusters_hold_the_invariants() {
    (0..120).for_each(check_random_cluster);
}

fn check_random_cluster(seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let (racks, is_tight) = (
        &["a", "b", "c"][..random.random_range(1..=3)],
        seed % 2 == 1,
    );
    let mut cluster = Cluster::new(&[]);
    let add = |cluster: &mut Cluster, random: &mut StdRng| {
        let host = Host {
            shards: random.random_range(1..=2),
            capacity: random.random_range(50_000..150_000),
            foreign: random.random_range(0..40_000),
            reports: true,
        };
        cluster.add(
            racks.choose(random).unwrap(),
            if is_tight { host } else { HOST },
        );
    };
    (0..random.random_range(4..8)).for_each(|_| add(&mut cluster, random));
    for _ in 0..random.random_range(1..6) {
        let (partitions, factor) = (random.random_range(1..30), random.random_range(2..=3));
        cluster.create(partitions, factor, random.random_range(0..2_000));
    }
    let manual = *cluster.sizes.keys().next().unwrap();
    let is_manual = seed.is_multiple_of(5);
    cluster.apply(MetaCommand::SetManualTopic {
        topic: manual,
        is_manual,
    });
    for step in 0..60 {
        match (step, random.random_range(0..20)) {
            (10, ..8) => cluster.kill(1),
            (20, ..8) => cluster.set(Some(2), STATE, "decommission"),
            (_, 0) => add(&mut cluster, random),
            (_, 1) => cluster.term += 1,
            _ => {}
        }
        cluster.catch_up(|| random.random_bool(0.5));
        cluster.now += Duration::from_secs(*[1, 1, 5, 300].choose(random).unwrap());
        if random.random_bool(0.6) {
            cluster.report();
        }
        let before = cluster.state.clone();
        for it in cluster.start_moves() {
            assert!(
                it.reason.is_required() || !is_manual || it.topic != manual,
                "{seed}"
            );
            check_move(&cluster, &before, &it, seed);
        }
    }
    cluster.round_after(MINUTE);
    cluster.now += 15 * MINUTE;
    cluster.settle();
    assert_eq!(cluster.state.elections().unclean, 0, "{seed}");
    if !is_tight && !is_manual && racks.len() == 1 && cluster.status.blocked.is_empty() {
        for counts in [cluster.replicas(), cluster.leaders()] {
            let image = cluster.state.image();
            let is_used =
                |id| !image.brokers[id].fenced && !control_api::cordon::is_cordoned(image, *id);
            let (used, left): (Vec<_>, Vec<_>) = cluster
                .hosts
                .keys()
                .zip(counts)
                .partition(|it| is_used(it.0));
            assert!(left.iter().all(|it| it.1 == 0), "{seed}");
            assert_even(&Vec::from_iter(used.iter().map(|it| it.1)));
        }
    }
}

fn check_move(cluster: &Cluster, before: &MetaState, it: &AutomaticMove, seed: u64) {
    let image = before.image();
    let mut from = image.topics[&it.topic].partitions[it.partition as usize]
        .replicas
        .clone();
    let holders = from.clone();
    let state = image
        .replica_state(it.topic, it.partition)
        .cloned()
        .unwrap_or_default();
    from.retain(|id| !state.removing.contains(id));
    let distinct = BTreeSet::from_iter(&it.replicas).len();
    assert_eq!(
        [distinct, it.replicas.len()],
        [from.len(); 2],
        "{seed}: {it:?}"
    );
    let racks =
        |ids: &[BrokerId]| BTreeSet::from_iter(ids.iter().map(|id| &image.brokers[id].rack)).len();
    let is_optional = !it.reason.is_required() && state.adding.is_empty();
    assert!(
        !is_optional || racks(&it.replicas) >= racks(&from),
        "{seed}: {it:?}"
    );
    let limit = if is_optional { 80 } else { 95 };
    for id in it.replicas.iter().filter(|id| !holders.contains(id)) {
        let (peak, capacity) = (cluster.peak_bytes(*id), cluster.hosts[id].capacity);
        assert!(
            peak * 100 <= capacity * limit,
            "{seed}: {peak} of {capacity} bytes after {it:?}"
        );
        let moves = cluster.state.reassignments();
        assert!(
            moves.iter().filter(|it| it.adding.contains(id)).count() <= 4,
            "{seed}"
        );
    }
}

/// Prints the time of each round. In an optimized build, that is the figure in docs/balancing.md.
#[test]
#[allow(
    clippy::disallowed_methods,
    reason = "it prints real time, and asserts none"
)]
fn rounds_for_100_brokers_and_100_000_partitions_make_progress() {
    let racks = ["a", "b", "c"].into_iter().cycle();
    let mut cluster = Cluster::new(&racks.clone().take(90).collect::<Vec<_>>());
    for (topics, partitions) in [(5, 10_000), (2_000, 25)] {
        (0..topics).for_each(|_| _ = cluster.create(partitions, 3, 1_000));
    }
    let timed = |cluster: &mut Cluster, time: Duration, name: &str| {
        cluster.now += time;
        cluster.report();
        let begun = std::time::Instant::now();
        let moves = cluster.plan();
        println!("{name}: {} moves in {:?}", moves.len(), begun.elapsed());
        moves
    };
    assert_eq!(timed(&mut cluster, MINUTE, "new"), []);
    timed(&mut cluster, MINUTE, "settled");
    for id in 1..=10 {
        let host = Host { shards: 2, ..HOST };
        cluster.hosts.insert(BrokerId(id), host);
    }
    assert!(!timed(&mut cluster, MINUTE, "ten enlarged").is_empty());
    racks.take(10).for_each(|rack| cluster.add(rack, HOST));
    cluster.plan();
    assert!(timed(&mut cluster, MINUTE, "ten added").len() >= 14);
    cluster.kill(1);
    cluster.plan();
    let moves = timed(&mut cluster, 15 * MINUTE, "one dead");
    assert!(!moves.is_empty() && moves.iter().all(|it| it.reason == MoveReason::DeadBroker));
}
