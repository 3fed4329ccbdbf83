//! Where a client finds brokers: at the address of the listener that it uses itself. That includes the leaders of partitions that this
//! broker does not lead (KIP-951): said with the error, it spares the client to ask for metadata first.

use crate::partition::leader::successors::Successors;
use crate::partition::placement::routes::PartitionKey;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{BrokerRecord, MetadataImage};
use std::collections::BTreeMap;

/// A broker as the clients of one listener see it.
#[derive(Clone, Copy)]
pub(super) struct Node<'a> {
    pub(super) id: i32,
    pub(super) host: &'a str,
    pub(super) port: i32,
    pub(super) rack: Option<&'a str>,
    pub(super) is_fenced: bool,
}

impl<'a> Node<'a> {
    /// `None` if the broker has no such listener.
    pub(super) fn on(
        image: &'a MetadataImage,
        listener: &str,
        broker: &'a BrokerRecord,
    ) -> Option<Self> {
        let (host, port) = image.endpoint(broker.id, listener)?;
        Some(Node {
            id: broker.id.0,
            host,
            port: port.into(),
            rack: broker.rack.as_deref(),
            is_fenced: broker.fenced,
        })
    }
}

/// The unfenced brokers that have the listener.
pub(super) fn live_nodes<'a>(
    image: &'a MetadataImage,
    listener: &'a str,
) -> impl Iterator<Item = Node<'a>> {
    let brokers = image.live_brokers();
    brokers.filter_map(move |broker| Node::on(image, listener, broker))
}

/// The leaders that an answer names. Empty, it takes no memory.
pub(super) struct LeaderHints<'a> {
    image: &'a MetadataImage,
    successors: &'a Successors,
    own: BrokerId,
    listener: &'a str,
    nodes: BTreeMap<BrokerId, Node<'a>>,
}

impl<'a> LeaderHints<'a> {
    pub(super) fn new(
        image: &'a MetadataImage,
        successors: &'a Successors,
        own: BrokerId,
        listener: &'a str,
    ) -> Self {
        LeaderHints {
            image,
            successors,
            own,
            listener,
            nodes: BTreeMap::new(),
        }
    }

    /// The partition's leader and its epoch, if that is another live broker. As in Kafka, one without the listener gets no endpoint.
    pub(super) fn leader(&mut self, topic: TopicId, partition: i32) -> Option<(i32, i32)> {
        let key = PartitionKey { topic, partition };
        let topic = self.image.topics.get(&topic)?;
        let record = topic.partitions.get(usize::try_from(partition).ok()?)?;
        let successor = self.successors.after(key, record.leader_epoch);
        let epoch = successor.map_or(record.leader_epoch, |it| it.epoch);
        let leader = successor
            .map(|it| it.broker)
            .or(record.leader)
            .filter(|leader| *leader != self.own)?;
        let broker = self.image.brokers.get(&leader);
        let broker = broker.filter(|broker| !broker.fenced)?;
        if let Some(node) = Node::on(self.image, self.listener, broker) {
            self.nodes.insert(leader, node);
        }
        Some((leader.0, epoch.0))
    }

    /// The partition's leader epoch, if it has no leader.
    pub(super) fn leaderless_epoch(&self, topic: TopicId, partition: i32) -> Option<i32> {
        let topic = self.image.topics.get(&topic)?;
        let record = topic.partitions.get(usize::try_from(partition).ok()?)?;
        record.leader.is_none().then_some(record.leader_epoch.0)
    }

    /// Every one that was named, once.
    pub(super) fn nodes(&self) -> impl Iterator<Item = Node<'a>> {
        self.nodes.values().copied()
    }
}
