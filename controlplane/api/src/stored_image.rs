//! How the metadata image is stored and sent: as sections from feature level 9 on, and as one archive below that.
//!
//! The types here never change, so the ones in `image.rs` can. A new field there goes into a new section.

use crate::codec::{CodecError, check_level};
use crate::compat::mirrored_topic;
use crate::deleted::{DeletedTopic, DeletedTopics};
use crate::ids::{BrokerEpoch, BrokerId, Incarnation, LeaderEpoch, PartitionEpoch, TopicId};
use crate::image::{BrokerRecord, CoordinatorRecord, MetadataImage, PartitionRecord, TopicRecord};
use crate::level::{Level, Levels};
use crate::mirror::MirrorImage;
use crate::retained::{Deletion, RetainedTopic};
use crate::sections::{SectionId, Sectioned, Sections};
use crate::security::SecurityImage;
use crate::tiering::TieredTopic;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

// The `meta` snapshot holds these too, and numbers its own from 100.
const HEADER: SectionId = SectionId::new(1, 1);
const BROKERS: SectionId = SectionId::new(2, 1);
const TOPICS: SectionId = SectionId::new(3, 1);
const TOPIC_NAMES: SectionId = SectionId::new(4, 1);
const BROKER_CONFIGS: SectionId = SectionId::new(5, 1);
const GROUP_CONFIGS: SectionId = SectionId::new(6, 1);
const COORDINATORS: SectionId = SectionId::new(7, 1);
const NEXT_PRODUCER_ID: SectionId = SectionId::new(8, 1);
const ACLS: SectionId = SectionId::new(9, 1);
const USERS: SectionId = SectionId::new(10, 1);
const QUOTAS: SectionId = SectionId::new(11, 1);
const ENDPOINTS: SectionId = SectionId::new(12, 1);
const REPLICA_STATES: SectionId = SectionId::new(13, 1);
const STORE_CLAIMS: SectionId = SectionId::new(14, 1);
const DELETED_TOPICS: SectionId = SectionId::new(15, 1);
const ERASED_TOPICS: SectionId = SectionId::new(26, 1);
const MIRRORS: SectionId = SectionId::new(16, 1);
const MIRRORED_TOPICS_V1: SectionId = SectionId::new(17, 1);
const MIRRORED_TOPICS: SectionId = SectionId::new(17, 2);
const BACKUP: SectionId = SectionId::new(20, 1);
const DEFAULT_MIN_ISRS: SectionId = SectionId::new(18, 1);
const RETAINED_TOPICS: SectionId = SectionId::new(21, 1);
const DELETIONS: SectionId = SectionId::new(24, 1);
const SUCCESSIONS: SectionId = SectionId::new(25, 1);
const UNDELETIONS: SectionId = SectionId::new(22, 1);
const MANUAL_TOPICS: SectionId = SectionId::new(23, 1);
const WANTED_FACTORS: SectionId = SectionId::new(28, 1);
const RESTORE: SectionId = SectionId::new(29, 1);

crate::sectioned! { MetadataImage: 120 was [1 below 6: ImageV1, 2 below 9: ImageV2] }

