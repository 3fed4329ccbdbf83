//! Evens out the replicas or the preferred leaders of the open brokers, overall and within each topic.
//!
//! Each step lowers the sum of `count² / weight` over the brokers, or leaves that sum alone and lowers the same sum within the topics.
//! So the steps end.

use super::plan::{BrokerIndex, Movable, Partition, PartitionIndex, Plan, TopicIndex};
use control_api::balancing::MoveReason;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

const CHAIN_VISITS_MAX: usize = 1_000_000;

/// Limits on the work for one load. They leave a very large plan slightly uneven instead of slow.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    pub(super) steps: usize,
    /// How many replicas and pairs of brokers the searches may visit.
    pub(super) visits: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Load {
    Replicas,
    Leaders,
}

impl Load {
    /// `weighted.rs` evens out the other partitions.
    fn counts(self, partition: &Partition) -> bool {
        match self {
            _ if partition.is_pinned => false,
            Load::Replicas => !partition.is_heavy(),
            Load::Leaders => partition.bytes_per_second == 0,
        }
    }
}

/// A broker is even if its count differs from its share by no more than the larger of these.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerance {
    pub(super) percent: f64,
    pub(super) count: f64,
}

impl Tolerance {
    pub(super) const NONE: Tolerance = Tolerance::percent(0.0);

    pub(super) const fn percent(percent: f64) -> Self {
        Tolerance {
            percent,
            count: 0.0,
        }
    }
}

/// One topic, or all.
type Scope = Option<TopicIndex>;
type Step = (PartitionIndex, BrokerIndex, BrokerIndex);

/// The even count for each unit of weight in a scope.
#[derive(Clone, Copy)]
struct Band {
    scope: Scope,
    mean: f64,
    tolerance: Tolerance,
}

pub(super) struct Evener<'p, 'a> {
    plan: &'p mut Plan<'a>,
    load: Load,
    open: Vec<BrokerIndex>,
    totals: Vec<usize>,
    /// One row of brokers for each topic.
    by_topic: Vec<u32>,
    steps_left: usize,
    visits_left: usize,
    /// Whether it has made a step, or would have with a free slot.
    pub(super) has_work: bool,
    /// Of equally useful replicas, a follower moves rather than a preferred leader. Finding one takes longer.
    pub(super) spares_leaders: bool,
}

impl<'p, 'a> Evener<'p, 'a> {
    pub(super) fn new(plan: &'p mut Plan<'a>, load: Load, budget: Budget) -> Self {
        let size = plan.brokers.len();
        let (mut totals, mut by_topic) = (vec![0; size], vec![0; size * plan.topics.len()]);
        let counted = match load {
            Load::Replicas => usize::MAX,
            Load::Leaders => 1,
        };
        for partition in plan.partitions.iter().filter(|it| load.counts(it)) {
            for &broker in partition.replicas.iter().take(counted) {
                totals[broker] += 1;
                by_topic[partition.topic * size + broker] += 1;
            }
        }
        Evener {
            open: plan.sharing(load),
            plan,
            load,
            totals,
            by_topic,
            steps_left: budget.steps,
            visits_left: budget.visits,
            has_work: false,
            spares_leaders: false,
        }
    }

    pub(super) fn is_even(&self, scope: Scope, tolerance: Tolerance) -> bool {
        let band = self.band(scope, tolerance);
        let mut open = self.open.iter();
        open.all(|&it| !self.is_high(band, it) && !self.is_low(band, it))
    }

    pub(super) fn even_out_topics(&mut self, tolerance: Tolerance) {
        for topic in (0..self.plan.topics.len()).map(Some) {
            if self.steps_left > 0 && self.visits_left > 0 && !self.is_even(topic, tolerance) {
                self.even_out(topic, tolerance);
            }
        }
    }

    /// Makes steps across the widest gap, until none narrows a gap to a broker that is not even.
    pub(super) fn even_out(&mut self, scope: Scope, tolerance: Tolerance) {
        let band = self.band(scope, tolerance);
        // A step can make a pair usable again, so passes repeat until one changes nothing.
        loop {
            let (mut exhausted, mut has_moved) = (BTreeSet::new(), false);
            while self.steps_left > 0 && self.step_across_widest_gap(band, &mut exhausted) {
                has_moved = true;
            }
            if !has_moved {
                return;
            }
        }
    }

