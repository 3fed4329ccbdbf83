//! Registration, fencing and shutdown of brokers, and the producer ids they hand out.

use super::{Change, balancing, coordinators, election, replicas, security, stale_names};
use crate::command::RegisteredBroker;
use control_api::cordon::CORDONED_LOG_DIRS;
use control_api::ids::{BrokerEpoch, BrokerId};
use control_api::image::{BrokerRecord, MetadataEvent};
use control_api::level::Level;
use control_api::message::{BrokerRegistration, ControlError, Response};

/// Makes a broker process known, fenced until it has caught up with the metadata. Repeated by the same process, it answers
/// with the epoch that the process already has. A process that has not known the cluster's level says only then what disk it has.
pub(super) fn register(
    change: &mut Change,
    new: &BrokerRegistration,
) -> Result<Response, ControlError> {
    check(change, new)?;
    let known = change.image.brokers.get(&new.id);
    let same_process = known.filter(|known| known.incarnation == new.incarnation);
    let (epoch, fenced, shutting_down) = match same_process {
        Some(known) => (known.epoch, known.fenced, known.shutting_down),
        None => (BrokerEpoch(change.at.index), true, false),
    };
    let record = BrokerRecord {
        id: new.id,
        epoch,
        incarnation: new.incarnation,
        host: new.host.clone(),
        port: new.port,
        rack: new.rack.clone(),
        version: new.version.clone(),
        fenced,
        shutting_down,
        levels: new.levels,
    };
    let is_other_process = same_process.is_none();
    if known != Some(&record) {
        change.push(MetadataEvent::BrokerChanged(record));
    }
    if is_other_process {
        balancing::note_registration(change, new.id);
        stale_names::forget_fencing(change, new.id);
        // The new process may have other listeners, and publishes them before it is unfenced.
        security::replace_endpoints(change, new.id, &[]);
        for key in change.unpublished.forget_failures(new.id) {
            super::replica_state::publish(change, key);
        }
        change.integrity.forget_process(new.id);
        if change.uses_recovery_rule() {
            super::recovery::note_restart(change, new.id);
        }
        if change.image.feature_level >= Level::GROUPS {
            // It has nothing of what the process before it had in memory.
            coordinators::balance(change);
        }
    }
    if let Some(disk) = new.disk
        && change.image.feature_level >= Level::DISKS
    {
        super::restored::note_disk(change, new.id, disk.id);
        replicas::told_disk(change, new.id, disk, !fenced);
    }
    let cluster_id = change.image.cluster_id.clone();
    Ok(Response::Registered { epoch, cluster_id })
}

/// Takes the broker out of in-sync sets, and its leaderships and coordinators away; what only it can lead has no leader until it is
/// back.
pub(super) fn fence(change: &mut Change, broker: RegisteredBroker) -> Result<(), ControlError> {
    let mut record = current(change, broker)?;
    if record.fenced {
        return Ok(());
    }
    stale_names::note_fencing(change, &record, &stale_names::peers(change));
    record.fenced = true;
    change.push(MetadataEvent::BrokerChanged(record));
    election::settle_without(change, broker.id);
    coordinators::balance(change);
    Ok(())
}

/// As [`fence`], but each partition changes once. A registration that is not current is skipped.
pub(super) fn fence_together(change: &mut Change, brokers: &[RegisteredBroker]) {
    let peers = stale_names::peers(change);
    let mut fenced = Vec::new();
    for broker in brokers {
        if let Ok(mut record) = current(change, *broker)
            && !record.fenced
        {
            stale_names::note_fencing(change, &record, &peers);
            record.fenced = true;
            change.push(MetadataEvent::BrokerChanged(record));
            fenced.push(broker.id);
        }
    }
    election::settle_where(change, |record| {
        record.in_sync.iter().any(|id| fenced.contains(id))
    });
    coordinators::balance(change);
}

pub(super) fn unfence(change: &mut Change, broker: RegisteredBroker) -> Result<(), ControlError> {
    let mut record = current(change, broker)?;
    if !record.fenced || record.shutting_down {
        return Ok(());
    }
    stale_names::forget_fencing(change, broker.id);
    record.fenced = false;
    change.push(MetadataEvent::BrokerChanged(record));
    election::settle_leaderless(change);
    coordinators::balance(change);
    Ok(())
}

/// Moves what another broker can take over. The rest stays until the broker is fenced, so nothing is unavailable sooner
/// than it must be.
pub(super) fn shut_down(change: &mut Change, broker: RegisteredBroker) -> Result<(), ControlError> {
    let mut record = current(change, broker)?;
    if record.shutting_down {
        return Ok(());
    }
    record.shutting_down = true;
    change.push(MetadataEvent::BrokerChanged(record));
    election::settle_without(change, broker.id);
    coordinators::balance(change);
    Ok(())
}