impl Sectioned for MetadataImage {
    fn put_sections(&self, sections: &mut Sections) {
        let parts = ImageV2::from(self);
        let header = (
            parts.feature_level,
            parts.term,
            parts.index,
            parts.cluster_id,
        );
        sections.put(HEADER, &header);
        sections.put(BROKERS, &parts.brokers);
        sections.put(TOPICS, &parts.topics);
        sections.put(TOPIC_NAMES, &parts.topic_ids);
        sections.put(BROKER_CONFIGS, &parts.broker_configs);
        sections.put(GROUP_CONFIGS, &parts.group_configs);
        sections.put(COORDINATORS, &parts.coordinators);
        sections.put(NEXT_PRODUCER_ID, &parts.next_producer_id);
        sections.put(ACLS, &self.security.acls);
        sections.put(USERS, &self.security.users);
        sections.put(QUOTAS, &self.security.quotas);
        sections.put(ENDPOINTS, &self.security.endpoints);
        sections.put(REPLICA_STATES, &self.replica_states);
        sections.put(STORE_CLAIMS, &self.store_claims);
        let deleted = &self.deleted_topics;
        sections.put(DELETED_TOPICS, &part_of(deleted, |it| &it.tiered));
        sections.put(ERASED_TOPICS, &self.erased_topics);
        sections.put(MIRRORS, &self.mirrors.by_name);
        if self.feature_level < Level::SAFE_DEFAULTS {
            let old = mirrored_topic::downgrade_all(&self.mirrors.topics);
            sections.put(MIRRORED_TOPICS_V1, &old);
        } else {
            sections.put(MIRRORED_TOPICS, &self.mirrors.topics);
        }
        sections.put(BACKUP, &self.backup);
        sections.put(DEFAULT_MIN_ISRS, &self.default_min_isrs);
        sections.put(RETAINED_TOPICS, &part_of(deleted, |it| &it.retained));
        sections.put(DELETIONS, &part_of(deleted, |it| &it.deletion));
        sections.put(SUCCESSIONS, &self.successions);
        sections.put(UNDELETIONS, &self.undeletions);
        sections.put(MANUAL_TOPICS, &self.manual_topics);
        sections.put(WANTED_FACTORS, &self.wanted_factors);
        sections.put(RESTORE, &self.restore);
    }

    fn take_sections(sections: &mut Sections) -> Result<Self, CodecError> {
        let (feature_level, term, index, cluster_id) =
            sections.take::<(Level, u64, u64, String)>(HEADER)?;
        // A newer level explains an unknown section better than its number does.
        check_level(feature_level)?;
        let parts = ImageV2 {
            index,
            term,
            cluster_id,
            brokers: sections.take(BROKERS)?,
            topics: sections.take(TOPICS)?,
            topic_ids: sections.take(TOPIC_NAMES)?,
            broker_configs: sections.take(BROKER_CONFIGS)?,
            group_configs: sections.take(GROUP_CONFIGS)?,
            coordinators: sections.take(COORDINATORS)?,
            next_producer_id: sections.take(NEXT_PRODUCER_ID)?,
            feature_level,
        };
        let security = SecurityImage {
            acls: sections.take(ACLS)?,
            users: sections.take(USERS)?,
            quotas: sections.take(QUOTAS)?,
            endpoints: sections.take(ENDPOINTS)?,
        };
        let mut mirrored_topics = mirrored_topic::upgrade_all(&sections.take(MIRRORED_TOPICS_V1)?);
        if mirrored_topics.is_empty() {
            mirrored_topics = sections.take(MIRRORED_TOPICS)?;
        }
        Ok(MetadataImage {
            security,
            default_min_isrs: sections.take(DEFAULT_MIN_ISRS)?,
            wanted_factors: sections.take(WANTED_FACTORS)?,
            restore: sections.take(RESTORE)?,
            replica_states: sections.take(REPLICA_STATES)?,
            store_claims: sections.take(STORE_CLAIMS)?,
            deleted_topics: take_deleted_topics(sections)?,
            erased_topics: sections.take(ERASED_TOPICS)?,
            mirrors: MirrorImage {
                by_name: sections.take(MIRRORS)?,
                topics: mirrored_topics,
            },
            backup: sections.take(BACKUP)?,
            successions: sections.take(SUCCESSIONS)?,
            undeletions: sections.take(UNDELETIONS)?,
            manual_topics: sections.take(MANUAL_TOPICS)?,
            ..parts.into()
        })
    }
}

/// The list of deleted topics is stored as one section for each field of its entries.
fn part_of<T: Clone>(
    topics: &DeletedTopics,
    field: impl Fn(&DeletedTopic) -> &Option<T>,
) -> BTreeMap<TopicId, T> {
    let parts = topics.iter();
    let parts = parts.filter_map(|(id, it)| Some((id, field(it).clone()?)));
    parts.collect()
}

