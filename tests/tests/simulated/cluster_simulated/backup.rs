//! The continuous backup. `cluster/checks/restored.rs` has the invariants of a restore.

use control_api::ids::{BrokerId, TopicId};
use control_api::message::NewTopic;
use controlplane::command::MetaCommand;
use dataplane::io::Io;
use millrace_tests::cluster::backup::{
    reported_ms, restore_copy, set_interval, wait_for_recovery_point,
};
use millrace_tests::cluster::checks::backup_objects;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::object_store::is_of_backup;
use millrace_tests::cluster::run::run_with;
use millrace_tests::cluster::{committed, stored};
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;
use super::tiering::{idempotent_batch, objects, offloaded, wait_for_local_start};
use super::{KINDS, LENGTH};

/// Its partition is not tiered.
fn backed_up(replicas: i32) -> Rig {
    let rig = Rig::with_store(replicas);
    set_interval(&rig.cluster, 1_000);
    rig
}

fn wait_for_backup(rig: &Rig) {
    wait_for_recovery_point(&rig.cluster, rig.cluster.clients.wall_clock_ms());
}

fn backup_bytes(rig: &Rig) -> usize {
    let objects = objects(rig);
    let own = objects.iter().filter(|(name, _)| is_of_backup(name));
    own.map(|(_, bytes)| bytes.len()).sum()
}

#[test]
fn a_restore_reaches_the_reported_recovery_point_under_all_faults() {
    for_each_seed(2, |seed| {
        let outcome = run_with(seed, LENGTH, 3, KINDS.draw(seed).with(Kind::Backup));
        assert!(outcome.coverage.counts()[&Effect::BackupRestored] > 0);
    });
}

#[test]
fn a_restore_has_whole_transactions_and_their_offsets() {
    let kinds = Kinds::of(&[Kind::Backup, Kind::Transactions, Kind::Compaction]);
    for_each_seed(1, |seed| {
        let counts = run_with(seed, LENGTH, 3, kinds).coverage.counts();
        assert!(counts.contains_key(&Effect::RestoredTransactionCompared));
    });
}

#[test]
fn a_busy_partition_is_backed_up_while_another_stays_unavailable() {
    let mut rig = backed_up(3);
    let lone = NewTopic {
        name: "lone".into(),
        id: TopicId([2; 16]),
        partitions: 1,
        replication_factor: 1,
        assignment: vec![vec![BrokerId(3)]],
        configs: Default::default(),
    };
    let creation = MetaCommand::CreateTopics(vec![lone]);
    rig.cluster.control.borrow_mut().propose(&creation);
    rig.write(1);
    wait_for_backup(&rig);
    rig.kill(3);
    let killed_ms = rig.cluster.clients.wall_clock_ms();
    for _ in 0..80 {
        rig.write(1);
        rig.cluster.pass(500);
    }
    assert!(reported_ms(&rig.cluster) <= killed_ms);
    let (restored, snapshot) = restore_copy(&rig.cluster);
    let behind_since_ms = snapshot.backup().unwrap()[&(TopicId([2; 16]), 0)].behind_since_ms;
    assert!(behind_since_ms.is_some_and(|ms| ms > 0));
    assert!(committed::read(&restored, &rig.place).end > 600);
}

#[test]
fn the_backup_shrinks_with_its_log_and_goes_when_it_is_turned_off() {
    let mut rig = backed_up(3);
    for _ in 0..20 {
        rig.write(5);
        rig.cluster.pass(500);
    }
    wait_for_backup(&rig);
    let full_bytes = backup_bytes(&rig);
    rig.delete_records(950);
    rig.wait_until("the backup shrinks", |rig| {
        backup_bytes(rig) < full_bytes / 4
    });
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
    set_interval(&rig.cluster, 0);
    backup_objects::check_deleted(&rig.cluster);
}

#[test]
fn a_restored_partition_recognizes_a_retry_of_a_batch_in_its_remote_tier() {
    let mut rig = offloaded(0, "2");
    set_interval(&rig.cluster, 1_000);
    let offset = rig.produce(&idempotent_batch(0));
    rig.write(20);
    wait_for_local_start(&rig, &[1, 2, 3], offset + 1);
    rig.write(1);
    wait_for_backup(&rig);
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    assert_eq!(rig.produce(&idempotent_batch(0)), offset);
    rig.assert_nothing_lost();
}

#[test]
fn the_backup_keeps_a_batch_that_is_corrupt_on_the_only_replica() {
    let mut rig = backed_up(1);
    rig.write(2);
    // After a checkpoint, recovery keeps a corrupt batch that is not the last one.
    rig.cluster.pass(61_000);
    rig.stop(1);
    rig.flip_bit(1, 0, 100);
    rig.start(1);
    // Long enough for merges, and for objects of the partition's own.
    for _ in 0..20 {
        rig.write(1);
        rig.cluster.pass(1_000);
    }
    wait_for_backup(&rig);
    let replica = stored::replica(&rig.cluster, BrokerId(1), &rig.place).unwrap();
    assert_eq!(replica.log().corruption().corrupt_ranges().len(), 1);
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
}

#[test]
fn a_missing_object_is_uploaded_again() {
    let mut rig = Rig::with_store(3);
    rig.write(20);
    set_interval(&rig.cluster, 1_000);
    wait_for_backup(&rig);
    rig.write(1);
    rig.cluster.pass(20_000);
    for suffix in [".data", ".records"] {
        let is_victim = |name: &&String| is_of_backup(name) && name.ends_with(suffix);
        let victim = objects(&rig).keys().find(is_victim).cloned().unwrap();
        objects(&rig).remove(&victim);
        rig.cluster.pass(10_000);
        backup_objects::check_complete(&objects(&rig));
        rig.write(1);
        rig.cluster.pass(15_000);
    }
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
}
