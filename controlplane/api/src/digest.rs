//! A checksum of the metadata that costs no more to keep than the change that is made: by it a broker finds out that its copy is not
//! the controllers'.
//!
//! It is the sum of one number for each entry of the image, so their order does not matter, and a change takes out what the
//! entries were that it touches and adds what they have become. All processes of a cluster must find the same: an entry that a
//! later version adds counts only where it is not what an earlier one takes it for.

use crate::codec::Encode;
use crate::compat::mirrored_topic::MirroredTopicV1;
use crate::ids::{BrokerId, TopicId};
use crate::image::{BrokerRecord, MetadataEvent, MetadataImage, PartitionRecord, TopicRecord};
use crate::level::Level;
use crate::replica_state::ReplicaState;
use crate::sections::{SectionId, Sectioned, Sections};
use crate::security::acl::{AclEntry, ResourcePattern};
use crate::security::quota::QuotaEntity;
use std::collections::BTreeMap;

/// One entry's number: FNV-1a over what it says, each part with its length, and mixed so that sums of them tell entries apart.
struct Entry(u64);

impl Entry {
    fn of(kind: &str) -> Entry {
        Entry(0xcbf2_9ce4_8422_2325).text(kind)
    }

    fn bytes(self, bytes: &[u8]) -> Entry {
        let next = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let length = bytes.len() as u64;
        let hash = length.to_le_bytes().iter().fold(self.0, next);
        Entry(bytes.iter().fold(hash, next))
    }

    fn text(self, text: &str) -> Entry {
        self.bytes(text.as_bytes())
    }

    fn number(self, number: impl Into<i64>) -> Entry {
        self.bytes(&number.into().to_le_bytes())
    }

    fn broker(self, broker: Option<BrokerId>) -> Entry {
        match broker {
            Some(BrokerId(id)) => self.number(1).number(id),
            None => self.number(0),
        }
    }

    fn brokers(self, brokers: &[BrokerId]) -> Entry {
        let count = self.bytes(&(brokers.len() as u64).to_le_bytes());
        brokers.iter().fold(count, |entry, id| entry.number(id.0))
    }

    fn configs(self, configs: &BTreeMap<String, String>) -> Entry {
        let entries = configs.iter();
        entries.fold(self, |entry, (key, value)| entry.text(key).text(value))
    }

