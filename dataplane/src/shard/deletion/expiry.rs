//! Erases the replicas of deleted topics when their retention has ended, or the disk is short of
//! space. See `docs/internals/deleted-topics.md`.

use crate::io::{Io, VolumeBytes};
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::storage::held::Fate;
use crate::shard::storage::lifecycle;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

const GIB: u64 = 1 << 30;
/// A fast disk takes several seconds to write this much, and reviews are half a second apart.
const FREE_BYTES_MIN: u64 = 2 * GIB;
const FREE_BYTES_MAX: u64 = 32 * GIB;

/// Starts a review, unless one is running or the broker retains nothing.
pub(crate) fn start_review<I: Io>(shard: &Rc<Shard<I>>) {
    super::purge::start_review(shard);
    let retained = &shard.placement.retained;
    if shard.id.0 == 0 {
        let gauge = &shard.metrics.families.resources.deleted_topic_bytes;
        gauge.set(retained.bytes() as i64);
    }
    if retained.is_empty() || shard.reviews.is_retention_running.replace(true) {
        return;
    }
    let reviewer = shard.clone();
    shard.io.spawn(async move {
        review(&reviewer).await;
        reviewer.reviews.is_retention_running.set(false);
    });
}

async fn review<I: Io>(shard: &Rc<Shard<I>>) {
    // In this order, a replica that another shard is erasing counts twice instead of never.
    let sizes = shard.placement.retained.bytes_by_topic();
    let volume = shard.io.volume_bytes(&shard.data).await;
    let is_full = shard.log_shared.disk.is_full();
    let needed = volume.map_or(0, missing_bytes).max(is_full.into());
    let evicted = shard.with_image(|image| oldest_with(image, &sizes, needed));
    for topic in sizes.into_keys() {
        review_topic(shard, topic, evicted.contains(&topic)).await;
    }
}

async fn review_topic<I: Io>(shard: &Rc<Shard<I>>, topic: TopicId, is_evicted: bool) {
    let name = shard.with_image(|it| Some(it.deleted_topics.retained(topic)?.record.name.clone()));
    let mut from = PartitionKey {
        topic,
        partition: 0,
    };
    let mut evicted = 0;
    // The metadata may change while a replica is erased.
    while let Some(fate) = fate_of(shard, topic, is_evicted)
        && let Some((key, directory)) = shard.placement.retained.next_of(shard.id, from)
    {
        let has_left = lifecycle::leave_closed(shard, key, directory, fate).await;
        evicted += usize::from(has_left && is_evicted && fate == Fate::Erase);
        from.partition = key.partition.saturating_add(1);
    }
    if let Some(name) = name.filter(|_| evicted > 0) {
        tracing::warn!(
            topic = name,
            id = %topic,
            replicas = evicted,
            "erased replicas of a deleted topic early, because the disk is short of space"
        );
    }
}

/// `None` if the topic's closed replicas stay.
fn fate_of<I: Io>(shard: &Shard<I>, topic: TopicId, is_evicted: bool) -> Option<Fate> {
    let is_complete = shard.metadata.is_complete();
    let fate = shard.with_image(|image| {
        if image.deleted_topics.is_retained(topic) {
            is_evicted.then_some(Fate::Erase)
        } else if image.topics.contains_key(&topic) {
            // It was undeleted, and these replicas have not been opened, so they were reassigned.
            is_complete.then_some(Fate::SetAside)
        } else {
            is_complete.then_some(Fate::Erase)
        }
    });
    fate.filter(|_| !shard.stopping.get())
}

/// How much is to be freed, so that deleted topics cause neither an alert nor a full disk.
fn missing_bytes(volume: VolumeBytes) -> u64 {
    let capacity = volume.used.saturating_add(volume.usable);
    let wanted = (capacity / 10).max(FREE_BYTES_MIN.min(capacity / 2));
    wanted.min(FREE_BYTES_MAX).saturating_sub(volume.usable)
}

/// The fewest topics, in the order of their deletion, that have so many bytes together.
fn oldest_with(
    image: &MetadataImage,
    sizes: &BTreeMap<TopicId, u64>,
    mut needed: u64,
) -> BTreeSet<TopicId> {
    let mut topics = Vec::from_iter(sizes.iter().filter(|it| !image.topics.contains_key(it.0)));
    // Those whose retention has ended come first, because they go anyway.
    topics.sort_by_key(|(id, _)| image.deleted_topics.retained(**id).map(|it| it.index));
    let chosen = topics.into_iter().take_while(|(_, bytes)| {
        let is_needed = needed > 0;
        needed = needed.saturating_sub(**bytes);
        is_needed
    });
    chosen.map(|(id, _)| *id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::image::TopicRecord;
    use control_api::retained::RetainedTopic;

    #[test]
    fn the_free_space_follows_the_size_of_the_disk() {
        let wanted = |used| {
            missing_bytes(VolumeBytes {
                used,
                usable: 0,
                total: used,
            })
        };
        let capacities = [GIB, 10 * GIB, 100 * GIB, 10_000 * GIB];
        assert_eq!(
            capacities.map(wanted),
            [GIB / 2, 2 * GIB, 10 * GIB, 32 * GIB]
        );
    }

    #[test]
    fn the_oldest_topics_go_first_and_no_more_than_needed() {
        let mut image = MetadataImage::default();
        for (byte, index) in [(1, 30), (2, 10), (3, 20)] {
            let id = TopicId([byte; 16]);
            let record = TopicRecord {
                id,
                name: String::new(),
                partitions: Vec::new(),
                configs: BTreeMap::new(),
            };
            let retained = RetainedTopic {
                record,
                default_min_isr: 1,
                mirrored: None,
                index,
                deleted_ms: 0,
                missed_markers: Vec::new(),
            };
            (image.deleted_topics).change(id, |it| it.retained = Some(retained));
        }
        let sizes = BTreeMap::from([1, 2, 3, 4].map(|byte| (TopicId([byte; 16]), 100)));
        let chosen = |needed| {
            let topics = oldest_with(&image, &sizes, needed);
            Vec::from_iter(topics.iter().map(|id| id.0[0]))
        };
        assert_eq!(chosen(0), [0; 0]);
        assert_eq!(chosen(100), [4]);
        assert_eq!(chosen(101), [2, 4]);
        assert_eq!(chosen(300), [2, 3, 4]);
    }
}
