//! Restores of a cluster and of a deleted topic from the object store, and who may use that store.

use control_api::ids::{BrokerId, TopicId};
use control_api::message::Response;
use control_api::tiering::TopicRestore;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::bucket_restore::{replace_everything, take_over};
use millrace_tests::cluster::checks::tiers;
use millrace_tests::cluster::object_store::{Objects, RESTORE_WINDOW_MS};

use super::TOPIC;
use super::rig::Rig;
use super::tiering::{
    idempotent_batch, list_offset, object_count, objects, offloaded, remote, set_outage,
    swap_objects, wait_for_local_start,
};

/// Uploads an idempotent batch, and waits for a snapshot that has it. Returns its offset.
fn upload_idempotent_batch(rig: &mut Rig) -> i64 {
    let offset = rig.produce(&idempotent_batch(0));
    rig.write(20);
    wait_for_local_start(rig, &[1, 2, 3], offset + 1);
    rig.cluster.pass(5_000);
    offset
}

/// The partition has what was uploaded, continues after it, and uploads again.
fn assert_continues(rig: &mut Rig, end: i64, idempotent: i64) {
    rig.acknowledged.retain(|(offset, _)| *offset < end);
    assert_eq!((list_offset(rig, -2), list_offset(rig, -1)), (0, end));
    rig.wait_for_isr(&[1, 2, 3]);
    let leader = rig.record().leader.unwrap().0;
    assert_eq!(rig.produce(&idempotent_batch(0)), idempotent);
    rig.stop(leader);
    assert_eq!(rig.produce(&idempotent_batch(0)), idempotent);
    rig.start(leader);
    rig.write(20);
    wait_for_local_start(rig, &[1, 2, 3], end + 100);
    rig.assert_nothing_lost();
    tiers::check_swept(&rig.cluster);
}

fn delete_topic(rig: &Rig) {
    let deletion = MetaCommand::DeleteTopics(vec![rig.place.id]);
    rig.cluster.control.borrow_mut().propose(&deletion);
}

fn restore_topic(rig: &Rig, new_id: TopicId) -> bool {
    let restore = MetaCommand::RestoreTopic(TopicRestore {
        name: TOPIC.to_owned(),
        new_name: TOPIC.to_owned(),
        new_id,
    });
    let response = rig.cluster.control.borrow_mut().propose(&restore);
    matches!(response, Response::Topics(results) if results[0].is_ok())
}

/// Writes and deletes records, and returns the objects, none of which may have changed.
fn assert_store_is_left_alone(rig: &mut Rig) -> Objects {
    rig.cluster.pass(3_000);
    let (before, committed) = (objects(rig).clone(), remote(rig).unwrap().manifest);
    rig.write(20);
    rig.delete_records(100);
    rig.cluster.pass(15_000);
    assert_eq!(remote(rig).unwrap().manifest, committed);
    delete_topic(rig);
    rig.cluster.pass(3 * RESTORE_WINDOW_MS);
    assert!(*objects(rig) == before);
    before
}

#[test]
fn a_restored_cluster_continues_after_the_records_of_its_snapshot() {
    for seed in 0..2 {
        let mut rig = offloaded(seed, "2");
        let idempotent = upload_idempotent_batch(&mut rig);
        let end = remote(&rig).unwrap().end();
        let (first, restored) = take_over(&rig.cluster);
        assert!(
            take_over(&rig.cluster).0 == first,
            "each controller gets the same state"
        );
        assert_store_is_left_alone(&mut rig);
        replace_everything(&mut rig.cluster, restored);
        assert_continues(&mut rig, end, idempotent);
    }
}

#[test]
fn a_restore_falls_back_to_an_intact_snapshot() {
    let mut rig = offloaded(0, "2");
    let idempotent = upload_idempotent_batch(&mut rig);
    let end = remote(&rig).unwrap().end();
    (1..=3).for_each(|id| rig.kill(id));
    let newest = tiers::newest_snapshot(&objects(&rig)).unwrap();
    let part = format!("/snapshots/{:016x}-", newest.store_claims.current.sequence);
    let damage = |(_, bytes): (_, &mut Vec<u8>)| *bytes.last_mut().unwrap() ^= 1;
    objects(&rig)
        .iter_mut()
        .filter(|(name, _)| name.contains(&part))
        .for_each(damage);
    let (image, restored) = take_over(&rig.cluster);
    assert!(image.index < newest.index);
    replace_everything(&mut rig.cluster, restored);
    assert_continues(&mut rig, end, idempotent);
}

