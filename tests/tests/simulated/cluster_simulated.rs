//! Some brokers and a control plane through crashes, leader changes and lost messages, each seed another history.
//!
//! `scripts/sim` runs the same for as many seeds as one likes.

#![allow(clippy::unwrap_used, reason = "a test's helpers fail with the test")]

#[path = "cluster_simulated/backup.rs"]
mod backup;
#[path = "cluster_simulated/bad_disk.rs"]
mod bad_disk;
#[path = "cluster_simulated/bit_rot.rs"]
mod bit_rot;
#[path = "cluster_simulated/catch_up.rs"]
mod catch_up;
#[path = "cluster_simulated/compaction.rs"]
mod compaction;
#[path = "cluster_simulated/cut_off.rs"]
mod cut_off;
#[path = "cluster_simulated/idle_partition.rs"]
mod idle_partition;
#[path = "cluster_simulated/incidents.rs"]
mod incidents;
#[path = "cluster_simulated/incoming_replicas.rs"]
mod incoming_replicas;
#[path = "cluster_simulated/late_retries.rs"]
mod late_retries;
#[path = "cluster_simulated/linger.rs"]
mod linger;
#[path = "cluster_simulated/log_start.rs"]
mod log_start;
#[path = "cluster_simulated/missed_epoch.rs"]
mod missed_epoch;
#[path = "cluster_simulated/paused_leader.rs"]
mod paused_leader;
#[path = "cluster_simulated/recovery.rs"]
mod recovery;
#[path = "cluster_simulated/restored_controllers.rs"]
mod restored_controllers;
#[path = "cluster_simulated/retention.rs"]
mod retention;
#[path = "cluster_simulated/returning.rs"]
mod returning;
#[path = "cluster_simulated/rig.rs"]
mod rig;
#[path = "cluster_simulated/shard_moves.rs"]
mod shard_moves;
#[path = "cluster_simulated/short_replica.rs"]
mod short_replica;
#[path = "cluster_simulated/silent_connection.rs"]
mod silent_connection;
#[path = "cluster_simulated/stalled_follower.rs"]
mod stalled_follower;
#[path = "cluster_simulated/throttles.rs"]
mod throttles;
#[path = "cluster_simulated/tiered_restore.rs"]
mod tiered_restore;
#[path = "cluster_simulated/tiering.rs"]
mod tiering;
#[path = "cluster_simulated/unclean_elections.rs"]
mod unclean_elections;
#[path = "cluster_simulated/undo.rs"]
mod undo;
#[path = "cluster_simulated/unflushed.rs"]
mod unflushed;

use std::cell::Cell;
use std::rc::Rc;

use control_api::ids::BrokerId;
use control_api::image::PartitionRecord;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, NewTopic};
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use dataplane::limits::{SHARD_SILENT_MS_MAX, TAIL_BUFFER_BYTES};
use dataplane::metrics::Metrics;
use millrace_tests::cluster::broker::TAIL_BUFFERS;
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::control::Way;
use millrace_tests::cluster::customer::Customer;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::run::{Length, run};
use millrace_tests::cluster::{Cluster, host, port, stored};
use millrace_tests::sim::{CrashKind, FileFault, SimOptions};
use millrace_tests::sweep::{for_each_seed, for_new_seeds};
use wire::{BatchBuilder, ErrorCode};

const LENGTH: Length = Length::Steps(20);
/// Those kinds are in `transactions_simulated`, `shares_simulated` and `mirror_simulated`.
const KINDS: Kinds = Kinds::ALL
    .without(Kind::Transactions)
    .without(Kind::Shares)
    .without(Kind::Mirror);

/// In some histories nobody is served, because nothing works for as long as they last.
fn sweep(seeds: u64, factor: i16) {
    let acknowledged = Cell::new(0);
    for_new_seeds(seeds, |seed| {
        let outcome = run(seed, LENGTH, factor, KINDS);
        acknowledged.set(acknowledged.get() + outcome.acknowledged);
    });
    assert!(acknowledged.get() > 0, "somebody was served");
}

