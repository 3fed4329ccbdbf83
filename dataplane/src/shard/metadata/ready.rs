//! Whether a client that hears of a topic may go to any shard and be served.
//!
//! A client is told of a topic, and of this broker as the leader, by one shard; its next request may come in at another, which may not
//! have heard of it, for a partition whose log is still being made on a third.

use crate::io::Io;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionSlot, ShardId};
use crate::shard::calls::peers::Peers;
use crate::shard::calls::question::Question;
use crate::shard::metadata::view::MetadataView;
use crate::task::select;
use control_api::ids::TopicId;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// What another shard takes to answer beyond the time that it may wait.
const ANSWER_MS_MAX: u64 = 500;

/// How often is looked whether this process may append.
const LEASE_LOOK_MS: u64 = 5;

pub(crate) struct Readiness<I: Io> {
    pub(in crate::shard) id: ShardId,
    pub(in crate::shard) io: I,
    pub(in crate::shard) metadata: Rc<MetadataView<I>>,
    pub(in crate::shard) partitions: Rc<Partitions<I>>,
    pub(in crate::shard) peers: Rc<Peers<I>>,
    /// The metadata index that each shard has applied.
    pub(in crate::shard) reached: Arc<[AtomicU64]>,
    /// How many logs are being opened, on all shards.
    pub(in crate::shard) opening: Arc<AtomicUsize>,
}

impl<I: Io> Readiness<I> {
    /// Waits until every shard knows what this one knows and serves what it is to lead of the topics, at most about `wait_ms_max`.
    pub(crate) async fn on_every_shard(
        &self,
        topics: impl Iterator<Item = TopicId>,
        wait_ms_max: u64,
    ) {
        let index = self.metadata.image().index;
        self.wait_for_lease(wait_ms_max).await;
        if self.all_have_reached(index) {
            return;
        }
        let topics: Arc<[TopicId]> = topics.collect();
        let ask = |other| {
            self.peers.try_ask(other, |call| Question::Ready {
                call,
                topics: topics.clone(),
                index,
                wait_ms_max,
            })
        };
        let others = (0..self.peers.count())
            .map(ShardId)
            .filter(|other| *other != self.id);
        let calls: Vec<_> = others.map(ask).collect();
        self.on_this_shard(&topics, index, wait_ms_max).await;
        let deadline = self.io.now().after_ms(ANSWER_MS_MAX);
        for call in calls.into_iter().flatten() {
            select::until(&self.io, deadline, call).await;
        }
    }

    /// A process that has just come into service may be told so by the metadata before its heartbeat is answered.
    async fn wait_for_lease(&self, wait_ms_max: u64) {
        let deadline = self.io.now().after_ms(wait_ms_max);
        loop {
            let now = self.io.now();
            let is_leased = !self.partitions.lease.is_revoked();
            if !self.metadata.is_registered() || is_leased || now >= deadline {
                return;
            }
            self.io.sleep_until(now.after_ms(LEASE_LOOK_MS)).await;
        }
    }

    /// The same for this shard alone, once its metadata has come to `index`.
    pub(crate) async fn on_this_shard(
        &self,
        topics: &[TopicId],
        index: u64,
        wait_ms_max: u64,
    ) -> Vec<TopicId> {
        let deadline = self.io.now().after_ms(wait_ms_max);
        let not_ready =
            |topic: &&TopicId| self.metadata.image().index < index || self.is_opening(**topic);
        let is_ready = || {
            self.metadata.image().index >= index
                && !topics.iter().any(|topic| self.is_opening(*topic))
        };
        if self.metadata.wait_until(deadline, is_ready).await {
            return Vec::new();
        }
        topics.iter().filter(not_ready).copied().collect()
    }

    fn is_opening(&self, topic: TopicId) -> bool {
        self.partitions.topic_with_id(topic).is_some_and(|route| {
            let slots = route.slots.borrow();
            slots
                .iter()
                .any(|slot| matches!(slot, PartitionSlot::NotReady))
        })
    }

    /// Whether every shard's metadata has come to `index`, and no log is being opened.
    fn all_have_reached(&self, index: u64) -> bool {
        let mut reached = self.reached.iter();
        reached.all(|reached| reached.load(Ordering::Acquire) >= index)
            && self.opening.load(Ordering::Acquire) == 0
    }
}
