//! Chooses the image to restore and moves it ahead of everything that the lost log may have contained.
//!
//! A broker stores its image every half second, so even the newest file may lack the last entries. The margins cover the epochs and
//! producer ids that those entries used.

use crate::limits::{INDEX_MAX, TERM_STEP_MAX};
use anyhow::{Context, bail, ensure};
use config_tables::balancer::{BalancerConfig, MODE, Mode};
use control_api::ids::Position;
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::level::Level;
use control_api::replica_state::ReplicaState;
use std::path::Path;

/// Brokers recognize a restore by this step in the index.
const INDEX_MARGIN: u64 = 1 << 40;
const TERM_MARGIN: u64 = 1 << 16;
const EPOCH_MARGIN: i32 = 10_000;
const PRODUCER_ID_MARGIN: i64 = 1 << 32;

const _: () = assert!(
    TERM_MARGIN < TERM_STEP_MAX,
    "a controller that was not restored must accept the new term"
);

/// The image with the highest index. Fails unless it can be a later state of each of the others.
pub(super) fn newest<'a>(
    images: &'a [(&'a Path, MetadataImage)],
) -> anyhow::Result<(&'a Path, &'a MetadataImage)> {
    let newest = images.iter().max_by_key(|(_, image)| image.index);
    let (file, newest) = newest.context("no metadata file was given")?;
    for (other_file, other) in images {
        let (file, other_file) = (file.display(), other_file.display());
        ensure!(
            other.cluster_id == newest.cluster_id,
            "{file} and {other_file} belong to different clusters"
        );
        if !continues(newest, other) {
            bail!(
                "{file} and {other_file} come from different histories: leave out the file of each broker that was in service under \
                 the outdated controllers (docs/operate/backup.md)"
            );
        }
    }
    Ok((file, newest))
}

fn continues(newer: &MetadataImage, older: &MetadataImage) -> bool {
    if newer.index == older.index {
        return newer == older;
    }
    // A broker epoch is the index of the registration.
    let mut earlier = newer
        .brokers
        .values()
        .filter(|it| it.epoch.0 <= older.index);
    let same_registrations = earlier.all(|broker| {
        let known = older.brokers.get(&broker.id);
        known.is_some_and(|it| (it.epoch, it.incarnation) == (broker.epoch, broker.incarnation))
    });
    let epochs_grew = older.topics.values().all(|old| {
        let new = newer.topics.get(&old.id).into_iter();
        let mut pairs = new.flat_map(|new| new.partitions.iter().zip(&old.partitions));
        pairs.all(|(new, old)| new.partition_epoch >= old.partition_epoch)
    });
    same_registrations
        && epochs_grew
        && newer.term >= older.term
        && newer.next_producer_id >= older.next_producer_id
}

/// The image as the restored controllers start with it: nothing has a leader or a coordinator, and no broker is registered.
/// Every broker, running or not, therefore registers again and gets an epoch above all earlier ones.
pub(super) fn with_margins(image: &MetadataImage) -> anyhow::Result<MetadataImage> {
    let raised = raise(image.clone()).filter(|image| image.index < INDEX_MAX);
    raised.context("an index, epoch or producer id of the image is too large to be raised")
}

/// As [`with_margins`], for brokers that still have their logs. It keeps what only the controllers
/// can tell the first leaders: where the logs start, and how stalled transactions have ended.
pub(super) fn for_surviving_logs(image: &MetadataImage) -> anyhow::Result<MetadataImage> {
    let mut restored = with_margins(image)?;
    if image.feature_level < Level::GUARDED_RESTORES {
        return Ok(restored);
    }
    restored.restore.retired_producers_end = restored.next_producer_id;
    for (key, state) in image.replica_states.iter() {
        if state.log_start > 0 {
            restored.replica_states.get_or_default(*key).log_start = state.log_start;
        }
    }
    for (key, marker) in &image.restore.stalled_markers {
        if image.topics.contains_key(&key.0) {
            let state = restored.replica_states.get_or_default(*key);
            state.missed_markers.push(*marker);
        }
    }
    Ok(restored)
}

