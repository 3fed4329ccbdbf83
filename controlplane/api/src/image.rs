//! The cluster's metadata as one value, and the events that change it.
//!
//! The control plane's state machine turns commands into events; a broker applies the same events to its own copy, in log
//! order. A copy at index N is therefore the same everywhere.

use crate::backup::{BackupImage, is_hidden};
use crate::codec::{CodecError, check_level};
use crate::compat::mirrored_topic::TopicChangedV1;
use crate::deleted::DeletedTopics;
use crate::erased::ErasedTopic;
use crate::ids::{
    BrokerEpoch, BrokerId, Incarnation, LeaderEpoch, PartitionEpoch, Position, TopicId,
};
use crate::level::{Level, Levels};
use crate::map::Map;
use crate::mirror::{Mirror, MirrorImage, MirroredTopic};
use crate::replica_state::ReplicaState;
use crate::restored::RestoreImage;
use crate::retained::{Deletion, RetainedTopic, Undeletion};
use crate::security::acl::{AclEntry, ResourcePattern};
use crate::security::quota::{QuotaEntity, QuotaKey, QuotaValue};
use crate::security::scram::{ScramCredential, ScramMechanism};
use crate::security::{Endpoint, SecurityImage};
use crate::succession::Succession;
use crate::tiering::{StoreClaims, TieredTopic};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How many coordinator shards consumer groups hash to. Part of the persisted state: never change it.
pub const COORDINATOR_SHARDS: u32 = 64;

/// The coordinator shard of a group: CRC-32C of its name, modulo the number of shards. Every process of every version must
/// find the same one, so this never changes.
pub fn coordinator_shard(group: &str) -> u32 {
    crc32c::crc32c(group.as_bytes()) % COORDINATOR_SHARDS
}

