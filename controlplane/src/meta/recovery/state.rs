//! Converts between the controllers' stored state of a partition and the rule's [`Leadership`].

use crate::meta::availability::is_live;
use crate::meta::unpublished::Partition;
use control_api::ids::{BrokerId, LeaderEpoch, TopicId};
use control_api::image::MetadataImage;
use control_api::partitions::in_sync_needed;
use control_api::recovery::{EpochChain, Leadership, LogEpochs, LogReport};
use control_api::replica_health::LogSummary;

pub(super) fn leadership(
    image: &MetadataImage,
    topic: TopicId,
    partition: &Partition,
) -> Leadership {
    let record = &partition.record;
    let replicas = record.replicas.len();
    let topic = image.topics.get(&topic);
    let mut in_sync = record.in_sync.clone();
    let mut eligible = partition.reserve.eligible.clone();
    eligible.retain(|id| record.replicas.contains(id) && !in_sync.contains(id));
    let mut restarted = eligible.clone();
    restarted.retain(|id| !partition.recovery.uninterrupted.contains(id));
    // An ISR without a leader comes from an older feature level, a sole replica or a new topic. Its members may have restarted.
    if record.leader.is_none() {
        eligible.extend(&in_sync);
        restarted.append(&mut in_sync);
    }
    Leadership {
        replicas: record.replicas.clone(),
        min_in_sync: topic.map_or(1, |topic| in_sync_needed(image, topic, replicas).max(1)),
        leader: record.leader.filter(|id| in_sync.contains(id)),
        leader_epoch: record.leader_epoch,
        partition_epoch: record.partition_epoch,
        reports: reports(image, partition, &eligible),
        in_sync,
        eligible,
        restarted,
        chain: partition.recovery.chain.clone(),
        unclean_epoch: partition.integrity.unclean_epoch,
    }
}

/// Leaves the partition epoch to the caller. Brokers see one change, so the leader epoch rises by one at most.
pub(super) fn with_leadership(mut partition: Partition, state: Leadership) -> Partition {
    let record = &mut partition.record;
    let is_new_epoch = state.leader_epoch != record.leader_epoch || state.leader != record.leader;
    record.leader_epoch.0 += i32::from(is_new_epoch);
    if state.unclean_epoch != partition.integrity.unclean_epoch {
        partition.integrity.unclean_epoch = Some(record.leader_epoch);
    }
    record.leader = state.leader;
    record.in_sync.retain(|id| state.in_sync.contains(id));
    if record.in_sync.len() < state.in_sync.len() {
        record.in_sync = record.replicas.clone();
        record.in_sync.retain(|id| state.in_sync.contains(id));
    }
    partition.recovery.chain = state.chain;
    partition.recovery.uninterrupted = state.eligible.clone();
    (partition.recovery.uninterrupted).retain(|id| !state.restarted.contains(id));
    partition.reserve.eligible = state.eligible;
    partition
}

/// Adds the log's epochs in which the chain's last leader went on leading.
pub(super) fn with_continuation(
    mut chain: EpochChain,
    continued_to: Option<LeaderEpoch>,
    log: &LogSummary,
) -> EpochChain {
    let epochs = log.epochs_with_records().iter();
    (epochs.filter(|it| Some(it.epoch) <= continued_to)).for_each(|start| chain.begin(*start));
    chain
}

pub(super) fn valid_end(
    chain: &EpochChain,
    unclean_epoch: Option<LeaderEpoch>,
    log: &LogSummary,
) -> i64 {
    // Only committed records are deleted, so an empty log is valid unless an unclean election has come since its epoch.
    let epoch = log.epochs.last().map(|last| last.epoch);
    if log.epochs_with_records().is_empty() && unclean_epoch <= epoch {
        return log.log_end;
    }
    chain.valid_end(LogEpochs {
        starts: &log.epochs,
        end: log.log_end,
    })
}

fn reports(
    image: &MetadataImage,
    partition: &Partition,
    holders: &[BrokerId],
) -> Vec<(BrokerId, LogReport)> {
    let integrity = &partition.integrity;
    // A broker's disk is checked before it is unfenced, and its report may come earlier.
    let counts = |id: &BrokerId| partition.record.replicas.contains(id) && is_live(image, *id);
    let logs = || integrity.logs.iter().filter(|(id, _)| counts(id));
    let is_vouched = logs().any(|(id, _)| holders.contains(id));
    let mut chain = partition.recovery.chain.clone();
    // There is no chain in a partition's first epoch, and after an upgrade or a restore. The newest log then stands in for it.
    let is_inferred = chain.last_epoch().is_none();
    let trusted = logs().filter(|(id, _)| !is_vouched || holders.contains(id));
    if is_inferred && let Some((_, newest)) = trusted.max_by_key(|(_, log)| log.end()) {
        chain = newest.epochs.iter().copied().collect();
    }
    let end_of = |log| {
        let chain = with_continuation(
            chain.clone(),
            partition.recovery.continued_to.filter(|_| !is_inferred),
            log,
        );
        valid_end(&chain, integrity.unclean_epoch, log)
    };
    // Without a holder, nobody can say which of two histories is valid, or what a disk that is absent has.
    let has_diverged = is_inferred && logs().any(|(_, log)| end_of(log) < log.log_end);
    let lost_end = match !is_vouched && (has_diverged || !integrity.absent_disks.is_empty()) {
        true => i64::MAX,
        false => integrity.committed.map_or(0, |committed| committed.offset),
    };
    let reports = logs().map(|(id, log)| {
        let report = LogReport {
            valid_end: if log.lacks_prefix { 0 } else { end_of(log) },
            // A replica stops being a holder when it reports a loss.
            lost_end: (!holders.contains(id)).then_some(lost_end),
        };
        (*id, report)
    });
    reports.collect()
}