/// Forgets a broker. Its partitions keep it among their replicas until the balancer has replaced it. What only it has is offline, and
/// led again if it is admitted and comes back with its data.
pub(super) fn unregister(
    change: &mut Change,
    broker: RegisteredBroker,
) -> Result<(), ControlError> {
    let was_absent = super::restored::forget_absence(change, broker.id);
    if !was_absent && !current(change, broker)?.fenced {
        return Err(ControlError::InvalidRequest(format!(
            "broker {} is not fenced: stop it first",
            broker.id
        )));
    }
    security::replace_endpoints(change, broker.id, &[]);
    change.push(MetadataEvent::BrokerRemoved(broker.id));
    if change.rules.cordons {
        uncordon(change, broker.id);
    }
    balancing::note_removal(change, broker.id);
    let removed = &mut change.unpublished.removed_brokers;
    removed.push_back(broker.id);
    let excess = removed
        .len()
        .saturating_sub(change.rules.removed_brokers_max);
    removed.drain(..excess);
    super::succession::review(change);
    stale_names::forget_fencing(change, broker.id);
    change.unpublished.forget_disks(change.image);
    change.integrity.forget_process(broker.id);
    change.integrity.strays.remove(&broker.id);
    let disks = &change.unpublished.disks;
    (change.integrity.generations).retain(|id, _| disks.contains_key(id));
    Ok(())
}

pub(super) fn admit(change: &mut Change, broker: BrokerId) {
    (change.unpublished.removed_brokers).retain(|id| *id != broker);
}

/// A new broker that reuses the id of a drained one must not inherit its cordon.
fn uncordon(change: &mut Change, id: BrokerId) {
    let broker = Some(id);
    let configs = change.image.broker_configs.get(&broker).cloned();
    if let Some(mut configs) = configs
        && configs.remove(CORDONED_LOG_DIRS).is_some()
    {
        change.push(MetadataEvent::BrokerConfigsChanged { broker, configs });
    }
}

pub(super) fn allocate_producer_ids(
    change: &mut Change,
    broker: RegisteredBroker,
) -> Result<Response, ControlError> {
    current(change, broker)?;
    let first = change.image.next_producer_id;
    let count = change.rules.producer_ids_per_block;
    let next = first
        .checked_add(count.into())
        .ok_or_else(|| ControlError::InvalidRequest("producer ids are exhausted".to_owned()))?;
    change.push(MetadataEvent::NextProducerId(next));
    Ok(Response::ProducerIds { first, count })
}

fn check(change: &Change, new: &BrokerRegistration) -> Result<(), ControlError> {
    let rules = change.rules;
    let invalid = |text: &str| Err(ControlError::InvalidRequest(text.to_owned()));
    if !new.cluster_id.is_empty() && new.cluster_id != change.image.cluster_id {
        return Err(ControlError::WrongCluster(new.cluster_id.clone()));
    }
    let level = change.image.feature_level;
    if !new.levels.contain(level) {
        return Err(ControlError::UnsupportedLevel(format!(
            "the cluster is at feature level {level}, and the broker supports levels {}",
            new.levels
        )));
    }
    if change.unpublished.removed_brokers.contains(&new.id) {
        return Err(ControlError::RemovedBroker);
    }
    if new.id.0 < 0 {
        return invalid("a broker id must not be negative");
    }
    if new.host.is_empty() || new.host.len() > rules.host_bytes_max || new.port == 0 {
        return invalid(
            "invalid advertised address: the host is empty or too long, or the port is 0; check --advertise",
        );
    }
    if new
        .rack
        .as_ref()
        .is_some_and(|rack| rack.len() > rules.host_bytes_max)
    {
        return invalid("the rack name is too long");
    }
    if new.version.len() > rules.version_bytes_max {
        return invalid("the broker's version string is too long");
    }
    match change.image.brokers.get(&new.id) {
        // The other process may still be alive; its session must end first.
        Some(known) if known.incarnation != new.incarnation && !known.fenced => {
            Err(ControlError::DuplicateBroker)
        }
        Some(_) => Ok(()),
        None if change.image.brokers.len() >= rules.brokers_max => invalid(
            "too many brokers are registered; remove unused ones with `millrace brokers remove`",
        ),
        None => Ok(()),
    }
}

/// The record, if the registration is still the current one.
pub(super) fn current(
    change: &Change,
    broker: RegisteredBroker,
) -> Result<BrokerRecord, ControlError> {
    let known = change.image.brokers.get(&broker.id);
    let record = known.ok_or(ControlError::UnknownBroker)?;
    match record.epoch == broker.epoch {
        true => Ok(record.clone()),
        false => Err(ControlError::StaleBrokerEpoch),
    }
}
