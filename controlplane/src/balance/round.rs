//! One round of the balancer: from the metadata, the reports and the moves in progress to a few further moves.

use super::destinations::{Destinations, Received};
use super::even::{Budget, Evener, Load, Tolerance};
use super::headroom::Need;
use super::monitor::{Observations, Progress, REPORT_AGE_MAX};
use super::plan::{Access, Broker, BrokerIndex, Disk, Movable, Plan, Replacement};
use super::sizes::{self, Key, PartitionView};
use super::standing::{self, Standing};
use super::weighted::WeightedEvener;
use crate::command::AvoidedBrokers;
use crate::meta::MetaState;
use config_tables::balancer::{BalancerConfig, Mode, leader_racks};
use control_api::balancing::{
    AutomaticMove, BalancerStatus, BlockedMove, BrokerLoad, BrokerState, MoveReason, MoveStatus,
    Obstacle, ShardLoad,
};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::partitions::in_sync_needed;
use control_api::replica_health::PartitionHealth;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const START: Tolerance = Tolerance::percent(10.0);
const STOP: Tolerance = Tolerance::percent(5.0);
/// The count spares small topics, whose replicas are never placed exactly evenly.
const WITHIN_TOPIC: Tolerance = Tolerance {
    percent: 10.0,
    count: 1.5,
};
/// The brokers' slots limit the steps.
const REPLICAS_BUDGET: Budget = Budget {
    steps: usize::MAX,
    visits: 2_000_000,
};
/// Leaders change a few at a time, so that no client finds all of them gone at once.
const LEADERS_BUDGET: Budget = Budget {
    steps: 32,
    ..REPLICAS_BUDGET
};
const BLOCKED_LISTED_MAX: usize = 1_000;

pub(crate) struct Round {
    pub(crate) moves: Vec<AutomaticMove>,
    pub(crate) progress: Progress,
    pub(crate) status: BalancerStatus,
    /// The brokers that new partitions should avoid.
    pub(crate) avoided: AvoidedBrokers,
}

impl Round {
    /// The brokers that have replicas.
    pub(crate) fn holders(image: &MetadataImage) -> BTreeSet<BrokerId> {
        let mut holders = BTreeSet::new();
        for record in image.topics.values().flat_map(|topic| &topic.partitions) {
            holders.extend(&record.replicas);
        }
        holders
    }

    pub(crate) fn plan(
        state: &MetaState,
        holders: &BTreeSet<BrokerId>,
        seen: &Observations,
    ) -> Round {
        let cluster = Cluster::new(state, holders, seen);
        let mode = cluster.config.mode;
        let mut started = cluster.pass(mode == Mode::On);
        let mut status = cluster.status();
        let moves = std::mem::take(&mut started.moves);
        let loaded = std::mem::take(&mut started.loaded);
        let mut shown = started;
        if mode == Mode::Plan {
            shown = cluster.pass(true);
            let is_started = |index: &usize| moves.iter().any(|(it, _)| it == index);
            let proposed = shown.moves.iter().filter(|(index, _)| !is_started(index));
            let proposed = proposed.map(|(index, it)| {
                cluster.move_status(*index, it.replicas.clone(), Some(it.reason))
            });
            status.proposed = proposed.collect();
            // Proposals must not narrow the tolerance, because none of them is carried out.
            (shown.progress.evens_replicas, shown.progress.evens_leaders) = (false, false);
            shown.progress.evens_bytes = false;
            shown.progress.evens_led_traffic = false;
        }
        shown.progress.is_busy |= !moves.is_empty() || !status.moving.is_empty();
        status.blocked_count = shown.blocked.len() as u64;
        shown.blocked.truncate(BLOCKED_LISTED_MAX);
        (status.blocked, status.notes) = (shown.blocked, shown.notes);
        Round {
            avoided: AvoidedBrokers {
                unfit: cluster.unfit(),
                loaded,
            },
            moves: moves.into_iter().map(|(_, it)| it).collect(),
            progress: shown.progress,
            status,
        }
    }
}

