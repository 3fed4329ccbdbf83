//! A whole broker against controllers that lose the end of their log, and against metadata that does not say why a replica is gone.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use control_api::ids::{BrokerId, Incarnation, RegisteredBroker, TopicId};
use control_api::level::Levels;
use control_api::message::{BrokerRegistration, NewTopic, Response};
use control_api::partitions::{InSyncChange, Reassignment};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::broker::{self, BROKER, BrokerOptions, PORT, Process};
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::sim::{CrashKind, SimIo, SimOptions, Simulation};
use millrace_tests::sweep::for_each_seed;
use std::cell::RefCell;
use std::rc::Rc;
use wire::ErrorCode;

/// One broker, its controllers and a client host.
struct Scene {
    simulation: Simulation,
    control: Rc<RefCell<ControlPlane>>,
    clients: SimIo,
}

impl Scene {
    fn new(seed: u64) -> Scene {
        let simulation = Simulation::new(SimOptions {
            buffers: broker::buffers_for(broker::TAIL_BUFFERS),
            dies_silently: false,
            ..SimOptions::seeded(seed)
        });
        let clients = simulation.boot("clients");
        let control = Rc::default();
        Scene {
            simulation,
            control,
            clients,
        }
    }

    fn boot(&self) -> (SimIo, Process) {
        let options = BrokerOptions {
            id: BROKER,
            port: PORT,
            shards: 2,
            spares: 0,
            tail_buffers: broker::TAIL_BUFFERS,
            journal: None,
            is_busy: true,
        };
        let io = self.simulation.boot("broker");
        let process = broker::start(&io, options, &self.control);
        (io, process)
    }

    fn with_client<T>(&self, work: impl AsyncFnOnce(&mut Client) -> T) -> T {
        let mut client = Client::new(self.clients.clone());
        self.clients.run(work(&mut client)).unwrap()
    }

    /// The controllers fence silent brokers only while time passes here.
    fn pass(&self, ms: u64) {
        for _ in 0..ms / 50 {
            let until = self.clients.now().after_ms(50);
            self.clients.run(self.clients.sleep_until(until)).unwrap();
            self.control.borrow_mut().tick(self.clients.now());
        }
    }

    fn create_and_write(&self, topic: &str) {
        self.with_client(async |client| {
            client.create_topic(topic, 1).await;
            client.produce(topic, 0, b"value").await;
        });
    }

    fn has_segment_in(&self, directory: &str) -> bool {
        let paths = self.simulation.paths("broker");
        let mut paths = paths.iter().map(|path| path.to_string_lossy());
        paths.any(|path| path.contains(directory) && path.ends_with(".log"))
    }
}

fn create_other_topic(control: &mut ControlPlane, number: u8) {
    control.propose(&MetaCommand::CreateTopics(vec![NewTopic {
        name: format!("other-{number}"),
        id: TopicId([number; 16]),
        partitions: 1,
        replication_factor: -1,
        assignment: vec![vec![BROKER]],
        configs: Default::default(),
    }]));
}

#[test]
fn a_broker_that_is_ahead_halts_until_the_controllers_have_their_log_back() {
    for_each_seed(16, |seed| {
        let (restarts, writes_past) = (seed & 1 == 1, seed & 2 == 2);
        let scene = Scene::new(seed);
        let (host, mut process) = scene.boot();
        scene.create_and_write("kept");
        let backup = scene.control.borrow().save();
        scene.create_and_write("newer");
        scene.pass(1_500);
        if restarts {
            host.crash(CrashKind::ProcessKilled);
        }
        let whole_log = scene.control.borrow().save();
        scene.control.borrow_mut().restore(backup);
        for number in (1..=20).filter(|_| writes_past) {
            create_other_topic(&mut scene.control.borrow_mut(), number);
        }
        if restarts {
            process = scene.boot().1;
        }
        scene.pass(15_000);

        assert_eq!(*process.ended.borrow(), None);
        assert!(scene.control.borrow().image().brokers[&BROKER].fenced);
        assert!(scene.has_segment_in("/topics/newer-") && !scene.has_segment_in("other-"));
        scene.with_client(async |client| {
            let response = client.try_produce("kept", 0, b"refused").await;
            assert_eq!(response.unwrap().0, ErrorCode::NotLeaderOrFollower);
            assert_eq!(client.fetch_all("newer", 0).await.len(), 1);
        });

        scene.control.borrow_mut().restore(whole_log);
        scene.pass(5_000);
        let offset = scene.with_client(async |client| client.produce("newer", 0, b"next").await);
        assert_eq!(offset, 1);
    });
}

/// Moves the only partition of `topic` to a broker that exists in the metadata alone.
fn move_away(control: &mut ControlPlane, topic: &str) {
    let id = BrokerId(2);
    let registered = control.propose(&MetaCommand::RegisterBroker(BrokerRegistration {
        id,
        incarnation: Incarnation([2; 16]),
        host: "elsewhere".to_owned(),
        port: PORT + 1,
        rack: None,
        version: String::new(),
        cluster_id: String::new(),
        levels: Levels::supported(),
        disk: None,
    }));
    let Response::Registered { epoch, .. } = registered else {
        panic!("{registered:?}");
    };
    let target = RegisteredBroker { id, epoch };
    control.propose(&MetaCommand::UnfenceBroker(target));
    let topic = control.image().topic(topic).unwrap().id;
    control.propose(&MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition: 0,
        replicas: Some(vec![id]),
    }]));
    let epoch = control.image().brokers[&BROKER].epoch;
    let broker = RegisteredBroker { id: BROKER, epoch };
    let record = &control.image().topics[&topic].partitions[0];
    let changes = vec![InSyncChange {
        topic,
        partition: 0,
        leader_epoch: record.leader_epoch,
        partition_epoch: record.partition_epoch,
        in_sync: vec![broker, target],
    }];
    control.propose(&MetaCommand::AlterPartitions { broker, changes });
    assert_eq!(control.image().topics[&topic].partitions[0].replicas, [id]);
}

#[test]
fn a_replica_that_a_snapshot_places_elsewhere_is_set_aside_and_not_deleted() {
    for_each_seed(4, |seed| {
        let scene = Scene::new(seed);
        let _broker = scene.boot();
        scene.create_and_write("moved");
        scene.control.borrow_mut().untold = Some(BROKER);
        scene.pass(1_000);
        move_away(&mut scene.control.borrow_mut(), "moved");
        scene.control.borrow_mut().untold = None;
        // The broker first tries to ask the new leader, which does not exist.
        scene.pass(25_000);
        assert!(!scene.has_segment_in("/topics/moved-"));
        assert!(scene.has_segment_in("/stray/moved-"));
    });
}
