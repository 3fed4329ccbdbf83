//! Applies what brokers report about their disks and replicas (feature level 8).
//!
//! ```text
//! report                      effect on the replica
//! an older disk generation    every replica of the broker is incomplete
//! incomplete                  leaves the ISR and the eligible replicas, unless it is the only replica
//! stalled                     cannot join the ISR, and leaves it as `recovery/election.rs` decides
//! corrupt                     stays in the ISR, and leads only while no other member is healthy
//! diverged                    shown to operators; an unclean election lets it truncate
//! uncleanable                 shown to operators
//! log end                     once all replicas have reported, the one that contains all others leads
//! ```

use super::integrity::FinalLog;
use super::unpublished::Partition;
use super::{Change, brokers, election, replicas, retained, storage_health};
use control_api::ids::{BrokerId, DiskId, RegisteredBroker, TopicId};
use control_api::level::Level;
use control_api::message::{ControlError, Response};
use control_api::replica_health::{
    DiskGeneration, FINAL_SEQUENCE, LogPosition, ReplicaCondition, ReplicaEvent, ReplicaReport,
    ReplicaReports,
};
use control_api::storage_health::LossCause;

/// A broker says which generation its data directory has. The first report of a process decides whether that is an older copy.
pub(super) fn disk_generation(
    change: &mut Change,
    broker: RegisteredBroker,
    generation: DiskGeneration,
) -> Result<Response, ControlError> {
    let record = brokers::current(change, broker)?;
    let Some(disk) = change.unpublished.disks.get(&broker.id).copied() else {
        return Ok(Response::DiskChecked { is_older: false });
    };
    let known = (change.integrity).raise_generation(broker.id, disk, generation);
    let is_starting = record.fenced && known.broker_epoch != broker.epoch;
    let is_older = is_starting && generation < known;
    if is_older {
        let keeps_report = change.uses_recovery_rule();
        storage_health::record_sole_replicas(change, broker.id, LossCause::OlderCopy);
        retained::note_emptied(change, broker.id, LossCause::OlderCopy);
        replicas::leave(change, broker.id, |_, mut partition| {
            take_absent_disk(&mut partition, broker.id, disk);
            Some(partition.incomplete(broker.id, keeps_report))
        });
    } else if is_starting {
        replicas::leave(change, broker.id, |_, mut partition| {
            take_absent_disk(&mut partition, broker.id, disk).then(|| {
                partition.reserve.emptied.retain(|id| *id != broker.id);
                partition.reserve.eligible.push(broker.id);
                partition
            })
        });
    }
    Ok(Response::DiskChecked { is_older })
}

/// Records a loss for each partition of the topics, unless another holder has kept its records. That one took over as after any failure
/// of a leader, with every record but those that `acks=1` gives up.
pub(super) fn unflushed(
    change: &mut Change,
    broker: RegisteredBroker,
    topics: &[TopicId],
    survivors: &[BrokerId],
) -> Result<(), ControlError> {
    // A late copy of the request must not repeat a loss that an operator has acknowledged.
    if !brokers::current(change, broker)?.fenced {
        return Ok(());
    }
    let broker = broker.id;
    let image = change.image.clone();
    for topic in topics.iter().filter_map(|id| image.topics.get(id)) {
        for (number, record) in (0..).zip(&topic.partitions) {
            let place = (topic.id, number);
            let partition = change.partition(place);
            let has_survivor =
                partition.is_some_and(|it| it.complete().any(|id| survivors.contains(&id)));
            if record.replicas.contains(&broker) && !has_survivor {
                storage_health::record_loss(change, place, broker, LossCause::UnflushedRecords);
            }
        }
    }
    Ok(())
}

/// Whether this disk was known to hold a complete replica.
pub(super) fn take_absent_disk(partition: &mut Partition, broker: BrokerId, disk: DiskId) -> bool {
    let absent = &mut partition.integrity.absent_disks;
    let place = absent.iter().position(|known| *known == (broker, disk));
    place.map(|place| absent.remove(place)).is_some()
}

/// The response names the metadata that shows the reports' effects.
pub(super) fn apply(change: &mut Change, all: &ReplicaReports) -> Result<Response, ControlError> {
    brokers::current(change, all.broker)?;
    if all.sequence == FINAL_SEQUENCE && change.image.feature_level >= Level::PARTIAL_FAILURES {
        for report in &all.reports {
            record_final_log(change, all.broker.id, report);
        }
        return Ok(Response::MetadataIndex(change.image.index));
    }
    let shard = (all.broker.id, all.shard);
    let last = change.integrity.sequences.entry(shard).or_default();
    if all.sequence > *last {
        *last = all.sequence;
        for report in &all.reports {
            apply_one(change, all.broker.id, report);
        }
    }
    Ok(Response::MetadataIndex(change.image.index))
}

/// Only a leader whose epoch is in the chain is known to have a valid log.
fn record_final_log(change: &mut Change, broker: BrokerId, report: &ReplicaReport) {
    let key = (report.topic, report.partition);
    if let ReplicaEvent::LogEnd { leader_epoch, log } = &report.event
        && let Some(known) = change.partition(key)
        && known.record.leader == Some(broker)
        && known.record.leader_epoch == *leader_epoch
        && known.recovery.chain.last_epoch().unwrap_or_default() == *leader_epoch
    {
        let start = FinalLog::start_of(log);
        let end = LogPosition {
            epoch: *leader_epoch,
            offset: log.log_end,
        };
        change
            .integrity
            .final_logs
            .insert(key, FinalLog { start, end });
    }
}

fn apply_one(change: &mut Change, broker: BrokerId, report: &ReplicaReport) {
    let place = (report.topic, report.partition);
    // The topic may be gone, or the replica elsewhere.
    let known = change.partition(place);
    let Some(mut known) = known.filter(|it| it.record.replicas.contains(&broker)) else {
        return;
    };
    let (integrity, keeps_report) = (&mut known.integrity, change.uses_recovery_rule());
    match &report.event {
        ReplicaEvent::Incomplete { committed } => {
            // An unclean election gave up what was committed before it.
            let counts = |it: &LogPosition| integrity.unclean_epoch.is_none_or(|at| at <= it.epoch);
            let all = integrity.committed.into_iter().chain([*committed]);
            integrity.committed = all.filter(counts).max_by_key(|it| it.offset);
            known = known.incomplete(broker, keeps_report);
            if known.record.replicas.len() == 1 {
                storage_health::record_loss(change, place, broker, LossCause::DamagedFiles);
            }
        }
        ReplicaEvent::Condition(condition) if *condition == ReplicaCondition::default() => {
            integrity.conditions.remove(&broker);
        }
        ReplicaEvent::Condition(condition) => {
            integrity.conditions.insert(broker, *condition);
        }
        ReplicaEvent::LogEnd { leader_epoch, log } => {
            if *leader_epoch != known.record.leader_epoch {
                return;
            }
            integrity.logs.insert(broker, log.clone());
        }
    }
    election::settle(change, place, known);
}

/// Unclean elections were not recorded before this feature level, so a replica that is outside the ISR now may have to truncate
/// committed records.
pub(super) fn begin(change: &mut Change) {
    for topic in change.image.topics.values() {
        for (number, record) in (0..).zip(&topic.partitions) {
            if record.in_sync.len() < record.replicas.len() {
                let place = (topic.id, number);
                let known = change.integrity.partitions.get(&place);
                let mut integrity = known.cloned().unwrap_or_default();
                integrity.unclean_epoch = Some(record.leader_epoch);
                change.integrity.store(place, integrity);
            }
        }
    }
}
