//! A replication throttle is the total of a broker, however many shards, partitions and peers share it.

use std::collections::BTreeMap;

use control_api::balancing::{AutomaticMove, MoveReason};
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, NewTopic};
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::{Cluster, stored};
use millrace_tests::sim::SimOptions;
use wire::BatchBuilder;

use super::{BROKERS, TOPIC, produce_batch};

const SHARDS: usize = 2;
const RATE: u64 = 100_000;
const BATCH_BYTES: usize = 10_000;
const BATCHES: usize = 100;
const SECONDS: u64 = 6;

/// Adds one follower to each partition, given as (leader, follower), and checks what they receive together. `side` is throttled on `broker`.
fn assert_total_rate(side: &str, broker: i32, partitions: &[(i32, i32)]) {
    let cluster = Cluster::new(SimOptions::seeded(1), BROKERS, SHARDS);
    cluster.pass(1_000);
    let propose = |command| cluster.control.borrow_mut().propose(&command);
    let id = TopicId([1; 16]);
    propose(MetaCommand::CreateTopics(vec![NewTopic {
        name: TOPIC.into(),
        id,
        partitions: -1,
        replication_factor: -1,
        assignment: partitions.iter().map(|it| vec![BrokerId(it.0)]).collect(),
        configs: [(format!("{side}.replication.throttled.replicas"), "*".into())].into(),
    }]));
    let rate = ConfigOperation::Set(
        format!("{side}.replication.throttled.rate"),
        RATE.to_string(),
    );
    propose(MetaCommand::AlterConfigs {
        changes: vec![ConfigChange {
            resource: ConfigResource::Broker(Some(BrokerId(broker))),
            operations: vec![rate],
            replace_all: false,
        }],
        list_defaults: BTreeMap::new(),
    });

    let (places, mut customer) = (cluster.places(), cluster.customer());
    let now = SimOptions::seeded(1).wall_clock_ms;
    let mut batch = BatchBuilder::new(now);
    batch.record(now, None, Some(&[0; BATCH_BYTES]), &[]);
    let batch = batch.build();
    for place in places.iter().cycle().take(BATCHES * places.len()) {
        cluster.run(produce_batch(&mut customer, place, &batch));
    }

    let moves = (0..)
        .zip(partitions)
        .map(|(partition, (leader, follower))| Reassignment {
            topic: id,
            partition,
            replicas: Some(vec![BrokerId(*leader), BrokerId(*follower)]),
        });
    propose(MetaCommand::ReassignPartitions(moves.collect()));
    let received = || -> u64 {
        let replicas = places.iter().zip(partitions);
        let replicas =
            replicas.filter_map(|(place, it)| stored::replica(&cluster, BrokerId(it.1), place));
        replicas
            .map(|it| it.log_end().0 as u64 * batch.len() as u64)
            .sum()
    };
    cluster.pass(2_000);
    let before = received();
    cluster.pass(SECONDS * 1_000);
    let rate = (received() - before) / SECONDS;
    assert!(rate.abs_diff(RATE) <= RATE / 10, "{rate} bytes per second");
}

#[test]
fn one_partition_gets_the_whole_rate() {
    assert_total_rate("leader", 1, &[(1, 2)]);
    assert_total_rate("follower", 2, &[(1, 2)]);
}

#[test]
fn the_shards_and_followers_of_a_leader_share_its_rate() {
    assert_total_rate("leader", 1, &[(1, 2), (1, 3), (1, 3)]);
}

#[test]
fn the_leaders_of_a_follower_share_its_rate() {
    assert_total_rate("follower", 3, &[(1, 3), (1, 3), (2, 3)]);
}

/// Records arrive five times as fast as the rate, or are much smaller than the old ones. Only the backlog is throttled, so the move
/// takes as long as without them.
#[test]
fn a_move_of_the_balancer_keeps_to_its_rate_and_ends_at_any_produce_rate() {
    for (batches_per_step, new_bytes) in [(0, 0), (5, BATCH_BYTES), (5, 1)] {
        let cluster = Cluster::new(SimOptions::seeded(1), BROKERS, 1);
        cluster.pass(1_000);
        let propose = |command| cluster.control.borrow_mut().propose(&command);
        let id = TopicId([1; 16]);
        propose(MetaCommand::CreateTopics(vec![NewTopic {
            name: TOPIC.into(),
            id,
            partitions: -1,
            replication_factor: -1,
            assignment: vec![vec![BrokerId(1)]],
            configs: BTreeMap::new(),
        }]));
        let rate = [("balancer.bytes.per.second", &*RATE.to_string())];
        cluster.set_configs(ConfigResource::Broker(None), &rate);
        let (place, mut customer) = (&cluster.places()[0], cluster.customer());
        let now = SimOptions::seeded(1).wall_clock_ms;
        let mut produce = |count, bytes| {
            let mut batch = BatchBuilder::new(now);
            batch.record(now, None, Some(&vec![0; bytes]), &[]);
            let batch = batch.build();
            (0..count).for_each(|_| cluster.run(produce_batch(&mut customer, place, &batch)));
        };
        produce(BATCHES, BATCH_BYTES);
        propose(MetaCommand::MoveReplicas(vec![AutomaticMove {
            topic: id,
            partition: 0,
            partition_epoch: cluster.partition(place).unwrap().partition_epoch,
            replicas: vec![BrokerId(2)],
            reason: MoveReason::Decommission,
        }]));
        let begun = cluster.simulation.now_nanos();
        let seconds = || (cluster.simulation.now_nanos() - begun) as f64 / 1e9;
        while cluster.partition(place).unwrap().replicas.len() > 1 && seconds() < 20.0 {
            produce(batches_per_step, new_bytes);
            cluster.pass(100);
        }
        assert!(
            (8.0..12.0).contains(&seconds()),
            "{} simulated seconds",
            seconds()
        );
    }
}