/// Where a restored Raft log continues that ended at `last`.
pub(super) fn position_after(last: Position) -> Position {
    Position {
        term: last.term.saturating_add(TERM_MARGIN),
        index: last.index.saturating_add(INDEX_MARGIN),
    }
}

fn raise(mut image: MetadataImage) -> Option<MetadataImage> {
    image.index = image.index.checked_add(INDEX_MARGIN)?;
    image.term = image.term.checked_add(TERM_MARGIN)?;
    image.next_producer_id = image.next_producer_id.checked_add(PRODUCER_ID_MARGIN)?;
    if image.feature_level >= Level::GUARDED_RESTORES {
        image.restore.absent_brokers.extend(image.brokers.keys());
    }
    image.restore.stalled_markers.clear();
    image.restore.retired_producers_end = 0;
    image.brokers.clear();
    image.security.endpoints.clear();
    // The restored controllers know of no reassignment, and of no eligible or failed replica.
    for (key, state) in std::mem::take(&mut image.replica_states).iter() {
        if state.remote.is_some() || !state.missed_markers.is_empty() {
            let state = ReplicaState {
                remote: state.remote,
                missed_markers: state.missed_markers.clone(),
                ..ReplicaState::default()
            };
            image.replica_states.insert(*key, state);
        }
    }
    // Below feature level 12, the image does not say which topics were assigned manually.
    let mode = BalancerConfig::resolve(image.broker_configs.get(&None)).mode;
    if (Level::BALANCING..Level::SAFE_DEFAULTS).contains(&image.feature_level) && mode == Mode::On {
        let configs = image.broker_configs.entry(None).or_default();
        configs.insert(MODE.to_owned(), Mode::Plan.name().to_owned());
    }
    for coordinator in &mut image.coordinators {
        coordinator.owner = None;
        coordinator.epoch = coordinator.epoch.checked_add(EPOCH_MARGIN)?;
    }
    let ids: Vec<_> = image.topics.keys().copied().collect();
    for id in ids {
        for partition in &mut image.topics.get_mut(&id)?.partitions {
            raise_partition(partition, image.feature_level)?;
        }
    }
    for mut retained in Vec::from_iter(image.deleted_topics.all_retained().cloned()) {
        for partition in &mut retained.record.partitions {
            let holders = partition.in_sync.clone();
            raise_partition(partition, image.feature_level)?;
            partition.in_sync = holders;
        }
        (image.deleted_topics).change(retained.record.id, |it| it.retained = Some(retained));
    }
    Some(image)
}

