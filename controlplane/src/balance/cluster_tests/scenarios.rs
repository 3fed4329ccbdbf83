//! One test for each rule of the balancer.

use super::*;

#[test]
fn added_brokers_get_their_share_of_each_topic_and_little_else_is_copied() {
    let (mut cluster, first) = with_topic(3, 100);
    cluster.create(100, 3, 1_000);
    assert_eq!(cluster.settle(), []);
    cluster.add("", HOST);
    cluster.add("", HOST);
    assert_eq!(cluster.round_after(MINUTE), []);
    assert!(cluster.has_note("starts in 60 s"), "{:?}", cluster.status);
    cluster.round_after(MINUTE);
    assert_eq!(cluster.replicas()[3..], [4, 4]);
    assert_eq!(cluster.round_after(MINUTE), []);
    let later = cluster.settle();
    assert!(
        later
            .iter()
            .filter(|it| it.reason == MoveReason::Replicas)
            .count()
            <= 240
    );
    assert_even(&cluster.replicas());
    assert_even(&cluster.leaders());
    let partitions = &cluster.state.image().topics[&first].partitions;
    let on = |id| {
        partitions
            .iter()
            .filter(|it| it.replicas.contains(&BrokerId(id)))
            .count()
    };
    assert_even(&[1, 2, 3, 4, 5].map(on));
}

#[test]
fn leaders_change_only_after_the_replicas_have_moved() {
    let (mut cluster, _) = with_topic(3, 60);
    cluster.add("", HOST);
    while cluster.replicas()[3] < 40 {
        cluster.round_after(MINUTE);
        cluster.catch_up(|| true);
        assert_eq!(cluster.leaders(), [20, 20, 20, 0]);
    }
    cluster.settle();
    assert_even(&cluster.leaders());
}

#[test]
fn a_broker_gets_replicas_in_proportion_to_its_shards() {
    let mut cluster = Cluster::new(&[""; 2]);
    cluster.create(200, 1, 1_000);
    cluster.add("", Host { shards: 2, ..HOST });
    cluster.settle();
    let counts = cluster.replicas();
    assert_even(&[counts[0], counts[1], counts[2] / 2]);
}

#[test]
fn a_dead_broker_is_replaced_after_the_delay_which_a_new_term_does_not_restart() {
    let (mut cluster, _) = with_topic(4, 40);
    cluster.kill(4);
    assert_eq!(cluster.round_after(MINUTE), []);
    assert_eq!(cluster.round_after(14 * MINUTE), []);
    cluster.term += 1;
    assert_eq!(cluster.round_after(MINUTE / 2), []);
    cluster.term += 1;
    assert_eq!(
        cluster.round_after(MINUTE)[0].reason,
        MoveReason::DeadBroker
    );
    cluster.settle();
    assert_eq!(cluster.replicas(), [40, 40, 40, 0]);
    assert_even(&cluster.leaders()[..3]);
}

#[test]
fn maintenance_and_large_outages_suspend_the_replacement() {
    let stays = |racks: &[&str], prepare: fn(&mut Cluster), note: &str| {
        let mut cluster = Cluster::new(racks);
        cluster.create(30, 3, 1_000);
        prepare(&mut cluster);
        cluster.kill(1);
        cluster.round_after(MINUTE);
        assert_eq!(cluster.round_after(60 * MINUTE), [], "{note}");
        assert!(cluster.has_note(note), "{:?}", cluster.status.notes);
    };
    stays(
        &[""; 5],
        |it| it.set(Some(1), STATE, "maintenance"),
        "while brokers 1 are down",
    );
    stays(&[""; 5], |it| it.kill(2), "2 of 5 brokers are down");
    stays(
        &["a", "a", "b", "b", "c", "c", "d"],
        |it| it.kill(2),
        "rack a",
    );
}

#[test]
fn an_upgraded_cluster_only_plans_but_empties_decommissioned_and_removed_brokers() {
    let mut cluster = Cluster::at(Level(9), &[""; 5]);
    cluster.create(20, 3, 1_000);
    cluster.apply(MetaCommand::RaiseFeatureLevel(Level::BALANCING));
    let other_tool = ConfigOperation::Set("num.partitions".into(), "2".into());
    cluster.configure(None, other_tool, true);
    cluster.add("", HOST);
    assert_eq!(cluster.settle(), []);
    assert_eq!(cluster.status.proposed.len(), 4);
    cluster.set(Some(1), STATE, "decommission");
    cluster.kill(2);
    cluster.apply(MetaCommand::UnregisterBroker(cluster.broker(2)));
    assert!(cluster.settle().iter().all(|it| it.reason.is_required()));
    assert_eq!(cluster.replicas()[..2], [0, 0]);
}

