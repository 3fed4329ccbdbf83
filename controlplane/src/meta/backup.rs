//! Stores what the backup's coordinator reports, and what operators ask of it (feature level 12).

use super::{Change, partition, storage_health, succession, topics};
use control_api::backup::{
    BackupChange, BackupDeletion, BackupImage, BackupReport, LOAD_EPOCH_MARGIN, TopicLoad,
    is_hidden,
};
use control_api::ids::{LeaderEpoch, TopicId};
use control_api::image::{MetadataEvent, PartitionRecord};
use control_api::level::Level;
use control_api::message::{ControlError, NewTopic};
use control_api::replica_state::ReplicaState;
use control_api::storage_health::LossCause;

const RESTORE_SEQUENCE: &str = "backup.restore.sequence";
/// Of the loads, and of the deletions. Every event about the backup carries them all.
const REQUESTS_MAX: usize = 16;

pub(super) fn apply(change: &mut Change, wanted: &BackupChange) -> Result<(), ControlError> {
    let mut backup = change.image.backup.clone();
    match wanted {
        BackupChange::Report(report) => accept_report(&mut backup, report),
        BackupChange::Delete(deletion) => request_deletion(&mut backup, change.at.index, deletion)?,
        BackupChange::BeginLoad {
            topic,
            source,
            partitions,
            at_ms,
        } => {
            let load = TopicLoad {
                source: *source,
                partitions: partitions.clone(),
                at_ms: *at_ms,
                plan: None,
                loaded_partitions: 0,
                is_finished: false,
                is_completed: false,
            };
            begin_load(change, &mut backup, topic, load)?;
        }
        BackupChange::FinishLoad(topic) => {
            if let Some(load) = backup.loads.get_mut(topic)
                && is_still_loaded(change, *topic)
            {
                load.is_finished = true;
            }
        }
        BackupChange::CompleteRestore(topic) => {
            complete_load(change, *topic);
            return Ok(());
        }
        BackupChange::CancelReplacement(topic) => {
            if change.image.visible_topic(*topic).is_some() {
                return refuse("it has replaced the topic already");
            }
            if change.image.topics.contains_key(topic) {
                topics::delete(change, *topic, None)?;
            }
        }
        BackupChange::ReportProgress { topic, partitions } => {
            if let Some(load) = backup.loads.get_mut(topic) {
                load.loaded_partitions = *partitions;
            }
        }
        BackupChange::FinishPurges(topics) => super::erased::finish_purges(change, topics),
        BackupChange::FinishRestore { sequence } => finish_restore(change, *sequence),
        BackupChange::RecordLoss {
            broker,
            topic,
            partition: number,
        } => {
            let place = (*topic, *number);
            partition(change.image, place).ok_or(ControlError::UnknownTopic)?;
            storage_health::record_loss(change, place, *broker, LossCause::IncompleteBackup);
        }
    }
    if backup != change.image.backup {
        change.push(MetadataEvent::BackupChanged(backup));
    }
    Ok(())
}

pub(super) fn complete_load(change: &mut Change, topic: TopicId) {
    let mut backup = change.image.backup.clone();
    if let Some(load) = backup.loads.get_mut(&topic) {
        load.is_completed = true;
        if let Some(earlier) = load.plan.as_mut().and_then(|it| it.earlier.as_mut()) {
            earlier.ends.clear();
        }
    }
    if backup != change.image.backup {
        change.push(MetadataEvent::BackupChanged(backup));
    }
}

/// From feature level 13 on, no client writes to a topic that is being loaded, and every leader
/// loads the same batches. So any replica may lead, and no election loses a record.
pub(super) fn may_elect_any(change: &Change, topic: TopicId) -> bool {
    change.image.feature_level >= Level::GUARDED_RESTORES
        && change.image.backup.unfinished_load(topic).is_some()
}

/// A replica without the records may have been elected since the coordinator's cut. It is alone in
/// the ISR until it has loaded them.
fn is_still_loaded(change: &Change, topic: TopicId) -> bool {
    let record = change.image.topics.get(&topic);
    let mut partitions = record.into_iter().flat_map(|it| &it.partitions);
    !may_elect_any(change, topic)
        || partitions.all(|it| it.in_sync.len() >= it.replicas.len().min(2))
}

