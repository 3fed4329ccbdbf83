//! Finds metadata that cannot be a later state of this broker's image, because a value that only grows has gone back.
//!
//! Pure comparisons for `rollback.rs`. Each returns the first regression that it finds, worded for the operator.

use control_api::ids::BrokerId;
use control_api::image::{
    BrokerRecord, CoordinatorRecord, MetadataEvent, MetadataImage, PartitionRecord,
};
use std::fmt::Display;

/// `Err` describes the regression.
pub(super) type Checked = Result<(), String>;

/// Checks an event that claims to come next after `ours`.
pub(super) fn check_event(ours: &MetadataImage, event: &MetadataEvent) -> Checked {
    match event {
        MetadataEvent::NextProducerId(next) if *next <= ours.next_producer_id => Err(format!(
            "they allocated producer ids below {next} a second time"
        )),
        MetadataEvent::FeatureLevelSet(level) => {
            check_grows("the feature level", ours.feature_level, *level)
        }
        MetadataEvent::CoordinatorChanged { shard, record } => {
            check_coordinator(ours, *shard as usize, record)
        }
        MetadataEvent::PartitionChanged {
            topic,
            partition,
            record,
        } => {
            let known = ours.topics.get(topic);
            let known = known.and_then(|it| Some((it, it.partitions.get(*partition as usize)?)));
            known.map_or(Ok(()), |(topic, known)| {
                check_partition(known, record)
                    .and_then(|()| check_reassignment_step(known, record))
                    .map_err(|what| format!("partition {}-{partition}: {what}", topic.name))
            })
        }
        MetadataEvent::TopicCreated(topic) if ours.topic(&topic.name).is_some() => {
            Err(format!("they created topic {} a second time", topic.name))
        }
        MetadataEvent::PartitionsAdded { topic, first, .. } => {
            let known = ours.topics.get(topic);
            known.map_or(Ok(()), |known| {
                let what = format_args!("the partition count of topic {}", known.name);
                check_grows(what, known.partitions.len(), *first as usize)
            })
        }
        MetadataEvent::NextProducerId(_)
        | MetadataEvent::TopicCreated(_)
        | MetadataEvent::ClusterIdSet(_)
        | MetadataEvent::BrokerChanged(_)
        | MetadataEvent::BrokerRemoved(_)
        | MetadataEvent::TopicDeleted(_)
        | MetadataEvent::TopicConfigsChanged { .. }
        | MetadataEvent::DefaultMinIsrSet { .. }
        | MetadataEvent::WantedFactorSet { .. }
        | MetadataEvent::RestoreChanged(_)
        | MetadataEvent::BrokerConfigsChanged { .. }
        | MetadataEvent::AclsChanged { .. }
        | MetadataEvent::UserChanged { .. }
        | MetadataEvent::QuotasChanged { .. }
        | MetadataEvent::EndpointsChanged { .. }
        | MetadataEvent::ReplicaStateChanged { .. }
        | MetadataEvent::StoreClaimsChanged(_)
        | MetadataEvent::BackupChanged(_)
        | MetadataEvent::DeletedTopicChanged { .. }
        | MetadataEvent::RetainedTopicChanged { .. }
        | MetadataEvent::DeletionChanged { .. }
        | MetadataEvent::SuccessionChanged { .. }
        | MetadataEvent::UndeletionChanged { .. }
        | MetadataEvent::ManualTopicSet { .. }
        | MetadataEvent::ErasedTopicChanged { .. }
        | MetadataEvent::MirrorChanged { .. }
        | MetadataEvent::MirroredTopicChanged { .. }
        | MetadataEvent::GroupConfigsChanged { .. } => Ok(()),
    }
}

