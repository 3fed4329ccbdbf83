//! A tiered partition through the events that have broken tiered storage elsewhere.

use std::cell::RefMut;

use control_api::ids::{BrokerId, RegisteredBroker};
use control_api::message::ConfigResource;
use control_api::tiering::{RemoteLog, TierChange};
use controlplane::command::MetaCommand;
use dataplane::io::{Instant, Io};
use millrace_tests::cluster::checks::tiers;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::object_store::{Objects, is_of_partition};
use millrace_tests::cluster::run::run_with;
use millrace_tests::cluster::{host, stored};
use millrace_tests::sim::SimOptions;
use millrace_tests::sweep::for_each_seed;
use wire::messages::list_offsets::ListOffsetsPartition;
use wire::{BatchBuilder, ErrorCode};

use super::LENGTH;
use super::rig::{RECORDS_PER_BATCH, Rig};

/// Writes 40 batches, and waits until all brokers have removed the first 30.
pub(super) fn offloaded(seed: u64, in_sync_min: &str) -> Rig {
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
        ("min.insync.replicas", in_sync_min),
    ];
    let mut rig = Rig::with_configs(seed, &configs);
    rig.write(40);
    wait_for_local_start(&rig, &[1, 2, 3], 300);
    rig
}

pub(super) fn wait_for_local_start(rig: &Rig, brokers: &[i32], offset: i64) {
    rig.wait_until("local retention", |rig| {
        brokers.iter().all(|id| rig.log_start(*id) >= offset)
    });
}

pub(super) fn remote(rig: &Rig) -> Option<RemoteLog> {
    let control = rig.cluster.control.borrow();
    control.image().replica_state(rig.place.id, 0)?.remote
}

pub(super) fn configure(rig: &Rig, configs: &[(&str, &str)]) {
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), configs);
}

pub(super) fn set_outage(rig: &Rig, is_down: bool) {
    let until = Instant(if is_down { u64::MAX } else { 0 });
    rig.cluster.bucket.as_ref().unwrap().down_until.set(until);
}

pub(super) fn objects(rig: &Rig) -> RefMut<'_, Objects> {
    rig.cluster.bucket.as_ref().unwrap().objects.borrow_mut()
}

/// No request is in progress at that moment.
pub(super) fn swap_objects(rig: &Rig, new: Objects) -> Objects {
    set_outage(rig, true);
    rig.cluster.pass(100);
    let old = std::mem::replace(&mut *objects(rig), new);
    set_outage(rig, false);
    old
}

pub(super) fn object_count(rig: &Rig) -> usize {
    objects(rig)
        .keys()
        .filter(|name| is_of_partition(name))
        .count()
}

pub(super) fn idempotent_batch(sequence: i32) -> Vec<u8> {
    let now_ms = SimOptions::seeded(0).wall_clock_ms;
    let mut batch = BatchBuilder::new(now_ms);
    batch.producer(7, 0, sequence);
    batch.record(now_ms, None, Some(b"once"), &[]);
    batch.build()
}

fn fetch_error(rig: &mut Rig, offset: i64) -> ErrorCode {
    rig.retry("a fetch", async |customer, place| {
        let fetched = customer.ask_leader(place, async |client, leader| {
            client.fetch_from(place, leader.epoch, offset).await
        });
        Some(fetched.await?.error)
    })
}

pub(super) fn list_offset(rig: &mut Rig, timestamp: i64) -> i64 {
    rig.retry("ListOffsets", async |customer, place| {
        let listed = customer.ask_leader(place, async |client, _| {
            let question = ListOffsetsPartition {
                timestamp,
                ..Default::default()
            };
            client.try_list_offset(&place.topic, question).await
        });
        listed.await
    })
}

#[test]
fn tiered_topics_keep_their_records_under_all_faults() {
    for_each_seed(6, |seed| {
        let kinds = Kinds::ALL.draw(seed).with(Kind::Tiering);
        assert!(run_with(seed, LENGTH, 3, kinds).acknowledged > 0);
    });
}

#[test]
fn a_random_history_reads_from_a_faulty_store() {
    let kinds = Kinds::of(&[Kind::Tiering]);
    let runs = (0..3).map(|seed| run_with(seed, LENGTH, 3, kinds).coverage.counts());
    let effects = Vec::from_iter(runs.flat_map(|counts| counts.into_keys()));
    for effect in [
        Effect::ObjectRead,
        Effect::ObjectDeleted,
        Effect::StoreResponseLost,
    ] {
        assert!(effects.contains(&effect), "{effect:?}");
    }
}

