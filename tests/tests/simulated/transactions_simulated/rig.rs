//! Three brokers and the clients of random histories, driven step by step. The same checks see everything that the clients are told.

use std::collections::BTreeSet;
use std::rc::Rc;

use control_api::ids::{BrokerId, TopicId};
use control_api::message::NewTopic;
use control_api::transactions::record::TransactionRecord;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use dataplane::partition::Partition;
use dataplane::task::select::until;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::checks::stable;
use millrace_tests::cluster::kinds::Kinds;
use millrace_tests::cluster::transactional::calls::{
    Call, CoordinatorType, Protocol, is_retriable,
};
use millrace_tests::cluster::transactional::producer::Instance;
use millrace_tests::cluster::transactional::{consumer, workload};
use millrace_tests::cluster::workload::{Habits, Work};
use millrace_tests::cluster::{Cluster, stored};
use millrace_tests::sim::{CrashKind, SimIo, SimOptions};
use millrace_tests::sweep::for_each_seed;
use wire::ErrorCode;

pub(crate) const ID: &str = "id";
/// No test lets a transaction with this timeout expire.
pub(crate) const LONG_TIMEOUT_MS: i32 = 600_000;
pub(crate) const SHORT_TIMEOUT_MS: i32 = 3_000;
/// Simulated time after which a step counts as stuck.
const PATIENCE_MS: u64 = 60_000;

pub(crate) struct Rig {
    pub(crate) cluster: Cluster,
    pub(crate) work: Rc<Work>,
    /// On brokers 1, 2 and 3, led by broker 1 at first.
    pub(crate) place: Place,
}

/// Runs a test for a few seeds, and then the final checks of a history.
pub(crate) fn with_rig(configs: &[(&str, &str)], test: impl Fn(&mut Rig)) {
    for_each_seed(2, |seed| {
        let mut rig = Rig::new(seed, configs);
        test(&mut rig);
        rig.wait_for_replicas();
        stable::check(&rig.cluster, &rig.work);
    });
}

pub(crate) fn in_both_protocols(configs: &[(&str, &str)], test: impl Fn(&mut Rig, Protocol)) {
    for protocol in [Protocol::V1, Protocol::V2] {
        with_rig(configs, |rig| test(rig, protocol));
    }
}

impl Rig {
    fn new(seed: u64, configs: &[(&str, &str)]) -> Rig {
        let cluster = Cluster::new(SimOptions::seeded(seed), 3, 1 + seed as usize % 2);
        workload::allow_follower_reads(&cluster);
        cluster.pass(1_000);
        let habits = Habits {
            factor: 3,
            in_sync_min: 2,
            topics_max: 0,
            partitions_max: 0,
            topics_pause_ms_max: 0,
            records_pause_ms_max: 0,
            has_large_batches: false,
            keeps_topics: true,
            kinds: Kinds::NONE,
        };
        let work = Work::new(habits, &cluster);
        cluster.run(workload::create_input(&work, &cluster.customer()));
        let configs = [&[("min.insync.replicas", "2")], configs].concat();
        let place = create_topic(&cluster, &work, 1, &[1, 2, 3], &configs);
        Rig {
            cluster,
            work,
            place,
        }
    }

    /// A partition whose only replica is on this broker.
    pub(crate) fn create_unreplicated(&self, broker: i32) -> Place {
        create_topic(&self.cluster, &self.work, 2, &[broker], &[])
    }

    pub(crate) fn run<F: Future>(&self, step: F) -> F::Output {
        let io = &self.cluster.clients;
        let limited = until(io, io.now().after_ms(PATIENCE_MS), step);
        self.cluster.run(limited).expect("a client is stuck")
    }

    pub(crate) fn instance(&self, protocol: Protocol, timeout_ms: i32) -> Instance {
        let customer = self.cluster.customer();
        let mut instance = Instance::new(&self.work, customer, ID, protocol, timeout_ms);
        self.run(instance.init()).unwrap();
        instance
    }

    /// Begins a transaction with two batches, and returns its number.
    pub(crate) fn open(&self, instance: &mut Instance) -> usize {
        self.run(instance.begin()).unwrap();
        self.write(instance);
        instance.transaction
    }

    pub(crate) fn write(&self, instance: &mut Instance) {
        let places = std::slice::from_ref(&self.place);
        self.run(instance.produce(places, 2)).unwrap();
    }

    /// A whole transaction. Returns its number.
    pub(crate) fn commit_one(&self, instance: &mut Instance) -> usize {
        let transaction = self.open(instance);
        self.run(instance.commit()).unwrap();
        transaction
    }

