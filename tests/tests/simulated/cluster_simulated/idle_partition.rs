//! A replicated partition without traffic costs its leader nothing, and still notices what changes.

use control_api::ids::BrokerId;
use millrace_tests::cluster::stored;
use millrace_tests::sim::CrashKind;
use millrace_tests::sweep::for_each_seed;

use super::rig::Rig;
use super::{begin, record};

/// The default of `replica.lag.time.max.ms`.
const LAG_MS_MAX: u64 = 30_000;

fn periodic_visits(rig: &Rig, broker: i32) -> u64 {
    let process = &rig.cluster.processes.borrow()[&BrokerId(broker)];
    let metrics = &process.shards.borrow()[0].shard.metrics;
    metrics.flush();
    let visits = &metrics.families.partition_visits;
    visits.with_label_values(&["periodic"]).get()
}

#[test]
fn a_leader_visits_an_idle_partition_no_more_often_than_its_followers_do() {
    let mut rig = Rig::new(0, "2");
    rig.write(1);
    // Every replica has one last burst of visits about 70 s after the write.
    rig.cluster.pass(3 * LAG_MS_MAX);
    let before = [1, 2].map(|id| periodic_visits(&rig, id));
    rig.cluster.pass(LAG_MS_MAX);
    let [leader, follower] = [1, 2].map(|id| periodic_visits(&rig, id) - before[id as usize - 1]);
    assert_eq!(leader, follower);
    assert!((3..=4).contains(&leader), "retention runs every 10 s");
}

#[test]
fn followers_learn_the_last_high_watermark_without_another_append() {
    for_each_seed(8, |seed| {
        // Without a spare replica there is no delay, because a successor could not advance the high watermark itself.
        let (in_sync_min, delay_ms) = [("2", 500), ("3", 10)][seed as usize / 2 % 2];
        let mut rig = Rig::new(seed, in_sync_min);
        for _ in 0..3 {
            rig.write(3);
            rig.cluster.pass(delay_ms);
            let watermarks = [1, 2, 3].map(|id| {
                let replica = stored::replica(&rig.cluster, BrokerId(id), &rig.place);
                replica.unwrap().high_watermark().0
            });
            assert_eq!(watermarks, [rig.acknowledged.len() as i64; 3]);
        }
    });
}

#[test]
fn idle_time_does_not_count_as_lag() {
    for_each_seed(4, |seed| {
        let mut rig = Rig::new(seed, "2");
        rig.cluster.tolerate_slow_replicas();
        rig.write(1);
        rig.cluster.pass(3 * LAG_MS_MAX);
        rig.set_cut(1, &[3], true);
        rig.write_unacknowledged();
        rig.cluster.pass(LAG_MS_MAX - 3_000);
        assert_eq!(rig.record().in_sync.len(), 3);
        rig.cluster.pass(6_000);
        assert_eq!(rig.record().in_sync, [1, 2].map(BrokerId));
        rig.set_cut(1, &[3], false);
        rig.assert_recovers();
    });
}

/// Its connections do not say that it is gone, and nobody who leads has anything to send that would show it.
#[test]
fn a_broker_that_lost_its_power_is_in_sync_again_though_nobody_produces() {
    for_each_seed(8, |seed| {
        let (mut cluster, ..) = begin(seed);
        cluster.pass(1_000);
        let leader = record(&cluster).leader;
        let lost = cluster.brokers().find(|id| Some(*id) != leader).unwrap();
        cluster.crash(lost, CrashKind::PowerLost);
        cluster.pass(3_000);
        assert!(!record(&cluster).in_sync.contains(&lost));
        cluster.boot(lost);
        cluster.pass(10_000);
        assert_eq!(record(&cluster).in_sync.len(), 3, "it has caught up");
    });
}