fn raise_partition(partition: &mut PartitionRecord, level: Level) -> Option<()> {
    partition.leader = None;
    partition.leader_epoch.0 = partition.leader_epoch.0.checked_add(EPOCH_MARGIN)?;
    partition.partition_epoch.0 = partition.partition_epoch.0.checked_add(EPOCH_MARGIN)?;
    // The image's ISR may be out of date. Without one, the controllers wait for all replicas and elect the longest log.
    if level >= Level::REPLICA_REPORTS && partition.replicas.len() > 1 {
        partition.in_sync.clear();
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::security::{acl, endpoints};
    use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch, TopicId};
    use control_api::image::{CoordinatorRecord, TopicRecord};

    const TOPIC: TopicId = TopicId([7; 16]);

    fn image(index: u64, epoch: i32) -> MetadataImage {
        let partition = |replicas: &[i32]| PartitionRecord {
            replicas: replicas.iter().copied().map(BrokerId).collect(),
            in_sync: vec![BrokerId(1)],
            leader: Some(BrokerId(1)),
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: PartitionEpoch(epoch),
        };
        let mut image = MetadataImage {
            index,
            term: 2,
            cluster_id: "ours".into(),
            feature_level: Level(7),
            coordinators: vec![CoordinatorRecord {
                owner: Some(BrokerId(1)),
                epoch,
            }],
            ..MetadataImage::default()
        };
        let topic = TopicRecord {
            id: TOPIC,
            name: "t".into(),
            partitions: vec![partition(&[1]), partition(&[1, 2])],
            configs: Default::default(),
        };
        image.topics.insert(TOPIC, topic);
        image
    }

    fn choose(a: MetadataImage, b: MetadataImage) -> Result<String, String> {
        let images = [(Path::new("a"), a), (Path::new("b"), b)];
        let chosen = newest(&images).map(|(file, _)| file.display().to_string());
        chosen.map_err(|error| error.to_string())
    }

    #[test]
    fn the_newest_image_of_one_history_is_chosen() {
        assert_eq!(choose(image(9, 4), image(5, 3)).unwrap(), "a");
        assert_eq!(choose(image(5, 3), image(9, 3)).unwrap(), "b");
    }

    #[test]
    fn images_of_different_histories_or_clusters_are_refused() {
        let more_ids = MetadataImage {
            next_producer_id: 1_000,
            ..image(5, 3)
        };
        for other in [image(5, 4), image(9, 4), more_ids] {
            let refusal = choose(image(9, 3), other).unwrap_err();
            assert!(refusal.contains("different histories"), "{refusal}");
        }
        let foreign = MetadataImage {
            cluster_id: "theirs".into(),
            ..image(5, 3)
        };
        let refusal = choose(image(9, 3), foreign).unwrap_err();
        assert!(refusal.contains("different clusters"), "{refusal}");
    }

    #[test]
    fn replicated_partitions_lose_their_isr_once_the_longest_log_can_be_elected() {
        let image = MetadataImage {
            feature_level: Level::REPLICA_REPORTS,
            ..image(9, 3)
        };
        let restored = with_margins(&image).unwrap();
        let partitions = &restored.topics[&TOPIC].partitions;
        assert_eq!(partitions[0].in_sync, [BrokerId(1)]);
        assert_eq!(partitions[1].in_sync, []);
    }

    #[test]
    fn the_security_state_is_restored_but_endpoints_are_not() {
        let mut image = image(9, 3);
        let acl = acl("orders", "alice");
        image.security.acls.insert(acl.pattern, [acl.entry].into());
        image.security.endpoints.insert(BrokerId(1), endpoints());
        let restored = with_margins(&image).unwrap();
        image.security.endpoints.clear();
        assert_eq!(restored.security, image.security);
    }

    #[test]
    fn the_remote_tier_is_restored_but_reassignments_are_not() {
        let mut image = image(9, 3);
        let tiered = ReplicaState {
            remote: Some(Default::default()),
            ..ReplicaState::default()
        };
        for (partition, remote) in [(0, None), (1, tiered.remote)] {
            let state = ReplicaState {
                adding: vec![BrokerId(2)],
                remote,
                ..ReplicaState::default()
            };
            image.replica_states.insert((TOPIC, partition), state);
        }
        let restored = with_margins(&image).unwrap().replica_states;
        assert_eq!(Vec::from_iter(restored.iter()), [(&(TOPIC, 1), &tiered)]);
    }

    #[test]
    fn every_counter_is_raised_and_nothing_has_a_leader() {
        let restored = with_margins(&image(9, 3)).unwrap();
        assert_eq!(restored.index, 9 + INDEX_MARGIN);
        assert_eq!(restored.next_producer_id, PRODUCER_ID_MARGIN);
        let (owner, epoch) = (None, 3 + EPOCH_MARGIN);
        assert_eq!(restored.coordinators, [CoordinatorRecord { owner, epoch }]);
        for partition in &restored.topics[&TOPIC].partitions {
            assert_eq!(partition.leader, None);
            assert_eq!(partition.leader_epoch.0, epoch);
            assert_eq!(partition.partition_epoch.0, epoch);
            assert_eq!(partition.in_sync, [BrokerId(1)]);
        }
        assert!(with_margins(&image(9, i32::MAX)).is_err());
    }
}