/// KAFKA-15351 and KAFKA-17552.
#[test]
fn offsets_cover_both_tiers_after_a_restart() {
    let mut rig = offloaded(0, "2");
    (1..=3).for_each(|id| rig.stop(id));
    (1..=3).for_each(|id| rig.start(id));
    rig.assert_nothing_lost();
    let (end, first_ms) = (
        remote(&rig).unwrap().end(),
        SimOptions::seeded(0).wall_clock_ms,
    );
    assert_eq!(list_offset(&mut rig, -2), 0);
    assert_eq!(list_offset(&mut rig, -1), 400);
    assert!((300..=end).contains(&list_offset(&mut rig, -4)));
    assert_eq!(list_offset(&mut rig, -5), end - 1);
    for batch in [1, 17, 40] {
        let found = list_offset(&mut rig, first_ms + batch);
        assert_eq!(found, (batch - 1) * RECORDS_PER_BATCH);
    }

    let mut newest = BatchBuilder::new(first_ms + 100);
    newest.record(first_ms + 100, None, Some(b"newest"), &[]);
    let offset = rig.produce(&newest.build());
    for _ in 0..3 {
        let mut older = BatchBuilder::new(first_ms);
        older.record(first_ms, None, Some(b"older"), &[]);
        configure(&rig, &[("local.retention.ms", "1")]);
        rig.produce(&older.build());
    }
    let leader = rig.record().leader.unwrap().0;
    wait_for_local_start(&rig, &[leader], offset + 1);
    assert_eq!(list_offset(&mut rig, -3), offset);
}

#[test]
fn one_partition_gets_the_whole_upload_and_read_rate_of_a_broker_with_many_shards() {
    const RATE: u64 = 4_000;
    let configs = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
    ];
    let mut rig = Rig::with_shards(4, &configs);
    let rate = RATE.to_string();
    let rates = [
        ("remote.log.manager.copy.max.bytes.per.second", &*rate),
        ("remote.log.manager.fetch.max.bytes.per.second", &*rate),
    ];
    (rig.cluster).set_configs(ConfigResource::Broker(None), &rates);
    rig.cluster.pass(2_000);
    let upload_ms = rig.time(|rig| {
        rig.write(60);
        rig.wait_until("the uploads", |rig| {
            remote(rig).is_some_and(|it| it.end() >= 500)
        });
    });
    let uploaded_bytes = remote(&rig).unwrap().manifest.all.bytes;
    wait_for_local_start(&rig, &[1], 500);
    let read_ms = rig.time(|rig| drop(rig.consume(0..500)));
    let ideal_ms = uploaded_bytes * 1_000 / RATE;
    for ms in [upload_ms, read_ms] {
        let range = ideal_ms / 2..2 * ideal_ms;
        assert!(range.contains(&ms), "{ms} simulated ms, not {range:?}");
    }
}

#[test]
fn an_outage_loses_nothing_and_gives_readers_a_retriable_error() {
    let mut rig = offloaded(1, "2");
    set_outage(&rig, true);
    let end = remote(&rig).unwrap().end();
    rig.write(20);
    rig.cluster.pass(15_000);
    assert!((1..=3).all(|id| rig.log_start(id) <= end));
    assert_eq!(list_offset(&mut rig, -2), 0);
    let errors = [(); 3].map(|()| {
        rig.cluster.pass(100);
        fetch_error(&mut rig, 0)
    });
    assert_eq!(errors[2], ErrorCode::KafkaStorageError, "{errors:?}");
    set_outage(&rig, false);
    wait_for_local_start(&rig, &[1, 2, 3], 500);
    rig.assert_nothing_lost();
}

#[test]
fn an_empty_store_in_the_place_of_the_real_one_gets_no_commit() {
    let mut rig = offloaded(0, "2");
    rig.cluster.pass(10_000);
    let (before, real) = (remote(&rig), swap_objects(&rig, Objects::new()));
    rig.write(20);
    rig.cluster.pass(15_000);
    assert_eq!((remote(&rig), objects(&rig).len()), (before, 0));
    swap_objects(&rig, real);
    wait_for_local_start(&rig, &[1, 2, 3], 500);
    rig.assert_nothing_lost();
}

#[test]
fn deleting_its_records_repairs_a_partition_whose_manifests_are_lost() {
    let mut rig = offloaded(0, "2");
    rig.cluster.pass(10_000);
    objects(&rig).retain(|name, _| !name.ends_with(".manifest"));
    rig.stop(1);
    rig.write(20);
    rig.delete_records(remote(&rig).unwrap().end());
    wait_for_local_start(&rig, &[2, 3], 500);
    rig.assert_nothing_lost();
    tiers::check_swept(&rig.cluster);
}

#[test]
fn local_retention_does_not_depend_on_the_cleanup_policy() {
    let mut rig = offloaded(1, "2");
    configure(&rig, &[("cleanup.policy", ""), ("retention.bytes", "1")]);
    rig.write(20);
    wait_for_local_start(&rig, &[1, 2, 3], 500);
    rig.assert_nothing_lost();
}

