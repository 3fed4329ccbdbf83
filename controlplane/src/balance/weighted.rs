//! Evens out the stored bytes and the write traffic of the open brokers, or the traffic they lead.
//!
//! A step moves one partition or exchanges two. It must lower the sum of `load² / weight` over the
//! brokers by more than it costs, so the steps end, and small changes of load start none.

use super::even::{Budget, Load};
use super::plan::{BrokerIndex, Movable, PartitionIndex, Plan, TopicIndex};
use control_api::balancing::MoveReason;
use control_api::ids::BrokerId;
use std::collections::BTreeMap;

/// Deviations from the mean at which evening out starts and stops.
const START: f64 = 0.10;
const STOP: f64 = 0.05;
/// A step must narrow a gap that is wider than its own load by this share of the mean.
const STEP_COST: f64 = 0.02;
/// The same for all the load that changes brokers.
const MOVE_COST: f64 = 0.01;
/// A gap in traffic counts only beyond this many standard errors of a mean load.
const NOISE_ERRORS: f64 = 1.5;
/// The first step costs more, so that one which was nearly worthwhile does not start a new series.
const FIRST_STEP_FACTOR: f64 = 3.0;
/// From this deviation on, a series of cheaper leader changes is tried and judged as a whole.
const TRIAL_START: f64 = 0.13;
const TRIAL_COST_FACTOR: f64 = 0.1;
const OPENINGS_MAX: usize = 4;
/// Traffic that needs longer than this to write what a broker stores counts for less.
const TRAFFIC_HORIZON_SECONDS: f64 = 30.0 * 86_400.0;
/// An exchange is chosen among about this many partitions of each broker.
const EXCHANGE_CANDIDATES_MAX: usize = 64;

/// New partitions avoid a broker from this deviation on, until it is back at [`START`].
const LOADED: f64 = 0.25;
/// Nor do they avoid one for less than this many bytes, or bytes a second.
const LOADED_EXCESS_MIN: Amounts = [1e9, 1e6];

const BYTES: usize = 0;
const TRAFFIC: usize = 1;
/// Indexed by the two constants above. 1 is about the mean for one unit of a broker's weight.
type Amounts = [f64; 2];

#[derive(Clone, Copy)]
struct Pair {
    from: BrokerIndex,
    to: BrokerIndex,
}

impl Pair {
    fn reversed(self) -> Pair {
        Pair {
            from: self.to,
            to: self.from,
        }
    }
}

/// The first step of a series, which may make things worse by itself.
struct Opening {
    partition: PartitionIndex,
    pair: Pair,
}

struct Preference {
    partition: PartitionIndex,
    position: usize,
}

pub(super) struct WeightedEvener<'p, 'a> {
    plan: &'p mut Plan<'a>,
    load: Load,
    open: Vec<BrokerIndex>,
    /// Of one replica or leader of each partition.
    amounts: Vec<Amounts>,
    /// Of each broker, divided by its weight.
    levels: Vec<Amounts>,
    mean: Amounts,
    /// What 1 stands for, in bytes and in bytes a second.
    units: Amounts,
    budget: Budget,
    /// A wanted step has to wait for its destination's moves in progress.
    is_waiting: bool,
    cost_factor: f64,
    /// The leader changes so far, to take a trial back.
    preferred: Vec<Preference>,
}