fn take_deleted_topics(sections: &mut Sections) -> Result<DeletedTopics, CodecError> {
    let mut topics = DeletedTopics::default();
    for (id, tiered) in sections.take::<BTreeMap<TopicId, TieredTopic>>(DELETED_TOPICS)? {
        topics.change(id, |it| it.tiered = Some(tiered));
    }
    for (id, retained) in sections.take::<BTreeMap<TopicId, RetainedTopic>>(RETAINED_TOPICS)? {
        topics.change(id, |it| it.retained = Some(retained));
    }
    for (id, deletion) in sections.take::<BTreeMap<TopicId, Deletion>>(DELETIONS)? {
        topics.change(id, |it| it.deletion = Some(deletion));
    }
    Ok(topics)
}

type Configs = BTreeMap<String, String>;

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
struct BrokerV1 {
    id: BrokerId,
    epoch: BrokerEpoch,
    incarnation: Incarnation,
    host: String,
    port: u16,
    rack: Option<String>,
    version: String,
    fenced: bool,
    shutting_down: bool,
    levels: Levels,
}

impl From<&BrokerRecord> for BrokerV1 {
    fn from(live: &BrokerRecord) -> Self {
        BrokerV1 {
            id: live.id,
            epoch: live.epoch,
            incarnation: live.incarnation,
            host: live.host.clone(),
            port: live.port,
            rack: live.rack.clone(),
            version: live.version.clone(),
            fenced: live.fenced,
            shutting_down: live.shutting_down,
            levels: live.levels,
        }
    }
}

