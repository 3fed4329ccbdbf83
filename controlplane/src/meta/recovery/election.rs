//! Picks the ISR and the leader from what the recovery rule allows.
//!
//! A stalled or corrupt member does not lead while there is a healthy one. A stalled one also
//! leaves the ISR, unless its disk only hangs and the partition could take no writes without it.

use super::incoming;
use super::state::{leadership, with_leadership};
use crate::meta::availability::{is_available, is_live, may_lead};
use crate::meta::integrity::FinalLog;
use crate::meta::unpublished::Partition;
use crate::meta::{Change, backup, restored, storage_health};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::recovery::{Event, Leadership, LogReport, RecoveryState};
use control_api::replica_health::SUMMARY_EPOCHS_MAX;
use control_api::storage_health::LossCause;
use std::cmp::Reverse;

/// When an election may lose committed records.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::meta) enum Unclean {
    Never,
    /// With `unclean.leader.election.enable`, once the available replicas have reported.
    AsConfigured,
    /// At once.
    Requested,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Election {
    InSync,
    Holder,
    /// Every replica has reported, but none of them is a holder any more.
    LongestLog,
    Unclean,
}

/// `allowed` lists the replicas that may win an unclean election.
pub(in crate::meta) fn settled(
    change: &mut Change,
    place: (TopicId, u32),
    mut partition: Partition,
    unclean: Unclean,
    allowed: &[BrokerId],
) -> Partition {
    partition.record.partition_epoch.0 += 1;
    let (election, mut partition) = match partition.record.replicas[..] {
        [replica] => settle_sole_replica(change.image, partition, replica),
        _ => {
            let mut state = leadership(change.image, place.0, &partition);
            shrink_isr(change.image, &partition, &mut state, allowed);
            incoming::skip_absent(change.image, &partition, &mut state);
            let election = elect_cleanly(change.image, &partition, &mut state).or_else(|| {
                state.replicas.clone_from(&partition.record.replicas);
                elect_uncleanly(change.image, &partition, &mut state, unclean, allowed)
            });
            (election, with_leadership(partition, state))
        }
    };
    if let Some((election, leader)) = election.zip(partition.record.leader) {
        record_election(change, place, &mut partition, election, leader);
    }
    let (record, reserve) = (&partition.record, &mut partition.reserve);
    reserve.failed.retain(|id| record.replicas.contains(id));
    (reserve.emptied).retain(|id| record.replicas.contains(id) && !record.in_sync.contains(id));
    let is_committing =
        crate::meta::unpublished::has_enough(change.image, place.0, record, &partition.adding);
    if is_committing && change.image.feature_level >= Level::INCOMING_REPLICAS {
        // The original replicas commit without the incoming ones, which stop being holders.
        reserve.eligible.clear();
        partition.recovery.uninterrupted.clear();
    }
    (partition.integrity).follow(record, is_committing || election == Some(Election::Unclean));
    partition
}

/// It stays in the ISR and leads whenever it is live, since no other replica can have more.
fn settle_sole_replica(
    image: &MetadataImage,
    mut partition: Partition,
    replica: BrokerId,
) -> (Option<Election>, Partition) {
    let record = &mut partition.record;
    let stays = record.leader == Some(replica) && is_live(image, replica);
    let leader = (stays || is_available(image, replica)).then_some(replica);
    let is_new = leader != record.leader;
    record.leader = leader;
    record.leader_epoch.0 += i32::from(is_new);
    record.in_sync = vec![replica];
    partition.reserve.eligible.clear();
    partition.recovery = RecoveryState {
        lost_from: partition.recovery.lost_from,
        ..RecoveryState::default()
    };
    (is_new.then_some(Election::InSync), partition)
}

