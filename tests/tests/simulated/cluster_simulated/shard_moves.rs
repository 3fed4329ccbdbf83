//! Partitions move between the shards of a broker.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, NewTopic};
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use dataplane::partition::placement::routes::PartitionKey;
use millrace_tests::cluster::broker::JournalOptions;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::control::ControlPlane;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::cluster::shard_moves::ShardMoves;
use millrace_tests::cluster::{Cluster, host, port};
use millrace_tests::sim::SimOptions;
use millrace_tests::sweep::for_each_seed;
use wire::{BatchBuilder, ErrorCode};

const LEADER: BrokerId = BrokerId(1);

fn start(
    seed: u64,
    brokers_and_shards: (i32, usize),
    journal: Option<JournalOptions>,
    active_shards_min: Option<usize>,
) -> Cluster {
    let mut control = ControlPlane::new();
    control.active_shards_min = active_shards_min;
    let options = SimOptions::seeded(seed);
    Cluster::with_store(control, options, brokers_and_shards, journal, false)
}

/// Broker 1 leads all partitions, and all brokers have them.
fn create_topic(cluster: &Cluster, partitions: i32) -> Vec<Place> {
    cluster.pass(1_000);
    let replicas = Vec::from_iter(cluster.brokers());
    (replicas.iter()).for_each(|id| cluster.simulation.steady_disk(&host(*id)));
    let creation = MetaCommand::CreateTopics(vec![NewTopic {
        name: "moving".into(),
        id: TopicId([1; 16]),
        partitions,
        replication_factor: replicas.len() as i16,
        assignment: vec![replicas; partitions as usize],
        configs: Default::default(),
    }]);
    cluster.control.borrow_mut().propose(&creation);
    cluster.pass(1_000);
    cluster.places()
}

fn batch(value: &[u8]) -> Vec<u8> {
    let timestamp = SimOptions::seeded(0).wall_clock_ms;
    let mut batch = BatchBuilder::new(timestamp);
    batch.record(timestamp, None, Some(value), &[]);
    batch.build()
}

/// No client retries, and the producers pipeline without sequence numbers.
#[test]
fn moves_fail_no_request_and_keep_the_order_of_batches() {
    const RECORDS: i64 = 600;
    const IN_FLIGHT: i64 = 5;
    for_each_seed(6, |seed| {
        let brokers = [1, 3][seed as usize % 2];
        let journal = (seed % 4 >= 2).then_some(JournalOptions {
            slots: 8,
            staged_ms_max: 2_000,
        });
        let cluster = start(seed, (brokers, 3), journal, (seed >= 3).then_some(1));
        let places = create_topic(&cluster, 3);
        let before = cluster.partition(&places[0]);
        let moves = ShardMoves::start(&cluster, 40);
        let finished = Rc::new(Cell::new(0));
        let io = &cluster.clients;
        for (place, acks) in places.iter().cloned().zip([-1, 0, 1]) {
            let mut producer = Client::of(io.clone(), port(LEADER));
            producer.acks = acks;
            let target = place.clone();
            let customer = cluster.customer();
            io.spawn(async move {
                for first in (0..RECORDS).step_by(IN_FLIGHT as usize) {
                    for offset in first..first + IN_FLIGHT {
                        let batch = batch(&offset.to_be_bytes());
                        producer.send_produce(&target, &batch).await.unwrap();
                        customer.pause(customer.draw(6)).await;
                    }
                    for index in (0..IN_FLIGHT).filter(|_| acks != 0) {
                        let response = producer.produce_response((IN_FLIGHT - 1 - index) as i32);
                        assert_eq!(response.await, Some((ErrorCode::None, first + index)));
                    }
                }
                customer.pause(10_000).await;
            });
            let mut consumer = Client::of(io.clone(), port(LEADER));
            let finished = finished.clone();
            io.spawn(async move {
                let mut offset = 0;
                while offset < RECORDS {
                    let fetched = consumer.fetch_from(&place, 0, offset).await.unwrap();
                    assert_eq!(fetched.error, ErrorCode::None);
                    for record in fetched.records {
                        assert_eq!(record.value, record.offset.to_be_bytes());
                    }
                    offset = fetched.next_offset;
                    assert!(consumer.end_of(&place, 0).await >= Some(offset));
                }
                finished.update(|it| it + 1);
            });
        }
        let deadline = io.now().after_ms(60_000);
        while finished.get() < places.len() {
            assert!(io.now() < deadline, "a consumer lacks records");
            cluster.pass(100);
        }
        assert!(moves.count() >= 10, "{} moves", moves.count());
        assert_eq!(cluster.partition(&places[0]), before);
    });
}

