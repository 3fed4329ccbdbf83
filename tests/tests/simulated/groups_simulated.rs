//! Consumers of one group on three whole brokers: whoever coordinates them is killed, held up or moved, while they work.
//!
//! Held at every moment: what a partition has committed never goes back and has all that was acknowledged, and whoever begins with a
//! partition skips nothing. Held in the end, when all is well again: each partition has one owner.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

use control_api::ids::BrokerId;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::Cluster;
use millrace_tests::cluster::client::{Client, answer_reader};
use millrace_tests::cluster::customer::Customer;
use millrace_tests::sim::{CrashKind, SimOptions};
use millrace_tests::sweep::for_each_seed;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use wire::messages::AnyRequest;
use wire::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use wire::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use wire::messages::join_group::{JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse};
use wire::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
    OffsetCommitResponse,
};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use wire::messages::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment, SyncGroupResponse};
use wire::{ApiKey, Array, ErrorCode};

const BROKERS: i32 = 3;
const GROUP: &str = "g";
const TOPIC: &str = "t";
const PARTITIONS: usize = 4;
const MEMBERS: usize = 3;
const TROUBLES: usize = 8;
const SESSION_MS: i32 = 6_000;

const FIND: i16 = 2;
const JOIN: i16 = 9;
const SYNC: i16 = 5;
const HEARTBEAT: i16 = 4;
const COMMIT: i16 = 8;
const FETCH: i16 = 7;

/// What all members have done between them.
#[derive(Default)]
struct Ledger {
    acknowledged: [Cell<i64>; PARTITIONS],
    committed: [Cell<i64>; PARTITIONS],
    processed: [Cell<i64>; PARTITIONS],
    /// What each member that lives takes for its own.
    owned: RefCell<BTreeMap<usize, BTreeSet<usize>>>,
    commits: Cell<usize>,
}

impl Ledger {
    /// What whoever asks now is told, at least.
    fn known(&self, partition: usize) -> i64 {
        let committed = self.committed[partition].get();
        committed.max(self.acknowledged[partition].get())
    }

    fn looked(&self, partition: usize, known: i64, committed: i64) {
        assert!(
            committed >= known,
            "partition {partition} has {committed}, and had {known}"
        );
        let last = &self.committed[partition];
        last.set(last.get().max(committed));
    }

    /// Each partition has one owner, and everybody something.
    fn is_settled(&self) -> bool {
        let owned = self.owned.borrow();
        let all: Vec<usize> = owned.values().flatten().copied().collect();
        let each: BTreeSet<usize> = all.iter().copied().collect();
        let shares = owned.len() == MEMBERS && owned.values().all(|own| !own.is_empty());
        shares && all.len() == PARTITIONS && each.len() == PARTITIONS
    }
}

/// Why a member cannot go on in its generation.
enum Out {
    /// It keeps its id.
    JoinAgain,
    BeginAnew,
    /// Nobody answered, or another broker is the coordinator.
    FindCoordinator,
}

impl Out {
    fn of(code: i16) -> Result<(), Out> {
        match ErrorCode::from_i16(code).unwrap() {
            ErrorCode::None => Ok(()),
            ErrorCode::RebalanceInProgress => Err(Out::JoinAgain),
            ErrorCode::NotCoordinator
            | ErrorCode::CoordinatorNotAvailable
            | ErrorCode::CoordinatorLoadInProgress => Err(Out::FindCoordinator),
            ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration => Err(Out::BeginAnew),
            other => panic!("{other}"),
        }
    }
}

struct Member {
    number: usize,
    customer: Customer,
    ledger: Rc<Ledger>,
    coordinator: Option<BrokerId>,
    id: String,
    generation: i32,
    owned: BTreeMap<usize, i64>,
}

impl Member {
    async fn work(mut self, ends: Rc<Cell<bool>>) {
        while !ends.get() {
            let out = match self.generation {
                0 => self.join().await,
                _ => self.process().await,
            };
            match out {
                Ok(()) => {}
                Err(Out::FindCoordinator) => self.coordinator = None,
                Err(Out::JoinAgain) => self.lose(),
                Err(Out::BeginAnew) => {
                    self.id.clear();
                    self.lose();
                }
            }
            let pause_ms = 20 + self.customer.draw(200);
            self.customer.pause(pause_ms).await;
        }
        self.ledger.owned.borrow_mut().remove(&self.number);
    }

    fn lose(&mut self) {
        self.generation = 0;
        self.owned.clear();
        self.ledger.owned.borrow_mut().remove(&self.number);
    }

    async fn ask(&mut self, request: AnyRequest<'_>, version: i16) -> Result<Vec<u8>, Out> {
        let coordinator = match self.coordinator {
            Some(coordinator) => coordinator,
            None => {
                let broker = self.customer.any_broker();
                let found = self.customer.ask(broker, find).await;
                let found = found.ok_or(Out::FindCoordinator)?;
                self.coordinator = Some(found);
                found
            }
        };
        let exchange = async |client: &mut Client| client.exchange(request, version).await;
        let answer = self.customer.ask(coordinator, exchange).await;
        answer.ok_or(Out::FindCoordinator)
    }