#[test]
fn nothing_acknowledged_is_lost_doubled_or_out_of_order() {
    sweep(8, 1);
}

#[test]
fn nothing_acknowledged_or_seen_is_lost_whichever_replica_leads() {
    sweep(12, 3);
}

#[test]
fn one_wrong_clock_deletes_nothing() {
    let kinds = Kinds::of(&[Kind::WrongClock, Kind::Retention]);
    for_each_seed(3, |seed| drop(run(seed, LENGTH, 3, kinds)));
}

#[test]
fn a_broker_notices_that_a_directory_is_gone() {
    let kinds = Kinds::of(&[Kind::VanishingDirectory]);
    for_each_seed(3, |seed| drop(run(seed, LENGTH, 3, kinds)));
}

/// The backup is behind while a compacted partition moves to a broker that never had the tombstone.
#[test]
fn a_deleted_key_stays_deleted_in_the_backup_of_a_moved_partition() {
    assert!(run(3_238_148_319, LENGTH, 1, KINDS).acknowledged > 0);
}

#[test]
fn one_seed_is_one_run() {
    assert_eq!(run(3, LENGTH, 1, KINDS), run(3, LENGTH, 1, KINDS));
    assert_eq!(run(4, LENGTH, 3, KINDS), run(4, LENGTH, 3, KINDS));
}

const TOPIC: &str = "t";
const BROKERS: i32 = 3;

fn create(
    cluster: &Cluster,
    customer: &mut Customer,
    partitions: i32,
    configs: &[(&str, &str)],
) -> Place {
    let creating = async {
        loop {
            let broker = customer.any_broker();
            let factor = BROKERS as i16;
            let created = customer.ask(broker, async |client| {
                client
                    .try_create_topic_with(TOPIC, partitions, factor, configs)
                    .await
            });
            if let Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) = created.await {
                return;
            }
            customer.pause(20).await;
        }
    };
    cluster.run(creating);
    let control = cluster.control.borrow();
    Place {
        id: control.image().topic(TOPIC).unwrap().id,
        topic: TOPIC.into(),
        partition: 0,
    }
}

fn batch() -> Vec<u8> {
    let mut batch = BatchBuilder::new(0);
    batch.record(0, None, Some(b"0:0:"), &[]);
    batch.build()
}

async fn produce(customer: &mut Customer, place: &Place) {
    produce_batch(customer, place, &batch()).await;
}

async fn produce_batch(customer: &mut Customer, place: &Place, batch: &[u8]) {
    loop {
        let answer = customer.ask_leader(place, async |client, _| {
            client.produce_to(place, batch).await
        });
        if let Some((ErrorCode::None, _)) = answer.await {
            return;
        }
        customer.forget(place);
        customer.pause(20).await;
    }
}

/// A cluster with a partition on all brokers, and a record in it.
fn begin(seed: u64) -> (Cluster, Customer, Place) {
    begin_with(seed, &[])
}

fn begin_with(seed: u64, configs: &[(&str, &str)]) -> (Cluster, Customer, Place) {
    let cluster = Cluster::new(SimOptions::seeded(seed), BROKERS, 1);
    let mut customer = cluster.customer();
    cluster.pass(1_000);
    let place = create(&cluster, &mut customer, 1, configs);
    cluster.run(produce(&mut customer, &place));
    (cluster, customer, place)
}

fn record(cluster: &Cluster) -> PartitionRecord {
    let control = cluster.control.borrow();
    control.image().topic(TOPIC).unwrap().partitions[0].clone()
}