/// What one pass through the goals came to.
#[derive(Default)]
struct Pass {
    /// Each with the index of its partition.
    moves: Vec<(usize, AutomaticMove)>,
    blocked: Vec<BlockedMove>,
    notes: Vec<String>,
    progress: Progress,
    loaded: Vec<BrokerId>,
}

struct Cluster<'a> {
    state: &'a MetaState,
    image: &'a MetadataImage,
    seen: &'a Observations,
    holders: &'a BTreeSet<BrokerId>,
    config: BalancerConfig,
    leader_racks: Vec<&'a str>,
    partitions: Vec<PartitionView<'a>>,
    disks: BTreeMap<BrokerId, Disk>,
    standings: BTreeMap<BrokerId, Standing>,
    /// Only of the partitions that have a problem.
    health: BTreeMap<Key, PartitionHealth>,
    destinations: Destinations,
    bad_disks: BTreeMap<BrokerId, Duration>,
}

impl<'a> Cluster<'a> {
    fn new(state: &'a MetaState, holders: &'a BTreeSet<BrokerId>, seen: &'a Observations) -> Self {
        let image = state.image();
        let config = BalancerConfig::resolve(image.broker_configs.get(&None));
        let (partitions, disks) = match seen.brokers.len() {
            0 | 1 => Default::default(),
            _ => sizes::measure(image, seen),
        };
        let standings = seen.brokers.iter();
        let standings =
            standings.map(|(&id, view)| (id, Standing::of(image, id, view, config.replace_after)));
        let health = state.replica_health(None).into_iter();
        let mut cluster = Cluster {
            state,
            image,
            seen,
            holders,
            config,
            leader_racks: leader_racks(image.broker_configs.get(&None)),
            partitions,
            disks,
            standings: standings.collect(),
            health: health.map(|it| ((it.topic, it.partition), it)).collect(),
            destinations: Destinations::default(),
            bad_disks: BTreeMap::new(),
        };
        cluster.close_bad_disks();
        let (received, avoid_for) = (cluster.received(), cluster.config.replace_after);
        cluster.destinations = (seen.progress.destinations).updated(received, seen, avoid_for);
        cluster
    }

    fn close_bad_disks(&mut self) {
        let reported = self.health.values().flat_map(standing::on_bad_disks);
        for id in reported.chain(self.state.failed_disks().iter().copied()) {
            if let Some(standing @ (Standing::Open | Standing::Closed)) =
                self.standings.get_mut(&id)
            {
                *standing = Standing::Closed;
                let since = self.seen.progress.bad_disks.get(&id).copied();
                self.bad_disks.insert(id, since.unwrap_or(self.seen.now));
            }
        }
    }

    /// Whether the replica is to be replaced like that of a dead broker.
    fn is_lost(&self, view: &PartitionView<'_>, id: BrokerId) -> bool {
        let bad_for = self
            .bad_disks
            .get(&id)
            .map(|it| self.seen.now.saturating_sub(*it));
        bad_for >= Some(self.config.replace_after)
            && BrokerState::of(self.image, id) == BrokerState::Active
            && !view.record.in_sync.contains(&id)
            && !view.adding.contains(&id)
            && (self.health.get(&view.key))
                .is_some_and(|it| standing::on_bad_disks(it).any(|it| it == id))
    }

    fn unfit(&self) -> Vec<BrokerId> {
        let failed = self.destinations.avoided();
        let is_full = |disk: &Disk| !disk.is_within(disk.peak, self.config.disk_max_percent);
        self.brokers_where(|id, _| {
            let is_unfit = self.bad_disks.contains_key(&id)
                || failed.contains(&id)
                || self.disks.get(&id).is_some_and(is_full);
            is_unfit && self.config.mode == Mode::On
        })
    }