#[test]
fn an_older_copy_of_the_cluster_changes_nothing_in_the_store() {
    let mut rig = offloaded(0, "2");
    (1..=3).for_each(|id| rig.stop(id));
    let controllers = rig.cluster.control.borrow().save();
    (1..=3).for_each(|id| rig.start(id));
    rig.write(20);
    rig.cluster.pass(10_000);
    (1..=3).for_each(|id| rig.cluster.lose_disk(BrokerId(id)));
    rig.cluster.control.borrow_mut().restore(controllers);
    (1..=3).for_each(|id| rig.start(id));
    rig.elect(1, true);
    // Its manifest is gone, so it does not even take a store without claims.
    let all = objects(&rig).clone();
    objects(&rig).retain(|name, _| !name.contains("/claims/"));
    rig.cluster.pass(10_000);
    assert!(tiers::newest_snapshot(&objects(&rig)).is_none());
    *objects(&rig) = all;
    assert_store_is_left_alone(&mut rig);
}

#[test]
fn a_cluster_without_remote_records_moves_only_to_a_store_that_names_it() {
    let mut rig = Rig::with_configs(
        0,
        &[
            ("remote.storage.enable", "true"),
            ("local.retention.bytes", "1"),
        ],
    );
    rig.cluster.pass(5_000);
    let first = swap_objects(&rig, Objects::new());
    rig.write(40);
    rig.cluster.pass(15_000);
    assert!(objects(&rig).is_empty());
    objects(&rig).insert("owner".to_owned(), first["owner"].clone());
    wait_for_local_start(&rig, &[1, 2, 3], 300);
    objects(&rig).remove("owner");
    rig.wait_until("the owner is back", |rig| {
        objects(rig).contains_key("owner")
    });
    rig.assert_nothing_lost();
}

#[test]
fn deleting_a_topic_frees_a_full_store() {
    let mut rig = offloaded(0, "2");
    rig.cluster.pass(10_000);
    let (bucket, count) = (rig.cluster.bucket.clone().unwrap(), objects(&rig).len());
    bucket.objects_max.set(count - 1);
    rig.cluster.pass(5_000);
    rig.write(1);
    delete_topic(&rig);
    rig.cluster.pass(3 * RESTORE_WINDOW_MS);
    assert_eq!(object_count(&rig), 0);
}

#[test]
fn another_broker_stores_the_snapshots_when_the_first_is_down() {
    let mut rig = offloaded(0, "2");
    rig.kill(1);
    let index = rig.cluster.control.borrow().image().index;
    rig.wait_until("a snapshot", |rig| {
        tiers::newest_snapshot(&objects(rig)).unwrap().index > index
    });
}

#[test]
fn a_deleted_topic_is_restored_within_its_window() {
    let mut rig = offloaded(0, "2");
    rig.stop(1);
    rig.start(1);
    rig.wait_for_isr(&[1, 2, 3]);
    let idempotent = upload_idempotent_batch(&mut rig);
    let (end, new_id) = (remote(&rig).unwrap().end(), TopicId([2; 16]));
    assert!(!restore_topic(&rig, new_id));
    delete_topic(&rig);
    rig.cluster.pass(RESTORE_WINDOW_MS - 1_000);
    assert!(restore_topic(&rig, new_id) && restore_topic(&rig, new_id));
    rig.place.id = new_id;
    assert_continues(&mut rig, end, idempotent);

    // The window does not pass while no snapshot can be stored.
    delete_topic(&rig);
    set_outage(&rig, true);
    rig.cluster.pass(2 * RESTORE_WINDOW_MS);
    let deleted = rig.cluster.control.borrow().image().deleted_topics.clone();
    assert_eq!(deleted.all_tiered().count(), 1);
    set_outage(&rig, false);
    rig.cluster.pass(3 * RESTORE_WINDOW_MS);
    assert_eq!(object_count(&rig), 0);
    assert!(!restore_topic(&rig, TopicId([3; 16])));
}
