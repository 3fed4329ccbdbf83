//! Loses the controllers, and restores them from the brokers' files as `restore --metadata` does.
//! Clients keep working, and the checks of their records apply across the restore.

use std::path::Path;

use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use controlplane::backup::restore::restored_states;
use controlplane::command::MetaCommand;
use controlplane::offsets::OffsetsState;
use dataplane::control::decode_image;
use dataplane::io::Io;

use super::coverage::Effect;
use super::door::IMAGE;
use super::kinds::Kind;
use super::run::start_some;
use super::workload::Work;
use super::{Cluster, host};
use crate::sim::CrashKind;

const STORE_WAIT_MS_MAX: u64 = 3_000;
const ELECTION_MS_MAX: u64 = 60_000;
/// Their checks do not allow for committed offsets that go back.
const KINDS_WITH_OFFSETS: [Kind; 4] =
    [Kind::Shares, Kind::SmallBudgets, Kind::Backup, Kind::Mirror];

/// Replaces the controllers at once. Without `offsets`, there is no backup of them.
pub fn restore(cluster: &Cluster, offsets: Option<OffsetsState>) {
    let states = restored_states(&stored_images(cluster), offsets, true).unwrap();
    cluster.control.borrow_mut().take_over(states);
}

/// `backup` is an earlier state of the offsets. `end_due` ends the other faults in their time.
pub(super) fn inject(
    cluster: &mut Cluster,
    work: &Work,
    backup: Option<OffsetsState>,
    mut end_due: impl FnMut(&Cluster),
) {
    let stopped = cluster.pick(cluster.brokers().collect()).unwrap();
    if cluster.draw(3) > 0 {
        cluster.crash(stopped, CrashKind::ProcessKilled);
        cluster.pass(cluster.draw(2_000));
    }
    cluster.control.borrow_mut().set_available(false);
    if let Some(bucket) = cluster.bucket.as_ref().filter(|_| cluster.draw(2) == 0) {
        let end = cluster.clients.now().after_ms(cluster.draw(5_000));
        bucket.down_until.set(end);
    }
    cluster.pass(cluster.draw(1_000) >> cluster.draw(8));
    let deadline = cluster.clients.now().after_ms(STORE_WAIT_MS_MAX);
    while !has_recent_image(cluster) {
        if cluster.clients.now() >= deadline {
            return cluster.control.borrow_mut().set_available(true);
        }
        cluster.pass(20);
    }
    for broker in cluster.brokers() {
        if is_ahead_of_files(cluster, broker) || cluster.draw(3) == 0 {
            cluster.crash(broker, CrashKind::ProcessKilled);
        }
    }
    let needs_offsets = KINDS_WITH_OFFSETS
        .iter()
        .any(|it| work.habits.kinds.has(*it));
    let has_survivor = needs_offsets || cluster.draw(4) == 0;
    let offsets = if has_survivor {
        Some(cluster.control.borrow().offsets.clone())
    } else {
        backup
    };
    work.transactions.note_restore(has_survivor);
    restore(cluster, offsets);
    cluster.coverage.count(Effect::ControllersRestored);
    let markers = newest_image(cluster).map_or(0, |it| it.restore.stalled_markers.len());
    (cluster.coverage).add(Effect::StalledMarkerRestored, markers as u64);
    let deadline = cluster.clients.now().after_ms(ELECTION_MS_MAX);
    while !elect_leaders(cluster) {
        let is_late = cluster.clients.now() >= deadline;
        let waiting = cluster.control.borrow().meta().recoveries();
        assert!(!is_late, "no leaders after a restore: {waiting:?}");
        cluster.pass(100);
        end_due(cluster);
        start_some(cluster, 4);
    }
}

fn stored_images(cluster: &Cluster) -> Vec<(&'static Path, MetadataImage)> {
    let files = cluster.brokers();
    let files = files.filter_map(|id| cluster.simulation.file_bytes(&host(id), IMAGE));
    let images = files.map(|bytes| decode_image(&bytes).unwrap());
    // The command refuses the file of a broker that has never joined.
    let joined = images.filter(|it| !it.cluster_id.is_empty());
    Vec::from_iter(joined.map(|it| (Path::new(IMAGE), it)))
}

fn newest_image(cluster: &Cluster) -> Option<MetadataImage> {
    let images = stored_images(cluster).into_iter().map(|(_, image)| image);
    images.max_by_key(|image| image.index)
}

/// A running broker would have stored its metadata before the operator came for the files.
pub(super) fn is_ahead_of_files(cluster: &Cluster, broker: BrokerId) -> bool {
    let stored = newest_image(cluster).map_or(0, |it| it.index);
    let processes = cluster.processes.borrow();
    let shards = processes[&broker].shards.borrow();
    shards.iter().any(|it| it.shard.image().index > stored)
}

/// The image may lack the last elections, log starts and markers. It must have the topics and
/// what refers to the store, because the checks' model has no way to take those back.
pub(super) fn has_recent_image(cluster: &Cluster) -> bool {
    let essentials = |image: &MetadataImage| {
        let topics = image.topics.values().map(|topic| {
            let replicas = Vec::from_iter(topic.partitions.iter().map(|it| it.replicas.clone()));
            (topic.id, topic.configs.clone(), replicas)
        });
        let states = image.replica_states.iter();
        let tiers = states.filter_map(|(key, it)| Some((*key, it.remote?)));
        (
            Vec::from_iter(topics),
            Vec::from_iter(tiers),
            Vec::from_iter(image.deleted_topics.all_retained().cloned()),
            image.broker_configs.clone(),
            image.store_claims,
            image.backup.clone(),
        )
    };
    let current = essentials(cluster.control.borrow().image());
    newest_image(cluster).is_some_and(|image| essentials(&image) == current)
}

/// Returns whether every broker and partition serves. Logs that have diverged need an operator, who
/// gives up nothing once all replicas have reported, as the checks of the records show.
pub(super) fn elect_leaders(cluster: &Cluster) -> bool {
    if !cluster.brokers().all(|id| cluster.is_in_service(id)) {
        return false;
    }
    let mut control = cluster.control.borrow_mut();
    let recoveries = control.meta().recoveries();
    let stuck = (recoveries.iter()).filter(|it| it.awaited.as_ref().is_some_and(Vec::is_empty));
    let stuck = Vec::from_iter(stuck.map(|it| (it.topic, it.partition)));
    if !stuck.is_empty() {
        control.propose(&MetaCommand::ElectLeaders {
            partitions: Some(stuck),
            unclean: true,
        });
    }
    recoveries.iter().all(|it| it.awaited.is_none())
}
