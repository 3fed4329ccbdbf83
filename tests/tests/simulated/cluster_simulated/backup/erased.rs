//! No restore serves a record that its source had erased before the restored time.

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::backup::{restore_copy, set_interval, wait_for_requests};
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::history::{DAY_MS, begin_load, set_length};
use millrace_tests::cluster::{Cluster, committed, host, stored};

use super::super::rig::Rig;
use super::super::tiering::offloaded;
use super::compacted::compact_eagerly;
use super::{backed_up, wait_for_backup, write_key};

/// The log start, and the offsets of the records that have a value.
fn served(cluster: &Cluster, place: &Place) -> (i64, Vec<i64>) {
    let log = committed::read(cluster, place);
    let values = log.records.iter().filter(|it| it.1.value.is_some());
    (log.start, values.map(|it| *it.0).collect())
}

fn with_history(rig: Rig) -> Rig {
    set_interval(&rig.cluster, 1_000);
    set_length(&rig.cluster, DAY_MS);
    rig
}

/// A time whose cut has all that has happened so far.
fn next_point_ms(rig: &Rig) -> i64 {
    wait_for_backup(rig);
    rig.cluster.pass(1_000);
    rig.cluster.clients.wall_clock_ms()
}

fn restore_topic(rig: &Rig, at_ms: i64) -> (i64, Vec<i64>) {
    wait_for_backup(rig);
    let name = format!("at-{at_ms}");
    let place = begin_load(&rig.cluster, &rig.place, &name, Some(at_ms)).unwrap();
    wait_for_requests(&rig.cluster);
    served(&rig.cluster, &place)
}

fn assert_restores_match_the_source(rig: &Rig) {
    let at_ms = next_point_ms(rig);
    let expected = served(&rig.cluster, &rig.place);
    let (restored, _) = restore_copy(&rig.cluster);
    assert_eq!(served(&restored, &rig.place), expected, "the cluster");
    assert_eq!(restore_topic(rig, at_ms), expected, "the topic");
}

#[test]
fn a_value_that_compaction_has_removed_is_restored_only_to_an_earlier_time() {
    let mut rig = with_history(backed_up(3));
    write_key(&mut rig, "erased", Some(b"value"));
    write_key(&mut rig, "kept", Some(b"value"));
    write_key(&mut rig, "erased", None);
    write_key(&mut rig, "twice", Some(b"value"));
    write_key(&mut rig, "twice", Some(b"value"));
    let before_ms = next_point_ms(&rig);
    rig.cluster.pass(15_000);
    compact_eagerly(&rig);
    rig.wait_until("the value is removed", |rig| {
        served(&rig.cluster, &rig.place).1 == [1, 3, 4]
    });
    // The restored logs then get no pass of their own.
    let lazy = [("min.cleanable.dirty.ratio", "1")];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &lazy);
    assert_restores_match_the_source(&rig);
    assert_eq!(restore_topic(&rig, before_ms).1, [0, 1, 3, 4]);
    let uncompacted = [("cleanup.policy", "delete")];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &uncompacted);
    assert_restores_match_the_source(&rig);
}

const ERASED: &[u8] = b"the erased value";

fn stores_erased_value(rig: &Rig, broker: i32) -> bool {
    let log = rig.stored(broker);
    let mut first = log.batches(0..1);
    first.any(|batch| batch.bytes.windows(ERASED.len()).any(|it| it == ERASED))
}

fn remove_marker(rig: &Rig, broker: BrokerId, extension: &str) {
    let marker = &stored::files(&rig.cluster, broker, &rig.place, extension)[0];
    assert!(rig.cluster.simulation.remove_path(&host(broker), marker));
}

/// Returns the broker that was killed when it had loaded a value and its tombstone.
fn interrupt_load(has_marker: bool) -> (Rig, i32) {
    let mut rig = with_history(backed_up(3));
    write_key(&mut rig, "erased", Some(ERASED));
    write_key(&mut rig, "erased", None);
    for key in 0..15 {
        write_key(&mut rig, &key.to_string(), Some(&[0; 2_000]));
        wait_for_backup(&rig);
    }
    rig.cluster.pass(15_000);
    compact_eagerly(&rig);
    rig.wait_until("the value is removed", |rig| {
        !served(&rig.cluster, &rig.place).1.contains(&0)
    });
    // The restored log then gets no pass of its own.
    let uncompacted = [("cleanup.policy", "delete")];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &uncompacted);
    let at_ms = next_point_ms(&rig);
    wait_for_backup(&rig);
    let set_rate = |rig: &Rig, rate: &str| {
        let configs = [("balancer.bytes.per.second", rate)];
        (rig.cluster).set_configs(ConfigResource::Broker(None), &configs);
    };
    set_rate(&rig, "1000");
    rig.place = begin_load(&rig.cluster, &rig.place, "copy", Some(at_ms)).unwrap();
    rig.wait_until("the load has begun", |rig| {
        (1..=3).any(|it| stores_erased_value(rig, it) && rig.stored(it).covers(0..2))
    });
    let loader = rig.record().leader.unwrap();
    rig.kill(loader.0);
    if !has_marker {
        remove_marker(&rig, loader, "partly-loaded");
    }
    set_rate(&rig, "1000000");
    rig.wait_until("another replica has loaded", |rig| {
        rig.record().in_sync.len() == 2
    });
    (rig, loader.0)
}

