//! A broker with many partitions comes back: at leisure, unless clients wait for it.

use control_api::ids::BrokerId;
use millrace_tests::cluster::Cluster;
use millrace_tests::sim::{CrashKind, SimOptions};
use millrace_tests::sweep::for_each_seed;

use super::{BROKERS, create, set_apart};

/// A cluster with so many partitions on all brokers, and the one of them that was killed a while ago.
fn without_a_broker(seed: u64, partitions: i32, in_sync_min: &str) -> (Cluster, BrokerId) {
    let mut cluster = Cluster::new(SimOptions::seeded(seed), BROKERS, 1);
    cluster.pass(1_000);
    let configs = [("min.insync.replicas", in_sync_min)];
    create(&cluster, &mut cluster.customer(), partitions, &configs);
    cluster.pass(5_000);
    let away = BrokerId(BROKERS);
    cluster.crash(away, CrashKind::ProcessKilled);
    cluster.pass(3_000);
    (cluster, away)
}

/// For how many milliseconds a broker that is back has some of its logs open, and not all.
fn ms_of_opening(seed: u64, in_sync_min: &str) -> usize {
    let (mut cluster, away) = without_a_broker(seed, 120, in_sync_min);
    cluster.boot(away);
    let shards = cluster.processes.borrow()[&away].shards.clone();
    let open = || {
        let shards = shards.borrow();
        let first = shards.first();
        first.map_or(0, |first| first.shard.open_partitions().len())
    };
    let is_opening = |_: &u64| {
        cluster.pass(1);
        (1..120).contains(&open())
    };
    let ms = (0..3_000).filter(is_opening).count();
    assert_eq!(open(), 120);
    ms
}

#[test]
fn logs_are_opened_one_after_the_other_unless_clients_wait_for_one() {
    for_each_seed(2, |seed| {
        let [spare, needed] = ["2", "3"].map(|in_sync_min| ms_of_opening(seed, in_sync_min));
        assert!(needed < 600 && 600 < spare, "{needed} and {spare} ms");
    });
}

#[test]
fn a_broker_that_opens_its_logs_at_leisure_hurries_once_another_is_gone() {
    for_each_seed(2, |seed| {
        let open_after = |another_dies: bool| {
            let (mut cluster, away) = without_a_broker(seed, 450, "2");
            cluster.boot(away);
            cluster.pass(300);
            if another_dies {
                cluster.crash(BrokerId(1), CrashKind::ProcessKilled);
            }
            cluster.pass(2_700);
            let shards = cluster.processes.borrow()[&away].shards.clone();
            shards.borrow()[0].shard.open_partitions().len()
        };
        assert!(open_after(false) < 400);
        assert_eq!(open_after(true), 450);
    });
}

#[test]
fn the_first_of_many_replicas_that_return_join_no_in_sync_set_before_the_last_has_begun() {
    for_each_seed(2, |seed| {
        let (mut cluster, away) = without_a_broker(seed, 900, "2");
        cluster.boot(away);
        let shards = cluster.processes.borrow()[&BrokerId(1)].shards.clone();
        let open = shards.borrow()[0].shard.open_partitions();
        let led: Vec<_> = open.into_iter().filter(|one| one.leads()).collect();
        let has_joined = |_| {
            cluster.pass(50);
            led.iter().any(|one| one.leader().counts_on(away))
        };
        assert!((0..400).any(has_joined));
        assert!(led.iter().all(|one| one.leader().has_heard(away)));
    });
}

/// For how many milliseconds a leader has heard from some replicas of a broker that is back, and not from all.
fn ms_of_returning(seed: u64, in_sync_min: &str) -> usize {
    let (mut cluster, away) = without_a_broker(seed, 120, in_sync_min);
    let leader = BrokerId(1);
    // Its logs are open before the leader reaches it.
    set_apart(&cluster, leader, away, true);
    cluster.boot(away);
    cluster.pass(5_000);
    set_apart(&cluster, leader, away, false);
    let shards = cluster.processes.borrow()[&leader].shards.clone();
    let open = shards.borrow()[0].shard.open_partitions();
    let led: Vec<_> = open.into_iter().filter(|one| one.leads()).collect();
    let is_returning = |_: &u64| {
        cluster.pass(1);
        let heard = led
            .iter()
            .filter(|one| one.leader().has_heard(away))
            .count();
        (1..led.len()).contains(&heard)
    };
    let ms = (0..5_000).filter(is_returning).count();
    assert!(led.iter().all(|one| one.leader().counts_on(away)));
    ms
}

#[test]
fn replicas_return_one_after_the_other_unless_clients_wait_for_them() {
    for_each_seed(2, |seed| {
        let [spare, needed] = ["2", "3"].map(|in_sync_min| ms_of_returning(seed, in_sync_min));
        assert!(needed < 150 && 150 < spare, "{needed} and {spare} ms");
    });
}
