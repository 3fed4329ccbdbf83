//! Several brokers, and replicas that an operator moves between them while nobody new is elected; and consumers that read the nearest.

use std::collections::BTreeMap;

use config_tables::topic_config::RACK_AWARE_SELECTOR;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::PartitionRecord;
use control_api::message::{BrokerRegistration, ConfigChange, ConfigOperation, ConfigResource};
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::sim::SimIo;
use millrace_tests::sweep::for_each_seed;
use wire::messages::AnyRequest;
use wire::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use wire::{ApiKey, Array, ErrorCode};

use super::broker::{self, BrokerOptions};
use super::client::{Client, FETCH_VERSION, answer_reader, fetched};
use super::{PORT, World, control, options};

pub(super) const TOPIC: TopicId = TopicId([0x42; 16]);
const RECORDS: i64 = 20;

pub(super) struct Brokers {
    pub(super) world: World,
    pub(super) clients: SimIo,
    _hosts: Vec<SimIo>,
}

impl Brokers {
    /// Broker 1 and those after it, and a topic whose one partition is on these of them, with some records.
    pub(super) fn new(seed: u64, count: i32, replicas: &[i32]) -> Brokers {
        let world = World::with(ControlPlane::new(), seed, 2);
        let clients = world.simulation.boot("clients");
        let hosts = (1..=count).map(|id| {
            let io = world.simulation.boot(&format!("broker-{id}"));
            let broker = BrokerOptions {
                id: BrokerId(id),
                port: port(id),
                ..options(1 + id as usize % 2)
            };
            broker::start(&io, broker, &world.control);
            io
        });
        let hosts = hosts.collect();
        let brokers = Brokers {
            clients,
            _hosts: hosts,
            world,
        };
        brokers.until(|control| control.image().live_brokers().count() == count as usize);
        let assignment = vec![ids(replicas)];
        control::create(&mut brokers.control(), "moved", TOPIC, assignment);
        brokers.produce(replicas[0], 0);
        brokers
    }

    fn control(&self) -> std::cell::RefMut<'_, ControlPlane> {
        self.world.control.borrow_mut()
    }

    pub(super) fn partition(&self) -> PartitionRecord {
        self.control().image().topics[&TOPIC].partitions[0].clone()
    }

    fn until(&self, condition: impl Fn(&ControlPlane) -> bool) {
        self.world.run(&self.clients, async {
            let deadline = self.clients.now().after_ms(60_000);
            while !condition(&self.world.control.borrow()) {
                assert!(self.clients.now() < deadline, "it comes to nothing");
                self.clients
                    .sleep_until(self.clients.now().after_ms(10))
                    .await;
            }
        });
    }

    /// Another few records, from this offset on.
    fn produce(&self, leader: i32, from: i64) {
        let mut client = Client::of(self.clients.clone(), port(leader));
        self.world.run(&self.clients, async {
            for offset in from..from + RECORDS {
                assert_eq!(
                    client.produce("moved", 0, &[offset as u8; 500]).await,
                    offset
                );
            }
        });
    }

    /// Has the partition moved to these brokers, and waits until that is done.
    fn move_to(&self, replicas: &[i32]) {
        self.reassign(replicas);
        self.until_on(replicas);
    }

    fn reassign(&self, replicas: &[i32]) {
        let wanted = Reassignment {
            topic: TOPIC,
            partition: 0,
            replicas: Some(ids(replicas)),
        };
        let command = MetaCommand::ReassignPartitions(vec![wanted]);
        self.control().propose(&command);
    }

    fn until_on(&self, replicas: &[i32]) {
        let partition = |control: &ControlPlane| {
            let partition = &control.image().topics[&TOPIC].partitions[0];
            (partition.replicas.clone(), partition.in_sync.len())
        };
        self.until(|control| partition(control) == (ids(replicas), replicas.len()));
    }

    fn files_on(&self, broker: i32) -> usize {
        let paths = self.world.simulation.paths(&format!("broker-{broker}"));
        let of_topic = |path: &&std::path::PathBuf| path.to_string_lossy().contains("moved-");
        paths.iter().filter(of_topic).count()
    }

    fn check_all(&self, leader: i32, records: i64) {
        let mut client = Client::of(self.clients.clone(), port(leader));
        let found = self.world.run(&self.clients, client.fetch_all("moved", 0));
        let expected = (0..records).map(|offset| (offset, offset as u8));
        assert!(
            found
                .iter()
                .map(|record| (record.offset, record.value[0]))
                .eq(expected)
        );
    }
}

pub(super) fn port(broker: i32) -> u16 {
    PORT + broker as u16 - 1
}

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

#[test]
fn a_replica_that_was_moved_away_leaves_the_disk_once_the_other_has_everything() {
    for_each_seed(6, |seed| {
        let brokers = Brokers::new(seed, 2, &[1]);
        assert!(brokers.files_on(1) > 0);
        brokers.move_to(&[2]);
        brokers.world.pass(&brokers.clients, 1_000);
        assert_eq!(brokers.files_on(1), 0);
        brokers.check_all(2, RECORDS);
    });
}