#[test]
fn removing_the_cordon_cancels_a_decommission() {
    let (mut cluster, _) = with_topic(4, 40);
    cluster.set(Some(1), STATE, "decommission");
    assert!(control_api::cordon::is_cordoned(
        cluster.state.image(),
        BrokerId(1)
    ));
    cluster.configure(
        Some(1),
        ConfigOperation::Delete("cordoned.log.dirs".into()),
        false,
    );
    assert_eq!(cluster.settle(), []);
}

#[test]
fn a_replica_that_cannot_leave_is_listed_with_the_reason() {
    let mut cluster = Cluster::new(&[""; 3]);
    let (everywhere, alone) = (cluster.create(1, 3, 1), cluster.create(3, 1, 1));
    cluster.kill(1);
    cluster.set(Some(1), STATE, "decommission");
    assert_eq!(
        cluster.settle().iter().find(|it| it.reason.is_required()),
        None
    );
    let blocked =
        |it: &Cluster| Vec::from_iter(it.status.blocked.iter().map(|it| (it.topic, it.obstacle)));
    assert_eq!(
        blocked(&cluster),
        [
            (everywhere, Obstacle::NoBroker),
            (alone, Obstacle::NoLeader)
        ]
    );
    for host in [
        Host {
            reports: false,
            ..HOST
        },
        Host {
            foreign: HOST.capacity,
            ..HOST
        },
    ] {
        cluster.add("", host);
        cluster.settle();
        assert_eq!(blocked(&cluster)[0], (everywhere, Obstacle::NoRoom));
    }
}

#[test]
fn a_move_to_a_broker_that_dies_is_redirected_and_frees_that_broker() {
    let (mut cluster, _) = with_topic(3, 1);
    cluster.add("", HOST);
    cluster.add("", HOST);
    cluster.set(Some(1), STATE, "decommission");
    assert!(
        cluster.round_after(MINUTE)[0]
            .replicas
            .contains(&BrokerId(4))
    );
    cluster.kill(4);
    cluster.round_after(MINUTE);
    cluster.round_after(15 * MINUTE);
    assert_eq!(cluster.replicas(), [1, 1, 1, 0, 1]);
    cluster.settle();
    assert_eq!(cluster.replicas(), [0, 1, 1, 0, 1]);
}

#[test]
fn a_move_without_progress_is_redirected_and_its_destination_is_avoided_for_a_while() {
    let (mut cluster, _) = with_topic(3, 1);
    cluster.add("", HOST);
    cluster.add("", HOST);
    cluster.set(Some(1), STATE, "decommission");
    for (minutes, replicas) in [
        (1, [1, 1, 1, 1, 0]),
        (1, [1, 1, 1, 1, 0]),
        (3, [1, 1, 1, 0, 1]),
        (1, [1, 1, 1, 0, 1]),
        (3, [1, 1, 1, 0, 0]),
    ] {
        cluster.round_after(minutes * MINUTE);
        assert_eq!(cluster.replicas(), replicas);
    }
    assert_eq!(cluster.round_after(MINUTE), []);
    assert!(cluster.has_note("brokers 4, 5 get no replicas"));
    assert_eq!(cluster.blocked(), [(1, Obstacle::DestinationFailed)]);
    cluster.round_after(10 * MINUTE);
    assert_eq!(cluster.replicas(), [1, 1, 1, 1, 0]);
}

#[test]
fn a_move_is_cancelled_if_it_outgrows_its_only_destination() {
    let mut cluster = Cluster::new(&[""]);
    let topic = cluster.create(1, 1, 500);
    let capacity = 1_000;
    cluster.add("", Host { capacity, ..HOST });
    cluster.set(Some(1), STATE, "decommission");
    cluster.round_after(MINUTE);
    assert_eq!(cluster.replicas(), [1, 1]);
    cluster.sizes.insert(topic, 960);
    cluster.round_after(MINUTE);
    assert_eq!(cluster.replicas(), [1, 0]);
    assert_eq!(cluster.blocked(), [(1, Obstacle::NoRoom)]);
}