/// Keeps the healthiest members. A leader that is shutting down stays if there is no other member.
///
/// So does one whose log has failed, unless another replica can be elected at once: followers can still catch up with it and take over.
fn shrink_isr(
    image: &MetadataImage,
    partition: &Partition,
    state: &mut Leadership,
    allowed: &[BrokerId],
) {
    let is_ready = |id: &BrokerId| may_lead(image, partition, *id);
    let has_begun = state.leader_epoch.0 == 0
        || state
            .chain
            .last_epoch()
            .max(partition.recovery.continued_to)
            == Some(state.leader_epoch);
    let holders = state
        .eligible
        .iter()
        .filter(|id| !state.restarted.contains(id));
    let is_replaceable = !has_begun || holders.chain(allowed).any(is_ready);
    let fitness = |id: &BrokerId| {
        let is_leading = state.leader == Some(*id) && is_live(image, *id);
        match (is_ready(id), partition.integrity.condition(*id).stalled) {
            (true, false) => 3,
            (true, true) => 2,
            (false, _) => {
                u8::from(is_leading && !(is_replaceable && partition.reserve.failed.contains(id)))
            }
        }
    };
    let best = state.in_sync.iter().map(fitness).fold(1, u8::max);
    let mut leaving = state.in_sync.clone();
    leaving.retain(|id| fitness(id) < best);
    // An overloaded disk looks hung too, and slow writes are better than none.
    let is_hung = |id: &BrokerId| is_ready(id) && !partition.integrity.condition(*id).disk_full;
    let staying = state.in_sync.len() - leaving.len();
    let hung = leaving.iter().filter(|id| is_hung(id)).count();
    if image.feature_level >= Level::PARTIAL_FAILURES
        && (staying + 1..=staying + hung).contains(&state.min_in_sync)
    {
        leaving.retain(|id| !is_hung(id));
    }
    // The leader has seen every deletion, so it counts as the last to leave.
    leaving.sort_by_key(|id| state.leader == Some(*id));
    let left = state.step_together(leaving.into_iter().map(Event::Left), |_| true);
    debug_assert_eq!(left, Ok(()));
}

fn elect_cleanly(
    image: &MetadataImage,
    partition: &Partition,
    state: &mut Leadership,
) -> Option<Election> {
    let is_ready = |id: &BrokerId| may_lead(image, partition, *id);
    if let Some(leader) = state.leader {
        let is_corrupt = |id: &BrokerId| partition.integrity.condition(*id).corrupt;
        let members = state.in_sync.iter().copied().filter(is_ready);
        let successor = best(partition, state, members.filter(|id| !is_corrupt(id)));
        let is_stalled = |id: &BrokerId| partition.integrity.condition(*id).stalled;
        let successor =
            successor.filter(|id| is_corrupt(&leader) || is_stalled(&leader) && !is_stalled(id))?;
        state.step(Event::Transferred(successor), |_| true).ok()?;
        return Some(Election::InSync);
    }
    if let Some(election) = elect_after_stop(image, partition, state) {
        return Some(election);
    }
    let pick = |state: &Leadership| {
        best(
            partition,
            state,
            state.candidates().into_iter().filter(is_ready),
        )
    };
    let knows_of_loss = state.has_known_loss();
    let leader = pick(state).or_else(|| {
        // The longest log may be on a broker that is shutting down. Enough other reports make it unnecessary.
        (!knows_of_loss).then_some(())?;
        state.reports.retain(|(id, _)| is_ready(id));
        pick(state)
    })?;
    let is_vouched = (state.reports.iter()).any(|(id, _)| state.eligible.contains(id));
    let election = match (
        state.in_sync.is_empty(),
        is_vouched || state.eligible.contains(&leader),
    ) {
        (false, _) => Election::InSync,
        (true, true) => Election::Holder,
        (true, false) => Election::LongestLog,
    };
    state.step(Event::Elected(leader), |_| true).ok()?;
    Some(election)
}

/// A replica that is unhealthy, or has missed a deletion, waits for the comparison of logs.
fn elect_after_stop(
    image: &MetadataImage,
    partition: &Partition,
    state: &mut Leadership,
) -> Option<Election> {
    let last = partition.final_log?;
    let mut candidates = state.candidates_after_stop(last.end);
    candidates.retain(|id| {
        may_lead(image, partition, *id)
            && partition.integrity.condition(*id).is_fit_to_lead()
            && !partition.reserve.emptied.contains(id)
            && partition.integrity.logs.get(id).map(FinalLog::start_of) >= Some(last.start)
    });
    let leader = best(partition, state, candidates.into_iter())?;
    state.elect_after_stop(leader, last.end).ok()?;
    Some(Election::Holder)
}