/// The leader stays, and learns of a follower that was not there when its epoch began; then one comes back that has lost what it had. Each
/// that is taken out begins an epoch.
#[test]
fn followers_come_and_go_while_their_leader_stays() {
    for_each_seed(6, |seed| {
        let brokers = Brokers::new(seed, 3, &[1, 2]);
        let epoch = brokers.partition().leader_epoch.0;
        brokers.move_to(&[1, 3]);
        brokers.produce(1, RECORDS);
        brokers.move_to(&[1]);
        brokers.world.pass(&brokers.clients, 1_000);
        assert_eq!((brokers.files_on(2), brokers.files_on(3)), (0, 0));
        brokers.move_to(&[1, 3]);
        let partition = brokers.partition();
        let led = (partition.leader, partition.leader_epoch.0);
        assert_eq!(led, (Some(BrokerId(1)), epoch + 2));
        brokers.move_to(&[3]);
        brokers.check_all(3, 2 * RECORDS);
    });
}

/// The leader hears of neither: to it, the follower was there all the time, and has everything.
#[test]
fn a_follower_that_came_back_empty_is_given_everything_again() {
    for_each_seed(6, |seed| {
        let brokers = Brokers::new(seed, 2, &[1, 2]);
        brokers.until(|control| control.image().topics[&TOPIC].partitions[0].in_sync.len() == 2);
        brokers.control().untold = Some(BrokerId(1));
        brokers.move_to(&[1]);
        brokers.world.pass(&brokers.clients, 500);
        assert_eq!(brokers.files_on(2), 0);
        brokers.reassign(&[1, 2]);
        brokers.world.pass(&brokers.clients, 500);
        brokers.control().untold = None;
        brokers.until_on(&[1, 2]);
        brokers.move_to(&[2]);
        brokers.check_all(2, RECORDS);
    });
}

/// The broker says in which rack it is, as after a restart.
fn set_rack(control: &mut ControlPlane, broker: i32, rack: &str) {
    let known = control.image().brokers[&BrokerId(broker)].clone();
    control.propose(&MetaCommand::RegisterBroker(BrokerRegistration {
        id: known.id,
        incarnation: known.incarnation,
        host: known.host,
        port: known.port,
        rack: Some(rack.to_owned()),
        version: known.version,
        cluster_id: String::new(),
        levels: known.levels,
        disk: None,
    }));
}

/// What a consumer in a rack gets of a broker: the error, where it is to read instead, and how many records.
async fn fetch(client: &mut Client, rack_id: &str) -> (ErrorCode, i32, usize) {
    let partitions = [FetchPartition {
        partition_max_bytes: 1 << 20,
        ..Default::default()
    }];
    let topics = [FetchTopic {
        topic: "moved",
        partitions: Array::from(&partitions),
        ..Default::default()
    }];
    let request = AnyRequest::Fetch(FetchRequest {
        max_wait_ms: 100,
        topics: Array::from(&topics),
        rack_id,
        ..Default::default()
    });
    let answer = client.exchange(request, FETCH_VERSION).await.unwrap();
    let mut reader = answer_reader(&answer, ApiKey::Fetch, FETCH_VERSION);
    let response = FetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
    let topic = response.responses.iter().next().unwrap();
    let partition = topic.partitions.iter().next().unwrap();
    let error = ErrorCode::from_i16(partition.error_code).unwrap();
    let records = match error {
        ErrorCode::None => fetched(&answer, 0).len(),
        _ => 0,
    };
    (error, partition.preferred_read_replica, records)
}

#[test]
fn a_consumer_reads_the_replica_in_its_rack() {
    for_each_seed(6, |seed| {
        let brokers = Brokers::new(seed, 2, &[1, 2]);
        let [mut leader, mut follower] =
            [1, 2].map(|id| Client::of(brokers.clients.clone(), port(id)));
        let mut ask = |asked: i32, rack: &str| {
            let client = match asked {
                1 => &mut leader,
                _ => &mut follower,
            };
            brokers.world.run(&brokers.clients, fetch(client, rack))
        };
        let all = (ErrorCode::None, -1, RECORDS as usize);
        let refused = (ErrorCode::NotLeaderOrFollower, -1, 0);
        set_rack(&mut brokers.control(), 1, "a");
        set_rack(&mut brokers.control(), 2, "b");
        brokers.world.pass(&brokers.clients, 500);
        assert_eq!(ask(1, "b"), all, "nobody is sent away unless asked for");
        assert_eq!(ask(2, "b"), refused);

        let selector = (
            "replica.selector.class".to_owned(),
            RACK_AWARE_SELECTOR.to_owned(),
        );
        let change = ConfigChange {
            resource: ConfigResource::Broker(None),
            operations: vec![ConfigOperation::Set(selector.0, selector.1)],
            replace_all: false,
        };
        brokers.control().propose(&MetaCommand::AlterConfigs {
            changes: vec![change],
            list_defaults: BTreeMap::new(),
        });
        brokers.world.pass(&brokers.clients, 500);
        assert_eq!(ask(1, "b"), (ErrorCode::None, 2, 0));
        assert_eq!(ask(2, "b"), all);
        for rack in ["", "a", "c"] {
            assert_eq!(ask(1, rack), all, "{rack}");
        }
        // What comes later is seen there too, by who waits for it.
        brokers.produce(1, RECORDS);
        brokers.world.pass(&brokers.clients, 100);
        assert_eq!(ask(2, "b"), (ErrorCode::None, -1, 2 * RECORDS as usize));
    });
}
