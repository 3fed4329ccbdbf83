//! `balancer.leader.racks`.

use super::*;

const RACKS: &str = "balancer.leader.racks";

fn cluster(racks: &[&str]) -> Cluster {
    Cluster::at(Level::SAFE_DEFAULTS, racks)
}

#[test]
fn leaders_go_to_the_racks_without_a_copy_and_spread_again_afterwards() {
    let mut cluster = cluster(&["a", "b", "c", "a", "b", "c"]);
    cluster.create(120, 3, 1_000);
    cluster.settle();
    cluster.set(None, RACKS, "b");
    assert_eq!(cluster.round_after(MINUTE).len(), 32);
    let moves = cluster.settle();
    assert!(moves.iter().all(|it| it.reason == MoveReason::Leaders));
    assert_eq!(cluster.leaders(), [0, 60, 0, 0, 60, 0]);

    cluster.set(None, RACKS, "b, c");
    cluster.settle();
    let leaders = cluster.leaders();
    assert_eq!([leaders[0], leaders[3]], [0, 0]);
    assert_even(&[1, 2, 4, 5].map(|it| leaders[it]));

    cluster.set(None, RACKS, "");
    cluster.settle();
    assert_even(&cluster.leaders());
}

#[test]
fn an_election_stays_in_the_rack() {
    let mut cluster = cluster(&["a", "a", "b", "b"]);
    cluster.create(20, 4, 1_000);
    cluster.set(None, RACKS, "a");
    cluster.settle();
    cluster.kill(1);
    assert_eq!(cluster.leaders(), [0, 20, 0, 0]);
}

#[test]
fn evening_out_takes_no_leader_out_of_the_rack() {
    for bytes in [1_000, 1 << 30] {
        let mut cluster = cluster(&["a", "b", "c"]);
        cluster.create(24, 3, bytes);
        cluster.set(None, RACKS, "a");
        cluster.settle();
        cluster.add("d", HOST);
        assert!(!cluster.settle().is_empty());
        assert_eq!(cluster.leaders(), [24, 0, 0, 0]);
    }
}

#[test]
fn the_status_says_why_leaders_are_elsewhere() {
    let mut cluster = cluster(&["a", "b", "c"]);
    cluster.create(6, 1, 1_000);
    cluster.set(None, RACKS, "a");
    assert!(cluster.settle().is_empty());
    assert!(cluster.has_note("without a replica in a leader rack: 4"));
    cluster.set(None, RACKS, "A");
    assert!(cluster.settle().is_empty());
    assert!(cluster.has_note("no broker is in the leader rack \"A\""));
}
