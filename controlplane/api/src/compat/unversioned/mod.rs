//! Converts the metadata image of release 475ee4b ([`format`]) to the current one, at feature level 1.
//!
//! Every controller converts its own copy, so the result must not depend on the version of this program.

pub mod format;

use crate::codec::{self, CodecError, Decode};
use crate::ids::{BrokerEpoch, BrokerId, Incarnation, LeaderEpoch, PartitionEpoch, TopicId};
use crate::image::{BrokerRecord, CoordinatorRecord, MetadataImage, PartitionRecord, TopicRecord};
use crate::level::{Level, Levels};

/// The levels of a broker until it registers again. Level 2 is included so that a retired broker can be unregistered.
const BROKER_LEVELS: Levels = Levels {
    min: Level::FIRST,
    max: Level(2),
};

/// Whether release 475ee4b encoded these bytes.
pub fn is_legacy(bytes: &[u8]) -> bool {
    bytes.first() == Some(&format::VERSION)
}

/// Decodes one of the frozen types.
pub fn decode<T: Decode>(bytes: &[u8]) -> Result<T, CodecError> {
    match bytes.split_first() {
        Some((&format::VERSION, archive)) => codec::read_archive(archive),
        Some((version, _)) => Err(CodecError::Damaged(format!("format version {version}"))),
        None => Err(CodecError::Empty),
    }
}

/// Decodes an image of any release.
pub fn decode_any_image(bytes: &[u8]) -> Result<MetadataImage, CodecError> {
    match is_legacy(bytes) {
        true => decode::<format::Image>(bytes).map(MetadataImage::from),
        false => codec::decode(bytes),
    }
}

/// The release stored no term, so the term is 0, which no log entry that changes metadata has.
impl From<format::Image> for MetadataImage {
    fn from(old: format::Image) -> Self {
        let brokers = old.brokers.into_iter();
        let topics = old.topics.into_iter();
        let names = old.topic_ids.into_iter();
        let configs = old.broker_configs.into_iter();
        let coordinator = |old: format::Coordinator| CoordinatorRecord {
            owner: old.owner.map(BrokerId),
            epoch: old.epoch,
        };
        MetadataImage {
            index: old.index,
            feature_level: match old.cluster_id.is_empty() {
                true => Level::default(),
                false => Level::FIRST,
            },
            cluster_id: old.cluster_id,
            brokers: brokers.map(|(id, it)| (BrokerId(id), it.into())).collect(),
            topics: topics.map(|(id, it)| (TopicId(id), it.into())).collect(),
            topic_ids: names.map(|(name, id)| (name, TopicId(id))).collect(),
            broker_configs: configs.map(|(id, it)| (id.map(BrokerId), it)).collect(),
            coordinators: old.coordinators.into_iter().map(coordinator).collect(),
            next_producer_id: old.next_producer_id,
            ..MetadataImage::default()
        }
    }
}

impl From<format::Broker> for BrokerRecord {
    fn from(old: format::Broker) -> Self {
        BrokerRecord {
            id: BrokerId(old.id),
            epoch: BrokerEpoch(old.epoch),
            incarnation: Incarnation(old.incarnation),
            host: old.host,
            port: old.port,
            rack: old.rack,
            version: "475ee4b".to_owned(),
            fenced: old.fenced,
            shutting_down: old.shutting_down,
            levels: BROKER_LEVELS,
        }
    }
}

impl From<format::Topic> for TopicRecord {
    fn from(old: format::Topic) -> Self {
        TopicRecord {
            id: TopicId(old.id),
            name: old.name,
            partitions: old.partitions.into_iter().map(Into::into).collect(),
            configs: old.configs,
        }
    }
}

impl From<format::Partition> for PartitionRecord {
    fn from(old: format::Partition) -> Self {
        PartitionRecord {
            replicas: old.replicas.into_iter().map(BrokerId).collect(),
            in_sync: old.in_sync.into_iter().map(BrokerId).collect(),
            leader: old.leader.map(BrokerId),
            leader_epoch: LeaderEpoch(old.leader_epoch),
            partition_epoch: PartitionEpoch(old.partition_epoch),
        }
    }
}