/// A log that has lost records before its end does not diverge from its copy, so the coordinator
/// cannot see that loss by itself.
pub(super) fn note_loss(change: &mut Change, (topic, partition): (TopicId, u32), cause: LossCause) {
    let may_have_gaps = match cause {
        LossCause::DamagedFiles | LossCause::DamagedLeader | LossCause::DamagedHolders => true,
        LossCause::OlderCopy
        | LossCause::OtherDisk
        | LossCause::UncleanElection
        | LossCause::UnflushedRecords
        | LossCause::UnknownTransaction
        | LossCause::IncompleteBackup => false,
    };
    if !may_have_gaps || change.image.backup.summary.is_none() {
        return;
    }
    let known = change.image.replica_state(topic, partition);
    let state = ReplicaState {
        damage_index: change.at.index,
        ..known.cloned().unwrap_or_default()
    };
    change.push(MetadataEvent::ReplicaStateChanged {
        topic,
        partition,
        state,
    });
}

fn accept_report(backup: &mut BackupImage, report: &BackupReport) {
    if report.sequence < backup.sequence {
        return;
    }
    backup.sequence = report.sequence;
    backup.summary.clone_from(&report.summary);
    backup.deletions.retain(|(index, _)| *index > report.index);
    for (topic, plan) in &report.plans {
        if let Some(load) = backup.loads.get_mut(topic) {
            load.plan = Some(plan.clone());
        }
    }
}

fn request_deletion(
    backup: &mut BackupImage,
    index: u64,
    deletion: &BackupDeletion,
) -> Result<(), ControlError> {
    if backup.summary.is_none() || backup.deletions.iter().any(|(_, it)| it == deletion) {
        return Ok(());
    }
    if backup.unfinished_loads().next().is_some() {
        return refuse("a topic is being loaded from it");
    }
    if backup.deletions.len() >= REQUESTS_MAX {
        return refuse("the brokers have not carried out the earlier deletions");
    }
    backup.deletions.push((index, deletion.clone()));
    Ok(())
}

fn begin_load(
    change: &mut Change,
    backup: &mut BackupImage,
    new: &NewTopic,
    load: TopicLoad,
) -> Result<(), ControlError> {
    if change.image.topics.contains_key(&new.id) {
        return Ok(());
    }
    if backup.restorable().is_none() {
        return refuse("the cluster has no backup");
    }
    if backup.loads.len() >= REQUESTS_MAX {
        let exists = |topic: &TopicId| change.image.is_live_or_retained(*topic);
        (backup.loads).retain(|topic, it| !it.is_finished || it.is_pending() && exists(topic));
    }
    if backup.loads.len() >= REQUESTS_MAX {
        return refuse(
            "too many topics are being restored; wait for one, repeat its interrupted command, or purge it",
        );
    }
    let deleted = change.image.deleted_topics.retained(load.source);
    let deleted = deleted.filter(|_| load.at_ms.is_some());
    let live = change.image.topics.get(&load.source);
    let source = live.or(deleted.map(|it| &it.record));
    let source = source.ok_or(ControlError::UnknownTopic)?;
    let raised =
        |it: &PartitionRecord| LeaderEpoch(it.leader_epoch.0.saturating_add(LOAD_EPOCH_MARGIN));
    let mut epochs = Vec::from_iter(source.partitions.iter().map(raised));
    let mut succession = None;
    if change.image.feature_level >= Level::GUARDED_RESTORES && !is_hidden(&new.name) {
        let last_epoch = epochs.iter().copied().max().unwrap_or_default();
        let planned = succession::plan_copy(change, &new.name, epochs.len(), last_epoch)?;
        epochs.fill(planned.first_epoch);
        succession = Some(planned);
    }
    let topic = topics::create_in_epochs(change, new, &epochs)?;
    succession::set(change, topic.id, succession);
    for (number, _) in (0..).zip(&topic.partitions) {
        clear_isr(change, (topic.id, number));
    }
    backup.loads.insert(topic.id, load);
    Ok(())
}

/// As in a restored cluster, a follower joins the ISR only once it has the loaded records.
fn clear_isr(change: &mut Change, place: (TopicId, u32)) {
    let replicated = change.partition(place);
    let Some(mut known) = replicated.filter(|it| it.record.replicas.len() > 1) else {
        return;
    };
    known.record.leader = None;
    known.record.in_sync.clear();
    known.record.partition_epoch.0 += 1;
    known.reserve.eligible.clear();
    change.push_partition(place, known);
}

fn finish_restore(change: &mut Change, sequence: u64) {
    let known = change.image.broker_configs.get(&None);
    let mut configs = known.cloned().unwrap_or_default();
    if configs.remove(RESTORE_SEQUENCE) == Some(sequence.to_string()) {
        change.push(MetadataEvent::BrokerConfigsChanged {
            broker: None,
            configs,
        });
    }
}

fn refuse(reason: &str) -> Result<(), ControlError> {
    Err(ControlError::InvalidRequest(reason.to_owned()))
}