impl<'p, 'a> WeightedEvener<'p, 'a> {
    pub(super) fn new(plan: &'p mut Plan<'a>, load: Load, budget: Budget) -> Self {
        let mut amounts = Vec::from_iter(plan.partitions.iter().map(|it| {
            let has_bytes = load == Load::Replicas && it.is_heavy();
            [
                if has_bytes {
                    it.bytes.max(it.peak_bytes) as f64
                } else {
                    0.0
                },
                it.bytes_per_second as f64,
            ]
        }));
        let counted = if load == Load::Leaders { 1 } else { usize::MAX };
        let open = plan.sharing(load);
        let weights: usize = open.iter().map(|&it| plan.brokers[it].weight).sum();
        let mut levels = vec![[0.0; 2]; plan.brokers.len()];
        let mut mean = [0.0; 2];
        for (partition, amount) in plan.partitions.iter().zip(&amounts) {
            let brokers = partition.replicas.iter().take(counted);
            for &broker in brokers.filter(|it| open.binary_search(it).is_ok()) {
                add(
                    &mut levels[broker],
                    *amount,
                    1.0 / plan.brokers[broker].weight as f64,
                );
                add(&mut mean, *amount, 1.0 / weights as f64);
            }
        }
        let traffic_unit = mean[TRAFFIC].max(mean[BYTES] / TRAFFIC_HORIZON_SECONDS);
        let units = [mean[BYTES].max(1.0), traffic_unit.max(1.0)];
        for scaled in amounts.iter_mut().chain(&mut levels).chain([&mut mean]) {
            *scaled = [BYTES, TRAFFIC].map(|kind| scaled[kind] / units[kind]);
        }
        WeightedEvener {
            plan,
            load,
            open,
            amounts,
            levels,
            mean,
            units,
            budget,
            is_waiting: false,
            cost_factor: 1.0,
            preferred: Vec::new(),
        }
    }

    /// Returns whether it has made a step or waits to make one. `continues` is the last result.
    pub(super) fn even_out(mut self, continues: bool) -> bool {
        if !continues && self.is_even(START) {
            return false;
        }
        self.cost_factor = if continues { 1.0 } else { FIRST_STEP_FACTOR };
        let steps = self.budget.steps;
        while self.budget.steps > 0 && !self.is_even(STOP) && self.step() {
            self.cost_factor = 1.0;
        }
        let is_stuck =
            self.budget.steps == steps && !self.is_even(if continues { STOP } else { TRIAL_START });
        if is_stuck && self.load == Load::Leaders {
            let openings = self.openings();
            return self.try_series(None)
                || openings.into_iter().any(|it| self.try_series(Some(it)));
        }
        self.budget.steps < steps || self.is_waiting
    }

    /// The least harmful leader changes that bring the furthest broker towards the mean.
    fn openings(&mut self) -> Vec<Opening> {
        let excess = |broker: &BrokerIndex| self.deviation(*broker)[TRAFFIC];
        let furthest = self
            .open
            .iter()
            .max_by(|a, b| excess(a).abs().total_cmp(&excess(b).abs()));
        let Some(&from) = furthest.filter(|it| excess(it).abs() > START) else {
            return Vec::new();
        };
        let has_too_much = excess(&from) > 0.0;
        let mut openings = Vec::new();
        for to in self.open.clone().into_iter().filter(|to| *to != from) {
            let outward = Pair { from, to };
            let pair = if has_too_much {
                outward
            } else {
                outward.reversed()
            };
            openings.extend(
                self.candidates(pair)
                    .into_iter()
                    .map(|partition| Opening { partition, pair }),
            );
        }
        let profit = |it: &Opening| self.profit(it.pair, self.amounts[it.partition], [0.0; 2]);
        openings.sort_by(|a, b| profit(b).total_cmp(&profit(a)));
        openings.truncate(OPENINGS_MAX);
        openings
    }

    /// Leader changes may be worthwhile only together: a large partition goes to a broker that has
    /// no small ones, and small ones take its place. Returns whether it has kept such a series.
    fn try_series(&mut self, opening: Option<Opening>) -> bool {
        let levels = self.levels.clone();
        let steps = self.budget.steps;
        let before = self.largest_deviation();
        self.cost_factor = TRIAL_COST_FACTOR;
        if let Some(it) = opening {
            self.apply(it.partition, it.pair);
        }
        while self.budget.steps > 0 && !self.is_even(STOP) && self.step() {}
        let gain_min = STEP_COST + NOISE_ERRORS * self.plan.traffic_error;
        if before - self.largest_deviation() > gain_min {
            return true;
        }
        self.levels = levels;
        self.budget.steps = steps;
        for change in self.preferred.drain(..) {
            let partition = &mut self.plan.partitions[change.partition];
            partition.replicas.swap(0, change.position);
            partition.reason = None;
        }
        false
    }