#[test]
fn an_error_does_not_wait_for_the_move_of_another_partition() {
    let cluster = Cluster::new(SimOptions::seeded(0), 1, 1);
    let places = create_topic(&cluster, 2);
    let shard = cluster.processes.borrow()[&LEADER].shards.borrow()[0]
        .shard
        .clone();
    let key = PartitionKey {
        topic: TopicId([1; 16]),
        partition: places[0].partition,
    };
    shard.partitions.move_gate.close(Arc::new([key].into()));
    let mut consumer = Client::of(cluster.clients.clone(), port(LEADER));
    let fetched = cluster.run(consumer.fetch_from(&places[1], 0, 99));
    assert_eq!(fetched.unwrap().error, ErrorCode::OffsetOutOfRange);
}

#[test]
fn busy_partitions_spread_over_the_shards_unless_that_is_disabled() {
    let cluster = Cluster::new(SimOptions::seeded(0), 1, 2);
    let mut busy = create_topic(&cluster, 4);
    let shard = cluster.processes.borrow()[&LEADER].shards.borrow()[0]
        .shard
        .clone();
    let is_on_first = |place: &Place| {
        let open = shard.open_partitions();
        open.iter()
            .any(|it| it.identity().partition == place.partition)
    };
    busy.retain(is_on_first);
    let mut producer = Client::of(cluster.clients.clone(), port(LEADER));
    let batch = batch(&[0; 80_000]);
    for (is_enabled, remaining) in [("false", 2), ("true", 1)] {
        let config = [("shard.balancing.enable", is_enabled)];
        cluster.set_configs(ConfigResource::Broker(None), &config);
        for _ in 0..120 {
            for place in &busy {
                let response = cluster.run(producer.produce_to(place, &batch));
                assert_eq!(response.unwrap().0, ErrorCode::None);
            }
            cluster.pass(200);
        }
        assert_eq!(busy.iter().filter(|it| is_on_first(it)).count(), remaining);
    }
}

#[test]
fn the_active_shards_follow_the_load_and_no_request_fails() {
    const PARTITIONS: usize = 24;
    let cluster = start(0, (3, 4), None, Some(1));
    let places = create_topic(&cluster, PARTITIONS as i32);
    let running = cluster.processes.borrow()[&LEADER].shards.clone();
    let shards = Vec::from_iter(running.borrow().iter().map(|it| it.shard.clone()));
    let held = || Vec::from_iter(shards.iter().map(|it| it.open_partitions().len()));
    let io = &cluster.clients;
    let is_producing = Rc::new(Cell::new(true));
    let acknowledged = Rc::new(Cell::new(0));
    for place in places {
        let mut producer = Client::of(io.clone(), port(LEADER));
        let customer = cluster.customer();
        let is_producing = is_producing.clone();
        let acknowledged = acknowledged.clone();
        io.spawn(async move {
            for offset in (0..).take_while(|_| is_producing.get()) {
                let response = producer.produce_to(&place, &batch(b"value")).await;
                assert_eq!(response, Some((ErrorCode::None, offset)));
                acknowledged.update(|it| it + 1);
                customer.pause(50).await;
            }
        });
    }
    // The load is in percent of a core, and each shard has that of its partitions.
    let load_for = |percent: usize, ms| {
        for _ in 0..ms / 10 {
            for (shard, count) in shards.iter().zip(held()) {
                let share = (percent * count / PARTITIONS).min(100);
                shard.io.charge_cpu_nanos(share as u64 * 100_000);
            }
            cluster.pass(10);
        }
        held()
    };
    assert_eq!(load_for(40, 2_000), [24, 0, 0, 0]);
    assert_eq!(load_for(400, 1_000), [6, 6, 6, 6]);
    let before = acknowledged.get();
    load_for(400, 1_000);
    assert!(acknowledged.get() > before + PARTITIONS);
    is_producing.set(false);
    for (seconds, expected) in [(590, [6; 4]), (20, [12, 12, 0, 0]), (600, [24, 0, 0, 0])] {
        cluster.pass(seconds * 1_000);
        assert_eq!(held(), expected);
    }
    assert_eq!(load_for(70, 4_000), [12, 12, 0, 0]);
}

#[test]
fn partitions_move_under_all_faults() {
    for_each_seed(4, |seed| {
        let kinds = Kinds::ALL.draw(seed).with(Kind::ShardMoves);
        run_with(seed, Length::Steps(10), 3, kinds);
    });
}
