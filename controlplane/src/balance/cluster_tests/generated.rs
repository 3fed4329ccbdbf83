//! The balancer on seeded random clusters, and on a very large one.

use super::*;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

#[test]
fn rounds_on_random_clusters_hold_the_invariants() {
    (0..120).for_each(check_random_cluster);
}

fn check_random_cluster(seed: u64) {
    let random = &mut StdRng::seed_from_u64(seed);
    let (racks, is_tight) = (
        &["a", "b", "c"][..random.random_range(1..=3)],
        seed % 2 == 1,
    );
    let mut cluster = Cluster::new(&[]);
    let add = |cluster: &mut Cluster, random: &mut StdRng| {
        let host = Host {
            shards: random.random_range(1..=2),
            capacity: random.random_range(50_000..150_000),
            foreign: random.random_range(0..40_000),
            reports: true,
        };
        cluster.add(
            racks.choose(random).unwrap(),
            if is_tight { host } else { HOST },
        );
    };
    (0..random.random_range(4..8)).for_each(|_| add(&mut cluster, random));
    for _ in 0..random.random_range(1..6) {
        let (partitions, factor) = (random.random_range(1..30), random.random_range(2..=3));
        cluster.create(partitions, factor, random.random_range(0..2_000));
    }
    let manual = *cluster.sizes.keys().next().unwrap();
    let is_manual = seed.is_multiple_of(5);
    cluster.apply(MetaCommand::SetManualTopic {
        topic: manual,
        is_manual,
    });
    for step in 0..60 {
        match (step, random.random_range(0..20)) {
            (10, ..8) => cluster.kill(1),
            (20, ..8) => cluster.set(Some(2), STATE, "decommission"),
            (_, 0) => add(&mut cluster, random),
            (_, 1) => cluster.term += 1,
            _ => {}
        }
        cluster.catch_up(|| random.random_bool(0.5));
        cluster.now += Duration::from_secs(*[1, 1, 5, 300].choose(random).unwrap());
        if random.random_bool(0.6) {
            cluster.report();
        }
        let before = cluster.state.clone();
        for it in cluster.start_moves() {
            assert!(
                it.reason.is_required() || !is_manual || it.topic != manual,
                "{seed}"
            );
            check_move(&cluster, &before, &it, seed);
        }
    }
    cluster.round_after(MINUTE);
    cluster.now += 15 * MINUTE;
    cluster.settle();
    assert_eq!(cluster.state.elections().unclean, 0, "{seed}");
    if !is_tight && !is_manual && racks.len() == 1 && cluster.status.blocked.is_empty() {
        for counts in [cluster.replicas(), cluster.leaders()] {
            let image = cluster.state.image();
            let is_used =
                |id| !image.brokers[id].fenced && !control_api::cordon::is_cordoned(image, *id);
            let (used, left): (Vec<_>, Vec<_>) = cluster
                .hosts
                .keys()
                .zip(counts)
                .partition(|it| is_used(it.0));
            assert!(left.iter().all(|it| it.1 == 0), "{seed}");
            assert_even(&Vec::from_iter(used.iter().map(|it| it.1)));
        }
    }
}

fn check_move(cluster: &Cluster, before: &MetaState, it: &AutomaticMove, seed: u64) {
    let image = before.image();
    let mut from = image.topics[&it.topic].partitions[it.partition as usize]
        .replicas
        .clone();
    let holders = from.clone();
    let state = image
        .replica_state(it.topic, it.partition)
        .cloned()
        .unwrap_or_default();
    from.retain(|id| !state.removing.contains(id));
    let distinct = BTreeSet::from_iter(&it.replicas).len();
    assert_eq!(
        [distinct, it.replicas.len()],
        [from.len(); 2],
        "{seed}: {it:?}"
    );
    let racks =
        |ids: &[BrokerId]| BTreeSet::from_iter(ids.iter().map(|id| &image.brokers[id].rack)).len();
    let is_optional = !it.reason.is_required() && state.adding.is_empty();
    assert!(
        !is_optional || racks(&it.replicas) >= racks(&from),
        "{seed}: {it:?}"
    );
    let limit = if is_optional { 80 } else { 95 };
    for id in it.replicas.iter().filter(|id| !holders.contains(id)) {
        let (peak, capacity) = (cluster.peak_bytes(*id), cluster.hosts[id].capacity);
        assert!(
            peak * 100 <= capacity * limit,
            "{seed}: {peak} of {capacity} bytes after {it:?}"
        );
        let moves = cluster.state.reassignments();
        assert!(
            moves.iter().filter(|it| it.adding.contains(id)).count() <= 4,
            "{seed}"
        );
    }
}

/// Prints the time of each round. Use an optimized build to measure it.
#[test]
#[allow(
    clippy::disallowed_methods,
    reason = "it prints real time, and asserts none"
)]
fn rounds_for_100_brokers_and_100_000_partitions_make_progress() {
    let racks = ["a", "b", "c"].into_iter().cycle();
    let mut cluster = Cluster::new(&racks.clone().take(90).collect::<Vec<_>>());
    for (topics, partitions) in [(5, 10_000), (2_000, 25)] {
        (0..topics).for_each(|_| _ = cluster.create(partitions, 3, 1_000));
    }
    let timed = |cluster: &mut Cluster, time: Duration, name: &str| {
        cluster.now += time;
        cluster.report();
        let begun = std::time::Instant::now();
        let moves = cluster.plan();
        println!("{name}: {} moves in {:?}", moves.len(), begun.elapsed());
        moves
    };
    assert_eq!(timed(&mut cluster, MINUTE, "new"), []);
    timed(&mut cluster, MINUTE, "settled");
    for id in 1..=10 {
        let host = Host { shards: 2, ..HOST };
        cluster.hosts.insert(BrokerId(id), host);
    }
    assert!(!timed(&mut cluster, MINUTE, "ten enlarged").is_empty());
    racks.take(10).for_each(|rack| cluster.add(rack, HOST));
    cluster.plan();
    assert!(timed(&mut cluster, MINUTE, "ten added").len() >= 14);
    cluster.kill(1);
    cluster.plan();
    let moves = timed(&mut cluster, 15 * MINUTE, "one dead");
    assert!(!moves.is_empty() && moves.iter().all(|it| it.reason == MoveReason::DeadBroker));
}