    fn sum(self) -> u64 {
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

fn sum(entries: impl Iterator<Item = u64>) -> u64 {
    entries.fold(0, u64::wrapping_add)
}

impl MetadataImage {
    /// The digest from nothing, as long as it takes to look at everything. That of an empty image is 0.
    pub fn digest(&self) -> u64 {
        let parts = [
            self.cluster_entry(),
            sum(self.brokers.values().map(broker_entry)),
            sum(self.topics.values().map(topic_entries)),
            sum(self.topic_ids.keys().map(|name| self.name_entry(name))),
            sum(self
                .broker_configs
                .keys()
                .map(|id| self.broker_configs_entry(*id))),
            sum(self
                .group_configs
                .keys()
                .map(|group| self.group_configs_entry(group))),
            sum((self.default_min_isrs.keys()).map(|id| self.default_min_isr_entry(*id))),
            sum(self.manual_topics.keys().map(|id| self.manual_entry(*id))),
            sum(self.wanted_factors.keys().map(|id| self.wanted_entry(*id))),
            archived_entry("restore", &self.restore),
            self.coordinator_entries(),
            self.producer_id_entry(),
            self.level_entry(),
            self.security_entries(),
            sum(self.replica_states.iter().map(replica_state_entry)),
            archived_entry("store claims", &self.store_claims),
            archived_entry("backup", &self.backup),
            sum((self.deleted_topics.iter()).map(|(id, _)| self.deleted_entries(id))),
            sum(self.successions.keys().map(|id| self.succession_entry(*id))),
            sum(self.undeletions.keys().map(|id| self.undeletion_entry(*id))),
            sum(self.erased_topics.keys().map(|id| self.erased_entry(*id))),
            sum(self.mirrors.by_name.keys().map(|it| self.mirror_entry(it))),
            sum(self
                .mirrors
                .topics
                .keys()
                .map(|id| self.mirrored_entry(*id))),
        ];
        sum(parts.into_iter())
    }

    /// The sum over those entries that an event may touch, as they are now.
    pub(crate) fn touched_by(&self, event: &MetadataEvent) -> u64 {
        match event {
            MetadataEvent::ClusterIdSet(_) => self.cluster_entry(),
            MetadataEvent::BrokerChanged(broker) => self.broker_entry(broker.id),
            MetadataEvent::BrokerRemoved(id) => self.broker_entry(*id),
            MetadataEvent::TopicCreated(topic) => {
                let topic_entries = self.topics.get(&topic.id).map_or(0, topic_entries);
                topic_entries.wrapping_add(self.name_entry(&topic.name))
            }
            MetadataEvent::TopicDeleted(id) => {
                let entries = self.topics.get(id).map_or(0, |topic| {
                    topic_entries(topic).wrapping_add(self.name_entry(&topic.name))
                });
                let entries = entries.wrapping_add(self.default_min_isr_entry(*id));
                let entries = entries.wrapping_add(self.manual_entry(*id));
                entries.wrapping_add(sum(self.replica_states_of(*id).map(replica_state_entry)))
            }
            MetadataEvent::ReplicaStateChanged {
                topic, partition, ..
            } => {
                let state = self.replica_state(*topic, *partition);
                state.map_or(0, |state| {
                    replica_state_entry((&(*topic, *partition), state))
                })
            }
            MetadataEvent::PartitionChanged {
                topic, partition, ..
            } => {
                let topic = self.topics.get(topic);
                let record = topic.and_then(|topic| {
                    let record = topic.partitions.get(*partition as usize)?;
                    Some(partition_entry(topic.id, *partition as usize, record))
                });
                record.unwrap_or(0)
            }
            MetadataEvent::PartitionsAdded { topic, first, .. } => {
                let topic = self.topics.get(topic);
                topic.map_or(0, |topic| partition_entries(topic, *first as usize))
            }
            MetadataEvent::TopicConfigsChanged { topic, .. } => {
                self.topics.get(topic).map_or(0, topic_entry)
            }
            MetadataEvent::ManualTopicSet { topic, .. } => self.manual_entry(*topic),
            MetadataEvent::DefaultMinIsrSet { topic, .. } => self.default_min_isr_entry(*topic),
            MetadataEvent::WantedFactorSet { topic, .. } => self.wanted_entry(*topic),
            MetadataEvent::RestoreChanged(_) => archived_entry("restore", &self.restore),
            MetadataEvent::BrokerConfigsChanged { broker, .. } => {
                self.broker_configs_entry(*broker)
            }
            // There are only so many, and one that is new may make room for others.
            MetadataEvent::CoordinatorChanged { .. } => self.coordinator_entries(),
            MetadataEvent::NextProducerId(_) => self.producer_id_entry(),
            MetadataEvent::FeatureLevelSet(_) => self.level_entry(),
            MetadataEvent::GroupConfigsChanged { group, .. } => self.group_configs_entry(group),
            MetadataEvent::AclsChanged {
                pattern,
                added,
                removed,
            } => self.security.acls.get(pattern).map_or(0, |entries| {
                let present = added.union(removed).filter(|it| entries.contains(*it));
                sum(present.map(|entry| acl_entry(pattern, entry)))
            }),
            MetadataEvent::UserChanged { name, .. } => self.user_entry(name),
            MetadataEvent::QuotasChanged { entity, .. } => self.quotas_entry(entity),
            MetadataEvent::EndpointsChanged { broker, .. } => self.endpoints_entry(*broker),
            MetadataEvent::StoreClaimsChanged(_) => {
                archived_entry("store claims", &self.store_claims)
            }
            MetadataEvent::BackupChanged(_) => archived_entry("backup", &self.backup),
            MetadataEvent::DeletedTopicChanged { topic, .. }
            | MetadataEvent::RetainedTopicChanged { topic, .. }
            | MetadataEvent::DeletionChanged { topic, .. } => self.deleted_entries(*topic),
            MetadataEvent::SuccessionChanged { topic, .. } => self.succession_entry(*topic),
            MetadataEvent::UndeletionChanged { topic, .. } => self.undeletion_entry(*topic),
            MetadataEvent::ErasedTopicChanged { topic, .. } => self.erased_entry(*topic),
            MetadataEvent::MirrorChanged { name, .. } => self.mirror_entry(name),
            MetadataEvent::MirroredTopicChanged { topic, .. } => self.mirrored_entry(*topic),
        }
    }

    fn mirror_entry(&self, name: &str) -> u64 {
        let record = self.mirrors.by_name.get(name);
        archived_entry("mirror", &record.map(|it| (name.to_owned(), it.clone())))
    }

    /// It is that of the old form at every level, so that raising the level changes no entry.
    fn mirrored_entry(&self, id: TopicId) -> u64 {
        let record = self.mirrors.topics.get(&id);
        let record = record.map(|it| (id, MirroredTopicV1::from(it)));
        archived_entry("mirrored topic", &record)
    }

    fn deleted_entries(&self, id: TopicId) -> u64 {
        let topic = self.deleted_topics.get(id).cloned().unwrap_or_default();
        let entries = [
            archived_entry("deleted topic", &topic.tiered.map(|it| (id, it))),
            archived_entry("retained topic", &topic.retained),
            archived_entry("deletion", &topic.deletion.map(|it| (id, it))),
        ];
        sum(entries.into_iter())
    }

    fn succession_entry(&self, id: TopicId) -> u64 {
        let record = self.successions.get(&id).map(|it| (id, it.clone()));
        archived_entry("succession", &record)
    }

    fn undeletion_entry(&self, id: TopicId) -> u64 {
        let record = self.undeletions.get(&id).map(|it| (id, it.clone()));
        archived_entry("undeletion", &record)
    }

    fn erased_entry(&self, id: TopicId) -> u64 {
        let record = self.erased_topics.get(&id).map(|it| (id, it.clone()));
        archived_entry("erased topic", &record)
    }

    fn security_entries(&self) -> u64 {
        let security = &self.security;
        let acls = security.all_acls().map(|it| acl_entry(it.0, it.1));
        let users = security.users.keys().map(|name| self.user_entry(name));
        let quotas = security.quotas.keys().map(|it| self.quotas_entry(it));
        let brokers = security.endpoints.keys();
        let endpoints = brokers.map(|id| self.endpoints_entry(*id));
        sum(acls.chain(users).chain(quotas).chain(endpoints))
    }

    /// Digests are logged, so the keys stay out: a digest must not confirm a guessed password. A new password comes with a new salt.
    fn user_entry(&self, name: &str) -> u64 {
        let credentials = self.security.users.get(name).into_iter().flatten();
        sum(credentials.map(|(mechanism, credential)| {
            let entry = Entry::of("user").text(name).number(mechanism.code());
            let entry = entry.bytes(&credential.salt);
            entry.number(credential.iterations).sum()
        }))
    }

    fn quotas_entry(&self, entity: &QuotaEntity) -> u64 {
        let values = self.security.quotas.get(entity).into_iter().flatten();
        sum(values.map(|(key, value)| {
            let entry = Entry::of("quota").text(key.name());
            let entry = entity.parts().fold(entry, |entry, (entity_type, name)| {
                let name = name.as_str();
                let entry = entry.text(entity_type).number(name.is_some());
                entry.text(name.unwrap_or_default())
            });
            entry.bytes(&value.get().to_le_bytes()).sum()
        }))
    }

    fn endpoints_entry(&self, broker: BrokerId) -> u64 {
        self.security.endpoints.get(&broker).map_or(0, |endpoints| {
            let entry = Entry::of("endpoints").number(broker.0);
            let entry = endpoints.iter().fold(entry, |entry, it| {
                entry.text(&it.listener).text(&it.host).number(it.port)
            });
            entry.sum()
        })
    }

    fn cluster_entry(&self) -> u64 {
        match self.cluster_id.as_str() {
            "" => 0,
            id => Entry::of("cluster").text(id).sum(),
        }
    }

    fn broker_entry(&self, id: BrokerId) -> u64 {
        self.brokers.get(&id).map_or(0, broker_entry)
    }

    fn name_entry(&self, name: &str) -> u64 {
        let id = self.topic_ids.get(name);
        id.map_or(0, |id| Entry::of("name").text(name).bytes(&id.0).sum())
    }

    fn manual_entry(&self, topic: TopicId) -> u64 {
        let known = self.manual_topics.get(&topic);
        known.map_or(0, |()| Entry::of("manual").bytes(&topic.0).sum())
    }

    fn wanted_entry(&self, topic: TopicId) -> u64 {
        self.wanted_factors.get(&topic).map_or(0, |factor| {
            let entry = Entry::of("wanted factor").bytes(&topic.0);
            entry.number(*factor).sum()
        })
    }

    fn default_min_isr_entry(&self, topic: TopicId) -> u64 {
        self.default_min_isrs.get(&topic).map_or(0, |min_isr| {
            let entry = Entry::of("default min ISR").bytes(&topic.0);
            entry.number(*min_isr).sum()
        })
    }

    fn broker_configs_entry(&self, broker: Option<BrokerId>) -> u64 {
        let configs = self.broker_configs.get(&broker);
        configs.map_or(0, |configs| {
            let entry = Entry::of("broker configs").broker(broker);
            entry.configs(configs).sum()
        })
    }

    fn group_configs_entry(&self, group: &str) -> u64 {
        let configs = self.group_configs.get(group);
        configs.map_or(0, |configs| {
            let entry = Entry::of("group configs").text(group);
            entry.configs(configs).sum()
        })
    }

    fn coordinator_entries(&self) -> u64 {
        let numbered = (0..).zip(&self.coordinators);
        sum(numbered.map(|(shard, record): (u32, _)| {
            let entry = Entry::of("coordinator").number(shard).broker(record.owner);
            entry.number(record.epoch).sum()
        }))
    }

    fn level_entry(&self) -> u64 {
        match self.feature_level {
            Level(0) => 0,
            Level(level) => Entry::of("feature level").number(level).sum(),
        }
    }

    fn producer_id_entry(&self) -> u64 {
        match self.next_producer_id {
            0 => 0,
            next => Entry::of("producer id").number(next).sum(),
        }
    }
}

/// It covers the archived fields, so a new field needs no change here.
fn replica_state_entry(((topic, partition), state): (&(TopicId, u32), &ReplicaState)) -> u64 {
    let entry = Entry::of("replica state")
        .bytes(&topic.0)
        .number(*partition);
    let fields = state.to_sections();
    let add = |entry: Entry, (number, archive): (u16, &[u8])| entry.number(number).bytes(archive);
    fields.archives().fold(entry, add).sum()
}

/// It is 0 for the default value.
fn archived_entry<T: Encode + Default + PartialEq>(kind: &str, value: &T) -> u64 {
    let mut sections = Sections::default();
    sections.put(SectionId::new(1, 1), value);
    sum((sections.archives()).map(|(_, archive)| Entry::of(kind).bytes(archive).sum()))
}

fn acl_entry(pattern: &ResourcePattern, entry: &AclEntry) -> u64 {
    Entry::of("acl")
        .number(pattern.resource_type.code())
        .number(pattern.pattern_type.code())
        .text(&pattern.name)
        .text(&entry.principal)
        .text(&entry.host)
        .number(entry.operation.code())
        .number(entry.permission.code())
        .sum()
}

fn broker_entry(broker: &BrokerRecord) -> u64 {
    let rack = broker.rack.as_deref();
    Entry::of("broker")
        .number(broker.id.0)
        .bytes(&broker.epoch.0.to_le_bytes())
        .bytes(&broker.incarnation.0)
        .text(&broker.host)
        .number(broker.port)
        .number(rack.is_some())
        .text(rack.unwrap_or_default())
        .text(&broker.version)
        .number(broker.fenced)
        .number(broker.shutting_down)
        .number(broker.levels.min.0)
        .number(broker.levels.max.0)
        .sum()
}

/// All that the image has of a topic but its name.
fn topic_entries(topic: &TopicRecord) -> u64 {
    topic_entry(topic).wrapping_add(partition_entries(topic, 0))
}

fn topic_entry(topic: &TopicRecord) -> u64 {
    let entry = Entry::of("topic").bytes(&topic.id.0).text(&topic.name);
    entry.configs(&topic.configs).sum()
}

fn partition_entries(topic: &TopicRecord, first: usize) -> u64 {
    let numbered = topic.partitions.iter().enumerate().skip(first);
    sum(numbered.map(|(number, record)| partition_entry(topic.id, number, record)))
}

fn partition_entry(topic: TopicId, number: usize, record: &PartitionRecord) -> u64 {
    Entry::of("partition")
        .bytes(&topic.0)
        .bytes(&(number as u64).to_le_bytes())
        .brokers(&record.replicas)
        .brokers(&record.in_sync)
        .broker(record.leader)
        .number(record.leader_epoch.0)
        .number(record.partition_epoch.0)
        .sum()
}
