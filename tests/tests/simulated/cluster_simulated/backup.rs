//! The continuous backup. `cluster/checks/restored.rs` has the invariants of a restore.

#[path = "backup/compacted.rs"]
mod compacted;
#[path = "backup/erased.rs"]
mod erased;
#[path = "backup/history.rs"]
mod history;
#[path = "backup/lost_copies.rs"]
mod lost_copies;

use config_tables::backup::RESTORE_SEQUENCE;
use control_api::calls::{AlterConfigs, DescribeFailures};
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, NewTopic};
use controlplane::command::MetaCommand;
use dataplane::io::{Instant, Io};
use millrace_tests::cluster::backup::{
    reported_ms, restore_copy, set_interval, wait_for_recovery_point,
};
use millrace_tests::cluster::by_id::Place;
use millrace_tests::cluster::checks::backup_objects;
use millrace_tests::cluster::client::Client;
use millrace_tests::cluster::coverage::Effect;
use millrace_tests::cluster::history::set_length;
use millrace_tests::cluster::kinds::{Kind, Kinds};
use millrace_tests::cluster::object_store::is_of_backup;
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::cluster::{Cluster, committed, host, port, stored};
use millrace_tests::sweep::for_each_seed;
use wire::BatchBuilder;

use super::rig::Rig;
use super::tiering::{idempotent_batch, objects, offloaded, wait_for_local_start};
use super::{KINDS, LENGTH};

/// Its partition is not tiered. It has no history, so that replaced objects go at once.
fn backed_up(replicas: i32) -> Rig {
    let rig = Rig::with_store(replicas);
    set_interval(&rig.cluster, 1_000);
    set_length(&rig.cluster, 0);
    rig
}

fn wait_for_backup(rig: &Rig) {
    wait_for_recovery_point(&rig.cluster, rig.cluster.clients.wall_clock_ms());
}

