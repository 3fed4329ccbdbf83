//! Keeps the deleted topics within their limits. The client that has deleted the most gives up its
//! oldest one, so nobody's deletions end the retention of a client that has deleted less.

use super::{Change, deleted_topics, retained};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::retained::Deleter;
use std::collections::BTreeMap;

/// They keep each part of the list of deleted topics below about 10 MB.
const TOPICS_MAX: usize = 1_000;
const PARTITIONS_MAX: usize = 50_000;
/// A deleter with less than a hundredth of a limit is no cause of the excess. Otherwise, among a
/// thousand clients with one deletion each, the operator who has deleted two would lose both.
const LIGHT_SHARE: usize = 100;

#[derive(Clone, Copy)]
struct Candidate {
    id: TopicId,
    index: u64,
    partitions: usize,
}

/// From feature level 13 on, a command calls it when it has made all its changes.
pub(super) fn enforce_limits(change: &mut Change) {
    if change.image.feature_level >= Level::GUARDED_RESTORES {
        evict_retained(change);
        evict_tiered(change);
    }
}

pub(super) fn evict_retained(change: &mut Change) {
    let choose = |image: &MetadataImage| {
        let all = image.deleted_topics.all_retained().map(|it| Candidate {
            id: it.record.id,
            index: it.index,
            partitions: it.record.partitions.len(),
        });
        choose_victim(image, all.collect())
    };
    while let Some(victim) = choose(change.image) {
        retained::forget(change, victim);
    }
}

pub(super) fn evict_tiered(change: &mut Change) {
    let choose = |image: &MetadataImage| {
        let all = image.deleted_topics.all_tiered().map(|(id, it)| Candidate {
            id,
            index: it.index,
            partitions: it.partitions.len(),
        });
        choose_victim(image, all.collect())
    };
    while let Some(victim) = choose(change.image) {
        deleted_topics::set(change, victim, None);
        retained::forget(change, victim);
    }
}

/// Below feature level 13 no topic has a deleter, so the oldest one is chosen.
fn choose_victim(image: &MetadataImage, mut all: Vec<Candidate>) -> Option<TopicId> {
    let partitions: usize = all.iter().map(|it| it.partitions).sum();
    let counts_partitions = partitions > PARTITIONS_MAX;
    if !counts_partitions && all.len() <= TOPICS_MAX {
        return None;
    }
    let unknown = Deleter::default();
    let deleter = |it: &Candidate| {
        image
            .deleted_topics
            .deletion(it.id)
            .map_or(&unknown, |it| &it.by)
    };
    let weight = |it: &Candidate| if counts_partitions { it.partitions } else { 1 };
    let limit = if counts_partitions {
        PARTITIONS_MAX
    } else {
        TOPICS_MAX
    };
    let light_max = limit / LIGHT_SHARE;
    keep_heaviest(&mut all, light_max, |it| &deleter(it).principal, weight);
    keep_heaviest(&mut all, light_max, |it| &deleter(it).client, weight);
    let is_awaited = |topic: TopicId| {
        let mut pending = image.pending_successions();
        pending.any(|(_, it)| it.predecessors.contains(&topic))
    };
    let oldest = all.iter().min_by_key(|it| (is_awaited(it.id), it.index));
    oldest.map(|it| it.id)
}

/// Keeps all, unless one has a total above `light_max`.
fn keep_heaviest<K: Ord>(
    all: &mut Vec<Candidate>,
    light_max: usize,
    key: impl Fn(&Candidate) -> K,
    weight: impl Fn(&Candidate) -> usize,
) {
    let mut totals = BTreeMap::<K, usize>::new();
    for candidate in all.iter() {
        *totals.entry(key(candidate)).or_default() += weight(candidate);
    }
    let heaviest = totals.values().copied().max();
    if let Some(heaviest) = heaviest.filter(|it| *it > light_max) {
        all.retain(|it| totals[&key(it)] == heaviest);
    }
}