#[test]
fn a_new_replica_copies_only_the_local_part_and_recognizes_a_retry() {
    let mut rig = offloaded(0, "2");
    let batch = idempotent_batch(0);
    let offset = rig.produce(&batch);
    rig.write(20);
    wait_for_local_start(&rig, &[1, 2, 3], offset + 1);
    rig.kill(1);
    rig.cluster.lose_disk(BrokerId(1));
    rig.start(1);
    rig.wait_for_isr(&[1, 2, 3]);
    assert!(rig.stored(1).batches(0..offset + 1).next().is_none());
    rig.elect(1, false);
    rig.cluster.pass(1_000);
    assert_eq!(rig.produce(&batch), offset);
    rig.assert_nothing_lost();
}

#[test]
fn a_replica_whose_whole_local_log_is_truncated_still_recognizes_a_retry() {
    let mut rig = offloaded(0, "2");
    let batch = idempotent_batch(0);
    let offset = rig.produce(&batch);
    configure(&rig, &[("local.retention.ms", "1")]);
    wait_for_local_start(&rig, &[1, 2, 3], offset + 1);
    // Only broker 3 gets the next record, and stays in the ISR when broker 2 is elected.
    rig.set_cut(1, &[2], true);
    rig.write_unacknowledged();
    rig.kill(1);
    rig.wait_for_isr(&[2, 3]);
    rig.cluster.pass(1_000);
    rig.set_cut(1, &[2], false);
    rig.start(1);
    rig.wait_for_isr(&[1, 2, 3]);
    for next in [2, 3, 1] {
        rig.stop(next);
        assert_eq!(rig.produce(&batch), offset);
        rig.start(next);
        rig.wait_for_isr(&[1, 2, 3]);
    }
}

#[test]
fn a_leader_without_its_checkpoint_gets_the_producer_state_from_the_store() {
    let mut rig = offloaded(0, "1");
    let (first, second) = (idempotent_batch(0), idempotent_batch(1));
    let offset = rig.produce(&first);
    rig.write(20);
    wait_for_local_start(&rig, &[1, 2, 3], offset + 1);
    let local = rig.produce(&second);
    [3, 2, 1].into_iter().for_each(|id| rig.stop(id));
    let file = rig.segments(1)[0].with_file_name("checkpoint");
    assert!((rig.cluster.simulation).flip_bit(&host(BrokerId(1)), &file, 20, 0));
    // The log gets a new checkpoint before the store is back.
    set_outage(&rig, true);
    rig.start(1);
    rig.cluster.pass(5_000);
    rig.stop(1);
    set_outage(&rig, false);
    // An empty store is no reason to give the state up.
    let real = swap_objects(&rig, Objects::new());
    rig.start(1);
    rig.cluster.pass(30_000);
    swap_objects(&rig, real);
    assert_eq!((rig.produce(&first), rig.produce(&second)), (offset, local));
    assert_eq!(rig.produce(&idempotent_batch(2)), local + 1);
}

#[test]
fn a_partition_is_served_if_its_stored_producer_state_is_lost_too() {
    let mut rig = offloaded(0, "1");
    let offset = rig.produce(&idempotent_batch(0));
    configure(&rig, &[("local.retention.ms", "1")]);
    wait_for_local_start(&rig, &[1, 2, 3], offset + 1);
    rig.cluster.pass(10_000);
    (1..=3).for_each(|id| rig.cluster.lose_disk(BrokerId(id)));
    objects(&rig).retain(|name, _| !name.ends_with(".producers"));
    rig.start(1);
    rig.elect(1, true);
    assert_eq!(rig.produce(&idempotent_batch(1)), offset + 1);
    rig.assert_nothing_lost();
}

/// KAFKA-20732.
#[test]
fn retention_by_size_counts_each_byte_once_under_any_leader() {
    let mut rig = offloaded(0, "2");
    configure(&rig, &[("local.retention.bytes", "-2")]);
    rig.write(40);
    let batch_bytes = rig.stored(1).batches(790..800).next().unwrap().bytes.len();
    let limit = (60 * batch_bytes).to_string();
    configure(&rig, &[("retention.bytes", &limit)]);
    rig.wait_until("retention", |rig| remote(rig).unwrap().start > 0);
    rig.stop(1);
    rig.cluster.pass(15_000);
    let start = list_offset(&mut rig, -2);
    assert!((100..=200).contains(&start), "{start}");
    assert_eq!(
        fetch_error(&mut rig, start - 1),
        ErrorCode::OffsetOutOfRange
    );
    rig.acknowledged.retain(|(offset, _)| *offset >= start);
    rig.assert_nothing_lost();
}