    /// Sends a request on new connections until its reply is definite.
    pub(crate) fn deliver(&self, broker: BrokerId, call: &Call) -> ErrorCode {
        let customer = self.cluster.customer();
        self.run(async {
            loop {
                match workload::deliver(&customer, broker, call).await {
                    Some(error) if !is_retriable(error) => return error,
                    _ => customer.pause(50).await,
                }
            }
        })
    }

    pub(crate) fn coordinator(&self) -> BrokerId {
        let mut customer = self.cluster.customer();
        self.run(async {
            loop {
                let found = customer.find_coordinator(CoordinatorType::Transaction, ID);
                match found.await {
                    Some(broker) => return broker,
                    None => customer.pause(50).await,
                }
            }
        })
    }

    pub(crate) fn leader(&self) -> BrokerId {
        self.cluster.partition(&self.place).unwrap().leader.unwrap()
    }

    pub(crate) fn replica(&self, broker: BrokerId) -> Rc<Partition<SimIo>> {
        stored::replica(&self.cluster, broker, &self.place).unwrap()
    }

    /// What the controllers store for the transactional id.
    pub(crate) fn record(&self) -> TransactionRecord {
        let control = self.cluster.control.borrow();
        let mut records = control.offsets.transactions();
        records.find(|record| record.id == ID).unwrap().clone()
    }

    /// As the leader reports it to clients.
    pub(crate) fn last_stable_offset(&self) -> i64 {
        let mut customer = self.cluster.customer();
        self.run(async {
            loop {
                match consumer::last_stable_offset(&self.work, &mut customer, &self.place).await {
                    Some(offset) => return offset,
                    None => customer.pause(50).await,
                }
            }
        })
    }

    /// Waits until no transaction is open. Every replica must then serve the records of exactly these transactions.
    pub(crate) fn assert_committed(&self, transactions: &[usize]) {
        self.wait_for_replicas();
        stable::wait_until_stable(&self.cluster);
        for broker in self.cluster.brokers() {
            let read = stable::read_replica(&self.cluster, &self.work, broker, &self.place);
            let found: BTreeSet<usize> = read.values().map(|id| id.transaction).collect();
            assert_eq!(Vec::from_iter(found), transactions, "on broker {broker}");
        }
    }

    pub(crate) fn kill(&mut self, broker: BrokerId) {
        self.cluster.crash(broker, CrashKind::PowerLost);
        self.wait_until("the broker is fenced", |rig| {
            rig.cluster.control.borrow().image().brokers[&broker].fenced
        });
    }

    pub(crate) fn start(&mut self, broker: BrokerId) {
        self.cluster.boot(broker);
        self.wait_until("the broker serves", |rig| rig.cluster.is_in_service(broker));
    }

    /// All brokers lose power, `meanwhile` runs, and they start again.
    pub(crate) fn restart_all(&mut self, meanwhile: impl FnOnce(&Rig)) {
        let brokers = Vec::from_iter(self.cluster.brokers());
        for broker in &brokers {
            self.cluster.crash(*broker, CrashKind::PowerLost);
        }
        self.cluster.pass(2_000);
        meanwhile(self);
        brokers.iter().for_each(|id| self.cluster.boot(*id));
        self.wait_for_replicas();
    }

    pub(crate) fn wait_for_replicas(&self) {
        self.wait_until("all replicas are in sync", |rig| {
            let cluster = &rig.cluster;
            let mut records = cluster
                .places()
                .into_iter()
                .filter_map(|it| cluster.partition(&it));
            cluster.brokers().all(|id| cluster.is_in_service(id))
                && records.all(|it| it.leader.is_some() && it.in_sync.len() == it.replicas.len())
        });
        self.cluster.pass(500);
    }

    pub(crate) fn wait_until(&self, what: &str, is_done: impl Fn(&Rig) -> bool) {
        let deadline = self.cluster.clients.now().after_ms(PATIENCE_MS);
        while !is_done(self) {
            assert!(self.cluster.clients.now() < deadline, "not reached: {what}");
            self.cluster.pass(100);
        }
    }
}

fn create_topic(
    cluster: &Cluster,
    work: &Work,
    number: u8,
    replicas: &[i32],
    configs: &[(&str, &str)],
) -> Place {
    let (id, name) = (TopicId([number; 16]), format!("topic-{number}"));
    let topic = NewTopic {
        name: name.clone(),
        id,
        partitions: 1,
        replication_factor: replicas.len() as i16,
        assignment: vec![replicas.iter().copied().map(BrokerId).collect()],
        configs: configs.iter().map(|&(k, v)| (k.into(), v.into())).collect(),
    };
    let mut control = cluster.control.borrow_mut();
    control.propose(&MetaCommand::CreateTopics(vec![topic]));
    work.records.add_topic(&control.image().topics[&id]);
    Place {
        id,
        topic: name.into(),
        partition: 0,
    }
}
