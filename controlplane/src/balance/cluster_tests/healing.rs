//! Healing during an incident, and after it.

use super::*;

fn heal(cluster: &mut Cluster) {
    cluster.round_after(MINUTE);
    cluster.now += 15 * MINUTE;
    cluster.settle();
}

/// Four brokers whose disks are 70% full.
fn nearly_full(min_isr: &str) -> Cluster {
    let mut cluster = Cluster::at(Level::NEWEST, &[]);
    let capacity = 43_000;
    (0..4).for_each(|_| cluster.add("", Host { capacity, ..HOST }));
    cluster.set(None, "min.insync.replicas", min_isr);
    cluster.create(40, 3, 1_000);
    cluster
}

#[test]
fn healing_takes_the_room_for_growth_only_to_restore_writes() {
    for (min_isr, replicas) in [("2", 32), ("3", 38)] {
        let mut cluster = nearly_full(min_isr);
        cluster.kill(4);
        heal(&mut cluster);
        assert_eq!(cluster.replicas()[..3], [replicas; 3]);
        assert!(cluster.blocked().contains(&(4, Obstacle::NoRoom)));
    }
}

#[test]
fn new_partitions_avoid_a_full_disk_unless_they_need_its_broker() {
    let mut cluster = nearly_full("2");
    cluster.hosts.get_mut(&BrokerId(4)).unwrap().foreign = 8_000;
    cluster.round_after(MINUTE);
    let before = cluster.replicas()[3];
    cluster.create(8, 3, 0);
    assert_eq!(cluster.replicas()[3], before);
    cluster.create(8, 4, 0);
    assert_eq!(cluster.replicas()[3], before + 8);
}

#[test]
fn a_failed_disk_is_emptied_and_gets_nothing_new() {
    let mut cluster = Cluster::at(Level::NEWEST, &[""; 4]);
    cluster.create(12, 3, 1_000);
    let partitions = cluster.partitions().map(|(key, _)| key).collect();
    let broker = cluster.broker(4);
    cluster.apply(MetaCommand::PartitionsFailed { broker, partitions });
    assert_eq!(cluster.round_after(MINUTE), []);
    heal(&mut cluster);
    cluster.term += 1;
    cluster.create(12, 3, 1_000);
    heal(&mut cluster);
    assert_eq!(cluster.replicas(), [24, 24, 24, 0]);
}

#[test]
fn maintenance_of_another_broker_does_not_postpone_healing() {
    let (mut cluster, _) = with_topic(5, 20);
    cluster.set(Some(2), STATE, "maintenance");
    cluster.kill(2);
    cluster.kill(1);
    heal(&mut cluster);
    assert_eq!(cluster.replicas()[0], 0);
}

#[test]
fn a_manual_topic_returns_to_the_rack_that_healing_took_it_from() {
    let mut cluster = Cluster::at(Level::NEWEST, &["a", "a", "b", "b", "c"]);
    let topic = cluster.create(8, 3, 1_000);
    let is_manual = true;
    cluster.apply(MetaCommand::SetManualTopic { topic, is_manual });
    for _ in 0..2 {
        cluster.kill(5);
        heal(&mut cluster);
        assert_eq!(cluster.replicas()[4], 0);
        cluster.apply(MetaCommand::UnfenceBroker(cluster.broker(5)));
        cluster.settle();
        assert_eq!(cluster.replicas()[4], 8);
    }
}