/// It is of no use before its broker is started again, whatever it had stored.
#[test]
fn another_replica_leads_for_a_log_that_has_failed() {
    for_each_seed(4, |seed| {
        let (mut cluster, mut customer, place) = begin(seed);
        let fault = FileFault::WriteError;
        cluster.simulation.fail_once(fault, ".log", 0);
        cluster.run(produce(&mut customer, &place));
        cluster.pass(2_000);
        let failed: Vec<_> = cluster
            .brokers()
            .filter(|id| cluster.processes.borrow()[id].has_failed_logs())
            .collect();
        let [failed] = failed[..] else {
            panic!("one write has failed: {failed:?}")
        };
        let now = record(&cluster);
        assert!(!now.in_sync.contains(&failed), "{failed} in {now:?}");
        assert!(now.in_sync.len() == 2 && now.leader.is_some(), "{now:?}");
        cluster.run(produce(&mut customer, &place));
        cluster.crash(failed, CrashKind::ProcessKilled);
        cluster.boot(failed);
        cluster.pass(10_000);
        assert_eq!(record(&cluster).in_sync.len(), 3, "it has caught up");
    });
}

/// Heartbeats went on beside a shard that spun, so its broker kept what it led.
#[test]
fn another_broker_leads_for_one_whose_shard_is_stuck() {
    for_each_seed(4, |seed| {
        let (cluster, mut customer, place) = begin(seed);
        let stuck = record(&cluster).leader.unwrap();
        let shard = cluster.any_shard(stuck).unwrap();
        shard.stop();
        cluster.pass(SHARD_SILENT_MS_MAX + 3_000);
        let now = record(&cluster);
        assert!(!now.in_sync.contains(&stuck), "{stuck} in {now:?}");
        cluster.run(produce(&mut customer, &place));
        shard.go_on();
        cluster.pass(10_000);
        assert_eq!(record(&cluster).in_sync.len(), 3, "it has caught up");
    });
}

/// What a replica had stored before its broker died says nothing of whether it may be in sync.
#[test]
fn a_dead_broker_keeps_no_other_out_of_the_in_sync_set() {
    for_each_seed(8, |seed| {
        let (mut cluster, ..) = begin(seed);
        cluster.pass(1_000);
        let leader = record(&cluster).leader;
        let mut followers = cluster.brokers().filter(|id| Some(*id) != leader);
        let (returns, stays_away) = (followers.next().unwrap(), followers.next().unwrap());
        for id in [returns, stays_away] {
            cluster.crash(id, CrashKind::ProcessKilled);
        }
        cluster.pass(3_000);
        assert_eq!(record(&cluster).in_sync.len(), 1);
        cluster.boot(returns);
        cluster.pass(5_000);
        let now = record(&cluster);
        assert!(
            now.in_sync.contains(&returns),
            "{returns} is not in {now:?}"
        );
    });
}

/// Hosts between which nothing gets through any more, or does again.
fn set_apart(cluster: &Cluster, one: BrokerId, other: BrokerId, apart: bool) {
    let simulation = &cluster.simulation;
    simulation.set_cut(&host(one), &host(other), apart);
    simulation.set_cut(&host(other), &host(one), apart);
}

/// Asks once, and waits for a while.
fn try_produce(cluster: &Cluster, customer: &mut Customer, place: &Place, to: BrokerId) -> Answer {
    let batch = batch();
    let asked = customer.ask(to, async |client| client.produce_to(place, &batch).await);
    cluster.run(asked)
}

/// Asks once, and waits for as long as the broker takes.
fn begin_producing(cluster: &Cluster, place: &Place, to: BrokerId) -> Rc<Cell<Answer>> {
    let answer: Rc<Cell<Answer>> = Rc::default();
    let mut patient = Client::of(cluster.clients.clone(), port(to));
    let (told, place) = (answer.clone(), place.clone());
    let asking = async move { told.set(patient.produce_to(&place, &batch()).await) };
    cluster.clients.spawn(asking);
    answer
}

type Answer = Option<(ErrorCode, i64)>;

fn metrics(cluster: &Cluster, id: BrokerId) -> Metrics {
    let shards = cluster.processes.borrow()[&id].shards.clone();
    shards.borrow()[0].shard.metrics.families.clone()
}

