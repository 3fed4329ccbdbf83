//! The backup keeps the records that a leader loses, and loads them into a new topic.

use control_api::backup::BackupDeletion;
use control_api::ids::BrokerId;
use millrace_tests::cluster::backup::{delete, restore_copy, set_interval, wait_for_requests};
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::history::begin_load;
use millrace_tests::cluster::{committed, host};

use super::super::rig::Rig;
use super::super::tiering::wait_for_local_start;
use super::{backed_up, backup_bytes, wait_for_backup};

/// Enough for a base, and then some pieces.
fn write_backed_up(rig: &mut Rig) {
    for batches in [20, 1] {
        rig.write(batches);
        wait_for_backup(rig);
    }
}

fn replace_disk(rig: &mut Rig) -> Vec<(i64, Vec<u8>)> {
    rig.kill(1);
    rig.cluster.lose_disk(BrokerId(1));
    rig.start(1);
    std::mem::take(&mut rig.acknowledged)
}

fn lost_copies(rig: &Rig) -> u64 {
    let control = rig.cluster.control.borrow();
    let lost = &control.image().backup.summary.as_ref().unwrap().lost;
    lost.values().map(|it| it.count).sum()
}

pub(super) fn records(rig: &Rig, place: &Place) -> Vec<(i64, Vec<u8>)> {
    let records = committed::read(&rig.cluster, place).records.into_iter();
    Vec::from_iter(records.map(|(offset, it)| (offset, it.value.unwrap())))
}

fn load(rig: &Rig, name: &str) -> Vec<(i64, Vec<u8>)> {
    let place = begin_load(&rig.cluster, &rig.place, name, None).unwrap();
    wait_for_requests(&rig.cluster);
    records(rig, &place)
}

#[test]
fn each_lost_disk_leaves_a_copy_that_survives_a_restore_and_goes_once_it_is_loaded() {
    let mut rig = backed_up(1);
    let mut lost = Vec::new();
    for _ in 0..2 {
        write_backed_up(&mut rig);
        lost.push(replace_disk(&mut rig));
    }
    write_backed_up(&mut rig);
    rig.cluster.pass(15_000);
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
    assert_eq!(lost_copies(&rig), 2);
    assert!(load(&rig, "first") == lost[0]);
    assert!(load(&rig, "second") == lost[1]);
    rig.wait_until("the lost copies go", |rig| lost_copies(rig) == 0);
}

#[test]
fn a_paused_backup_loads_a_lost_partition_and_stays_paused() {
    let mut rig = backed_up(1);
    write_backed_up(&mut rig);
    set_interval(&rig.cluster, 0);
    rig.cluster.pass(3_000);
    let bytes = backup_bytes(&rig);
    let lost = replace_disk(&mut rig);
    rig.write(30);
    assert!(load(&rig, "rescued") == lost);
    rig.cluster.pass(15_000);
    assert!(backup_bytes(&rig) <= bytes);
}

#[test]
fn the_records_that_an_unclean_election_gives_up_are_loaded_onto_every_replica() {
    let mut rig = backed_up(3);
    rig.write(2);
    rig.stop(3);
    write_backed_up(&mut rig);
    let lost = rig.acknowledged.clone();
    (1..=2).for_each(|broker| rig.kill(broker));
    rig.start(3);
    rig.elect(3, true);
    (1..=2).for_each(|broker| rig.start(broker));
    rig.write(30);
    wait_for_backup(&rig);
    let place = begin_load(&rig.cluster, &rig.place, "rescued", None).unwrap();
    wait_for_requests(&rig.cluster);
    let leader = rig.cluster.partition(&place).unwrap().leader.unwrap();
    rig.kill(leader.0);
    assert!(records(&rig, &place) == lost);
}

#[test]
fn the_records_of_a_missing_first_segment_stay_until_they_are_deleted() {
    let mut rig = backed_up(1);
    write_backed_up(&mut rig);
    let lost = rig.acknowledged.clone();
    rig.stop(1);
    for segment in &rig.segments(1)[..3] {
        rig.cluster
            .simulation
            .remove_path(&host(BrokerId(1)), segment);
    }
    rig.start(1);
    // The current copy goes on in the same directory, and expires the first objects.
    write_backed_up(&mut rig);
    rig.cluster.pass(15_000);
    assert!(rig.log_start(1) > 0);
    let mut copy = Rig::with_store(1);
    copy.cluster = restore_copy(&rig.cluster).0;
    wait_for_backup(&copy);
    assert!(load(&copy, "rescued") == lost);

    let bytes = backup_bytes(&rig);
    let deletion = BackupDeletion::LostCopies {
        topics: vec![rig.place.id],
        index_max: u64::MAX,
    };
    delete(&rig.cluster, deletion);
    wait_for_requests(&rig.cluster);
    assert_eq!(lost_copies(&rig), 0);
    rig.wait_until("their objects go", |rig| backup_bytes(rig) < bytes);
}

#[test]
fn a_loss_is_noticed_after_the_remote_tier_has_taken_other_records_at_its_offsets() {
    let mut rig = backed_up(1);
    write_backed_up(&mut rig);
    set_interval(&rig.cluster, 0);
    rig.cluster.pass(3_000);
    let lost = replace_disk(&mut rig);
    let tiered = [
        ("remote.storage.enable", "true"),
        ("local.retention.bytes", "1"),
    ];
    let topic = control_api::message::ConfigResource::Topic(rig.place.id);
    rig.cluster.set_configs(topic, &tiered);
    rig.write(40);
    wait_for_local_start(&rig, &[1], 300);
    set_interval(&rig.cluster, 1_000);
    wait_for_backup(&rig);
    assert!(load(&rig, "rescued") == lost);
}
