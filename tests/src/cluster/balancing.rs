//! The balancer in a simulated history: its settings, what operators ask of it, and what must hold of its moves.

use std::collections::{BTreeMap, BTreeSet};

use control_api::balancing::{BROKER_STATE, MODE, MoveReason};
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::ids::{BrokerId, TopicId};
use control_api::message::{ConfigResource, Response};
use controlplane::command::MetaCommand;
use controlplane::meta::MetaState;

use super::Cluster;
use super::coverage::{Coverage, Effect};
use super::workload::Work;
use super::{scenarios, stored};
use crate::sim::CrashKind;

/// Longer than the interval of the brokers' reports, so that a balancer with nothing to do has seen everything.
const QUIET_MS: u64 = 11_000;
/// By then the balancer takes every partition for idle.
const TRAFFIC_FORGOTTEN_MS: u64 = 20_000;
/// It evens out smaller partitions by their number, and larger ones by their bytes.
const HEAVY_BYTES_MIN: u64 = 1 << 20;
/// At the lowest rate, a log of 10 MB takes over five minutes.
const SETTLE_MS_MAX: u64 = 900_000;

/// Brokers are soon taken for dead, and moves are slow enough for faults to meet them.
pub(super) fn enable(cluster: &Cluster) {
    let rate = (30_000 << cluster.draw(6)).to_string();
    let replace_after_ms = (500 << cluster.draw(4)).to_string();
    let configs = [
        ("balancer.bytes.per.second", &*rate),
        ("balancer.delay.ms", "100"),
        ("balancer.replace.after.ms", &*replace_after_ms),
    ];
    cluster.set_configs(ConfigResource::Broker(None), &configs);
    cluster.control.borrow_mut().balances = true;
}

/// An operator changes a broker's state, or the broker stays down for a while. The history's other operator keeps making topics manual.
pub(super) fn disturb(cluster: &mut Cluster, work: &Work, broker: BrokerId) {
    include_all_topics(cluster);
    let resource = ConfigResource::Broker(Some(broker));
    match cluster.draw(6) {
        0 => cluster.set_configs(resource, &[(BROKER_STATE, "maintenance")]),
        1 => cluster.brokers().for_each(|id| reactivate(cluster, id)),
        2 | 3 => {
            // More would leave too few brokers for new topics.
            cluster.brokers().for_each(|id| reactivate(cluster, id));
            cluster.set_configs(resource, &[(BROKER_STATE, "decommission")]);
        }
        _ => cluster.crash(broker, CrashKind::ProcessKilled),
    }
    scenarios::idle(cluster, work, cluster.draw(QUIET_MS));
}

pub(super) fn reactivate(cluster: &Cluster, broker: BrokerId) {
    let configs = [(BROKER_STATE, "active"), (CORDONED_LOG_DIRS, "")];
    cluster.set_configs(ConfigResource::Broker(Some(broker)), &configs);
}

pub(super) fn is_moving(cluster: &Cluster) -> bool {
    let control = cluster.control.borrow();
    let mut states = control.image().replica_states.values();
    states.any(|it| it.is_automatic && !it.adding.is_empty())
}

fn include_all_topics(cluster: &Cluster) {
    let mut control = cluster.control.borrow_mut();
    for topic in control.meta().manual_topics().clone() {
        let is_manual = false;
        control.propose(&MetaCommand::SetManualTopic { topic, is_manual });
    }
}

