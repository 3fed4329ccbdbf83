//! A bit flips in a closed segment, which recovery does not read.

use control_api::ids::BrokerId;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;

/// In a batch: its base offset, length, leader epoch, magic byte, CRC, record count, and a record.
const POSITIONS: [u64; 7] = [7, 10, 15, 16, 18, 60, 500];

/// Every log has written a checkpoint by then.
const CHECKPOINT_MS: u64 = 61_000;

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
