//! Examples of each goal, and the invariants on random clusters.

use super::plan::TooFewBrokers;
use super::*;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{Rng, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

fn open(id: i32, rack: &'static str) -> Broker<'static> {
    Broker::new(BrokerId(id), Some(rack), Access::Open)
}

fn in_one_rack(ids: impl IntoIterator<Item = i32>) -> Vec<Broker<'static>> {
    ids.into_iter().map(|id| open(id, "a")).collect()
}

fn placed(
    brokers: Vec<Broker<'_>>,
    now: &[i32],
    factor: usize,
) -> Result<Vec<BrokerId>, TooFewBrokers> {
    let mut plan = Plan::new(brokers, &[ids(now)]);
    plan.place(0, factor).map(|()| plan.target(0))
}

/// The targets after all goals, with unchanged replication factors.
fn planned(brokers: &[Broker<'_>], now: &[Vec<BrokerId>]) -> Vec<Vec<BrokerId>> {
    let mut plan = Plan::new(brokers.to_vec(), now);
    for (partition, replicas) in now.iter().enumerate() {
        plan.place(partition, replicas.len()).unwrap();
    }
    balance_fully(&mut plan);
    (0..now.len()).map(|it| plan.target(it)).collect()
}

fn round_robin(partitions: i32, factor: i32, brokers: i32) -> Vec<Vec<BrokerId>> {
    let replicas = |partition| (0..factor).map(move |it| BrokerId((partition + it) % brokers + 1));
    (0..partitions).map(|it| replicas(it).collect()).collect()
}

/// The difference between the highest and the lowest number of times that a broker is named.
fn gap<'a>(brokers: &[Broker<'_>], named: impl Iterator<Item = &'a BrokerId>) -> usize {
    let mut counts: BTreeMap<_, usize> = brokers.iter().map(|it| (it.id, 0)).collect();
    named.for_each(|id| *counts.get_mut(id).unwrap() += 1);
    counts.values().max().unwrap() - counts.values().min().unwrap()
}

fn copied(before: &[Vec<BrokerId>], after: &[Vec<BrokerId>]) -> usize {
    let pairs = before.iter().zip(after);
    let added = pairs.map(|(before, after)| after.iter().filter(|id| !before.contains(id)).count());
    added.sum()
}