#[test]
fn a_destination_that_stays_down_in_maintenance_is_given_up() {
    let (mut cluster, _) = with_topic(3, 1);
    cluster.add("", HOST);
    cluster.set(Some(1), STATE, "decommission");
    cluster.round_after(MINUTE);
    cluster.set(Some(4), STATE, "maintenance");
    cluster.kill(4);
    assert_eq!(cluster.round_after(MINUTE), []);
    cluster.round_after(15 * MINUTE);
    assert_eq!(cluster.replicas(), [1, 1, 1, 0]);
}

#[test]
fn a_drain_that_waits_for_a_rack_says_so_and_full_disks_are_relieved_meanwhile() {
    let mut cluster = Cluster::new(&["a", "b", "a"]);
    cluster.create(12, 2, 1_000);
    cluster.create(6, 1, 1_000);
    cluster.add("b", HOST);
    cluster.set(Some(3), STATE, "maintenance");
    cluster.kill(3);
    cluster.set(Some(1), STATE, "decommission");
    cluster.hosts.get_mut(&BrokerId(2)).unwrap().capacity = 16_000;
    let moves = cluster.settle();
    assert!(moves.iter().any(|it| it.reason == MoveReason::Disk));
    assert!(cluster.blocked().contains(&(1, Obstacle::BrokerDown)));
}

#[test]
fn a_broker_that_was_removed_before_the_upgrade_is_emptied() {
    let mut cluster = Cluster::at(Level(9), &[""; 4]);
    cluster.create(8, 3, 1_000);
    cluster.kill(2);
    cluster.apply(MetaCommand::UnregisterBroker(cluster.broker(2)));
    cluster.apply(MetaCommand::RaiseFeatureLevel(Level::BALANCING));
    cluster.settle();
    assert_eq!(cluster.replicas(), [8, 0, 8, 8]);
}

#[test]
fn an_operator_takes_over_a_move_and_the_topic_then_stays_where_it_is() {
    let (mut cluster, topic) = with_topic(3, 40);
    cluster.add("", HOST);
    cluster.round_after(MINUTE);
    let started = cluster.round_after(MINUTE);
    cluster.catch_up(|| true);
    cluster.report();
    let late = cluster.plan();
    let partition = started[0].partition;
    let replicas = Some([1, 2, 3].map(BrokerId).to_vec());
    cluster.apply(MetaCommand::ReassignPartitions(vec![Reassignment {
        topic,
        partition,
        replicas,
    }]));
    let Response::Done(results) = cluster.apply(MetaCommand::MoveReplicas(late)) else {
        panic!("each move has a result");
    };
    assert!(!results.is_empty() && results.iter().all(Result::is_err));
    assert_eq!(cluster.settle(), []);
    let is_manual = false;
    cluster.apply(MetaCommand::SetManualTopic { topic, is_manual });
    cluster.settle();
    assert_even(&cluster.replicas());
}

#[test]
fn a_move_that_was_planned_for_an_earlier_partition_epoch_is_refused() {
    let (mut cluster, _) = with_topic(4, 4);
    cluster.set(Some(1), STATE, "decommission");
    cluster.report();
    let stale = cluster.plan();
    cluster.kill(1);
    let before = cluster.state.clone();
    cluster.apply(MetaCommand::MoveReplicas(stale.clone()));
    assert!(!stale.is_empty() && cluster.state == before);
}

#[test]
fn a_full_disk_is_relieved_once_although_its_report_is_old() {
    let host = Host {
        capacity: 100_000,
        ..HOST
    };
    let mut cluster = Cluster::new(&[]);
    cluster.add(
        "",
        Host {
            foreign: 45_000,
            ..host
        },
    );
    cluster.add("", host);
    cluster.create(80, 1, 1_000);
    cluster.set(None, "balancer.delay.ms", "0");
    let mut moves = cluster.round_after(MINUTE);
    for _ in 0..10 {
        cluster.catch_up(|| true);
        moves.extend(cluster.start_moves());
    }
    assert!(
        moves.iter().all(|it| it.reason == MoveReason::Disk),
        "{moves:?}"
    );
    assert_eq!(cluster.replicas(), [35, 45]);
    assert_eq!(cluster.settle(), []);
}

#[test]
fn a_finished_move_counts_on_its_destination_before_the_next_report() {
    let mut cluster = Cluster::new(&[""]);
    cluster.create(20, 1, 1_000);
    let capacity = 10_000;
    cluster.add("", Host { capacity, ..HOST });
    cluster.set(None, "balancer.delay.ms", "0");
    cluster.report();
    for _ in 0..10 {
        cluster.start_moves();
        cluster.catch_up(|| true);
    }
    assert_eq!(cluster.replicas(), [13, 7]);
}
