//! The backup keeps what a log has removed, for as long as its history.

use control_api::message::ConfigResource;
use dataplane::io::Io;
use millrace_tests::cluster::backup::{set_interval, wait_for_requests};
use millrace_tests::cluster::history::{DAY_MS, begin_load, set_length};
use millrace_tests::cluster::object_store::is_of_partition;
use millrace_tests::cluster::undeletion::purges;
use millrace_tests::sweep::for_each_seed;

use super::super::rig::Rig;
use super::super::tiering::{objects, offloaded};
use super::lost_copies::records;
use super::{backed_up, backup_bytes, wait_for_backup, write_key};

/// Several times the delay of a deletion.
const SWEEPS_MS: u64 = 20_000;

/// Backs some records up, and lets retention remove them. Returns a time between the two.
fn lose_to_retention(rig: &mut Rig) -> i64 {
    for batches in [20, 1] {
        rig.write(batches);
        wait_for_backup(rig);
    }
    rig.cluster.pass(1_000);
    let before_ms = rig.cluster.clients.wall_clock_ms();
    rig.cluster.pass(100);
    let topic = ConfigResource::Topic(rig.place.id);
    (rig.cluster).set_configs(topic, &[("retention.ms", "7")]);
    rig.wait_until("retention empties the topic", |rig| {
        records(rig, &rig.place).is_empty()
    });
    rig.cluster.pass(SWEEPS_MS);
    before_ms
}

fn restore(rig: &Rig, at_ms: i64) -> Vec<(i64, Vec<u8>)> {
    let name = format!("at-{}", rig.cluster.clients.now().0);
    let place = begin_load(&rig.cluster, &rig.place, &name, Some(at_ms)).unwrap();
    wait_for_requests(&rig.cluster);
    records(rig, &place)
}

fn tiered_data(rig: &Rig) -> usize {
    let objects = objects(rig);
    let names = objects.keys();
    let data = names.filter(|it| is_of_partition(it) && it.ends_with(".data"));
    data.count()
}

fn with_history(rig: Rig) -> Rig {
    set_interval(&rig.cluster, 1_000);
    set_length(&rig.cluster, DAY_MS);
    rig
}

#[test]
fn a_purge_leaves_no_record_and_no_restore_hides_an_outage() {
    for_each_seed(2, |seed| drop(purges::run(seed)));
}

#[test]
fn expired_records_are_restored_after_every_broker_has_restarted() {
    for mut rig in [backed_up(3), offloaded(0, "2")].map(with_history) {
        let before_ms = lose_to_retention(&mut rig);
        for broker in 1..=3 {
            rig.stop(broker);
            rig.start(broker);
        }
        rig.cluster.pass(SWEEPS_MS);
        assert!(restore(&rig, before_ms) == rig.acknowledged);
    }
}

#[test]
fn objects_and_snapshots_go_with_the_history_whether_it_runs_or_is_paused() {
    for interval_ms in [1_000, 0] {
        let mut rig = with_history(offloaded(1, "2"));
        lose_to_retention(&mut rig);
        assert!(tiered_data(&rig) > 0 && objects(&rig).len() > 40);
        set_interval(&rig.cluster, interval_ms);
        set_length(&rig.cluster, 5_000);
        rig.wait_until("the history expires", |rig| {
            tiered_data(rig) == 0 && backup_bytes(rig) == 0 && objects(rig).len() < 25
        });
    }
}

#[test]
fn a_short_retention_of_tombstones_does_not_make_a_copy_begin_again() {
    let mut rig = Rig::with_store(1);
    let backoff = [("log.cleaner.backoff.ms", "100")];
    (rig.cluster).set_configs(ConfigResource::Broker(None), &backoff);
    let compaction = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &compaction);
    rig.cluster.pass(15_000);
    (0..200).for_each(|key| write_key(&mut rig, &key.to_string(), Some(&[0; 1_000])));
    // Every uploaded byte stays in the history.
    let mut rig = with_history(rig);
    wait_for_backup(&rig);
    let whole = backup_bytes(&rig);
    for _ in 0..8 {
        for _ in 0..6 {
            write_key(&mut rig, "busy", Some(&[0; 1_000]));
            write_key(&mut rig, "busy", None);
        }
        rig.cluster.pass(1_000);
    }
    wait_for_backup(&rig);
    assert!(backup_bytes(&rig) < 2 * whole, "{}", backup_bytes(&rig));
}