/// All metadata at one index of the `meta` Raft log. `stored_image.rs` has its stored forms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MetadataImage {
    /// The log index of the last event applied.
    pub index: u64,
    /// And its term.
    pub term: u64,
    /// A base64url version 4 UUID of 22 characters, as Kafka prints it; empty until the first command.
    pub cluster_id: String,
    pub brokers: BTreeMap<BrokerId, BrokerRecord>,
    pub topics: Map<TopicId, TopicRecord>,
    pub topic_ids: Map<String, TopicId>,
    /// The `min.insync.replicas` that applies where no config sets it, if that is not 1. It is fixed
    /// once the topic has its replicas. Empty below [`Level::SAFE_DEFAULTS`].
    pub default_min_isrs: Map<TopicId, u32>,
    /// The topics that the balancer leaves alone. They are here so that a restore keeps them. Empty
    /// below [`Level::SAFE_DEFAULTS`].
    pub manual_topics: Map<TopicId, ()>,
    /// The replication factors of the topics that were created with fewer replicas, because brokers
    /// were absent or cordoned. Empty below [`Level::GUARDED_RESTORES`].
    pub wanted_factors: Map<TopicId, u16>,
    /// Empty below [`Level::GUARDED_RESTORES`].
    pub restore: RestoreImage,
    /// Per broker; the key `None` holds the cluster-wide defaults (`""` in the Kafka protocol).
    pub broker_configs: BTreeMap<Option<BrokerId>, BTreeMap<String, String>>,
    /// By the group's name; only of groups for which something was set.
    pub group_configs: Map<String, BTreeMap<String, String>>,
    /// One per coordinator shard, in order; empty until the first broker registers.
    pub coordinators: Vec<CoordinatorRecord>,
    pub next_producer_id: i64,
    /// At which everything is written that others read; none until the first command.
    pub feature_level: Level,
    /// Empty below [`Level::SECURITY`].
    pub security: SecurityImage,
    /// By topic and partition, where it is not empty. Empty below [`Level::REPLICA_STATE`].
    pub replica_states: Map<(TopicId, u32), ReplicaState>,
    /// Empty below [`Level::TIERING`].
    pub store_claims: StoreClaims,
    /// Empty below [`Level::TIERING`].
    pub deleted_topics: DeletedTopics,
    /// Empty below [`Level::MIRRORS`].
    pub mirrors: MirrorImage,
    /// Empty below [`Level::GUARDED_RESTORES`].
    pub erased_topics: Map<TopicId, ErasedTopic>,
    /// Empty below [`Level::SAFE_DEFAULTS`].
    pub backup: BackupImage,
    /// Empty below [`Level::RETAINED_TOPICS`].
    pub undeletions: Map<TopicId, Undeletion>,
    /// Empty below [`Level::GUARDED_RESTORES`].
    pub successions: Map<TopicId, Succession>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct BrokerRecord {
    pub id: BrokerId,
    pub epoch: BrokerEpoch,
    pub incarnation: Incarnation,
    /// What clients are told to connect to.
    pub host: String,
    pub port: u16,
    pub rack: Option<String>,
    /// Of its program.
    pub version: String,
    pub fenced: bool,
    pub shutting_down: bool,
    /// What its program reads and writes.
    pub levels: Levels,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TopicRecord {
    pub id: TopicId,
    pub name: String,
    /// Indexed by partition number.
    pub partitions: Vec<PartitionRecord>,
    /// Only what was set for this topic; defaults are not stored.
    pub configs: BTreeMap<String, String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct PartitionRecord {
    /// In assignment order: the first is the preferred leader.
    pub replicas: Vec<BrokerId>,
    pub in_sync: Vec<BrokerId>,
    pub leader: Option<BrokerId>,
    pub leader_epoch: LeaderEpoch,
    pub partition_epoch: PartitionEpoch,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoordinatorRecord {
    pub owner: Option<BrokerId>,
    /// Raised each time the owner changes.
    pub epoch: i32,
}

/// One change of the metadata. Events carry the new state of what they name, so applying one twice changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetadataEvent {
    ClusterIdSet(String),
    BrokerChanged(BrokerRecord),
    BrokerRemoved(BrokerId),
    TopicCreated(TopicRecord),
    TopicDeleted(TopicId),
    PartitionChanged {
        topic: TopicId,
        partition: u32,
        record: PartitionRecord,
    },
    /// Partitions appended after the existing ones, starting at number `first`.
    PartitionsAdded {
        topic: TopicId,
        first: u32,
        records: Vec<PartitionRecord>,
    },
    /// The topic's whole set of overrides after the change.
    TopicConfigsChanged {
        topic: TopicId,
        configs: BTreeMap<String, String>,
    },
    /// Follows the topic's creation, or the arrival of its last wanted replica, in the same entry.
    DefaultMinIsrSet {
        topic: TopicId,
        min_isr: u32,
    },
    /// `None`: the topic has its replicas, or is gone.
    WantedFactorSet {
        topic: TopicId,
        factor: Option<u16>,
    },
    RestoreChanged(RestoreImage),
    BrokerConfigsChanged {
        broker: Option<BrokerId>,
        configs: BTreeMap<String, String>,
    },
    CoordinatorChanged {
        shard: u32,
        record: CoordinatorRecord,
    },
    NextProducerId(i64),
    FeatureLevelSet(Level),
    /// All that is set for the group after the change.
    GroupConfigsChanged {
        group: String,
        configs: BTreeMap<String, String>,
    },
    /// Only the entries that change, because one pattern may have very many.
    AclsChanged {
        pattern: ResourcePattern,
        added: BTreeSet<AclEntry>,
        removed: BTreeSet<AclEntry>,
    },
    /// All credentials of the user after the change.
    UserChanged {
        name: String,
        credentials: BTreeMap<ScramMechanism, ScramCredential>,
    },
    /// All quotas of the entity after the change.
    QuotasChanged {
        entity: QuotaEntity,
        values: BTreeMap<QuotaKey, QuotaValue>,
    },
    /// All listeners of the broker. Without any, it has the default listener.
    EndpointsChanged {
        broker: BrokerId,
        endpoints: Vec<Endpoint>,
    },
    ReplicaStateChanged {
        topic: TopicId,
        partition: u32,
        state: ReplicaState,
    },
    StoreClaimsChanged(StoreClaims),
    /// `None`: it was restored, or can no longer be.
    DeletedTopicChanged {
        topic: TopicId,
        record: Option<TieredTopic>,
    },
    /// `None`: newer ones have taken its place.
    ErasedTopicChanged {
        topic: TopicId,
        record: Option<ErasedTopic>,
    },
    /// `None`: it was deleted.
    MirrorChanged {
        name: String,
        record: Option<Mirror>,
    },
    /// `None`: the topic is being deleted.
    MirroredTopicChanged {
        topic: TopicId,
        record: Option<MirroredTopic>,
    },
    BackupChanged(BackupImage),
    /// `None`: it was undeleted, or its files are to be erased.
    RetainedTopicChanged {
        topic: TopicId,
        record: Option<RetainedTopic>,
    },
    /// It has no effect unless the topic can come back.
    DeletionChanged {
        topic: TopicId,
        record: Deletion,
    },
    SuccessionChanged {
        topic: TopicId,
        record: Option<Succession>,
    },
    UndeletionChanged {
        topic: TopicId,
        record: Option<Undeletion>,
    },
    ManualTopicSet {
        topic: TopicId,
        is_manual: bool,
    },
}

crate::formats! {
    enum MetadataEvent {
        88 ClusterIdSet(String),
        89 BrokerChanged(BrokerRecord),
        90 BrokerRemoved(BrokerId),
        91 TopicCreated(TopicRecord),
        92 TopicDeleted(TopicId),
        93 PartitionChanged { topic: TopicId, partition: u32, record: PartitionRecord },
        94 PartitionsAdded { topic: TopicId, first: u32, records: Vec<PartitionRecord> },
        95 TopicConfigsChanged { topic: TopicId, configs: BTreeMap<String, String> },
        116 DefaultMinIsrSet { topic: TopicId, min_isr: u32 },
        118 WantedFactorSet { topic: TopicId, factor: Option<u16> },
        119 RestoreChanged(RestoreImage),
        96 BrokerConfigsChanged { broker: Option<BrokerId>, configs: BTreeMap<String, String> },
        97 CoordinatorChanged { shard: u32, record: CoordinatorRecord },
        98 NextProducerId(i64),
        99 FeatureLevelSet(Level),
        100 GroupConfigsChanged { group: String, configs: BTreeMap<String, String> },
        101 AclsChanged { pattern: ResourcePattern, added: BTreeSet<AclEntry>, removed: BTreeSet<AclEntry> },
        102 UserChanged { name: String, credentials: BTreeMap<ScramMechanism, ScramCredential> },
        103 QuotasChanged { entity: QuotaEntity, values: BTreeMap<QuotaKey, QuotaValue> },
        104 EndpointsChanged { broker: BrokerId, endpoints: Vec<Endpoint> },
        105 ReplicaStateChanged { topic: TopicId, partition: u32, state: ReplicaState },
        106 StoreClaimsChanged(StoreClaims),
        107 DeletedTopicChanged { topic: TopicId, record: Option<TieredTopic> },
        117 ErasedTopicChanged { topic: TopicId, record: Option<ErasedTopic> },
        108 MirrorChanged { name: String, record: Option<Mirror> },
        109 MirroredTopicChanged { topic: TopicId, record: Option<MirroredTopic> }
            was [1 below 12: TopicChangedV1],
        110 BackupChanged(BackupImage),
        111 RetainedTopicChanged { topic: TopicId, record: Option<RetainedTopic> },
        114 DeletionChanged { topic: TopicId, record: Deletion },
        115 SuccessionChanged { topic: TopicId, record: Option<Succession> },
        112 UndeletionChanged { topic: TopicId, record: Option<Undeletion> },
        113 ManualTopicSet { topic: TopicId, is_manual: bool },
    }
}

impl MetadataImage {
    /// Whether this program can go on from it.
    pub fn check_level(&self) -> Result<(), CodecError> {
        check_level(self.feature_level)
    }

    /// Which log this is the sum of, and up to where.
    pub fn position(&self) -> Position {
        Position {
            term: self.term,
            index: self.index,
        }
    }

    /// Applies the events of one log entry. Answers with what its digest grows by (modulo 2^64).
    pub fn apply(&mut self, at: Position, events: &[MetadataEvent]) -> u64 {
        let mut growth: u64 = 0;
        for event in events {
            let before = self.touched_by(event);
            self.apply_event(event);
            let after = self.touched_by(event);
            growth = growth.wrapping_add(after).wrapping_sub(before);
        }
        Position {
            term: self.term,
            index: self.index,
        } = at;
        growth
    }

    fn apply_event(&mut self, event: &MetadataEvent) {
        match event {
            MetadataEvent::ClusterIdSet(id) => self.cluster_id = id.clone(),
            MetadataEvent::BrokerChanged(broker) => {
                self.brokers.insert(broker.id, broker.clone());
            }
            MetadataEvent::BrokerRemoved(id) => {
                self.brokers.remove(id);
            }
            MetadataEvent::TopicCreated(topic) => {
                self.topic_ids.insert(topic.name.clone(), topic.id);
                self.topics.insert(topic.id, topic.clone());
            }
            MetadataEvent::TopicDeleted(id) => {
                if let Some(topic) = self.topics.get(id) {
                    self.topic_ids.remove(&topic.name);
                    self.topics.remove(id);
                }
                self.default_min_isrs.remove(id);
                self.manual_topics.remove(id);
                let states = self.replica_states_of(*id).map(|(key, _)| *key);
                for key in states.collect::<Vec<_>>() {
                    self.replica_states.remove(&key);
                }
            }
            MetadataEvent::PartitionChanged {
                topic,
                partition,
                record,
            } => {
                let slot = self
                    .topics
                    .get_mut(topic)
                    .and_then(|topic| topic.partitions.get_mut(*partition as usize));
                if let Some(slot) = slot {
                    *slot = record.clone();
                }
            }
            MetadataEvent::PartitionsAdded {
                topic,
                first,
                records,
            } => {
                if let Some(topic) = self.topics.get_mut(topic) {
                    topic.partitions.truncate(*first as usize);
                    topic.partitions.extend(records.iter().cloned());
                }
            }
            MetadataEvent::TopicConfigsChanged { topic, configs } => {
                if let Some(topic) = self.topics.get_mut(topic) {
                    topic.configs = configs.clone();
                }
            }
            MetadataEvent::ManualTopicSet { topic, is_manual } => {
                if *is_manual {
                    self.manual_topics.insert(*topic, ());
                } else {
                    self.manual_topics.remove(topic);
                }
            }
            MetadataEvent::DefaultMinIsrSet { topic, min_isr } => {
                self.default_min_isrs.insert(*topic, *min_isr);
            }
            MetadataEvent::WantedFactorSet { topic, factor } => match factor {
                Some(factor) => self.wanted_factors.insert(*topic, *factor),
                None => drop(self.wanted_factors.remove(topic)),
            },
            MetadataEvent::RestoreChanged(restore) => self.restore.clone_from(restore),
            MetadataEvent::BrokerConfigsChanged { broker, configs } => {
                self.broker_configs.insert(*broker, configs.clone());
            }
            MetadataEvent::CoordinatorChanged { shard, record } => {
                // A number from outside must not decide how much memory is taken.
                if *shard >= COORDINATOR_SHARDS {
                    return;
                }
                let shard = *shard as usize;
                let vacant = CoordinatorRecord {
                    owner: None,
                    epoch: 0,
                };
                if self.coordinators.len() <= shard {
                    self.coordinators.resize(shard + 1, vacant);
                }
                self.coordinators[shard] = *record;
            }
            MetadataEvent::NextProducerId(next) => self.next_producer_id = *next,
            MetadataEvent::FeatureLevelSet(level) => self.feature_level = *level,
            MetadataEvent::GroupConfigsChanged { group, configs } if configs.is_empty() => {
                self.group_configs.remove(group);
            }
            MetadataEvent::GroupConfigsChanged { group, configs } => {
                self.group_configs.insert(group.clone(), configs.clone());
            }
            MetadataEvent::AclsChanged {
                pattern,
                added,
                removed,
            } => self.security.change_acls(pattern, added, removed),
            MetadataEvent::UserChanged { name, credentials } if credentials.is_empty() => {
                self.security.users.remove(name);
            }
            MetadataEvent::UserChanged { name, credentials } => {
                (self.security.users).insert(name.clone(), credentials.clone());
            }
            MetadataEvent::QuotasChanged { entity, values } if values.is_empty() => {
                self.security.quotas.remove(entity);
            }
            MetadataEvent::QuotasChanged { entity, values } => {
                self.security.quotas.insert(entity.clone(), values.clone());
            }
            MetadataEvent::EndpointsChanged { broker, endpoints } if endpoints.is_empty() => {
                self.security.endpoints.remove(broker);
            }
            MetadataEvent::EndpointsChanged { broker, endpoints } => {
                self.security.endpoints.insert(*broker, endpoints.clone());
            }
            MetadataEvent::BackupChanged(backup) => self.backup.clone_from(backup),
            MetadataEvent::StoreClaimsChanged(claims) => self.store_claims = *claims,
            MetadataEvent::DeletedTopicChanged { topic, record } => {
                (self.deleted_topics).change(*topic, |it| it.tiered.clone_from(record));
            }
            MetadataEvent::RetainedTopicChanged { topic, record } => {
                (self.deleted_topics).change(*topic, |it| it.retained.clone_from(record));
            }
            MetadataEvent::DeletionChanged { topic, record } => {
                (self.deleted_topics).change(*topic, |it| it.deletion = Some(record.clone()));
            }
            MetadataEvent::SuccessionChanged { topic, record } => match record {
                Some(record) => self.successions.insert(*topic, record.clone()),
                None => drop(self.successions.remove(topic)),
            },
            MetadataEvent::UndeletionChanged { topic, record } => match record {
                Some(record) => self.undeletions.insert(*topic, record.clone()),
                None => drop(self.undeletions.remove(topic)),
            },
            MetadataEvent::ErasedTopicChanged { topic, record } => match record {
                Some(record) => self.erased_topics.insert(*topic, record.clone()),
                None => drop(self.erased_topics.remove(topic)),
            },
            MetadataEvent::MirrorChanged { name, record } => match record {
                Some(record) => self.mirrors.by_name.insert(name.clone(), record.clone()),
                None => drop(self.mirrors.by_name.remove(name)),
            },
            MetadataEvent::MirroredTopicChanged { topic, record } => match record {
                Some(record) => self.mirrors.topics.insert(*topic, record.clone()),
                None => drop(self.mirrors.topics.remove(topic)),
            },
            MetadataEvent::ReplicaStateChanged {
                topic,
                partition,
                state,
            } => {
                let key = (*topic, *partition);
                if *state == ReplicaState::default() {
                    self.replica_states.remove(&key);
                } else {
                    self.replica_states.insert(key, state.clone());
                }
            }
        }
    }

    /// The topic of that name.
    pub fn topic(&self, name: &str) -> Option<&TopicRecord> {
        self.topic_ids.get(name).and_then(|id| self.topics.get(id))
    }

    /// The topic with this id, unless it is hidden from clients.
    pub fn visible_topic(&self, id: TopicId) -> Option<&TopicRecord> {
        self.topics.get(&id).filter(|it| !is_hidden(&it.name))
    }

    pub fn default_min_isr(&self, topic: TopicId) -> u32 {
        self.default_min_isrs.get(&topic).copied().unwrap_or(1)
    }

    /// `None` if it is empty, and below [`Level::REPLICA_STATE`].
    pub fn replica_state(&self, topic: TopicId, partition: u32) -> Option<&ReplicaState> {
        self.replica_states.get(&(topic, partition))
    }

    pub(crate) fn replica_states_of(
        &self,
        topic: TopicId,
    ) -> impl Iterator<Item = (&(TopicId, u32), &ReplicaState)> {
        self.replica_states.range((topic, 0)..=(topic, u32::MAX))
    }

    /// Brokers that clients may be sent to, in id order.
    pub fn live_brokers(&self) -> impl Iterator<Item = &BrokerRecord> {
        self.brokers.values().filter(|broker| !broker.fenced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_coordinator_shard_that_cannot_be_takes_no_memory() {
        let mut image = MetadataImage::default();
        let record = CoordinatorRecord {
            owner: Some(BrokerId(1)),
            epoch: 1,
        };
        for shard in [u32::MAX, COORDINATOR_SHARDS, 1] {
            image.apply_event(&MetadataEvent::CoordinatorChanged { shard, record });
        }
        assert_eq!(image.coordinators.len(), 2);
        assert_eq!(image.coordinators[1], record);
    }
}
