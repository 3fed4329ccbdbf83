//! The other brokers that reach this one but no controller. The controllers fence them, and
//! clients are still sent to the partitions that have no other replica.

use std::sync::Arc;

use arc_swap::ArcSwap;
use control_api::ids::{RegisteredBroker, TopicId};

use crate::io::Instant;

pub struct CutOffPeer {
    pub broker: RegisteredBroker,
    /// The topics in which it leads a partition with one replica, sorted. Produce requests name
    /// topics, so clients must not be sent to it for a topic that was recreated since the cut.
    pub topics: Vec<TopicId>,
    pub expires: Instant,
}

/// All shards share it, without a lock.
#[derive(Default)]
pub struct CutOffPeers(ArcSwap<Vec<Arc<CutOffPeer>>>);

impl CutOffPeers {
    /// Replaces what is known of that broker.
    pub fn record(&self, peer: CutOffPeer, now: Instant) {
        assert!(peer.topics.is_sorted(), "the topics must be sorted");
        let peer = Arc::new(peer);
        self.0.rcu(|known| {
            let mut peers = Vec::clone(known);
            peers.retain(|it| it.broker.id != peer.broker.id && now < it.expires);
            peers.push(peer.clone());
            peers
        });
    }

    pub fn current(&self, now: Instant) -> Vec<Arc<CutOffPeer>> {
        let known = self.0.load();
        let current = known.iter().filter(|it| now < it.expires);
        current.cloned().collect()
    }
}