#[test]
fn a_follower_that_lags_leaves_the_in_sync_set_and_producers_hear_that_too_few_are_left() {
    /// The default of `replica.lag.time.max.ms`.
    const LAG_MS_MAX: u64 = 30_000;
    for_each_seed(4, |seed| {
        let (cluster, mut customer, place) = begin_with(seed, &[("min.insync.replicas", "3")]);
        let leader = record(&cluster).leader.unwrap();
        let late = cluster.brokers().find(|id| *id != leader).unwrap();
        set_apart(&cluster, leader, late, true);
        begin_producing(&cluster, &place, leader);
        cluster.pass(LAG_MS_MAX - 3_000);
        assert_eq!(record(&cluster).in_sync.len(), 3);
        let appended = begin_producing(&cluster, &place, leader);
        cluster.pass(6_000);
        let shrunk = record(&cluster);
        assert!(!shrunk.in_sync.contains(&late));
        cluster.pass(5_000);
        assert_eq!(record(&cluster), shrunk, "it does not come and go");
        let too_few = ErrorCode::NotEnoughReplicasAfterAppend;
        assert_eq!(appended.get(), Some((too_few, -1)));
        let refused = try_produce(&cluster, &mut customer, &place, leader);
        assert_eq!(refused, Some((ErrorCode::NotEnoughReplicas, -1)));
        set_apart(&cluster, leader, late, false);
        cluster.pass(6_000);
        let stored = try_produce(&cluster, &mut customer, &place, leader);
        assert_eq!(stored, Some((ErrorCode::None, 3)));
    });
}

#[test]
fn after_a_loss_of_power_on_all_brokers_at_once_all_that_was_flushed_is_there() {
    for_each_seed(16, |seed| {
        let caches = seed % 2 == 1;
        let caching = caches.to_string();
        let configs = [
            ("min.insync.replicas", "2"),
            ("write.caching", &caching),
            ("retention.ms", "-1"),
        ];
        let (mut cluster, mut customer, place) = begin_with(seed, &configs);
        cluster.pass(2_000);
        cluster.run(produce(&mut customer, &place));
        for id in cluster.brokers() {
            cluster.crash(id, CrashKind::PowerLost);
        }
        for id in cluster.brokers() {
            cluster.pass(customer.draw(2_000));
            cluster.boot(id);
        }
        cluster.pass(10_000);
        let now = record(&cluster);
        assert_eq!(now.in_sync.len(), 3);
        let mut customer = cluster.customer();
        let reading = customer.ask(now.leader.unwrap(), async |client| {
            client.fetch_from(&place, now.leader_epoch.0, 0).await
        });
        let found = cluster.run(reading).unwrap().records.len();
        assert!(found == 2 || caches && found == 1, "{found} records");
    });
}

#[test]
fn what_is_acknowledged_and_not_flushed_is_shown_until_it_is() {
    let (cluster, mut customer, place) =
        begin_with(1, &[("write.caching", "true"), ("flush.ms", "5000")]);
    // The leader has flushed the first batch, because the topic had no marker yet.
    cluster.pass(200);
    cluster.run(produce(&mut customer, &place));
    let leader = record(&cluster).leader.unwrap();
    let batches = |id| if id == leader { 1 } else { 2 };
    let shown = |id| {
        let family = metrics(&cluster, id).acked_unflushed_bytes;
        family.with_label_values(&["0"]).get() as usize
    };
    cluster.pass(2_000);
    assert!(
        cluster
            .brokers()
            .all(|id| shown(id) == batches(id) * batch().len())
    );
    cluster.pass(5_000);
    assert!(cluster.brokers().all(|id| shown(id) == 0));
}