    async fn join(&mut self) -> Result<(), Out> {
        let protocols = [JoinGroupRequestProtocol {
            name: "range",
            metadata: b"",
        }];
        let id = self.id.clone();
        let request = AnyRequest::JoinGroup(JoinGroupRequest {
            group_id: GROUP,
            session_timeout_ms: SESSION_MS,
            rebalance_timeout_ms: 2_000,
            member_id: &id,
            protocol_type: "consumer",
            protocols: Array::from(&protocols[..]),
            ..Default::default()
        });
        let answer = self.ask(request, JOIN).await?;
        let mut reader = answer_reader(&answer, ApiKey::JoinGroup, JOIN);
        let joined = JoinGroupResponse::decode(&mut reader, JOIN).unwrap();
        if joined.error_code == ErrorCode::MemberIdRequired as i16 {
            self.id = joined.member_id.to_owned();
            return Ok(());
        }
        Out::of(joined.error_code)?;
        self.id = joined.member_id.to_owned();
        let generation = joined.generation_id;
        let members: Vec<&str> = joined
            .members
            .iter()
            .map(|member| member.member_id)
            .collect();
        let owned = |place: usize| -> Vec<u8> {
            let own = (0..PARTITIONS).filter(|partition| partition % members.len() == place);
            own.map(|partition| partition as u8).collect()
        };
        let owned: Vec<Vec<u8>> = (0..members.len()).map(owned).collect();
        let assignments: Vec<SyncGroupRequestAssignment<'_>> = members
            .iter()
            .zip(&owned)
            .map(|(member_id, assignment)| SyncGroupRequestAssignment {
                member_id,
                assignment,
            })
            .collect();
        let id = self.id.clone();
        let request = AnyRequest::SyncGroup(SyncGroupRequest {
            group_id: GROUP,
            generation_id: generation,
            member_id: &id,
            protocol_type: Some("consumer"),
            protocol_name: Some("range"),
            assignments: Array::from(&assignments[..]),
            ..Default::default()
        });
        let answer = self.ask(request, SYNC).await?;
        let mut reader = answer_reader(&answer, ApiKey::SyncGroup, SYNC);
        let synced = SyncGroupResponse::decode(&mut reader, SYNC).unwrap();
        Out::of(synced.error_code)?;
        let own: Vec<usize> = synced
            .assignment
            .iter()
            .map(|one| usize::from(*one))
            .collect();
        let begin = self.committed(&own).await?;
        self.generation = generation;
        self.owned = own.iter().copied().zip(begin).collect();
        let own = own.into_iter().collect();
        self.ledger.owned.borrow_mut().insert(self.number, own);
        Ok(())
    }

    async fn committed(&mut self, partitions: &[usize]) -> Result<Vec<i64>, Out> {
        let known: Vec<i64> = (0..PARTITIONS).map(|one| self.ledger.known(one)).collect();
        let numbers: Vec<i32> = partitions.iter().map(|one| *one as i32).collect();
        let topics = [OffsetFetchRequestTopic {
            name: TOPIC,
            partition_indexes: Array::from(&numbers[..]),
        }];
        let request = AnyRequest::OffsetFetch(OffsetFetchRequest {
            group_id: GROUP,
            topics: Some(Array::from(&topics[..])),
            ..Default::default()
        });
        let answer = self.ask(request, FETCH).await?;
        let mut reader = answer_reader(&answer, ApiKey::OffsetFetch, FETCH);
        let fetched = OffsetFetchResponse::decode(&mut reader, FETCH).unwrap();
        Out::of(fetched.error_code)?;
        let mut begin = Vec::new();
        for topic in fetched.topics.iter() {
            for one in topic.partitions.iter() {
                let (partition, offset) =
                    (one.partition_index as usize, one.committed_offset.max(0));
                let processed = self.ledger.processed[partition].get();
                assert!(
                    offset <= processed,
                    "records {processed}..{offset} are skipped"
                );
                self.ledger.looked(partition, known[partition], offset);
                begin.push(offset);
            }
        }
        Ok(begin)
    }