impl From<BrokerV1> for BrokerRecord {
    fn from(stored: BrokerV1) -> Self {
        BrokerRecord {
            id: stored.id,
            epoch: stored.epoch,
            incarnation: stored.incarnation,
            host: stored.host,
            port: stored.port,
            rack: stored.rack,
            version: stored.version,
            fenced: stored.fenced,
            shutting_down: stored.shutting_down,
            levels: stored.levels,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
struct PartitionV1 {
    replicas: Vec<BrokerId>,
    in_sync: Vec<BrokerId>,
    leader: Option<BrokerId>,
    leader_epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
}

impl From<&PartitionRecord> for PartitionV1 {
    fn from(live: &PartitionRecord) -> Self {
        PartitionV1 {
            replicas: live.replicas.clone(),
            in_sync: live.in_sync.clone(),
            leader: live.leader,
            leader_epoch: live.leader_epoch,
            partition_epoch: live.partition_epoch,
        }
    }
}

impl From<PartitionV1> for PartitionRecord {
    fn from(stored: PartitionV1) -> Self {
        PartitionRecord {
            replicas: stored.replicas,
            in_sync: stored.in_sync,
            leader: stored.leader,
            leader_epoch: stored.leader_epoch,
            partition_epoch: stored.partition_epoch,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
struct TopicV1 {
    id: TopicId,
    name: String,
    partitions: Vec<PartitionV1>,
    configs: Configs,
}

impl From<&TopicRecord> for TopicV1 {
    fn from(live: &TopicRecord) -> Self {
        TopicV1 {
            id: live.id,
            name: live.name.clone(),
            partitions: live.partitions.iter().map(Into::into).collect(),
            configs: live.configs.clone(),
        }
    }
}

impl From<TopicV1> for TopicRecord {
    fn from(stored: TopicV1) -> Self {
        TopicRecord {
            id: stored.id,
            name: stored.name,
            partitions: stored.partitions.into_iter().map(Into::into).collect(),
            configs: stored.configs,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
struct CoordinatorV1 {
    owner: Option<BrokerId>,
    epoch: i32,
}

impl From<&CoordinatorRecord> for CoordinatorV1 {
    fn from(live: &CoordinatorRecord) -> Self {
        CoordinatorV1 {
            owner: live.owner,
            epoch: live.epoch,
        }
    }
}

impl From<CoordinatorV1> for CoordinatorRecord {
    fn from(stored: CoordinatorV1) -> Self {
        CoordinatorRecord {
            owner: stored.owner,
            epoch: stored.epoch,
        }
    }
}

/// Feature levels 6 to 8.
#[derive(Archive, Serialize, Deserialize)]
pub struct ImageV2 {
    index: u64,
    term: u64,
    cluster_id: String,
    brokers: BTreeMap<BrokerId, BrokerV1>,
    topics: BTreeMap<TopicId, TopicV1>,
    topic_ids: BTreeMap<String, TopicId>,
    broker_configs: BTreeMap<Option<BrokerId>, Configs>,
    group_configs: BTreeMap<String, Configs>,
    coordinators: Vec<CoordinatorV1>,
    next_producer_id: i64,
    feature_level: Level,
}

impl From<&MetadataImage> for ImageV2 {
    fn from(live: &MetadataImage) -> Self {
        ImageV2 {
            index: live.index,
            term: live.term,
            cluster_id: live.cluster_id.clone(),
            brokers: live
                .brokers
                .iter()
                .map(|(id, it)| (*id, it.into()))
                .collect(),
            topics: live
                .topics
                .iter()
                .map(|(id, it)| (*id, it.into()))
                .collect(),
            topic_ids: live
                .topic_ids
                .iter()
                .map(|(name, it)| (name.clone(), it.to_owned()))
                .collect(),
            broker_configs: live.broker_configs.clone(),
            group_configs: live
                .group_configs
                .iter()
                .map(|(name, it)| (name.clone(), it.to_owned()))
                .collect(),
            coordinators: live.coordinators.iter().map(Into::into).collect(),
            next_producer_id: live.next_producer_id,
            feature_level: live.feature_level,
        }
    }
}

impl From<ImageV2> for MetadataImage {
    fn from(stored: ImageV2) -> Self {
        MetadataImage {
            index: stored.index,
            term: stored.term,
            cluster_id: stored.cluster_id,
            brokers: stored
                .brokers
                .into_iter()
                .map(|(id, it)| (id, it.into()))
                .collect(),
            topics: stored
                .topics
                .into_iter()
                .map(|(id, it)| (id, it.into()))
                .collect(),
            topic_ids: stored.topic_ids.into_iter().collect(),
            broker_configs: stored.broker_configs,
            group_configs: stored.group_configs.into_iter().collect(),
            coordinators: stored.coordinators.into_iter().map(Into::into).collect(),
            next_producer_id: stored.next_producer_id,
            feature_level: stored.feature_level,
            ..MetadataImage::default()
        }
    }
}

/// Below feature level 6: groups have no settings.
#[derive(Archive, Serialize, Deserialize)]
pub struct ImageV1 {
    index: u64,
    term: u64,
    cluster_id: String,
    brokers: BTreeMap<BrokerId, BrokerV1>,
    topics: BTreeMap<TopicId, TopicV1>,
    topic_ids: BTreeMap<String, TopicId>,
    broker_configs: BTreeMap<Option<BrokerId>, Configs>,
    coordinators: Vec<CoordinatorV1>,
    next_producer_id: i64,
    feature_level: Level,
}

impl From<&MetadataImage> for ImageV1 {
    fn from(live: &MetadataImage) -> Self {
        let newer = ImageV2::from(live);
        ImageV1 {
            index: newer.index,
            term: newer.term,
            cluster_id: newer.cluster_id,
            brokers: newer.brokers,
            topics: newer.topics,
            topic_ids: newer.topic_ids,
            broker_configs: newer.broker_configs,
            coordinators: newer.coordinators,
            next_producer_id: newer.next_producer_id,
            feature_level: newer.feature_level,
        }
    }
}

impl From<ImageV1> for MetadataImage {
    fn from(stored: ImageV1) -> Self {
        let newer = ImageV2 {
            index: stored.index,
            term: stored.term,
            cluster_id: stored.cluster_id,
            brokers: stored.brokers,
            topics: stored.topics,
            topic_ids: stored.topic_ids,
            broker_configs: stored.broker_configs,
            coordinators: stored.coordinators,
            next_producer_id: stored.next_producer_id,
            feature_level: stored.feature_level,
            group_configs: BTreeMap::new(),
        };
        newer.into()
    }
}