#[test]
fn a_follower_counts_that_an_unclean_election_has_cost_it_records() {
    let (mut cluster, mut customer, place) = begin_with(
        1,
        &[
            ("unclean.leader.election.enable", "true"),
            ("min.insync.replicas", "1"),
        ],
    );
    let first = record(&cluster).leader.unwrap();
    let others: Vec<_> = cluster.brokers().filter(|id| *id != first).collect();
    for id in &others {
        cluster.crash(*id, CrashKind::ProcessKilled);
    }
    cluster.run(produce(&mut customer, &place));
    cluster.running(first).unwrap().stop();
    cluster.pass(3_000);
    cluster.boot(others[0]);
    cluster.pass(3_000);
    assert_eq!(record(&cluster).leader, Some(others[0]));
    cluster.running(first).unwrap().go_on();
    cluster.boot(others[1]);
    cluster.pass(10_000);
    let cuts = |id| metrics(&cluster, id).replicas.cuts_below_watermark.get();
    assert_eq!([first, others[0], others[1]].map(cuts), [1, 0, 0]);
}

/// It would else count as stored by this replica whatever the next leader has at these offsets.
#[test]
fn a_follower_takes_nothing_that_a_deposed_leader_has_sent() {
    for_each_seed(8, |seed| {
        let (cluster, mut customer, place) = begin(seed);
        cluster.pass(1_000);
        let deposed = record(&cluster).leader.unwrap();
        let cut = |from, to, on| cluster.simulation.set_cut(&host(from), &host(to), on);
        let others = || cluster.brokers().filter(|id| *id != deposed);
        others().for_each(|id| cut(deposed, id, true));
        for way in [Way::FromBroker, Way::ToBroker] {
            cluster.control.borrow_mut().cuts.insert((deposed, way));
        }
        let on_its_way = try_produce(&cluster, &mut customer, &place, deposed);
        // The followers may tell it of the new epoch before the client gives up.
        assert!(matches!(
            on_its_way,
            None | Some((ErrorCode::NotLeaderOrFollower, _))
        ));
        cluster.pass(3_000);
        let leader = record(&cluster).leader.unwrap();
        let follower = others().find(|id| *id != leader).unwrap();
        cut(leader, follower, true);
        cut(deposed, follower, false);
        cluster.pass(1_000);
        let answer = try_produce(&cluster, &mut customer, &place, leader);
        assert_eq!(record(&cluster).in_sync.len(), 2);
        assert_eq!(answer, None, "{follower} cannot have it");
    });
}

/// As a follower it comes to have a record at that offset, which consumers may see: another one.
#[test]
fn a_deposed_leader_acknowledges_nothing_that_the_next_one_has_replaced() {
    for_each_seed(8, |seed| {
        let (cluster, mut customer, place) = begin(seed);
        cluster.pass(1_000);
        let deposed = record(&cluster).leader.unwrap();
        let others = || cluster.brokers().filter(|id| *id != deposed);
        others().for_each(|id| set_apart(&cluster, deposed, id, true));
        let ways = [Way::FromBroker, Way::ToBroker].map(|way| (deposed, way));
        cluster.control.borrow_mut().cuts.extend(ways);
        let answer = begin_producing(&cluster, &place, deposed);
        cluster.pass(3_000);
        let leader = record(&cluster).leader.unwrap();
        let replaced = try_produce(&cluster, &mut customer, &place, leader);
        assert_eq!(replaced, Some((ErrorCode::None, 1)));
        others().for_each(|id| set_apart(&cluster, deposed, id, false));
        cluster.control.borrow_mut().cuts.clear();
        cluster.pass(6_000);
        assert_eq!(answer.get(), Some((ErrorCode::NotLeaderOrFollower, -1)));
    });
}

#[test]
fn a_new_leader_answers_nothing_before_it_has_heard_of_all_in_sync() {
    for_each_seed(8, |seed| {
        let (mut cluster, mut customer, place) = begin(seed);
        cluster.pass(1_000);
        let first = record(&cluster).leader.unwrap();
        let others: Vec<_> = cluster.brokers().filter(|id| *id != first).collect();
        set_apart(&cluster, others[0], others[1], true);
        cluster.crash(first, CrashKind::ProcessKilled);
        cluster.pass(1_000);
        let leader = record(&cluster).leader.unwrap();
        let answer = try_produce(&cluster, &mut customer, &place, leader);
        assert_eq!(record(&cluster).in_sync.len(), 2);
        assert_eq!(answer, None, "the other one cannot have it");
    });
}

