//! Faults of the optional kinds that take several steps. Independent draws would almost never line these steps up.
//!
//! Faults that began earlier go on meanwhile, and clients keep working, so a scenario may end differently than it was meant to.

use control_api::ids::BrokerId;
use controlplane::command::MetaCommand;

use super::by_id::Place;
use super::coverage::Effect;
use super::damage::{Damage, journal};
use super::kinds::Kind;
use super::workload::Work;
use super::{Cluster, stored};
use crate::sim::CrashKind;

/// How long a scenario waits for a broker to stop or to register.
const WAIT_MS_MAX: u64 = 2_000;

/// No timer may give up on a replica that has the only intact copy.
const LONG_ABSENCE_MS: u64 = 13_000;

/// Stops a broker, usually, and destroys records on its disk. Half of the time the other replicas stop first, so that the controllers
/// take the damaged replica for the best one.
pub(super) fn destroy_records(
    cluster: &mut Cluster,
    work: &Work,
    damage: &mut Damage,
    kind: Kind,
    (broker, place): (BrokerId, &Place),
) {
    if kind == Kind::BitFlip && cluster.draw(3) == 0 {
        damage.destroy(cluster, work, kind, broker, place);
        return;
    }
    let mut stopped = Vec::new();
    if work.habits.in_sync_min > 1 && cluster.draw(2) == 0 {
        stopped = other_replicas(cluster, place, broker);
    }
    stopped.push(broker);
    stopped.iter().for_each(|id| stop(cluster, *id));
    damage.destroy(cluster, work, kind, broker, place);
    // The damaged broker does most harm when it returns first.
    let mut first = Some(broker).filter(|_| cluster.draw(2) == 0);
    while let Some(id) = first.take().or_else(|| cluster.pick(stopped.clone())) {
        stopped.retain(|other| *other != id);
        if stopped.is_empty() && id != broker && cluster.draw(3) == 0 {
            // Clients are at work for a while before and after the others could have stopped waiting.
            cluster.pass(300);
            idle(cluster, work, LONG_ABSENCE_MS);
            cluster.pass(700);
        }
        cluster.boot(id);
        cluster.pass(cluster.draw(500));
    }
}

/// Kills a broker and damages its journal. Entries are destroyed only with `damage`, and where another replica has their records.
pub(super) fn damage_journal(
    cluster: &mut Cluster,
    work: &Work,
    damage: Option<&mut Damage>,
    (broker, place): (BrokerId, &Place),
) {
    // A process without shards has yet to replay a journal that may be damaged already.
    if cluster.processes.borrow()[&broker]
        .shards
        .borrow()
        .is_empty()
    {
        return;
    }
    cluster.crash(broker, CrashKind::ProcessKilled);
    match damage.filter(|_| cluster.draw(2) == 0) {
        Some(damage) => {
            // Only segments count as copies, so the other replicas must write their journals back.
            idle(
                cluster,
                work,
                cluster.journal.map_or(0, |it| it.staged_ms_max) + cluster.draw(WAIT_MS_MAX),
            );
            damage.destroy(cluster, work, Kind::Journal, broker, place);
        }
        None => journal::damage_redundant_part(cluster, broker),
    }
    cluster.boot(broker);
}

/// One replica stops and falls behind. Then the others stop, and an operator elects the stale one.
pub(super) fn elect_uncleanly(cluster: &mut Cluster, work: &Work, stale: BrokerId, place: &Place) {
    stop(cluster, stale);
    cluster.pass(cluster.draw(1_500));
    let others = other_replicas(cluster, place, stale);
    others.iter().for_each(|id| stop(cluster, *id));
    let logs = others.iter();
    let logs = logs.filter_map(|id| stored::replica(cluster, *id, place));
    let former_start = logs.map(|log| log.log_start().0).max().unwrap_or(0);
    cluster.boot(stale);
    wait(cluster, |cluster| cluster.is_in_service(stale));

    let (end, counts_from) = (work.records.end(place), work.records.counts_from(place));
    let election = MetaCommand::ElectLeaders {
        partitions: Some(vec![(place.id, place.partition as u32)]),
        unclean: true,
    };
    let elect = || cluster.control.borrow_mut().propose(&election);
    work.records.allowing_loss(place, elect);
    let leader = cluster.partition(place).and_then(|record| record.leader);
    if work.records.counts_from(place) != counts_from
        && let Some(log) = leader.and_then(|id| stored::replica(cluster, id, place))
    {
        let (coverage, new_end) = (&cluster.coverage, log.log_end().0);
        coverage.add(Effect::UncleanElectionLostRecords, (new_end < end).into());
        let is_beyond = new_end < former_start;
        coverage.add(Effect::LogStartBeyondNewLeader, is_beyond.into());
    }
    cluster.pass(cluster.draw(500));
    others.iter().for_each(|id| cluster.boot(*id));
}

/// A replica is away while keys are deleted, and until their tombstones are older than `delete.retention.ms`.
pub(super) fn miss_tombstones(cluster: &mut Cluster, work: &Work, away: BrokerId) {
    stop(cluster, away);
    cluster.pass(cluster.draw(2_000));
    idle(cluster, work, cluster.draw(3_000));
    cluster.boot(away);
}

/// Lets time pass while clients rest, which costs little. Retention and the detection of a bad disk take seconds.
pub(super) fn idle(cluster: &Cluster, work: &Work, ms: u64) {
    work.rest(true);
    cluster.pass(ms);
    work.rest(false);
}

/// Stops a broker cleanly or kills it, and gives the controllers a moment to notice.
fn stop(cluster: &mut Cluster, broker: BrokerId) {
    if cluster.is_alive(broker) && cluster.draw(2) == 0 {
        cluster.processes.borrow()[&broker].shut_down();
        wait(cluster, |cluster| !cluster.is_alive(broker));
    }
    cluster.crash(broker, CrashKind::ProcessKilled);
    cluster.pass(cluster.draw(200));
}

fn other_replicas(cluster: &Cluster, place: &Place, broker: BrokerId) -> Vec<BrokerId> {
    let replicas = cluster.partition(place).map(|record| record.replicas);
    let replicas = replicas.into_iter().flatten();
    replicas.filter(|id| *id != broker).collect()
}

fn wait(cluster: &Cluster, is_done: impl Fn(&Cluster) -> bool) {
    for _ in 0..WAIT_MS_MAX / 50 {
        if !is_done(cluster) {
            cluster.pass(50);
        }
    }
}
