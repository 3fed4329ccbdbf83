//! Keeps the deleted topics within their limits. The client that has deleted the most gives up its
//! oldest one, so nobody's deletions end the retention of a client that has deleted less.

use super::{Change, deleted_topics, retained};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::retained::Deleter;
use std::collections::BTreeMap;

/// They keep each list of deleted topics below about 10 MB.
const TOPICS_MAX: usize = 1_000;
const PARTITIONS_MAX: usize = 50_000;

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
        let all = image.retained_topics.iter().map(|(id, it)| Candidate {
            id: *id,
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
        let all = image.deleted_topics.iter().map(|(id, it)| Candidate {
            id: *id,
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
    let deleter = |it: &Candidate| image.deletions.get(&it.id).map_or(&unknown, |it| &it.by);
    let weight = |it: &Candidate| if counts_partitions { it.partitions } else { 1 };
    keep_heaviest(&mut all, |it| &deleter(it).principal, weight);
    keep_heaviest(&mut all, |it| &deleter(it).client, weight);
    all.iter().min_by_key(|it| it.index).map(|it| it.id)
}

/// Among equals, the one that has deleted last is the heaviest.
fn keep_heaviest<K: Ord>(
    all: &mut Vec<Candidate>,
    key: impl Fn(&Candidate) -> K,
    weight: impl Fn(&Candidate) -> usize,
) {
    let mut totals = BTreeMap::<K, (usize, u64)>::new();
    for candidate in all.iter() {
        let (total, index) = totals.entry(key(candidate)).or_default();
        *total += weight(candidate);
        *index = candidate.index.max(*index);
    }
    let heaviest = totals.into_iter().max_by_key(|(_, it)| *it).map(|it| it.0);
    all.retain(|it| Some(key(it)) == heaviest);
}
