//! A bit flips in a closed segment, which recovery does not read.

use control_api::ids::BrokerId;
use control_api::message::ConfigResource;
use control_api::partitions::Reassignment;
use controlplane::command::MetaCommand;
use millrace_tests::cluster::stored;
use millrace_tests::sim::SimOptions;
use millrace_tests::sweep::for_each_seed;
use wire::BatchBuilder;

use super::rig::Rig;

/// In a batch: its base offset, length, leader epoch, magic byte, CRC, record count, and a record.
const POSITIONS: [u64; 7] = [7, 10, 15, 16, 18, 60, 500];

/// Every log has written a checkpoint by then.
const CHECKPOINT_MS: u64 = 61_000;

/// Every broker has stored its high watermarks by then.
const WATERMARKS_MS: u64 = 7_000;

fn with_corrupt_leader(test: impl Fn(&mut Rig)) {
    for_each_seed(1, |seed| {
        for at in POSITIONS {
            eprintln!("flipping byte {at} of a batch");
            let mut rig = Rig::new(seed, "2");
            rig.write(20);
            rig.cluster.pass(CHECKPOINT_MS);
            rig.stop(1);
            rig.flip_bit(1, 70, at);
            rig.start(1);
            rig.elect(1, false);
            test(&mut rig);
            rig.assert_recovers();
        }
    });
}

#[test]
fn consumers_of_a_corrupt_leader_get_intact_batches_and_it_is_repaired() {
    with_corrupt_leader(Rig::assert_nothing_lost);
}

#[test]
fn a_wiped_follower_of_a_corrupt_leader_gets_an_intact_copy() {
    with_corrupt_leader(|rig| {
        rig.stop(3);
        rig.cluster.lose_disk(BrokerId(3));
        rig.start(3);
    });
}

#[test]
fn the_scrub_finds_and_repairs_what_nobody_reads() {
    for_each_seed(2, |seed| {
        for broker in [1, 2] {
            let mut rig = Rig::new(seed, "2");
            rig.write(20);
            rig.flip_bit(broker, 70, 500);
            rig.assert_recovers();
        }
    });
}

/// Kills all brokers, and flips a bit in the header of each listed batch. Recovery reads them, since there is no checkpoint yet.
fn recovers_with_bad_headers(damaged: [&[i64]; 3]) {
    recovers_after(|rig| rig.write(20), damaged);
}

fn recovers_after(write: fn(&mut Rig), damaged: [&[i64]; 3]) {
    for_each_seed(2, |seed| {
        // The offset, the length and the magic byte.
        for at in [7, 10, 16] {
            let mut rig = Rig::new(seed, "2");
            write(&mut rig);
            rig.cluster.pass(WATERMARKS_MS);
            [1, 2, 3].into_iter().for_each(|broker| rig.kill(broker));
            for (broker, offsets) in (1..).zip(damaged) {
                // From the end, because the helper walks the headers.
                (offsets.iter().rev()).for_each(|offset| rig.flip_bit(broker, *offset, at));
            }
            [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
            rig.assert_recovers();
            rig.wait_until("no replica is corrupt", |rig| {
                rig.cluster
                    .control
                    .borrow()
                    .meta()
                    .replica_health(None)
                    .is_empty()
            });
            assert_eq!(rig.cluster.control.borrow().meta().loss_count(), 0);
        }
    });
}

#[test]
fn another_bad_header_on_each_replica_loses_nothing() {
    recovers_with_bad_headers([&[10], &[70], &[120]]);
}

#[test]
fn one_intact_copy_of_each_batch_is_enough() {
    recovers_with_bad_headers([&[10, 70], &[70, 120], &[10, 120]]);
}

/// The range is the first batch of a segment, in a later leader epoch than the first.
#[test]
fn deleting_up_to_a_range_that_no_replica_can_repair_keeps_the_records_after_it() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.stop(1);
        rig.start(1);
        rig.wait_for_isr(&[1, 2, 3]);
        rig.write(20);
        rig.cluster.pass(WATERMARKS_MS);
        [1, 2, 3].into_iter().for_each(|broker| rig.kill(broker));
        [1, 2, 3]
            .into_iter()
            .for_each(|broker| rig.flip_bit(broker, 100, 16));
        [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
        rig.wait_for_isr(&[1, 2, 3]);
        let stable = |rig: &Rig| {
            let leader = stored::replica(&rig.cluster, rig.record().leader.unwrap(), &rig.place);
            leader.unwrap().last_stable_offset().0
        };
        assert_eq!(stable(&rig), 100, "the range may hide a transaction");
        if seed % 4 >= 2 {
            rig.delete_records(100);
            rig.cluster.pass(CHECKPOINT_MS);
            [1, 2, 3].into_iter().for_each(|broker| rig.stop(broker));
            [1, 2, 3].into_iter().for_each(|broker| rig.start(broker));
        }
        rig.delete_records(110);
        rig.wait_until("the leader has scanned its log", |rig| stable(rig) == 200);
        // The first healthy replica takes the lead, and a write during that change is stored twice.
        rig.wait_until("no replica is corrupt", |rig| {
            let control = rig.cluster.control.borrow();
            control.meta().replica_health(None).is_empty()
        });
        rig.write(1);
        rig.assert_nothing_lost();
        assert_eq!(rig.acknowledged.last().unwrap().0, 209);
    });
}

#[test]
fn a_bad_header_among_deleted_records_costs_no_producer_state() {
    let mut rig = Rig::new(0, "2");
    let mut batch = BatchBuilder::new(SimOptions::seeded(0).wall_clock_ms);
    batch.producer(7, 0, 0);
    batch.record(
        SimOptions::seeded(0).wall_clock_ms,
        None,
        Some(b"first"),
        &[],
    );
    rig.produce(&batch.build());
    rig.delete_records(1);
    rig.kill(1);
    rig.flip_bit(1, 0, 16);
    rig.start(1);
    let replica = stored::replica(&rig.cluster, BrokerId(1), &rig.place).unwrap();
    assert!(replica.log().producer_table().knows_producer(7));
}

#[test]
fn bad_headers_at_the_ends_of_segments_lose_nothing() {
    recovers_with_bad_headers([&[40], &[90, 100], &[130, 140]]);
}

/// New leader epochs start at offsets 30, 60, 90 and so on.
fn write_in_many_epochs(rig: &mut Rig) {
    for order in [[2, 3, 1], [1, 2, 3]].into_iter().cycle().take(7) {
        rig.write(3);
        let reorder = MetaCommand::ReassignPartitions(vec![Reassignment {
            topic: rig.place.id,
            partition: 0,
            replicas: Some(order.map(BrokerId).to_vec()),
        }]);
        rig.cluster.control.borrow_mut().propose(&reorder);
        rig.elect(order[0], false);
        rig.cluster.pass(300);
    }
}

#[test]
fn bad_headers_at_epoch_changes_lose_nothing() {
    recovers_after(write_in_many_epochs, [&[180], &[110, 120], &[80, 90, 100]]);
    recovers_after(write_in_many_epochs, [&[20, 30], &[60, 70], &[170, 180]]);
}

#[test]
fn bad_headers_in_a_compacted_log_lose_nothing() {
    let write = |rig: &mut Rig| {
        rig.write(20);
        let configs = [
            ("min.compaction.lag.ms", "3600000"),
            ("cleanup.policy", "compact"),
        ];
        let topic = ConfigResource::Topic(rig.place.id);
        rig.cluster.set_configs(topic, &configs);
    };
    recovers_after(write, [&[10], &[70], &[120]]);
}