    fn need(&self, view: &PartitionView<'_>, reason: MoveReason) -> Need {
        let factor = view.record.replicas.len() - view.adding.len();
        let needed = in_sync_needed(self.image, &self.image.topics[&view.key.0], factor);
        if reason == MoveReason::Decommission {
            Need::Requested
        } else if reason.is_required() && view.record.in_sync.len() < needed {
            Need::RestoresWrites
        } else {
            Need::Optional
        }
    }

    /// Only moves that nothing else holds up count.
    fn received(&self) -> BTreeMap<BrokerId, Received> {
        let mut received: BTreeMap<BrokerId, Received> = BTreeMap::new();
        let moving = self.partitions.iter().filter(|it| it.is_moving());
        for view in moving.filter(|it| self.obstacle(it).is_none()) {
            for id in view
                .adding
                .iter()
                .filter(|id| !view.record.in_sync.contains(id))
            {
                let sums = received.entry(*id).or_default();
                *sums = (sums.0 + 1, sums.1.saturating_add(view.copied_bytes));
            }
        }
        received
    }

    /// Without `is_automatic`, it plans only what an operator has asked for.
    fn pass(&self, mut is_automatic: bool) -> Pass {
        let mut pass = Pass {
            progress: Progress {
                is_busy: false,
                destinations: self.destinations.clone(),
                bad_disks: self.bad_disks.clone(),
                ..self.seen.progress
            },
            ..Pass::default()
        };
        if self.partitions.is_empty() {
            return pass;
        }
        if is_automatic
            && let Some(outage) =
                standing::outage(self.image, self.seen, self.holders, &self.standings)
        {
            pass.notes.push(format!("paused: {outage}"));
            is_automatic = false;
        }
        let silent = self.brokers_where(|id, standing| {
            standing == Standing::Open && !self.disks.contains_key(&id)
        });
        if !silent.is_empty() {
            let note = format!("waiting for load reports from brokers {}", list(&silent));
            pass.notes.push(note);
            pass.progress.is_busy = true;
        }
        // A broker that has just come may be the best destination.
        if (silent.iter()).any(|id| self.seen.brokers[id].duration < REPORT_AGE_MAX) {
            return pass;
        }
        let mut plan = self.model(is_automatic);
        if is_automatic {
            let evener = WeightedEvener::new(&mut plan, Load::Replicas, REPLICAS_BUDGET);
            pass.loaded = evener.loaded_brokers(&self.state.avoided_brokers().loaded);
            plan.loaded.clone_from(&pass.loaded);
        }
        self.redirect_moves(&mut plan, &mut pass);
        let is_replacing = self.replace_replicas(&mut plan, is_automatic, &mut pass);
        pass.progress.is_busy |= self.add_missing_replicas(&mut plan, &mut pass);
        pass.progress.is_busy |= is_replacing;
        let avoided = pass.progress.destinations.avoided();
        if !avoided.is_empty() {
            let brokers = list(&avoided);
            let note = format!(
                "brokers {brokers} get no replicas for now, because a move to them or their disk has failed"
            );
            pass.notes.push(note);
        }
        if is_automatic {
            self.improve(&mut plan, silent.is_empty() && !is_replacing, &mut pass);
            plan.order_changed_partitions();
            (pass.notes).extend(plan.leader_racks_note(&self.leader_racks));
        }
        pass.moves = self.changes(&plan);
        pass
    }