/// Whether planning ends if only one partition moves before the next plan is made, as when few may move at once.
fn ends_in_steps(brokers: &[Broker<'_>], mut now: Vec<Vec<BrokerId>>) -> bool {
    for _ in 0..10 * now.len() {
        let target = planned(brokers, &now);
        let changed = (0..now.len()).filter(|&it| target[it] != now[it]);
        match changed.min_by_key(|&it| is_reordering(&now[it], &target[it])) {
            Some(next) => now[next] = target[next].clone(),
            None => return true,
        }
    }
    false
}

#[test]
fn a_replacement_takes_the_position_of_the_old_replica_and_the_load_is_spread() {
    let now = [ids(&[1, 2]), ids(&[2, 1]), ids(&[1, 3]), ids(&[3, 2])];
    let mut plan = Plan::new(in_one_rack(2..=5), &now);
    let targets = [0, 1, 2, 3].map(|it| plan.place(it, 2).map(|()| plan.target(it)).unwrap());
    assert_eq!(targets, [[4, 2], [2, 5], [4, 3], [3, 2]].map(|it| ids(&it)));
}

#[test]
fn an_unused_rack_comes_before_a_lower_load() {
    let busy = Broker {
        other_replicas: 3,
        ..open(3, "b")
    };
    let brokers = vec![open(1, "a"), open(2, "a"), busy];
    assert_eq!(placed(brokers, &[1], 2), Ok(ids(&[1, 3])));
}

#[test]
fn a_lower_factor_keeps_remaining_replicas_and_a_higher_one_needs_enough_brokers() {
    let place = |factor| placed(in_one_rack([2, 3]), &[1, 2, 3], factor);
    assert_eq!(place(1), Ok(ids(&[2])));
    assert_eq!(place(2), Ok(ids(&[2, 3])));
    assert_eq!(place(3), Err(TooFewBrokers));
}

#[test]
fn a_broker_that_is_not_open_gets_a_replica_only_as_a_last_resort() {
    let place = |access, factor| {
        let mut brokers = vec![open(1, "a"), open(2, "b"), open(3, "a")];
        brokers[1].access = access;
        placed(brokers, &[1], factor)
    };
    assert_eq!(place(Access::LastResort, 2), Ok(ids(&[1, 3])));
    assert_eq!(place(Access::LastResort, 3), Ok(ids(&[1, 3, 2])));
    assert_eq!(place(Access::Closed, 3), Err(TooFewBrokers));
}

#[test]
fn added_brokers_get_their_share_and_nothing_else_is_copied() {
    for (partitions, old, all) in [(12, 3, 4), (30, 3, 5), (10_000, 90, 100)] {
        let (brokers, now) = (in_one_rack(1..=all), round_robin(partitions, 3, old));
        let target = planned(&brokers, &now);
        assert_eq!(gap(&brokers, target.iter().flatten()), 0);
        assert_eq!(gap(&brokers, target.iter().map(|it| &it[0])), 0);
        let share = partitions * 3 / all * (all - old);
        assert_eq!(copied(&now, &target), share as usize);
    }
}

fn with_factor_two(brokers: &[Broker<'_>], now: &[Vec<BrokerId>]) -> Vec<Vec<BrokerId>> {
    let mut plan = Plan::new(brokers.to_vec(), now);
    (0..now.len()).for_each(|it| plan.place(it, 2).unwrap());
    balance_fully(&mut plan);
    (0..now.len()).map(|it| plan.target(it)).collect()
}

#[test]
fn a_lower_factor_copies_nothing_if_dropping_replicas_can_balance() {
    let brokers = in_one_rack(1..=5);
    let uneven = [[3, 4, 5], [4, 5, 1], [5, 1, 2], [1, 3, 4], [2, 4, 5]].map(|it| ids(&it));
    for now in [uneven.to_vec(), round_robin(40, 3, 5)] {
        let target = with_factor_two(&brokers, &now);
        assert_eq!(gap(&brokers, target.iter().flatten()), 0);
        assert_eq!(copied(&now, &target), 0);
    }
}

#[test]
fn leadership_passes_through_brokers_that_share_a_partition_with_both_ends() {
    let brokers = in_one_rack(1..=4);
    let now = [[1, 2], [1, 3], [2, 4], [3, 4]].map(|it| ids(&it));
    let target = planned(&brokers, &now);
    assert_eq!(gap(&brokers, target.iter().map(|it| &it[0])), 0);
    assert_eq!(copied(&now, &target), 0);
}

#[test]
fn replicas_move_to_a_new_rack_even_if_its_only_broker_gets_more() {
    let mut brokers = in_one_rack(1..=4);
    brokers.push(open(5, "b"));
    let target = planned(&brokers, &round_robin(8, 2, 4));
    assert!(target.iter().all(|it| it.contains(&BrokerId(5))));
}

#[test]
fn plans_for_random_clusters_hold_the_invariants() {
    for seed in 0..500 {
        let random = &mut StdRng::seed_from_u64(seed);
        let (factor, racks) = (random.random_range(1..=4), random.random_range(1..=4));
        let mut brokers = Vec::new();
        for id in 0..factor + random.random_range(0..6) {
            let mut broker = open(id, ["a", "b", "c", "d"][random.random_range(0..racks)]);
            broker.other_replicas = random.random_range(0..3);
            if id >= factor && seed % 2 == 0 {
                let all = [Access::Open, Access::LastResort, Access::Closed];
                broker.access = *all.choose(random).unwrap();
            }
            brokers.push(broker);
        }
        // The last two are not listed, so they are leaving.
        let mut holders: Vec<_> = (0..brokers.len() as i32 + 2).map(BrokerId).collect();
        let now: Vec<_> = (0..random.random_range(1..60))
            .map(|_| holders.partial_shuffle(random, factor as usize).0.to_vec())
            .collect();

        let target = planned(&brokers, &now);

        let broker = |id: &BrokerId| brokers.get(id.0 as usize);
        let racks_of = |ids: &[BrokerId]| {
            BTreeSet::from_iter(ids.iter().filter_map(broker).map(|it| it.rack)).len()
        };
        for (before, after) in now.iter().zip(&target) {
            let distinct = BTreeSet::from_iter(after);
            assert_eq!([after.len(), distinct.len()], [before.len(); 2], "{seed}");
            assert!(racks_of(after) >= racks_of(before), "{seed}");
            for id in after {
                let is_open = broker(id).unwrap().access == Access::Open;
                assert!(is_open || before.contains(id), "{seed}");
            }
            let is_closed = |id: &&BrokerId| broker(id).is_some_and(|it| it.access != Access::Open);
            let mut closed = before.iter().filter(is_closed);
            assert!(closed.all(|id| after.contains(id)), "{seed}");
        }
        assert_eq!(planned(&brokers, &target), target, "{seed}");
        assert!(ends_in_steps(&brokers, now), "{seed}");
        if brokers.iter().all(|it| it.access == Access::Open) {
            let all_racks = BTreeSet::from_iter(brokers.iter().map(|it| it.rack)).len();
            let spread = all_racks.min(factor as usize);
            assert!(target.iter().all(|it| racks_of(it) == spread), "{seed}");
            let replica_gap = gap(&brokers, target.iter().flatten());
            assert!(all_racks > 1 || replica_gap <= 1, "{seed}");
            let resized = (factor > 1).then(|| with_factor_two(&brokers, &target));
            for replicas in resized.iter().flatten() {
                assert_eq!(racks_of(replicas), all_racks.min(2), "{seed}");
            }
        }
    }
}