    fn step_across_widest_gap(
        &mut self,
        band: Band,
        exhausted: &mut BTreeSet<(BrokerIndex, BrokerIndex)>,
    ) -> bool {
        let scope = band.scope;
        let mut order = self.open.clone();
        order.sort_by(|&a, &b| {
            let others = |it: BrokerIndex| self.plan.brokers[it].other_replicas;
            let by_load = self
                .per_weight(scope, a)
                .total_cmp(&self.per_weight(scope, b));
            by_load.then(others(a).cmp(&others(b)))
        });
        let is_any_low = order.iter().any(|&it| self.is_low(band, it));
        for &from in order.iter().rev() {
            if !is_any_low && !self.is_high(band, from) {
                continue;
            }
            self.visits_left = self.visits_left.saturating_sub(order.len());
            // While the best destination is busy, a much worse one would only have to pass the replica on.
            let mut ceiling = f64::INFINITY;
            for &to in &order {
                if self.per_weight(scope, to) > ceiling {
                    break;
                }
                if !self.is_wanted(band, from, to) || exhausted.contains(&(from, to)) {
                    continue;
                }
                if self.is_busy(to) {
                    let middle = (self.per_weight(scope, from) + self.per_weight(scope, to)) / 2.0;
                    (ceiling, self.has_work) = (ceiling.min(middle), true);
                } else if self.step(scope, from, to) {
                    return true;
                } else {
                    exhausted.insert((from, to));
                }
            }
        }
        false
    }

    /// A step within a topic that would widen the overall gap is paired with a step back of another topic.
    fn step(&mut self, scope: Scope, from: BrokerIndex, to: BrokerIndex) -> bool {
        let Some((gain, partition)) = self.best_partition(scope, from, to, i64::MAX) else {
            return false;
        };
        if scope.is_some() && self.gain(None, from, to) < 0 {
            if self.is_busy(from) {
                return false;
            }
            let back = self.best_partition(None, to, from, 0);
            let is_useful = |&(gain_back, other): &(i64, PartitionIndex)| {
                gain + gain_back > 0 && Some(self.plan.partitions[other].topic) != scope
            };
            let Some((_, other)) = back.filter(is_useful) else {
                return false;
            };
            self.apply((other, to, from));
        }
        self.apply((partition, from, to));
        true
    }

    /// The partition whose step helps its own topic most, and by how much. The search ends at a gain of `enough`.
    fn best_partition(
        &mut self,
        scope: Scope,
        from: BrokerIndex,
        to: BrokerIndex,
        enough: i64,
    ) -> Option<(i64, PartitionIndex)> {
        let plan = &*self.plan;
        let range = scope.map_or(0..plan.partitions.len(), |it| plan.topics[it].clone());
        let has_one_topic = scope.is_some() || plan.topics.len() == 1;
        let (mut best, mut visits) = (None, 0);
        for &partition in plan.assigned[from].range(range).take(self.visits_left) {
            visits += 1;
            let gain = self.gain(Some(plan.partitions[partition].topic), from, to);
            let replicas = &plan.partitions[partition].replicas;
            let is_smooth = !self.spares_leaders || replicas[0] != from || replicas.len() == 1;
            if best.is_none_or(|(most, _)| (gain, is_smooth) > most)
                && self.position((partition, from, to)).is_some()
            {
                best = Some(((gain, is_smooth), partition));
                if is_smooth && (has_one_topic || gain >= enough) {
                    break;
                }
            }
        }
        self.visits_left -= visits;
        best.map(|((gain, _), partition)| (gain, partition))
    }

    /// Narrows gaps by steps that copy nothing, through other brokers where two share no partition. Their counts stay the same.
    pub(super) fn even_out_by_chains(&mut self, tolerance: Tolerance) {
        let band = self.band(None, tolerance);
        let (mut has_moved, mut visits_left) = (true, CHAIN_VISITS_MAX);
        while std::mem::take(&mut has_moved) {
            for source in self.open.clone() {
                while self.steps_left > 0
                    && let Some(chain) = self.shortest_chain(band, source, &mut visits_left)
                {
                    chain.into_iter().for_each(|step| self.apply(step));
                    has_moved = true;
                }
            }
        }
    }

