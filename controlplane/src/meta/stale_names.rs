//! Remembers which brokers may still serve a deleted topic under its name (feature level 12).
//!
//! `handlers/name_reuse.rs` decides from this whether the name may be given to a new topic.

use super::Change;
use control_api::ids::BrokerId;
use control_api::image::{BrokerRecord, TopicRecord};
use control_api::level::Level;
use control_api::map::Map;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StaleNames {
    /// The last deletion of each name.
    pub(crate) deletions: Map<String, Deletion>,
    /// For each broker that was fenced for its silence: the unfenced brokers then, itself included.
    pub(crate) peers: Map<BrokerId, Vec<BrokerId>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub(crate) index: u64,
    /// Those that had a replica of the topic, or of an earlier one of its name.
    pub(crate) brokers: BTreeSet<BrokerId>,
}

pub(super) fn note_deletion(change: &mut Change, topic: &TopicRecord) {
    if change.image.feature_level < Level::SAFE_DEFAULTS {
        return;
    }
    let deletions = &mut change.unpublished.stale_names.deletions;
    let earlier = deletions.take(&topic.name);
    let mut brokers = earlier.map(|it| it.brokers).unwrap_or_default();
    brokers.extend(topic.partitions.iter().flat_map(|it| &it.replicas));
    brokers.retain(|id| change.image.brokers.contains_key(id));
    let index = change.at.index;
    deletions.insert(topic.name.clone(), Deletion { index, brokers });
    // The older half goes at once, so that a deletion takes constant time on average.
    if deletions.len() > 2 * change.rules.deleted_topics_max {
        let mut by_age =
            Vec::from_iter(deletions.iter().map(|(name, it)| (it.index, name.clone())));
        by_age.sort_unstable();
        for (_, name) in &by_age[..change.rules.deleted_topics_max] {
            deletions.remove(name);
        }
    }
}

/// The peers of the brokers that a command fences.
pub(super) fn peers(change: &Change) -> Vec<BrokerId> {
    change.image.live_brokers().map(|it| it.id).collect()
}

pub(super) fn note_fencing(change: &mut Change, broker: &BrokerRecord, peers: &[BrokerId]) {
    if change.image.feature_level >= Level::SAFE_DEFAULTS && !broker.shutting_down {
        let all = &mut change.unpublished.stale_names.peers;
        all.insert(broker.id, peers.to_vec());
    }
}

/// The fenced process is back, or has been replaced or removed.
pub(super) fn forget_fencing(change: &mut Change, broker: BrokerId) {
    change.unpublished.stale_names.peers.remove(&broker);
}