    /// Reads on and commits, or says that it is there.
    async fn process(&mut self) -> Result<(), Out> {
        for (partition, next) in &mut self.owned {
            *next += self.customer.draw(3) as i64;
            let processed = &self.ledger.processed[*partition];
            processed.set(processed.get().max(*next));
        }
        let id = self.id.clone();
        if self.customer.draw(2) == 0 {
            let request = AnyRequest::Heartbeat(HeartbeatRequest {
                group_id: GROUP,
                generation_id: self.generation,
                member_id: &id,
                ..Default::default()
            });
            let answer = self.ask(request, HEARTBEAT).await?;
            let mut reader = answer_reader(&answer, ApiKey::Heartbeat, HEARTBEAT);
            let beaten = HeartbeatResponse::decode(&mut reader, HEARTBEAT).unwrap();
            return Out::of(beaten.error_code);
        }
        let owned = self.owned.clone();
        let partitions = owned
            .iter()
            .map(|(partition, next)| OffsetCommitRequestPartition {
                partition_index: *partition as i32,
                committed_offset: *next,
                ..Default::default()
            });
        let partitions: Vec<_> = partitions.collect();
        let topics = [OffsetCommitRequestTopic {
            name: TOPIC,
            partitions: Array::from(&partitions[..]),
            ..Default::default()
        }];
        let request = AnyRequest::OffsetCommit(OffsetCommitRequest {
            group_id: GROUP,
            generation_id_or_member_epoch: self.generation,
            member_id: &id,
            topics: Array::from(&topics[..]),
            ..Default::default()
        });
        let answer = self.ask(request, COMMIT).await?;
        let mut reader = answer_reader(&answer, ApiKey::OffsetCommit, COMMIT);
        let committed = OffsetCommitResponse::decode(&mut reader, COMMIT).unwrap();
        for topic in committed.topics.iter() {
            for one in topic.partitions.iter() {
                Out::of(one.error_code)?;
                let partition = one.partition_index as usize;
                let acknowledged = &self.ledger.acknowledged[partition];
                acknowledged.set(acknowledged.get().max(owned[&partition]));
                self.ledger.commits.set(self.ledger.commits.get() + 1);
            }
        }
        Ok(())
    }
}

async fn find(client: &mut Client) -> Option<BrokerId> {
    let request = AnyRequest::FindCoordinator(FindCoordinatorRequest {
        key: GROUP,
        ..Default::default()
    });
    let answer = client.exchange(request, FIND).await?;
    let mut reader = answer_reader(&answer, ApiKey::FindCoordinator, FIND);
    let found = FindCoordinatorResponse::decode(&mut reader, FIND).unwrap();
    (found.error_code == ErrorCode::None as i16).then_some(BrokerId(found.node_id))
}

/// Groups are to settle in moments.
fn shorten_delay(cluster: &Cluster) {
    let name = "group.initial.rebalance.delay.ms".to_owned();
    let change = ConfigChange {
        resource: ConfigResource::Broker(None),
        operations: vec![ConfigOperation::Set(name, "100".to_owned())],
        replace_all: false,
    };
    cluster
        .control
        .borrow_mut()
        .propose(&MetaCommand::AlterConfigs {
            changes: vec![change],
            list_defaults: BTreeMap::new(),
        });
}

#[test]
fn members_go_on_whatever_becomes_of_their_coordinator() {
    for_each_seed(12, |seed| {
        let shards = 1 + (seed % 2) as usize;
        let mut cluster = Cluster::new(SimOptions::seeded(seed), BROKERS, shards);
        cluster.control.borrow_mut().loses_one_in = 30;
        shorten_delay(&cluster);
        cluster.pass(1_000);
        let mut customer = Customer::new(cluster.clients.clone(), BROKERS);
        cluster.run(async {
            let broker = customer.any_broker();
            let partitions = PARTITIONS as i32;
            let create = async |client: &mut Client| {
                client.create_topic(TOPIC, partitions).await;
                Some(())
            };
            while customer.ask(broker, create).await.is_none() {}
        });
        let (ledger, ends) = (Rc::<Ledger>::default(), Rc::<Cell<bool>>::default());
        for number in 0..MEMBERS {
            let member = Member {
                number,
                customer: Customer::new(cluster.clients.clone(), BROKERS),
                ledger: ledger.clone(),
                coordinator: None,
                id: String::new(),
                generation: 0,
                owned: BTreeMap::new(),
            };
            cluster.clients.spawn(member.work(ends.clone()));
        }
        for _ in 0..TROUBLES {
            cluster.pass(500 + cluster.clients.random_u64() % 4_000);
            let coordinator = cluster.run(coordinator(&mut customer));
            match cluster.clients.random_u64() % 4 {
                0 | 1 => {
                    cluster.crash(coordinator, CrashKind::ProcessKilled);
                    cluster.pass(cluster.clients.random_u64() % 3_000);
                    cluster.boot(coordinator);
                }
                2 => {
                    if let Some(io) = cluster.running(coordinator) {
                        io.stop();
                        cluster.pass(cluster.clients.random_u64() % 9_000);
                        io.go_on();
                    }
                }
                _ => cluster.control.borrow_mut().elect(),
            }
        }
        let mut waited_ms = 0;
        while !ledger.is_settled() {
            assert!(waited_ms < 60_000, "{:?}", ledger.owned.borrow());
            cluster.pass(100);
            waited_ms += 100;
        }
        ends.set(true);
        assert!(ledger.commits.get() > 0, "somebody worked");
    });
}

async fn coordinator(customer: &mut Customer) -> BrokerId {
    loop {
        let broker = customer.any_broker();
        if let Some(found) = customer.ask(broker, find).await {
            return found;
        }
        customer.pause(50).await;
    }
}
