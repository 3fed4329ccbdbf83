//! The backup of a compacted partition whose leader keeps changing.

use std::collections::BTreeSet;

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::backup::{reported_ms, set_interval};
use millrace_tests::cluster::object_store::is_of_backup;

use super::super::rig::Rig;
use super::super::tiering::objects;
use super::{backed_up, wait_for_backup, write_key};

/// Its tombstones expire at once.
pub(super) fn compact_eagerly(rig: &Rig) {
    let backoff = [("log.cleaner.backoff.ms", "100")];
    (rig.cluster).set_configs(ConfigResource::Broker(None), &backoff);
    let compaction = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &compaction);
}

fn write_distinct_keys(rig: &mut Rig, count: usize) {
    for key in 0..count {
        write_key(rig, &key.to_string(), Some(&[0; 1_000]));
    }
}

/// Moves the partition to two brokers, of which the second is new, and lets the first one lead.
fn rotate(rig: &Rig, turn: i32) {
    let brokers = [turn % 3 + 1, (turn + 1) % 3 + 1];
    let reassignment = MetaCommand::ReassignPartitions(vec![Reassignment {
        topic: rig.place.id,
        partition: 0,
        replicas: Some(brokers.map(BrokerId).into()),
    }]);
    rig.cluster.control.borrow_mut().propose(&reassignment);
    rig.wait_until("the move ends", |rig| {
        rig.record().replicas == brokers.map(BrokerId)
    });
    rig.elect(brokers[0], false);
}

/// A copy that begins again gets a new directory.
fn base_directories(rig: &Rig) -> BTreeSet<String> {
    let objects = objects(rig);
    let names = objects.keys();
    let data = names.filter(|it| is_of_backup(it) && it.ends_with(".data"));
    data.map(|it| it.rsplit_once('/').unwrap().0.to_owned())
        .collect()
}

#[test]
fn a_new_leader_continues_the_copy_although_tombstones_expire_at_once() {
    let mut rig = backed_up(3);
    compact_eagerly(&rig);
    write_distinct_keys(&mut rig, 30);
    set_interval(&rig.cluster, 10_000);
    wait_for_backup(&rig);
    let before = base_directories(&rig);
    assert_eq!(before.len(), 1);
    for turn in 1..8 {
        for value in [Some(&b"value"[..]), None, Some(b"value")] {
            write_key(&mut rig, "changing", value);
        }
        rig.cluster.pass(2_500);
        rotate(&rig, turn);
    }
    wait_for_backup(&rig);
    assert_eq!(base_directories(&rig), before);
}

#[test]
fn a_copy_that_takes_longer_than_any_leader_lasts_is_completed() {
    let mut rig = Rig::with_store(3);
    compact_eagerly(&rig);
    write_distinct_keys(&mut rig, 200);
    let rate = [("remote.log.manager.copy.max.bytes.per.second", "15000")];
    (rig.cluster).set_configs(ConfigResource::Broker(None), &rate);
    let written_ms = rig.cluster.clients.wall_clock_ms();
    set_interval(&rig.cluster, 1_000);
    let is_complete = (1..40).any(|turn| {
        rig.cluster.pass(3_000);
        rotate(&rig, turn);
        reported_ms(&rig.cluster) >= written_ms
    });
    assert!(is_complete, "the backup stalls");
}
