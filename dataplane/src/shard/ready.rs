//! Whether a client that hears of a topic may go to any shard and be served.
//!
//! A client is told of a topic, and of this broker as the leader, by one shard; its next request may come in at another, which may not
//! have heard of it, for a partition whose log is still being made on a third.

use crate::io::Io;
use crate::partition::routes::{PartitionSlot, ShardId};
use crate::shard::Shard;
use crate::shard::question::Question;
use crate::task::select;
use control_api::ids::TopicId;
use std::sync::Arc;

/// What another shard takes to answer beyond the time that it may wait.
const ANSWER_MS_MAX: u64 = 500;

/// How often is looked whether this process may append.
const LEASE_LOOK_MS: u64 = 5;

/// Waits until every shard knows what this one knows and serves what it is to lead of the topics, at most about `wait_ms_max`.
pub(crate) async fn on_every_shard<I: Io>(
    shard: &Shard<I>,
    topics: impl Iterator<Item = TopicId>,
    wait_ms_max: u64,
) {
    let index = shard.image().index;
    wait_for_lease(shard, wait_ms_max).await;
    if shard.all_have_reached(index) {
        return;
    }
    let topics: Arc<[TopicId]> = topics.collect();
    let ask = |other| {
        shard.peers.try_ask(other, |call| Question::Ready {
            call,
            topics: topics.clone(),
            index,
            wait_ms_max,
        })
    };
    let others = (0..shard.peers.count())
        .map(ShardId)
        .filter(|other| *other != shard.id);
    let calls: Vec<_> = others.map(ask).collect();
    on_this_shard(shard, &topics, index, wait_ms_max).await;
    let deadline = shard.io.now().after_ms(ANSWER_MS_MAX);
    for call in calls.into_iter().flatten() {
        select::until(&shard.io, deadline, call).await;
    }
}

/// A process that has just come into service may be told so by the metadata before its heartbeat is answered.
async fn wait_for_lease<I: Io>(shard: &Shard<I>, wait_ms_max: u64) {
    let deadline = shard.io.now().after_ms(wait_ms_max);
    loop {
        let now = shard.io.now();
        let is_leased = !shard.partitions.lease.is_revoked();
        if !shard.metadata.is_registered() || is_leased || now >= deadline {
            return;
        }
        shard.io.sleep_until(now.after_ms(LEASE_LOOK_MS)).await;
    }
}

/// The same for this shard alone, once its metadata has come to `index`.
pub(crate) async fn on_this_shard<I: Io>(
    shard: &Shard<I>,
    topics: &[TopicId],
    index: u64,
    wait_ms_max: u64,
) -> Vec<TopicId> {
    let deadline = shard.io.now().after_ms(wait_ms_max);
    let not_ready = |topic: &&TopicId| shard.image().index < index || is_opening(shard, **topic);
    let is_ready =
        || shard.image().index >= index && !topics.iter().any(|topic| is_opening(shard, *topic));
    if shard.metadata.wait_until(deadline, is_ready).await {
        return Vec::new();
    }
    topics.iter().filter(not_ready).copied().collect()
}

fn is_opening<I: Io>(shard: &Shard<I>, topic: TopicId) -> bool {
    shard.partitions.topic_with_id(topic).is_some_and(|route| {
        let slots = route.slots.borrow();
        slots
            .iter()
            .any(|slot| matches!(slot, PartitionSlot::NotReady))
    })
}