/// What this batch of an idempotent producer is answered with, if it is.
fn try_sequence(
    cluster: &Cluster,
    customer: &mut Customer,
    place: &Place,
    to: BrokerId,
    (producer, sequence): (i64, i32),
) -> Option<ErrorCode> {
    let mut batch = BatchBuilder::new(0);
    batch.producer(producer, 0, sequence);
    batch.record(0, None, Some(b"0:0:"), &[]);
    let batch = batch.build();
    let asked = customer.ask(to, async |client| client.produce_to(place, &batch).await);
    cluster.run(asked).map(|(error, _)| error)
}

/// What it lacks may have been acknowledged by the next one: when its session has ended, or at once when the partition was moved away.
#[test]
fn a_deposed_leader_calls_no_batch_out_of_order() {
    for_each_seed(4, |seed| {
        let (cluster, mut customer, place) = begin(seed);
        cluster.pass(20_000);
        let mut send = |to, batch| try_sequence(&cluster, &mut customer, &place, to, batch);
        let deposed = record(&cluster).leader.unwrap();
        let again = Some(ErrorCode::NotLeaderOrFollower);
        for producer in [1, 2] {
            assert_eq!(send(deposed, (producer, 0)), Some(ErrorCode::None));
        }
        send(deposed, (2, 2));
        cluster.pass(500);
        let out_of_order = Some(ErrorCode::OutOfOrderSequenceNumber);
        assert_eq!(send(deposed, (2, 2)), out_of_order, "it still leads");
        let ways = [Way::FromBroker, Way::ToBroker].map(|way| (deposed, way));
        cluster.control.borrow_mut().cuts.extend(ways);
        if seed % 2 == 0 {
            let away = MetaCommand::ReassignPartitions(vec![Reassignment {
                topic: place.id,
                partition: 0,
                replicas: Some(cluster.brokers().filter(|id| *id != deposed).collect()),
            }]);
            cluster.control.borrow_mut().propose(&away);
        }
        let leads = |id| stored::replica(&cluster, id, &place).is_some_and(|it| it.leads());
        while !cluster.brokers().any(|id| id != deposed && leads(id)) {
            cluster.pass(10);
        }
        cluster.pass(100);
        let leader = record(&cluster).leader.unwrap();
        assert_eq!(send(leader, (1, 1)), Some(ErrorCode::None));
        for _ in 0..3 {
            assert_eq!(send(deposed, (1, 2)), again);
            cluster.pass(500);
        }
    });
}

/// The network may keep a batch for longer than anybody remembers that the one before it was refused.
#[test]
fn a_producers_second_batch_does_not_pass_its_first_however_late_it_comes() {
    let (mut cluster, mut customer, place) = begin(1);
    cluster.crash(record(&cluster).leader.unwrap(), CrashKind::ProcessKilled);
    cluster.pass(60_000);
    let leader = record(&cluster).leader.unwrap();
    let mut is_stored = |producer, sequence| {
        let batch = (producer, sequence);
        let error = try_sequence(&cluster, &mut customer, &place, leader, batch).unwrap();
        assert_ne!(error, ErrorCode::OutOfOrderSequenceNumber);
        error == ErrorCode::None
    };
    let late = [1, 2, 0, 1, 2].map(|sequence| is_stored(1, sequence));
    assert_eq!(late, [false, false, true, true, true]);
    let forgotten = [7, 8, 7, 8].map(|sequence| is_stored(2, sequence));
    assert_eq!(forgotten, [false, false, true, true]);
}