/// Without its marker file, the replica shows what the file prevents.
#[test]
fn a_replica_whose_load_was_interrupted_keeps_no_superseded_value() {
    for has_marker in [true, false] {
        let (mut rig, loader) = interrupt_load(has_marker);
        rig.start(loader);
        rig.wait_for_isr(&[1, 2, 3]);
        assert_eq!(stores_erased_value(&rig, loader), !has_marker);
    }
}

#[test]
fn a_replica_whose_load_was_interrupted_removes_superseded_values_before_it_leads() {
    for has_marker in [true, false] {
        let (mut rig, loader) = interrupt_load(has_marker);
        rig.wait_until("the load has ended", |rig| {
            let control = rig.cluster.control.borrow();
            (control.image().backup.unfinished_load(rig.place.id)).is_none()
        });
        for other in (1..=3).filter(|it| *it != loader) {
            rig.kill(other);
        }
        rig.start(loader);
        rig.elect(loader, true);
        rig.wait_until("it leads", |rig| {
            stored::replica(&rig.cluster, BrokerId(loader), &rig.place).is_some_and(|it| it.leads())
        });
        assert_eq!(stores_erased_value(&rig, loader), !has_marker);
    }
}

/// Broker 1 has the only replica. Merges read the tombstone's range again, but not the value's.
fn with_expired_tombstone() -> Rig {
    let mut rig = backed_up(2);
    move_replica(&mut rig, 1);
    rig.cluster.pass(15_000);
    write_key(&mut rig, "erased", Some(ERASED));
    (0..30).for_each(|key| write_key(&mut rig, &key.to_string(), Some(&[0; 1_000])));
    wait_for_backup(&rig);
    write_key(&mut rig, "erased", None);
    let tombstone = committed::read(&rig.cluster, &rig.place).end - 1;
    wait_for_backup(&rig);
    compact_eagerly(&rig);
    for _ in 0..3 {
        rig.cluster.pass(2_000);
        write_key(&mut rig, "other", Some(b"value"));
    }
    rig.wait_until("the tombstone is removed", |rig| {
        let records = committed::read(&rig.cluster, &rig.place).records;
        !records.contains_key(&tombstone)
    });
    // No pass then finds out again how far the log is clean.
    let lag = [("min.compaction.lag.ms", "86400000")];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &lag);
    wait_for_backup(&rig);
    rig
}

fn move_replica(rig: &mut Rig, broker: i32) {
    let reassignment = MetaCommand::ReassignPartitions(vec![Reassignment {
        topic: rig.place.id,
        partition: 0,
        replicas: Some(vec![BrokerId(broker)]),
    }]);
    rig.cluster.control.borrow_mut().propose(&reassignment);
    rig.wait_until("the move ends", |rig| {
        rig.record().replicas == [BrokerId(broker)]
    });
    rig.wait_for_isr(&[broker]);
}

/// Restarts the broker with its cleaner's state corrupt or missing, and then once more.
fn lose_state(rig: &mut Rig, broker: i32, is_corrupt: bool, has_marker: bool) {
    rig.stop(broker);
    let file = rig.segments(broker)[0].with_file_name("cleaner");
    let simulation = &rig.cluster.simulation;
    if is_corrupt {
        assert!(simulation.flip_bit(&host(BrokerId(broker)), &file, 10, 0));
    } else {
        assert!(simulation.remove_path(&host(BrokerId(broker)), &file));
    }
    rig.start(broker);
    wait_for_backup(rig);
    rig.stop(broker);
    if !has_marker {
        remove_marker(rig, BrokerId(broker), "cleaner");
    }
    rig.start(broker);
}

fn restores_erased_value(rig: &mut Rig) -> bool {
    rig.reconnect();
    for _ in 0..70 {
        write_key(rig, "other", Some(b"value"));
        wait_for_backup(rig);
    }
    let (restored, _) = restore_copy(&rig.cluster);
    served(&restored, &rig.place).1.contains(&0)
}

/// Without its marker file, the replica shows what the file prevents.
#[test]
fn a_key_stays_deleted_if_the_cleaner_loses_its_state() {
    for (moves, has_marker) in [(false, true), (true, true), (true, false)] {
        let mut rig = with_expired_tombstone();
        lose_state(&mut rig, 1, true, has_marker);
        if moves {
            move_replica(&mut rig, 2);
        }
        assert_eq!(restores_erased_value(&mut rig), !has_marker, "{moves}");
    }
}

#[test]
fn a_key_stays_deleted_if_a_replica_that_has_never_cleaned_loses_that_state() {
    for has_marker in [true, false] {
        let mut rig = with_expired_tombstone();
        move_replica(&mut rig, 2);
        // As in the data of 0.5.0. The next start adds the marker.
        rig.stop(2);
        remove_marker(&rig, BrokerId(2), "cleaner");
        rig.start(2);
        wait_for_backup(&rig);
        lose_state(&mut rig, 2, false, has_marker);
        assert_eq!(restores_erased_value(&mut rig), !has_marker);
    }
}

#[test]
fn records_that_were_deleted_or_have_expired_are_not_restored() {
    for mut rig in [backed_up(3), offloaded(0, "2")].map(with_history) {
        rig.write(5);
        wait_for_backup(&rig);
        // Inside a batch, and for a tiered partition first in the remote tier.
        let end = committed::read(&rig.cluster, &rig.place).end;
        for start in [13, end - 7] {
            rig.delete_records(start);
            assert_restores_match_the_source(&rig);
        }
        let retention = [("retention.ms", "7")];
        (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &retention);
        rig.wait_until("retention empties the topic", |rig| {
            served(&rig.cluster, &rig.place).1.is_empty()
        });
        assert_restores_match_the_source(&rig);
    }
}
