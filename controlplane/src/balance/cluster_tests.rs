//! Rounds of the balancer on the real state machine, with brokers that exist only as reports.

mod generated;
mod healing;
mod leader_racks;
mod loads;
mod scenarios;

use super::{Monitor, Round};
use crate::command::MetaCommand;
use crate::meta::MetaState;
use control_api::balancing::{
    AutomaticMove, BalancerStatus, DiskUse, MoveReason, Obstacle, ShardReport,
};
use control_api::ids::{BrokerId, Incarnation, Position, RegisteredBroker, TopicId};
use control_api::image::{MetadataEvent, PartitionRecord};
use control_api::level::{Level, Levels};
use control_api::message::{
    BrokerRegistration, ConfigChange, ConfigOperation, ConfigResource, NewTopic, Response,
};
use control_api::partitions::{InSyncChange, Reassignment};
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

    /// Brokers halt if one event both adds and removes replicas.
    fn apply(&mut self, command: MetaCommand) -> Response {
        self.index += 1;
        let (term, index) = (self.term, self.index);
        let mut replicas = BTreeMap::new();
        if matches!(command, MetaCommand::MoveReplicas(_)) {
            replicas.extend(
                self.partitions()
                    .map(|(key, it)| (key, it.replicas.clone())),
            );
        }
        let (response, events) = self.state.apply(Position { term, index }, &command);
        for event in events {
            if let MetadataEvent::PartitionChanged {
                topic,
                partition,
                record,
            } = event
                && let Some(before) = replicas.insert((topic, partition), record.replicas.clone())
            {
                let [old, new] = [&before, &record.replicas].map(BTreeSet::from_iter);
                assert!(old.is_subset(&new) || new.is_subset(&old), "{command:?}");
            }
        }
        response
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
        if self.state.feature_level() >= Level::PARTIAL_FAILURES {
            let command = MetaCommand::AvoidBrokers(round.avoided);
            self.state.apply(self.state.image().position(), &command);
        }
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
            let failed = self.state.failed_disks();
            let live = image
                .live_brokers()
                .filter(|it| record.replicas.contains(&it.id) && !failed.contains(&it.id));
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

    fn blocked(&self) -> Vec<(i32, Obstacle)> {
        let blocked = self.status.blocked.iter();
        blocked.map(|it| (it.broker.0, it.obstacle)).collect()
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