/// redpanda#26052.
#[test]
fn uploads_continue_after_a_deletion_inside_a_batch() {
    let mut rig = offloaded(1, "2");
    rig.delete_records(55);
    assert_eq!(list_offset(&mut rig, -2), 55);
    assert_eq!(fetch_error(&mut rig, 54), ErrorCode::OffsetOutOfRange);
    rig.assert_nothing_lost();
    set_outage(&rig, true);
    rig.write(10);
    rig.delete_records(475);
    set_outage(&rig, false);
    rig.write(20);
    wait_for_local_start(&rig, &[1, 2, 3], 600);
    assert_eq!(list_offset(&mut rig, -2), 475);
    rig.assert_nothing_lost();
    tiers::check_swept(&rig.cluster);
}

#[test]
fn after_an_unclean_election_the_log_continues_after_the_uploaded_records() {
    for seed in 0..2 {
        let mut rig = offloaded(seed, "1");
        rig.stop(3);
        rig.write(30);
        wait_for_local_start(&rig, &[1], 600);
        rig.stop(2);
        rig.stop(1);
        let end = remote(&rig).unwrap().end();
        rig.start(3);
        rig.elect(3, true);
        rig.acknowledged.retain(|(offset, _)| *offset < end);
        rig.write(1);
        assert_eq!(rig.acknowledged.last().unwrap().0, end + 9);
        rig.assert_nothing_lost();
        rig.start(1);
        rig.start(2);
        rig.wait_for_isr(&[1, 2, 3]);
        rig.elect(1, false);
        rig.assert_nothing_lost();
    }
}

#[test]
fn only_the_current_leader_commits_and_only_the_next_manifest() {
    let mut rig = offloaded(0, "2");
    set_outage(&rig, true);
    let first_epoch = rig.record().leader_epoch;
    rig.stop(1);
    rig.start(1);
    rig.elect(1, false);
    let (current, epoch) = (remote(&rig).unwrap(), rig.record().leader_epoch);
    let is_accepted = |id, leader_epoch, generation, step| {
        let (id, mut manifest) = (BrokerId(id), current.manifest);
        (manifest.id.sequence, manifest.id.random) = (manifest.id.sequence + step, 1);
        let changes = vec![TierChange {
            topic: rig.place.id,
            partition: 0,
            leader_epoch,
            start: 0,
            manifest: Some((generation, manifest)),
        }];
        let epoch = rig.cluster.control.borrow().image().brokers[&id].epoch;
        let broker = RegisteredBroker { id, epoch };
        let command = MetaCommand::ChangeTiers { broker, changes };
        rig.cluster.control.borrow_mut().propose(&command);
        remote(&rig) != Some(current)
    };
    assert!(!is_accepted(1, first_epoch, current.generation, 1));
    assert!(!is_accepted(2, epoch, current.generation, 1));
    assert!(!is_accepted(1, epoch, current.generation - 1, 1));
    assert!(!is_accepted(1, epoch, current.generation, 0));
    assert!(!is_accepted(1, epoch, current.generation, 2));
    assert!(is_accepted(1, epoch, current.generation, 1));
}

#[test]
fn the_end_of_an_epoch_is_found_in_the_remote_tier() {
    let mut rig = offloaded(0, "2");
    let first = rig.record().leader_epoch.0;
    rig.stop(1);
    rig.write(30);
    wait_for_local_start(&rig, &[2, 3], 600);
    let current = rig.record().leader_epoch.0;
    let end = rig.retry("OffsetForLeaderEpoch", async |customer, place| {
        let asked = customer.ask_leader(place, async |client, _| {
            client.epoch_end(place, current, first).await
        });
        asked.await.filter(|(error, _)| *error == ErrorCode::None)
    });
    assert_eq!(end.1, 400);
}

#[test]
fn disabling_or_deleting_a_topic_empties_the_store() {
    let mut rig = offloaded(0, "2");
    configure(&rig, &[("remote.storage.enable", "false")]);
    rig.wait_until("the store is empty", |rig| object_count(rig) == 0);
    let leader = stored::replica(&rig.cluster, BrokerId(1), &rig.place).unwrap();
    assert_eq!(list_offset(&mut rig, -2), leader.log_start().0);

    configure(&rig, &[("remote.storage.enable", "true")]);
    rig.acknowledged.clear();
    rig.write(30);
    wait_for_local_start(&rig, &[1, 2, 3], 600);
    rig.assert_nothing_lost();
    let deletion = MetaCommand::DeleteTopics(vec![rig.place.id]);
    rig.cluster.control.borrow_mut().propose(&deletion);
    let deadline = rig.cluster.clients.now().after_ms(60_000);
    while object_count(&rig) > 0 {
        assert!(rig.cluster.clients.now() < deadline);
        rig.cluster.pass(500);
    }
}