    /// The brokers with much more than their share, but half of all at most, in order of their ids.
    pub(super) fn loaded_brokers(&self, previous: &[BrokerId]) -> Vec<BrokerId> {
        let id = |broker: BrokerIndex| self.plan.brokers[broker].id;
        let excess = |broker: BrokerIndex| {
            let [bytes, traffic] = [BYTES, TRAFFIC].map(|kind| {
                self.deviation(broker)[kind]
                    / LOADED.max(LOADED_EXCESS_MIN[kind] / self.units[kind])
            });
            let hysteresis = if previous.contains(&id(broker)) {
                LOADED / START
            } else {
                1.0
            };
            bytes.max(traffic) * hysteresis
        };
        let mut loaded = Vec::from_iter(self.open.iter().copied().filter(|it| excess(*it) > 1.0));
        loaded.sort_by(|a, b| excess(*b).total_cmp(&excess(*a)));
        loaded.truncate(self.open.len() / 2);
        loaded.sort_unstable_by_key(|it| id(*it));
        loaded.into_iter().map(id).collect()
    }

    fn is_even(&self, tolerance: f64) -> bool {
        self.largest_deviation() <= tolerance
    }

    fn largest_deviation(&self) -> f64 {
        let deviations = self.open.iter().flat_map(|&it| self.deviation(it));
        deviations.map(f64::abs).fold(0.0, f64::max)
    }

    fn deviation(&self, broker: BrokerIndex) -> Amounts {
        [BYTES, TRAFFIC].map(|kind| self.levels[broker][kind] - self.mean[kind])
    }

    /// The widest gap that a step from one broker to the other could narrow.
    fn gap(&self, pair: Pair) -> f64 {
        let gap = |kind: usize| self.levels[pair.from][kind] - self.levels[pair.to][kind];
        gap(BYTES).max(gap(TRAFFIC))
    }

    fn step(&mut self) -> bool {
        let from_one = |&from| self.open.iter().map(move |&to| Pair { from, to });
        let mut pairs = Vec::from_iter(self.open.iter().flat_map(from_one));
        self.budget.visits = self.budget.visits.saturating_sub(pairs.len());
        pairs.retain(|it| self.gap(*it) > STOP);
        pairs.sort_by(|a, b| self.gap(*b).total_cmp(&self.gap(*a)));
        let mut gap_min: f64 = 0.0;
        for &pair in &pairs {
            if self.gap(pair) < gap_min {
                break;
            }
            if self.load == Load::Replicas && self.plan.brokers[pair.to].slots == 0 {
                // A much worse destination would only have to pass the replica on.
                gap_min = gap_min.max(self.gap(pair) * 0.75);
                self.is_waiting = true;
            } else if let Some(partition) = self.best_move(pair) {
                self.apply(partition, pair);
                return true;
            }
        }
        !self.is_waiting && pairs.into_iter().any(|pair| self.exchange(pair))
    }

    /// Of similar moves it prefers one that spreads a topic, and one that changes no leader.
    fn best_move(&mut self, pair: Pair) -> Option<PartitionIndex> {
        let candidates = self.candidates(pair);
        let plan = &*self.plan;
        let mut surpluses: BTreeMap<TopicIndex, f64> = BTreeMap::new();
        let scored = candidates.into_iter().map(|index| {
            let partition = &plan.partitions[index];
            let surplus = surpluses.entry(partition.topic).or_insert_with(|| {
                let topic = &plan.topics[partition.topic];
                let [source, destination] = [pair.from, pair.to].map(|broker| {
                    let held = plan.assigned[broker].range(topic.clone());
                    let leads = |it: usize| plan.partitions[it].replicas[0] == broker;
                    held.filter(|&&it| self.load == Load::Replicas || leads(it))
                        .count() as f64
                });
                (source - destination) / (source + destination)
            });
            let is_follower = partition.replicas[0] != pair.from;
            let preference = 2.0 + *surplus + f64::from(u8::from(is_follower));
            (
                preference * self.profit(pair, self.amounts[index], [0.0; 2]),
                index,
            )
        });
        most_profitable(scored)
    }

