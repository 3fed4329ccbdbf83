//! Balancing by bytes and by traffic.

use super::*;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

/// Bytes a second for each partition of a topic.
type Rates = BTreeMap<TopicId, u64>;

/// Runs rounds ten seconds apart, with rates that vary by a third. Returns the number of moves.
fn run(cluster: &mut Cluster, rates: &Rates, rounds: usize, random: &mut StdRng) -> usize {
    let round = |_| {
        for (topic, rate) in rates {
            *cluster.sizes.get_mut(topic).unwrap() += rate * random.random_range(7..=13);
        }
        cluster.catch_up(|| true);
        cluster.round_after(MINUTE / 6).len()
    };
    (0..rounds).map(round).sum()
}

/// The largest deviation of a broker from the mean, over the first `counted` replicas.
fn deviation(cluster: &Cluster, amounts: &Rates, counted: usize) -> f64 {
    let mut sums = vec![0.0; cluster.hosts.len()];
    for ((topic, _), record) in cluster.partitions() {
        for id in record.replicas.iter().take(counted) {
            sums[id.0 as usize - 1] += amounts.get(&topic).map_or(0.0, |it| *it as f64);
        }
    }
    let mean = sums.iter().sum::<f64>() / sums.len() as f64;
    sums.iter()
        .map(|it| (it / mean - 1.0).abs())
        .fold(0.0, f64::max)
}

#[test]
fn skewed_sizes_and_traffic_end_within_15_percent_and_the_moves_stop() {
    // In the last three, no single leader change is worthwhile.
    for seed in (0..20).chain([71, 151, 203]) {
        let random = &mut StdRng::seed_from_u64(seed);
        let mut cluster = Cluster::new(&vec![""; random.random_range(3..6)]);
        let mut rates = Rates::new();
        for _ in 0..50 {
            let topic = cluster.create(
                1,
                random.random_range(2..=3),
                100 << random.random_range(20..28),
            );
            rates.insert(topic, 1_000 << random.random_range(0..7));
        }
        cluster.add("", HOST);
        assert!(run(&mut cluster, &rates, 60, random) > 0);
        let deviations = [
            deviation(&cluster, &cluster.sizes, 3),
            deviation(&cluster, &rates, 3),
            deviation(&cluster, &rates, 1),
        ];
        assert!(
            deviations.iter().all(|it| *it <= 0.15),
            "{seed}: {deviations:?}"
        );
        run(&mut cluster, &rates, 60, random);
        assert_eq!(run(&mut cluster, &rates, 60, random), 0, "{seed}");
    }
}

#[test]
fn the_moves_stop_although_one_partition_outweighs_a_broker() {
    let random = &mut StdRng::seed_from_u64(0);
    let mut cluster = Cluster::new(&[""; 5]);
    let mut rates = Rates::from([(cluster.create(1, 2, 100 << 30), 1_000_000)]);
    rates.extend((0..30).map(|_| (cluster.create(1, 2, 2 << 30), 20_000)));
    assert!(run(&mut cluster, &rates, 100, random) > 0);
    assert_eq!(run(&mut cluster, &rates, 300, random), 0);
}

#[test]
fn an_empty_topic_moves_neither_the_replicas_nor_the_leaders_of_a_busy_one() {
    for is_manual in [true, false] {
        let random = &mut StdRng::seed_from_u64(0);
        let mut cluster = Cluster::new(&[""; 2]);
        let topic = cluster.create(48, 2, 0);
        cluster.apply(MetaCommand::SetManualTopic { topic, is_manual });
        cluster.add("", HOST);
        let busy = cluster.create(12, 2, 1 << 30);
        let before = cluster.state.image().topics[&busy].clone();
        run(&mut cluster, &[(busy, 2_000)].into(), 60, random);
        assert_eq!(cluster.state.image().topics[&busy], before);
    }
}

#[test]
fn noisy_rates_and_retention_start_few_moves() {
    let random = &mut StdRng::seed_from_u64(0);
    let mut cluster = Cluster::new(&[""; 5]);
    cluster.set(None, "balancer.delay.ms", "10000");
    // Twelve partitions cannot be even on five brokers.
    let rates = Rates::from_iter((0..12).map(|it| (cluster.create(1, 1, it << 23), 1 << 20)));
    let mut late_moves = 0;
    for round in 0..300 {
        cluster
            .sizes
            .values_mut()
            .filter(|it| **it > 400 << 20)
            .for_each(|it| *it -= 300 << 20);
        late_moves += run(&mut cluster, &rates, 1, random) * usize::from(round >= 100);
    }
    assert!(late_moves <= 2, "{late_moves}");
}

#[test]
fn new_partitions_avoid_a_loaded_broker_unless_every_broker_gets_one() {
    for (bytes, rate, expected) in [(100 << 30, 0, 0), (0, 5 << 20, 0), (10 << 20, 1_000, 6)] {
        let random = &mut StdRng::seed_from_u64(0);
        let mut cluster = Cluster::at(Level::PARTIAL_FAILURES, &[""; 4]);
        let large = cluster.create(1, 1, bytes);
        run(&mut cluster, &[(large, rate)].into(), 10, random);
        let loaded = cluster.state.image().topics[&large].partitions[0].replicas[0];
        let mut on_loaded = |partitions, factor| {
            let topic = cluster.create(partitions, factor, 0);
            let records = cluster.state.image().topics[&topic].partitions.iter();
            records.filter(|it| it.replicas.contains(&loaded)).count()
        };
        assert_eq!((0..12).map(|_| on_loaded(1, 2)).sum::<usize>(), expected);
        assert_eq!(on_loaded(8, 1), 2);
        assert_eq!(on_loaded(1, 4), 1);
        let held = |cluster: &Cluster| {
            cluster
                .partitions()
                .filter(|(_, it)| it.replicas.contains(&loaded))
                .count()
        };
        let before = held(&cluster);
        run(&mut cluster, &[(large, rate)].into(), 20, random);
        assert!(held(&cluster) <= before);
    }
}