    fn model(&self, replaces_dead: bool) -> Plan<'a> {
        let mut incoming: BTreeMap<BrokerId, usize> = BTreeMap::new();
        for id in self.partitions.iter().flat_map(|it| it.adding) {
            *incoming.entry(*id).or_default() += 1;
        }
        let avoided = self.destinations.avoided();
        let brokers = self.seen.brokers.iter().map(|(id, view)| {
            let access = match self.standings[id] {
                Standing::Open => Access::Open,
                Standing::Down if self.holders.contains(id) => Access::LastResort,
                Standing::Dead if replaces_dead => Access::Leaving,
                Standing::Closed | Standing::Down | Standing::Dead => Access::Closed,
                Standing::Dismissed => Access::Leaving,
            };
            let rack = self.image.brokers.get(id).and_then(|it| it.rack.as_deref());
            let busy = incoming.get(id).copied().unwrap_or(0);
            Broker {
                weight: view.reports.len().max(1),
                slots: self.config.moves_per_broker.saturating_sub(busy),
                disk: self.disks.get(id).copied(),
                is_avoided: avoided.contains(id),
                is_in_leader_rack: rack.is_some_and(|it| self.leader_racks.contains(&it)),
                ..Broker::new(*id, rack, access)
            }
        });
        let mut plan = Plan::without_partitions(brokers.collect(), self.config.disk_max_percent);
        plan.traffic_error = self.seen.traffic.relative_error();
        let mut is_exempt = false;
        for view in &self.partitions {
            let (topic, number) = view.key;
            if number == 0 {
                plan.add_topic();
                let age = self.seen.topic_ages.get(&topic);
                is_exempt = self.state.manual_topics().contains(&topic)
                    || age.is_none_or(|age| *age < self.config.delay);
            }
            let movable = match is_exempt {
                true if self.state.has_lost_rack(view.key)
                    && self.movable(view) == Movable::All =>
                {
                    Movable::ToOtherRack
                }
                true => Movable::Nothing,
                false => self.movable(view),
            };
            let (record, bytes) = (view.record, view.bytes.unwrap_or(0));
            match view.is_moving() {
                true => plan.add_partition(
                    &view.without(view.removing),
                    &record.in_sync,
                    bytes,
                    movable,
                ),
                false => plan.add_partition(&record.replicas, &record.replicas, bytes, movable),
            }
            let added = plan.partitions.last_mut().expect("it was just added");
            added.bytes_per_second = self.seen.traffic.bytes_per_second(view.key);
            added.peak_bytes = self.seen.traffic.peak_bytes(view.key);
            added.is_pinned = is_exempt;
        }
        plan
    }

    fn movable(&self, view: &PartitionView<'_>) -> Movable {
        let health = self.health.get(&view.key);
        let is_unwell = |id: &&BrokerId| {
            !view.record.in_sync.contains(id)
                || health.is_some_and(|it| it.conditions.iter().any(|(of, _)| of == *id))
        };
        let mut unwell = view.record.replicas.iter().filter(is_unwell);
        match (unwell.next(), unwell.next()) {
            _ if view.is_moving() || view.bytes.is_none() => Movable::Nothing,
            _ if self.obstacle(view).is_some() => Movable::Nothing,
            (None, _) => Movable::All,
            (Some(id), None) => Movable::Only(*id),
            (Some(_), Some(_)) => Movable::Nothing,
        }
    }

    /// What forbids every move of a partition. A follower may have the only intact copy of what the leader lacks.
    fn obstacle(&self, view: &PartitionView<'_>) -> Option<Obstacle> {
        let (topic, number) = view.key;
        let Some(leader) = view.record.leader else {
            return Some(Obstacle::NoLeader);
        };
        if view.is_moving() && self.state.move_reason(topic, number).is_none() {
            return Some(Obstacle::Reassigning);
        }
        let mut conditions = self.health.get(&view.key)?.conditions.iter();
        let is_damaged = conditions.any(|(id, it)| it.diverged || (it.corrupt && *id == leader));
        is_damaged.then_some(Obstacle::Damaged)
    }

    /// Redirects or cancels the balancer's moves whose destination has failed.
    fn redirect_moves(&self, plan: &mut Plan<'_>, pass: &mut Pass) {
        for (index, view) in self.partitions.iter().enumerate() {
            let reason = (view.is_moving().then_some(view.key))
                .and_then(|(topic, number)| self.state.move_reason(topic, number));
            let Some(reason) = reason.filter(|_| self.obstacle(view).is_none()) else {
                continue;
            };
            for position in 0..plan.partitions[index].replicas.len() {
                let broker = plan.partitions[index].replicas[position];
                if !self.has_failed(plan, view, broker, reason) {
                    continue;
                }
                plan.brokers[broker].is_avoided = true;
                (pass.progress.destinations).note_failure(plan.brokers[broker].id, self.seen.now);
                if !reason.is_required()
                    || plan.replace(index, position, reason, self.need(view, reason), true)
                        != Replacement::Planned
                {
                    plan.revert(index, position, view.removing, reason);
                }
            }
        }
    }

    fn has_failed(
        &self,
        plan: &Plan<'_>,
        view: &PartitionView<'_>,
        broker: BrokerIndex,
        reason: MoveReason,
    ) -> bool {
        let Broker { id, access, .. } = plan.brokers[broker];
        if !view.adding.contains(&id) || view.record.in_sync.contains(&id) {
            return false;
        }
        let (seen, rate) = (&self.seen.brokers[&id], self.config.bytes_per_second);
        access == Access::Leaving
            || (!seen.is_up && seen.duration >= self.config.replace_after)
            || plan.is_overfilled(broker, self.need(view, reason))
            || self.destinations.is_stuck(id, self.seen.now, rate)
            || (self.health.get(&view.key)).is_some_and(|it| it.failed.contains(&id))
    }

    /// Takes replicas off leaving brokers, those that are down first. Returns whether any such move is planned or can be planned soon.
    fn replace_replicas(&self, plan: &mut Plan<'_>, is_automatic: bool, pass: &mut Pass) -> bool {
        let mut wanted = Vec::new();
        for (index, partition) in plan.partitions.iter().enumerate() {
            for (position, &broker) in partition.replicas.iter().enumerate() {
                let Broker { id, access, .. } = plan.brokers[broker];
                if access == Access::Leaving {
                    let reason = match BrokerState::of(self.image, id) {
                        BrokerState::Decommission => MoveReason::Decommission,
                        _ => MoveReason::DeadBroker,
                    };
                    wanted.push((self.seen.brokers[&id].is_up, index, position, id, reason));
                } else if is_automatic && self.is_lost(&self.partitions[index], id) {
                    // A disk that hangs shows no problem once it has no replicas.
                    pass.progress.destinations.note_failure(id, self.seen.now);
                    wanted.push((false, index, position, id, MoveReason::DeadBroker));
                }
            }
        }
        wanted.sort_unstable();
        let mut is_replacing = false;
        for (is_up, index, position, broker, reason) in wanted {
            let view = &self.partitions[index];
            plan.partitions[index].movable = Movable::Nothing;
            let outcome = match self.obstacle(view) {
                Some(obstacle) => Replacement::Blocked(obstacle),
                None if view.bytes.is_none() => Replacement::Waiting,
                None => plan.replace(index, position, reason, self.need(view, reason), !is_up),
            };
            match outcome {
                Replacement::Planned | Replacement::Waiting => is_replacing = true,
                Replacement::Blocked(obstacle) => pass.blocked.push(BlockedMove {
                    topic: view.key.0,
                    partition: view.key.1,
                    broker,
                    obstacle,
                }),
            }
        }
        is_replacing
    }

    /// Gives each partition of a short topic one more replica. Returns whether any such move is
    /// planned or can be planned soon.
    fn add_missing_replicas(&self, plan: &mut Plan<'_>, pass: &mut Pass) -> bool {
        let reason = MoveReason::MissingReplica;
        let mut is_adding = false;
        let mut blocked_count = 0;
        for (index, view) in self.partitions.iter().enumerate() {
            let topic = view.key.0;
            let wanted = self.image.wanted_factors.get(&topic).copied().unwrap_or(0);
            let count = plan.partitions[index].replicas.len();
            if count >= usize::from(wanted)
                || view.is_moving()
                || plan.partitions[index].reason.is_some()
                || self.state.manual_topics().contains(&topic)
            {
                continue;
            }
            let outcome = match self.obstacle(view) {
                Some(obstacle) => Replacement::Blocked(obstacle),
                None if view.bytes.is_none() => Replacement::Waiting,
                None => plan.replace(index, count, reason, self.need(view, reason), true),
            };
            match outcome {
                Replacement::Planned | Replacement::Waiting => {
                    plan.partitions[index].movable = Movable::Nothing;
                    is_adding = true;
                }
                Replacement::Blocked(_) => blocked_count += 1,
            }
        }
        if blocked_count > 0 {
            pass.notes.push(format!(
                "{blocked_count} partitions were created with too few replicas, and wait for a broker"
            ));
        }
        is_adding
    }

    /// The goals after the first. Only a full disk cannot wait until the cluster is calm, has reported and has met the first goal.
    fn improve(&self, plan: &mut Plan<'_>, is_ready: bool, pass: &mut Pass) {
        let down = self.brokers_where(|id, it| it == Standing::Down && self.holders.contains(&id));
        let delay_left = self.config.delay.saturating_sub(self.seen.unchanged_for);
        let is_settled = delay_left.is_zero() && is_ready;
        let is_calm = down.is_empty() && is_settled;
        let is_planned =
            |id: &BrokerId| BrokerState::of(self.image, *id) == BrokerState::Maintenance;
        if is_settled && down.iter().all(is_planned) {
            plan.spread_over_racks();
        }
        let full = plan.relieve_disks().into_iter();
        let full: Vec<_> = full.map(|it| plan.brokers[it].id).collect();
        if !full.is_empty() {
            let (brokers, limit) = (list(&full), self.config.disk_max_percent);
            let note = format!(
                "the disks of brokers {brokers} stay above {limit}% after the current moves"
            );
            pass.notes.push(note);
        }
        if !down.is_empty() {
            let note = format!("evening out waits while brokers {} are down", list(&down));
            pass.notes.push(note);
        } else if !delay_left.is_zero() {
            let seconds = delay_left.as_millis().div_ceil(1_000);
            (pass.notes).push(format!(
                "evening out starts in {seconds} s, because the brokers have changed"
            ));
            pass.progress.is_busy = true;
        }
        let has_reordered = is_settled && plan.prefer_leader_racks(LEADERS_BUDGET.steps);
        if is_calm && !has_reordered {
            self.even_out(plan, pass);
        }
    }

    fn even_out(&self, plan: &mut Plan<'_>, pass: &mut Pass) {
        let progress = &mut pass.progress;
        progress.evens_bytes = WeightedEvener::new(plan, Load::Replicas, REPLICAS_BUDGET)
            .even_out(progress.evens_bytes);
        let mut replicas = Evener::new(plan, Load::Replicas, REPLICAS_BUDGET);
        // Each change of a leader makes producers back off, so those changes are made together afterwards.
        replicas.spares_leaders = true;
        if progress.evens_replicas || !replicas.is_even(None, START) {
            replicas.even_out(None, STOP);
        }
        progress.evens_replicas = replicas.has_work;
        if !replicas.has_work {
            replicas.even_out_topics(WITHIN_TOPIC);
        }
        let is_stuck = !replicas.has_work && !replicas.is_even(None, START);
        let too_full =
            (0..plan.brokers.len()).filter(|&it| plan.is_open(it) && plan.is_too_full(it));
        let too_full: Vec<_> = too_full.map(|it| plan.brokers[it].id).collect();
        if is_stuck && !too_full.is_empty() {
            let note = format!(
                "brokers {} have too little disk space to take more replicas",
                list(&too_full)
            );
            pass.notes.push(note);
        }
        // Each moved replica can change the preferred leaders again.
        let is_automatic = |it: &PartitionView<'_>| {
            it.is_moving() && self.state.move_reason(it.key.0, it.key.1).is_some()
        };
        if plan.partitions.iter().any(|it| it.reason.is_some())
            || self.partitions.iter().any(is_automatic)
        {
            return;
        }
        progress.evens_led_traffic = WeightedEvener::new(plan, Load::Leaders, LEADERS_BUDGET)
            .even_out(progress.evens_led_traffic);
        if progress.evens_led_traffic {
            return;
        }
        let mut leaders = Evener::new(plan, Load::Leaders, LEADERS_BUDGET);
        if progress.evens_leaders || !leaders.is_even(None, START) {
            leaders.even_out(None, STOP);
            leaders.even_out_by_chains(STOP);
        }
        progress.evens_leaders = leaders.has_work;
        if !leaders.has_work {
            leaders.even_out_topics(WITHIN_TOPIC);
        }
    }

    fn changes(&self, plan: &Plan<'_>) -> Vec<(usize, AutomaticMove)> {
        let changes = self
            .partitions
            .iter()
            .enumerate()
            .filter_map(|(index, view)| {
                let reason = plan.partitions[index].reason?;
                let (record, mut replicas) = (view.record, plan.target(index));
                // The broker that has taken over from a dead preferred leader keeps the leadership, so no election is needed later.
                if !record.in_sync.contains(&record.replicas[0])
                    && !replicas.contains(&record.replicas[0])
                    && let Some(position) =
                        replicas.iter().position(|id| Some(*id) == record.leader)
                {
                    replicas.swap(0, position);
                }
                let wanted = AutomaticMove {
                    topic: view.key.0,
                    partition: view.key.1,
                    partition_epoch: record.partition_epoch,
                    replicas,
                    reason,
                };
                (wanted.replicas != view.without(view.removing)).then_some((index, wanted))
            });
        changes.collect()
    }

    fn brokers_where(&self, is_wanted: impl Fn(BrokerId, Standing) -> bool) -> Vec<BrokerId> {
        let standings = self.standings.iter();
        let wanted = standings.filter(|(id, standing)| is_wanted(**id, **standing));
        wanted.map(|(id, _)| *id).collect()
    }

    /// The parts of the status that do not depend on the plan.
    fn status(&self) -> BalancerStatus {
        let brokers = self.seen.brokers.iter().map(|(&id, view)| {
            let mut reports: Vec<_> = view.reports.iter().collect();
            reports.sort_by_key(|it| it.shard);
            let shards = reports.iter().map(|it| ShardLoad {
                busy_percent: it.busy_percent,
                logs: it.logs,
            });
            let is_timed =
                !view.is_up && BrokerState::of(self.image, id) != BrokerState::Maintenance;
            BrokerLoad {
                id,
                shards: shards.collect(),
                disk: view.reports.last().and_then(|it| it.disk),
                down_ms: is_timed.then_some(view.duration.as_millis() as u64),
            }
        });
        let moving = self.partitions.iter().enumerate();
        let moving = moving.filter(|(_, it)| it.is_moving()).map(|(index, it)| {
            let reason = self.state.move_reason(it.key.0, it.key.1);
            self.move_status(index, it.without(it.removing), reason)
        });
        BalancerStatus {
            brokers: brokers.collect(),
            moving: moving.collect(),
            manual_topics: self.state.manual_topics().iter().copied().collect(),
            ..BalancerStatus::default()
        }
    }

    fn move_status(
        &self,
        index: usize,
        to: Vec<BrokerId>,
        reason: Option<MoveReason>,
    ) -> MoveStatus {
        let view = &self.partitions[index];
        let from = view.without(view.adding);
        let copies = to.iter().filter(|id| !from.contains(id)).count() as u64;
        let total_bytes = view.bytes.unwrap_or(0).saturating_mul(copies);
        MoveStatus {
            topic: view.key.0,
            partition: view.key.1,
            from,
            to,
            reason,
            copied_bytes: view.copied_bytes.min(total_bytes),
            total_bytes,
        }
    }
}

fn list(brokers: &[BrokerId]) -> String {
    let ids: Vec<_> = brokers.iter().map(BrokerId::to_string).collect();
    ids.join(", ")
}