    fn exchange(&mut self, pair: Pair) -> bool {
        let [leaving, returning] = [pair, pair.reversed()].map(|pair| {
            let all = self.candidates(pair);
            let stride = all.len().div_ceil(EXCHANGE_CANDIDATES_MAX).max(1);
            Vec::from_iter(all.into_iter().step_by(stride))
        });
        self.budget.visits = self
            .budget
            .visits
            .saturating_sub(leaving.len() * returning.len());
        let exchanges = leaving
            .iter()
            .flat_map(|&one| returning.iter().map(move |&other| [one, other]));
        let scored = exchanges.map(|it| {
            (
                self.profit(pair, self.amounts[it[0]], self.amounts[it[1]]),
                it,
            )
        });
        let Some([one, other]) = most_profitable(scored) else {
            return false;
        };
        self.apply(one, pair);
        self.apply(other, pair.reversed());
        true
    }

    /// Half of what the sum of `load² / weight` falls by, less the cost.
    fn profit(&self, pair: Pair, leaving: Amounts, returning: Amounts) -> f64 {
        let share = (self.share(pair.from) + self.share(pair.to)) / 2.0;
        let mut gain = 0.0;
        let mut cost = 0.0;
        for (kind, error) in [
            (BYTES, 0.0),
            (TRAFFIC, NOISE_ERRORS * self.plan.traffic_error),
        ] {
            let net = leaving[kind] - returning[kind];
            let gap = self.levels[pair.from][kind] - self.levels[pair.to][kind];
            gain += net * (gap - net * share);
            cost += STEP_COST.max(error * self.mean[kind]) * net.abs();
            cost += MOVE_COST * (leaving[kind] + returning[kind]);
            // Two exchanged loads may differ only in their estimates.
            cost += error * leaving[kind].min(returning[kind]) * gap.abs();
        }
        gain - cost * self.cost_factor
    }

    fn share(&self, broker: BrokerIndex) -> f64 {
        1.0 / self.plan.brokers[broker].weight as f64
    }

    fn candidates(&mut self, pair: Pair) -> Vec<PartitionIndex> {
        let held = self.plan.assigned[pair.from]
            .iter()
            .take(self.budget.visits);
        self.budget.visits -= held.len();
        held.copied()
            .filter(|&it| self.position(it, pair).is_some())
            .collect()
    }

    /// If the step is allowed: the position that changes. A partition changes once in a round.
    fn position(&self, index: PartitionIndex, pair: Pair) -> Option<usize> {
        let partition = &self.plan.partitions[index];
        if partition.movable != Movable::All
            || partition.reason.is_some()
            || self.amounts[index] == [0.0; 2]
        {
            return None;
        }
        match self.load {
            Load::Replicas => self.plan.evening_position(index, pair.from, pair.to),
            Load::Leaders if partition.replicas[0] == pair.from => {
                self.plan.position(index, pair.to)
            }
            Load::Leaders => None,
        }
    }

    fn apply(&mut self, index: PartitionIndex, pair: Pair) {
        let position = self.position(index, pair).expect("it is a candidate");
        match self.load {
            Load::Replicas => self
                .plan
                .assign(index, position, pair.to, MoveReason::Replicas),
            Load::Leaders => {
                self.plan.prefer(index, position);
                self.preferred.push(Preference {
                    partition: index,
                    position,
                });
            }
        }
        for (broker, sign) in [(pair.from, -1.0), (pair.to, 1.0)] {
            let factor = sign * self.share(broker);
            add(&mut self.levels[broker], self.amounts[index], factor);
        }
        self.budget.steps = self.budget.steps.saturating_sub(1);
    }
}

fn add(sum: &mut Amounts, amounts: Amounts, factor: f64) {
    *sum = [BYTES, TRAFFIC].map(|kind| sum[kind] + factor * amounts[kind]);
}

fn most_profitable<T>(scored: impl Iterator<Item = (f64, T)>) -> Option<T> {
    let profitable = scored.filter(|(profit, _)| *profit > 0.0);
    Some(profitable.max_by(|a, b| a.0.total_cmp(&b.0))?.1)
}