fn is_restoring(rig: &Rig) -> bool {
    rig.cluster.control.borrow().image().broker_configs[&None].contains_key(RESTORE_SEQUENCE)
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
fn a_topic_is_undeleted_and_replaced_under_a_backup() {
    let kinds = Kinds::of(&[Kind::Backup, Kind::Undelete]);
    let counts = run_with(3, LENGTH, 3, kinds).coverage.counts();
    assert!(counts.contains_key(&Effect::TopicUndeleted));
    assert!(counts.contains_key(&Effect::TopicReplaced));
}

/// The seed must have an undeleted partition that lacks a marker while the backup takes cuts.
#[test]
fn a_transaction_that_was_committed_during_a_deletion_is_restored() {
    let kinds = Kinds::of(&[Kind::Backup, Kind::Undelete, Kind::Transactions]);
    let counts = run_with(2, Length::Steps(6), 3, kinds).coverage.counts();
    assert!(counts.contains_key(&Effect::MarkerMissedWhileDeleted));
}

fn write_key(rig: &mut Rig, key: &str, value: Option<&[u8]>) {
    let now_ms = rig.cluster.clients.wall_clock_ms();
    let mut batch = BatchBuilder::new(now_ms);
    batch.record(now_ms, Some(key.as_bytes()), value, &[]);
    rig.produce(&batch.build());
    rig.cluster.pass(10);
}

#[test]
fn a_key_stays_deleted_if_its_tombstone_expires_during_the_upload_of_its_value() {
    let mut rig = Rig::with_store(1);
    let backoff = [("log.cleaner.backoff.ms", "100")];
    (rig.cluster).set_configs(ConfigResource::Broker(None), &backoff);
    rig.cluster.pass(15_000);
    write_key(&mut rig, "deleted", Some(b"value"));
    (0..7).for_each(|key| write_key(&mut rig, &key.to_string(), Some(&[0; 1_000])));
    write_key(&mut rig, "deleted", None);
    write_key(&mut rig, "last", Some(b"value"));
    let bucket = rig.cluster.bucket.clone().unwrap();
    bucket.is_slow.set(true);
    set_interval(&rig.cluster, 1_000);
    let is_read = |rig: &Rig| {
        let replica = stored::replica(&rig.cluster, BrokerId(1), &rig.place).unwrap();
        replica.mobility().is_pinned()
    };
    rig.wait_until("the upload begins", is_read);
    let compaction = [("cleanup.policy", "compact"), ("delete.retention.ms", "0")];
    (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &compaction);
    rig.wait_until("the upload ends", |rig| !is_read(rig));
    bucket.is_slow.set(false);
    wait_for_backup(&rig);
    let (restored, _) = restore_copy(&rig.cluster);
    let records = committed::read(&restored, &rig.place).records;
    assert!(records.contains_key(&9));
    assert!(!records.contains_key(&0) || records.contains_key(&8));
}

#[test]
fn a_restore_has_whole_transactions_and_their_offsets() {
    let kinds = Kinds::of(&[Kind::Backup, Kind::Transactions, Kind::Compaction]);
    for_each_seed(1, |seed| {
        let counts = run_with(seed, LENGTH, 3, kinds).coverage.counts();
        assert!(counts.contains_key(&Effect::RestoredTransactionCompared));
    });
}

/// One partition with one replica.
fn create_on(cluster: &Cluster, broker: i32, name: &str) -> Place {
    let topic = NewTopic {
        name: name.into(),
        id: TopicId([broker as u8; 16]),
        partitions: 1,
        replication_factor: 1,
        assignment: vec![vec![BrokerId(broker)]],
        configs: Default::default(),
    };
    let place = Place {
        id: topic.id,
        topic: name.into(),
        partition: 0,
    };
    let creation = MetaCommand::CreateTopics(vec![topic]);
    cluster.control.borrow_mut().propose(&creation);
    place
}

#[test]
fn a_cut_has_no_output_without_its_input_although_one_broker_is_sampled_late() {
    let rig = backed_up(3);
    let cluster = &rig.cluster;
    let input = create_on(cluster, 2, "input");
    let output = create_on(cluster, 3, "output");
    cluster.pass(1_000);
    (cluster.simulation).narrow_link(&host(BrokerId(1)), &host(BrokerId(3)), Some(30));
    let mut source = Client::of(cluster.clients.clone(), port(BrokerId(2)));
    let mut sink = Client::of(cluster.clients.clone(), port(BrokerId(3)));
    cluster.clients.spawn(async move {
        loop {
            let offset = source.produce("input", 0, b"in").await;
            source.try_fetch_from("input", 0, offset).await.unwrap();
            sink.produce("output", 0, b"out").await;
        }
    });
    for _ in 0..3 {
        wait_for_backup(&rig);
        let ends = restore_copy(cluster).1.backup_ends();
        let read = ends[&(input.id, 0)];
        let written = ends[&(output.id, 0)];
        assert!(0 < written && written <= read, "{written} of {read}");
    }
}

#[test]
fn a_busy_partition_is_backed_up_while_another_stays_unavailable() {
    let mut rig = backed_up(3);
    let lone = create_on(&rig.cluster, 3, "lone");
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
    let behind_since_ms = snapshot.backup().unwrap()[&(lone.id, 0)].behind_since_ms;
    assert!(behind_since_ms.is_some_and(|ms| ms > 0));
    assert!(committed::read(&restored, &rig.place).end > 600);
}

#[test]
fn the_backup_shrinks_with_its_log_and_goes_when_it_is_deleted() {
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
    wait_for_backup(&rig);
    rig.wait_until("the restore ends", |rig| !is_restoring(rig));
    set_interval(&rig.cluster, 0);
    backup_objects::check_deleted(&rig.cluster);
    // An upload arrives after the listings have become empty.
    rig.cluster.pass(20_000);
    let late = "simulated/backup/0000000000000001-0000000000000001.records";
    objects(&rig).insert(late.to_owned(), Vec::new());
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
fn the_backup_keeps_a_batch_that_recovery_has_replaced_with_a_gap() {
    let mut rig = backed_up(1);
    rig.write(3);
    rig.cluster.pass(61_000);
    rig.stop(1);
    // In the length, so that the batch cannot stay as a corrupt range.
    rig.flip_bit(1, 10, 9);
    rig.start(1);
    assert_eq!(rig.consume(0..30).len(), 20);
    for _ in 0..20 {
        rig.write(1);
        rig.cluster.pass(1_000);
    }
    wait_for_backup(&rig);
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

#[test]
fn a_merge_that_the_cleaner_forbids_holds_back_no_record() {
    for_each_seed(1, |seed| {
        let mut rig = backed_up(1);
        let backoff = [("log.cleaner.backoff.ms", "100")];
        (rig.cluster).set_configs(ConfigResource::Broker(None), &backoff);
        let compaction = [("cleanup.policy", "compact")];
        for second in 0..40 {
            // By then the copy has a merged piece and later ones.
            if second == 18 + seed % 8 {
                (rig.cluster).set_configs(ConfigResource::Topic(rig.place.id), &compaction);
            }
            write_key(&mut rig, "key", Some(b"value"));
            rig.cluster.pass(1_000);
            let age_ms = rig.cluster.clients.wall_clock_ms() - reported_ms(&rig.cluster);
            assert!(second < 5 || age_ms < 5_000, "the backup stalls");
        }
    });
}

#[test]
fn a_sweep_that_hangs_holds_back_no_round() {
    let mut rig = backed_up(1);
    rig.cluster
        .bucket
        .as_ref()
        .unwrap()
        .hangs_in_sweeps
        .set(true);
    for _ in 0..3 {
        rig.write(1);
        let written_ms = rig.cluster.clients.wall_clock_ms();
        rig.cluster.pass(5_000);
        assert!(reported_ms(&rig.cluster) > written_ms);
    }
}

#[test]
fn a_stalled_backup_is_reported_until_the_store_is_repaired() {
    let rig = backed_up(3);
    let subjects = || {
        let failures = committed::call(&rig.cluster, DescribeFailures).unwrap();
        Vec::from_iter(failures.into_keys())
    };
    wait_for_backup(&rig);
    let bucket = rig.cluster.bucket.clone().unwrap();
    bucket.down_until.set(Instant(u64::MAX));
    rig.cluster.pass(65_000);
    assert!(subjects().contains(&"backup: was late".to_owned()));
    bucket.down_until.set(Instant(0));
    rig.cluster.pass(20_000);
    assert_eq!(subjects(), [""; 0]);
}

#[test]
fn a_paused_backup_outlives_its_brokers_and_continues() {
    let mut rig = backed_up(3);
    rig.write(20);
    wait_for_backup(&rig);
    set_interval(&rig.cluster, 0);
    rig.cluster.pass(3_000);
    let paused_ms = reported_ms(&rig.cluster);
    rig.write(3);
    for broker in 1..=3 {
        rig.stop(broker);
        rig.cluster.pass(10_000);
        rig.start(broker);
    }
    let (restored, snapshot) = restore_copy(&rig.cluster);
    assert_eq!(
        snapshot.recovery_point_ms().unwrap() / 1_000,
        paused_ms / 1_000
    );
    assert_eq!(committed::read(&restored, &rig.place).records.len(), 200);
    assert_eq!(restored.control.borrow().meta().loss_count(), 1);

    let kept = Vec::from_iter(
        objects(&rig)
            .keys()
            .filter(|it| it.ends_with(".data"))
            .cloned(),
    );
    set_interval(&rig.cluster, 1_000);
    wait_for_backup(&rig);
    rig.cluster.pass(10_000);
    assert!(!kept.is_empty() && kept.iter().all(|it| objects(&rig).contains_key(it)));
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
    assert_eq!(rig.cluster.control.borrow().meta().loss_count(), 0);
}

#[test]
fn a_remote_tier_that_has_overtaken_a_paused_backup_is_restored() {
    let mut rig = offloaded(0, "2");
    set_interval(&rig.cluster, 1_000);
    rig.write(1);
    wait_for_backup(&rig);
    set_interval(&rig.cluster, 0);
    rig.cluster.pass(3_000);
    rig.write(20);
    let (end, _) = rig.acknowledged[rig.acknowledged.len() - 100];
    wait_for_local_start(&rig, &[1, 2, 3], end);
    rig.cluster.pass(3_000);
    rig.acknowledged.retain(|(offset, _)| *offset < end);
    rig.cluster = restore_copy(&rig.cluster).0;
    rig.reconnect();
    rig.assert_nothing_lost();
}

#[test]
fn no_config_call_ends_a_restore() {
    let mut rig = backed_up(3);
    rig.write(20);
    wait_for_backup(&rig);
    rig.cluster = restore_copy(&rig.cluster).0;
    let bucket = rig.cluster.bucket.clone().unwrap();
    bucket.down_until.set(Instant(u64::MAX));
    let deletion = ConfigOperation::Delete(RESTORE_SEQUENCE.to_owned());
    for (operations, replace_all) in [(vec![deletion], false), (Vec::new(), true)] {
        let change = ConfigChange {
            resource: ConfigResource::Broker(None),
            operations,
            replace_all,
        };
        let call = AlterConfigs {
            changes: vec![change],
            validate_only: false,
        };
        let results = committed::call(&rig.cluster, call).unwrap();
        assert_eq!(results[0].is_ok(), replace_all);
        rig.cluster.pass(3_000);
        assert!(is_restoring(&rig));
    }
    bucket.down_until.set(Instant(0));
    rig.reconnect();
    rig.assert_nothing_lost();
    rig.wait_until("the restore ends", |rig| !is_restoring(rig));
}
