//! Computes the lag of one consumer group or share group.

use crate::brokers::lags::{KnownEnds, lag_of};
use crate::offsets::view::GroupView;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::share::PartitionId;
use std::ops::Range;

pub(super) struct TopicLag<'a> {
    pub(super) topic: &'a TopicRecord,
    pub(super) partitions: Vec<PartitionLag>,
    pub(super) offset_sum: i64,
    /// `None` if a partition is offline or its leader has not reported yet.
    pub(super) lag: Option<i64>,
}

pub(super) struct PartitionLag {
    pub(super) number: u32,
    pub(super) offset: i64,
    pub(super) lag: Option<i64>,
}

/// The existing topics in which the group has a position.
pub(super) fn by_topic<'a>(
    group: &GroupView,
    image: &'a MetadataImage,
    ends: &KnownEnds,
) -> Vec<TopicLag<'a>> {
    let mut topics = Vec::new();
    for (key, offset) in group.offsets() {
        let lag = ends
            .get(&key)
            .map(|log| lag_of(offset, log.offsets.clone()));
        add(&mut topics, image, key, offset, lag);
    }
    for share in group.shares() {
        let lag_in = |log: &Range<i64>| Some(share.lag(log.end)?.min(log.end - log.start));
        let lag = ends
            .get(&share.partition)
            .and_then(|it| lag_in(&it.offsets));
        add(&mut topics, image, share.partition, share.start, lag);
    }
    topics
}

/// Unknown if either part is.
pub(super) fn sum(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    Some(one?.saturating_add(other?))
}

/// The partitions of a topic must be added consecutively.
fn add<'a>(
    topics: &mut Vec<TopicLag<'a>>,
    image: &'a MetadataImage,
    (id, number): PartitionId,
    offset: i64,
    lag: Option<i64>,
) {
    // Clients commit -1 to say that they have no position.
    if offset < 0 {
        return;
    }
    if topics.last().is_none_or(|last| last.topic.id != id) {
        let Some(topic) = image.topics.get(&id) else {
            return;
        };
        topics.push(TopicLag {
            topic,
            partitions: Vec::new(),
            offset_sum: 0,
            lag: Some(0),
        });
    }
    let last = topics.last_mut().expect("the topic should have been added");
    let record = last.topic.partitions.get(number as usize);
    // The last report of an offline partition may predate its last records.
    let lag = lag.filter(|_| record.is_none_or(|it| it.leader.is_some()));
    last.offset_sum = last.offset_sum.saturating_add(offset);
    if lag.is_some() || record.is_some() {
        last.lag = sum(last.lag, lag);
    }
    last.partitions.push(PartitionLag {
        number,
        offset,
        lag,
    });
}