fn elect_uncleanly(
    image: &MetadataImage,
    partition: &Partition,
    state: &mut Leadership,
    unclean: Unclean,
    allowed: &[BrokerId],
) -> Option<Election> {
    let mut ready = state.replicas.clone();
    ready.retain(|id| may_lead(image, partition, *id));
    (state.reports).retain(|(id, _)| ready.contains(id));
    let trust = |id: &BrokerId| {
        (
            state.eligible.contains(id),
            !partition.reserve.emptied.contains(id),
        )
    };
    let most_trusted = state.reports.iter().map(|(id, _)| trust(id)).max();
    let mut unreported = Vec::new();
    for id in ready
        .iter()
        .filter(|id| state.reports.iter().all(|(from, _)| from != *id))
    {
        // A stalled replica may never report.
        let is_stalled = partition.integrity.condition(*id).stalled;
        if unclean != Unclean::Requested && !is_stalled {
            return None;
        }
        // Its log may be any. It wins only as a holder against others, or as an undamaged replica against damaged ones.
        let valid_end = if !is_stalled && Some(trust(id)) > most_trusted {
            i64::MAX
        } else {
            0
        };
        unreported.push((
            *id,
            LogReport {
                valid_end,
                lost_end: None,
            },
        ));
    }
    state.reports.append(&mut unreported);
    state.reports.retain(|(id, _)| allowed.contains(id));
    let leader = best(partition, state, state.longest_logs().into_iter())?;
    state.step(Event::ElectedUncleanly(leader), |_| true).ok()?;
    Some(Election::Unclean)
}

/// Any of the candidates would be safe. The holder that left the ISR last has seen the most deletions.
fn best(
    partition: &Partition,
    state: &Leadership,
    candidates: impl Iterator<Item = BrokerId>,
) -> Option<BrokerId> {
    candidates.max_by_key(|id| {
        let condition = partition.integrity.condition(*id);
        (
            !condition.stalled,
            !condition.corrupt,
            state.eligible.iter().position(|it| it == id),
            partition
                .integrity
                .logs
                .get(id)
                .map_or(0, |log| log.log_end),
            !partition.reserve.emptied.contains(id),
            Reverse(state.replicas.iter().position(|it| it == id)),
        )
    })
}

/// Counts the election, and records a loss if it may have caused one.
fn record_election(
    change: &mut Change,
    place: (TopicId, u32),
    partition: &mut Partition,
    election: Election,
    leader: BrokerId,
) {
    let cause = match (election, partition.reserve.emptied.contains(&leader)) {
        _ if backup::may_elect_any(change, place.0) => None,
        (Election::LongestLog | Election::Unclean, true) => Some(LossCause::DamagedLeader),
        (Election::Unclean, false) => Some(LossCause::UncleanElection),
        (Election::LongestLog, false)
            if restored::has_intact_copy(change.image, place.0, partition) =>
        {
            None
        }
        (Election::LongestLog, false) if !partition.reserve.emptied.is_empty() => {
            Some(LossCause::DamagedHolders)
        }
        _ => None,
    };
    let elections = &mut *change.elections;
    *match (election, cause) {
        (Election::InSync, _) => &mut elections.in_sync,
        (_, None) => &mut elections.eligible,
        (_, Some(_)) => &mut elections.unclean,
    } += 1;
    let Some(cause) = cause else {
        return;
    };
    if change.integrity.losses.get(&place).is_none() {
        partition.recovery.lost_from = None;
    }
    storage_health::record_loss(change, place, leader, cause);
}

/// Records the loss of what only a diverged follower holds. The logs may have parted at any epoch start, also a pruned one.
pub(in crate::meta) fn record_divergence(
    change: &mut Change,
    place: (TopicId, u32),
    partition: &mut Partition,
) {
    let recovery = &mut partition.recovery;
    let starts = recovery.chain.starts();
    let first = starts.first().filter(|_| starts.len() < SUMMARY_EPOCHS_MAX);
    let from = first.map_or(0, |it| it.offset);
    let unacknowledged = change.integrity.losses.get(&place).and(recovery.lost_from);
    recovery.lost_from = Some(unacknowledged.map_or(from, |earlier| earlier.min(from)));
    if let Some(leader) = partition.record.leader {
        storage_health::record_loss(change, place, leader, LossCause::UncleanElection);
    }
}