/// Once all is well, the moves stop with even replicas. Then the balancer is switched off, because later checks compare fixed replicas.
pub(super) fn check_settles(cluster: &Cluster) {
    include_all_topics(cluster);
    cluster.pass(TRAFFIC_FORGOTTEN_MS);
    let (mut quiet_ms, mut known) = (0, BTreeMap::new());
    for passed_ms in (0..).step_by(500) {
        let now = assignments(cluster.control.borrow().meta());
        let is_moving = !cluster.control.borrow().meta().reassignments().is_empty();
        quiet_ms = if is_moving || now != known {
            0
        } else {
            quiet_ms + 500
        };
        known = now;
        if quiet_ms >= QUIET_MS {
            break;
        }
        assert!(
            passed_ms < SETTLE_MS_MAX,
            "the moves do not stop: {:?}",
            cluster.control.borrow().meta().reassignments()
        );
        cluster.pass(500);
    }
    let shards = |id: BrokerId| cluster.processes.borrow()[&id].shards.borrow().len() as f64;
    for place in cluster.places() {
        let mut replicas = cluster
            .brokers()
            .filter_map(|id| stored::replica(cluster, id, &place));
        if replicas.any(|it| it.log().bytes() >= HEAVY_BYTES_MIN) {
            known.remove(&(place.id, place.partition as u32));
        }
    }
    let count = |id: BrokerId| known.values().filter(|it| it.contains(&id)).count() as f64;
    let mean =
        cluster.brokers().map(count).sum::<f64>() / cluster.brokers().map(shards).sum::<f64>();
    for (from, to) in cluster
        .brokers()
        .flat_map(|a| cluster.brokers().map(move |b| (a, b)))
    {
        let is_uneven = count(from) > 1.1 * mean * shards(from) + 1e-6;
        let would_help =
            (2.0 * count(from) - 1.0) * shards(to) > (2.0 * count(to) + 1.0) * shards(from);
        let is_possible = known
            .values()
            .any(|it| it.contains(&from) && !it.contains(&to));
        assert!(
            !(is_uneven && would_help && is_possible),
            "a replica should move from {from} to {to}: {known:?}"
        );
    }
    cluster.set_configs(ConfigResource::Broker(None), &[(MODE, "off")]);
}

type Assignments = BTreeMap<(TopicId, u32), Vec<BrokerId>>;

/// Each partition's replicas, without those that a move removes.
fn assignments(state: &MetaState) -> Assignments {
    let mut all = Assignments::new();
    for topic in state.image().topics.values() {
        let numbered = (0..).zip(&topic.partitions);
        all.extend(numbered.map(|(number, it)| ((topic.id, number), it.replicas.clone())));
    }
    for it in state.reassignments() {
        let replicas = all.get_mut(&(it.topic, it.partition)).unwrap();
        replicas.retain(|id| !it.removing.contains(id));
    }
    all
}

/// Checks every move against the state before it.
#[derive(Default)]
pub(super) struct MoveChecks {
    before: MetaState,
}

impl MoveChecks {
    pub(super) fn saw(
        &mut self,
        command: &MetaCommand,
        response: &Response,
        state: &MetaState,
        coverage: &Coverage,
    ) {
        let before = std::mem::replace(&mut self.before, state.clone());
        let (MetaCommand::MoveReplicas(moves), Response::Done(results)) = (command, response)
        else {
            return;
        };
        assert_eq!(
            state.elections().unclean,
            before.elections().unclean,
            "{moves:?}"
        );
        let (targets, ongoing) = (assignments(&before), before.reassignments());
        for (it, _) in moves
            .iter()
            .zip(results)
            .filter(|(_, result)| result.is_ok())
        {
            let key = (it.topic, it.partition);
            let distinct = BTreeSet::from_iter(&it.replicas).len();
            let is_moving = ongoing.iter().any(|it| (it.topic, it.partition) == key);
            let adds_one = it.reason == MoveReason::MissingReplica && !is_moving;
            assert_eq!(
                distinct,
                targets[&key].len() + usize::from(adds_one),
                "{it:?} changes the replication factor"
            );
            if is_moving {
                let was_automatic = before.move_reason(it.topic, it.partition).is_some();
                assert!(was_automatic, "{it:?} overrides an operator");
                coverage.count(Effect::MoveRedirected);
            }
            coverage.count(match it.reason {
                MoveReason::DeadBroker => Effect::DeadReplicaReplaced,
                MoveReason::Decommission => Effect::ReplicaDecommissioned,
                MoveReason::Disk => Effect::DiskRelieved,
                MoveReason::MissingReplica => Effect::MissingReplicaAdded,
                MoveReason::Racks | MoveReason::Replicas | MoveReason::Leaders => {
                    Effect::LoadEvenedOut
                }
            });
        }
    }
}