    /// Steps from `source` to a broker with a lower count, each of another partition.
    fn shortest_chain(
        &self,
        band: Band,
        source: BrokerIndex,
        visits_left: &mut usize,
    ) -> Option<Vec<Step>> {
        let is_lower = |to: BrokerIndex| self.is_wanted(band, source, to);
        self.open.iter().find(|&&to| is_lower(to))?;
        let mut chains: BTreeMap<_, Vec<Step>> = BTreeMap::from([(source, Vec::new())]);
        let mut queue = VecDeque::from([source]);
        while let Some(from) = queue.pop_front() {
            let start = chains[&from].clone();
            for &index in &self.plan.assigned[from] {
                *visits_left = visits_left.checked_sub(1)?;
                let partition = &self.plan.partitions[index];
                let without_copy = match self.load {
                    Load::Replicas => &partition.holders,
                    Load::Leaders => &partition.replicas,
                };
                for &to in without_copy {
                    if self.position((index, from, to)).is_none()
                        || chains.contains_key(&to)
                        || start.iter().any(|step| step.0 == index)
                    {
                        continue;
                    }
                    let chain = [&start[..], &[(index, from, to)]].concat();
                    if is_lower(to) {
                        return Some(chain);
                    }
                    chains.insert(to, chain);
                    queue.push_back(to);
                }
            }
        }
        None
    }

    /// If the step is allowed: the position that `to` takes, or that it leaves to become the preferred leader.
    fn position(&self, (index, from, to): Step) -> Option<usize> {
        let partition = &self.plan.partitions[index];
        match self.load {
            _ if partition.movable != Movable::All || !self.load.counts(partition) => None,
            _ if self.plan.loaded.contains(&self.plan.brokers[to].id) => None,
            Load::Replicas => self.plan.evening_position(index, from, to),
            Load::Leaders
                if partition.replicas[0] == from && self.open.binary_search(&to).is_ok() =>
            {
                self.plan.position(index, to)
            }
            Load::Leaders => None,
        }
    }

    fn apply(&mut self, step: Step) {
        let position = self
            .position(step)
            .expect("the step was found to be allowed");
        let (index, from, to) = step;
        match self.load {
            Load::Replicas => self.plan.assign(index, position, to, MoveReason::Replicas),
            Load::Leaders => self.plan.prefer(index, position),
        }
        let row = self.plan.partitions[index].topic * self.totals.len();
        self.totals[from] -= 1;
        self.totals[to] += 1;
        self.by_topic[row + from] -= 1;
        self.by_topic[row + to] += 1;
        self.steps_left = self.steps_left.saturating_sub(1);
        self.has_work = true;
    }

    fn is_busy(&self, destination: BrokerIndex) -> bool {
        self.load == Load::Replicas && self.plan.brokers[destination].slots == 0
    }

    fn is_wanted(&self, band: Band, from: BrokerIndex, to: BrokerIndex) -> bool {
        self.gain(band.scope, from, to) > 0 && (self.is_high(band, from) || self.is_low(band, to))
    }

    /// By how much a step lowers the sum of `count² / weight`, times both weights.
    fn gain(&self, scope: Scope, from: BrokerIndex, to: BrokerIndex) -> i64 {
        let count = |broker| self.count(scope, broker) as i64;
        let weight = |broker: BrokerIndex| self.plan.brokers[broker].weight as i64;
        (2 * count(from) - 1) * weight(to) - (2 * count(to) + 1) * weight(from)
    }

    fn band(&self, scope: Scope, tolerance: Tolerance) -> Band {
        let count: usize = self.open.iter().map(|&it| self.count(scope, it)).sum();
        let weights = self.open.iter().map(|&it| self.plan.brokers[it].weight);
        Band {
            scope,
            mean: count as f64 / weights.sum::<usize>().max(1) as f64,
            tolerance,
        }
    }

    fn is_high(&self, band: Band, broker: BrokerIndex) -> bool {
        let (excess, margin) = self.deviation(band, broker);
        excess > margin
    }

    fn is_low(&self, band: Band, broker: BrokerIndex) -> bool {
        let (excess, margin) = self.deviation(band, broker);
        -excess > margin
    }

    /// How far the broker's count is above its share, and how far it may be from it.
    fn deviation(&self, band: Band, broker: BrokerIndex) -> (f64, f64) {
        let share = band.mean * self.plan.brokers[broker].weight as f64;
        let margin = (share * band.tolerance.percent / 100.0).max(band.tolerance.count);
        (self.count(band.scope, broker) as f64 - share, margin)
    }

    fn per_weight(&self, scope: Scope, broker: BrokerIndex) -> f64 {
        self.count(scope, broker) as f64 / self.plan.brokers[broker].weight as f64
    }

    fn count(&self, scope: Scope, broker: BrokerIndex) -> usize {
        match scope {
            None => self.totals[broker],
            Some(topic) => self.by_topic[topic * self.totals.len() + broker] as usize,
        }
    }
}