/// Brokers have removed its files, and would take it for a topic whose records they have lost.
#[test]
fn a_deleted_topic_stays_away_when_a_request_for_it_comes_late() {
    for_each_seed(2, |seed| {
        let (cluster, _customer, place) = begin(seed);
        let late = NewTopic {
            name: TOPIC.into(),
            id: place.id,
            partitions: 1,
            replication_factor: BROKERS as i16,
            assignment: Vec::new(),
            configs: Default::default(),
        };
        let deletion = MetaCommand::DeleteTopics(vec![place.id]);
        for command in [deletion, MetaCommand::CreateTopics(vec![late])] {
            cluster.control.borrow_mut().propose(&command);
            cluster.pass(1_000);
        }
        for process in cluster.processes.borrow().values() {
            let image = process.shards.borrow()[0].shard.image();
            assert!(image.topic(TOPIC).is_none());
        }
    });
}

/// With one partition, and with more than there are chunks to read into.
#[test]
fn a_follower_far_behind_is_fed_unbuffered_and_the_tail_stays_in_memory() {
    const BATCHES: i32 = 640;
    const VALUE_BYTES: usize = 50_000;
    for_each_seed(2, |seed| {
        let partitions = [1, 20][seed as usize % 2];
        let mut cluster = Cluster::new(SimOptions::seeded(seed), BROKERS, 1);
        // The scrub would add its own reads to the count.
        let off = ConfigOperation::Set("log.scrub.bytes.per.second".to_owned(), "0".to_owned());
        let alter = MetaCommand::AlterConfigs {
            changes: vec![ConfigChange {
                resource: ConfigResource::Broker(None),
                operations: vec![off],
                replace_all: false,
            }],
            list_defaults: Default::default(),
        };
        cluster.control.borrow_mut().propose(&alter);
        let mut customer = cluster.customer();
        cluster.pass(1_000);
        let first = create(
            &cluster,
            &mut customer,
            3 * partitions,
            &[("retention.ms", "-1")],
        );
        let records = |cluster: &Cluster| -> Vec<PartitionRecord> {
            let control = cluster.control.borrow();
            let topic = control.image().topic(TOPIC).unwrap();
            topic.partitions.to_vec()
        };
        let leader = record(&cluster).leader.unwrap();
        let numbered = (0..).zip(records(&cluster));
        let led = numbered.filter(|(_, record)| record.leader == Some(leader));
        let place = |(partition, _)| Place {
            partition,
            ..first.clone()
        };
        let places: Vec<_> = led.map(place).collect();
        let behind = cluster.brokers().find(|id| *id != leader).unwrap();
        cluster.crash(behind, CrashKind::ProcessKilled);
        cluster.pass(3_000);

        let mut batch = BatchBuilder::new(0);
        batch.record(0, None, Some(&[0; VALUE_BYTES]), &[]);
        let batch = batch.build();
        let mut client = Client::of(cluster.clients.clone(), port(leader));
        let mut produced = Vec::new();
        for place in &places {
            for _ in 0..BATCHES / partitions {
                let (error, offset) = cluster.run(client.produce_to(place, &batch)).unwrap();
                assert_eq!(error, ErrorCode::None);
                produced.push((place, offset));
            }
        }
        // Half of what the tail can hold.
        let recent =
            &produced[produced.len() - TAIL_BUFFERS * TAIL_BUFFER_BYTES / 2 / VALUE_BYTES..];
        let disk = |cluster: &Cluster| cluster.simulation.disk_counters(&host(leader));
        let before = disk(&cluster);
        cluster.boot(behind);
        cluster.pass(20_000);
        assert!(records(&cluster).iter().all(|it| it.in_sync.len() == 3));
        let fed = disk(&cluster);
        assert_eq!(fed.buffered_read_bytes, before.buffered_read_bytes);
        let read = (fed.read_bytes - before.read_bytes) as usize / VALUE_BYTES;
        let old = produced.len() / 2..produced.len() - recent.len();
        assert!(old.contains(&read), "{read} batches came from the disk");
        for (place, offset) in recent {
            let fetched = cluster.run(client.fetch_from(place, -1, *offset)).unwrap();
            assert_eq!((fetched.error, fetched.records.len()), (ErrorCode::None, 1));
        }
        assert_eq!(disk(&cluster).reads, fed.reads);
    });
}
