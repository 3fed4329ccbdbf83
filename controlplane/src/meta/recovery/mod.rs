//! Applies the recovery rule (`control_api::recovery`) to the controllers' state, from feature level 10 on.
//!
//! The rule says which replicas may lead. `election.rs` picks one of them, and `epochs.rs` extends the chain.

mod election;
mod epochs;
mod incoming;
mod log_start;
mod state;

pub(super) use self::election::{Unclean, record_divergence, settled};
pub(super) use self::epochs::begin_epochs;
pub(super) use self::log_start::commit_log_starts;
use self::state::{leadership, with_leadership};
use super::integrity::Integrity;
use super::unpublished::{Partition, Unpublished};
use super::{Change, replica_state};
use control_api::ids::{BrokerId, RegisteredBroker, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::recovery::{Event, PartitionRecovery, RecoveryState, Refusal};

/// A new process of the broker has registered. It is fenced, so it is in no ISR that has a leader.
pub(super) fn note_restart(change: &mut Change, broker: BrokerId) {
    let reserves = change.unpublished.reserves.iter();
    let eligible = reserves.filter(|(_, reserve)| reserve.eligible.contains(&broker));
    for place in Vec::from_iter(eligible.map(|(place, _)| *place)) {
        let Some(partition) = change.partition(place) else {
            continue;
        };
        let mut state = leadership(change.image, place.0, &partition);
        if state.step(Event::Restarted(broker), |_| true).is_ok() {
            let recovery = with_leadership(partition, state).recovery;
            change.integrity.store_recovery(place, recovery);
        }
    }
}

/// Nothing is committed in a new partition, so the replicas that start outside a small ISR are holders too.
pub(super) fn note_creation(
    change: &mut Change,
    topic: TopicId,
    first: u32,
    records: &[PartitionRecord],
) {
    if !change.uses_recovery_rule() {
        return;
    }
    for (number, record) in (first..).zip(records) {
        if !super::unpublished::has_enough(change.image, topic, record, &[]) {
            let mut eligible = record.replicas.clone();
            eligible.retain(|id| !record.in_sync.contains(id));
            let reserve = super::unpublished::Reserve {
                eligible,
                ..Default::default()
            };
            change.unpublished.keep((topic, number), reserve);
            replica_state::publish(change, (topic, number));
        }
    }
}

/// The partition with the ISR that its leader has asked for. The caller has checked the members.
pub(super) fn with_isr(
    image: &MetadataImage,
    topic: TopicId,
    partition: Partition,
    members: &[RegisteredBroker],
) -> Result<Partition, Refusal> {
    let record = &partition.record;
    let leaving = (record.in_sync.iter()).filter(|id| members.iter().all(|it| it.id != **id));
    let joining = (members.iter()).filter(|it| !record.in_sync.contains(&it.id));
    let joined = joining.map(|replica| Event::Joined {
        replica: *replica,
        partition_epoch: record.partition_epoch,
    });
    let is_current = |process: RegisteredBroker| {
        (image.brokers.get(&process.id)).is_some_and(|it| it.epoch == process.epoch)
    };
    let mut state = leadership(image, topic, &partition);
    state.step_together(leaving.copied().map(Event::Left).chain(joined), is_current)?;
    Ok(with_leadership(partition, state))
}

/// A leader whose epoch rises by one goes on serving, and adds the epoch to the chain afterwards.
pub(super) fn note_continuation(
    before: &PartitionRecord,
    now: &PartitionRecord,
    recovery: &mut RecoveryState,
) {
    let has_served =
        recovery.chain.last_epoch().max(recovery.continued_to) == Some(before.leader_epoch);
    if has_served
        && now.leader.is_some()
        && now.leader == before.leader
        && now.leader_epoch > before.leader_epoch
    {
        recovery.continued_to = Some(now.leader_epoch);
    }
}

/// Whether a reassignment may remove these replicas.
pub(super) fn may_remove(
    image: &MetadataImage,
    topic: TopicId,
    partition: &Partition,
    removed: &[BrokerId],
) -> bool {
    leadership(image, topic, partition).may_remove(removed)
        && log_start::may_remove(partition, removed)
}

/// The replicated partitions that have no leader, or an unacknowledged loss at a known offset.
pub(super) fn describe(
    image: &MetadataImage,
    unpublished: &Unpublished,
    integrity: &Integrity,
) -> Vec<PartitionRecovery> {
    let mut described = Vec::new();
    for topic in image.topics.values() {
        for (number, record) in (0..).zip(&topic.partitions) {
            let place = (topic.id, number);
            let is_waiting = record.leader.is_none() && record.replicas.len() > 1;
            let has_loss = integrity.losses.get(&place).is_some();
            if !is_waiting && !has_loss {
                continue;
            }
            let partition = Partition::of(record, place, unpublished, integrity);
            let mut state = leadership(image, topic.id, &partition);
            incoming::skip_absent(image, &partition, &mut state);
            described.push(PartitionRecovery {
                topic: topic.id,
                partition: number,
                awaited: is_waiting.then(|| state.awaited()),
                lost_from: partition.recovery.lost_from.filter(|_| has_loss),
            });
        }
    }
    described
}