/// Checks a snapshot whose index is not below that of `ours`.
pub(super) fn check_snapshot(ours: &MetadataImage, theirs: &MetadataImage) -> Checked {
    let (level, id) = (theirs.feature_level, theirs.next_producer_id);
    check_grows("the feature level", ours.feature_level, level)?;
    check_grows("the next producer id", ours.next_producer_id, id)?;
    for known in ours.topics.values() {
        let Some(topic) = theirs.topics.get(&known.id) else {
            continue;
        };
        let what = format_args!("the partition count of topic {}", topic.name);
        check_grows(what, known.partitions.len(), topic.partitions.len())?;
        for (number, (known, record)) in known.partitions.iter().zip(&topic.partitions).enumerate()
        {
            check_partition(known, record)
                .map_err(|what| format!("partition {}-{number}: {what}", topic.name))?;
        }
    }
    for (shard, record) in theirs.coordinators.iter().enumerate() {
        check_coordinator(ours, shard, record)?;
    }
    let mut brokers = theirs.brokers.values();
    brokers.try_for_each(|record| check_broker(ours, record))
}

/// Checks that a snapshot still has every topic, config, ACL, user and quota of `ours`. A later state may lack them, so a failure is evidence only
/// when the broker already has another reason to distrust the snapshot.
pub(super) fn check_nothing_missing(ours: &MetadataImage, theirs: &MetadataImage) -> Checked {
    for known in ours.topics.values() {
        match theirs.topics.get(&known.id) {
            None => return Err(format!("they do not have topic {}", known.name)),
            Some(topic) if topic.configs != known.configs => {
                return Err(format!(
                    "they have different configs for topic {}",
                    known.name
                ));
            }
            Some(_) => {}
        }
    }
    // Controllers that have lost a deletion would grant access again.
    let (known, new) = (&ours.security, &theirs.security);
    if (&known.acls, &known.users, &known.quotas) != (&new.acls, &new.users, &new.quotas) {
        return Err("they have different ACLs, users or quotas".to_owned());
    }
    match ours.broker_configs == theirs.broker_configs {
        true => Ok(()),
        false => Err("they have different broker configs".to_owned()),
    }
}

fn check_partition(ours: &PartitionRecord, theirs: &PartitionRecord) -> Checked {
    let (leader_epoch, epoch) = (theirs.leader_epoch.0, theirs.partition_epoch.0);
    check_grows("the leader epoch", ours.leader_epoch.0, leader_epoch)?;
    check_grows("the partition epoch", ours.partition_epoch.0, epoch)?;
    match epoch == ours.partition_epoch.0 && theirs.replicas != ours.replicas {
        true => Err(format!(
            "they have different replicas in partition epoch {epoch}"
        )),
        false => Ok(()),
    }
}

/// One step of a reassignment adds replicas or removes them, never both (KIP-455).
fn check_reassignment_step(ours: &PartitionRecord, theirs: &PartitionRecord) -> Checked {
    let includes = |all: &[BrokerId], some: &[BrokerId]| some.iter().all(|id| all.contains(id));
    match includes(&ours.replicas, &theirs.replicas) || includes(&theirs.replicas, &ours.replicas) {
        true => Ok(()),
        false => Err("they have different replicas without a reassignment".to_owned()),
    }
}

fn check_coordinator(ours: &MetadataImage, shard: usize, theirs: &CoordinatorRecord) -> Checked {
    let known = ours.coordinators.get(shard).map_or(0, |known| known.epoch);
    let what = format_args!("the epoch of coordinator shard {shard}");
    check_grows(what, known, theirs.epoch)
}

/// A broker epoch is the index of the registration, so `ours` has every registration up to its own index.
fn check_broker(ours: &MetadataImage, theirs: &BrokerRecord) -> Checked {
    let is_same = |known: &BrokerRecord| {
        known.epoch == theirs.epoch && known.incarnation == theirs.incarnation
    };
    if theirs.epoch.0 > ours.index || ours.brokers.get(&theirs.id).is_some_and(is_same) {
        return Ok(());
    }
    Err(format!(
        "they have a different registration of broker {}, from index {}",
        theirs.id, theirs.epoch.0
    ))
}

fn check_grows<T: PartialOrd + Display>(what: impl Display, ours: T, theirs: T) -> Checked {
    match theirs < ours {
        true => Err(format!("{what} went back from {ours} to {theirs}")),
        false => Ok(()),
    }
}
