//! Applies the `meta` commands of release 475ee4b, in which every partition has exactly one replica.
//!
//! No client waits for these entries any more, so a rejected command just returns `None`.

use super::format::{
    self, ConfigChange, ConfigResource, MetaCommand, NewPartitions, NewTopic, RegisteredBroker,
    Registration,
};
use super::{Replay, command, configs};
use control_api::codec::CodecError;
use control_api::compat::unversioned::decode;
use control_api::compat::unversioned::format::{Broker, Partition, Topic, Uuid};
use control_api::ids::{BrokerId, Position, TopicId};
use control_api::image::{
    BrokerRecord, COORDINATOR_SHARDS, CoordinatorRecord, MetadataEvent, MetadataImage,
    PartitionRecord,
};
use control_api::level::Level;
use std::collections::BTreeMap;

const TOPICS_MAX: usize = 20_000;
const PARTITIONS_PER_TOPIC_MAX: usize = 10_000;
const PARTITIONS_MAX: usize = 100_000;
const BROKERS_MAX: usize = 1_000;
const HOST_BYTES_MAX: usize = 255;
const NAME_BYTES_MAX: usize = 249;
const PRODUCER_IDS_PER_BLOCK: i64 = 1_000;

/// The image's position is that of the last entry, whether it changed anything or not: a snapshot records no other term.
impl Replay for MetadataImage {
    fn from_snapshot(at: Position, state: &[u8]) -> Result<Self, CodecError> {
        let mut image = MetadataImage::from(decode::<format::MetaState>(state)?.image);
        image.apply(at, &[]);
        Ok(image)
    }

    fn replay(&mut self, at: Position, entry: &[u8]) -> Result<Vec<MetadataEvent>, CodecError> {
        let mut change = Change {
            at,
            image: self,
            events: Vec::new(),
        };
        if let Some(command) = command(entry)? {
            change.apply(command);
        }
        change.image.apply(at, &[]);
        Ok(change.events)
    }
}

struct Change<'a> {
    at: Position,
    image: &'a mut MetadataImage,
    events: Vec<MetadataEvent>,
}

impl Change<'_> {
    fn apply(&mut self, command: MetaCommand) -> Option<()> {
        let is_bootstrap = matches!(command, MetaCommand::Bootstrap { .. });
        require(is_bootstrap == self.image.cluster_id.is_empty())?;
        match command {
            MetaCommand::Bootstrap { cluster_id, .. } => {
                self.push(MetadataEvent::ClusterIdSet(cluster_id));
                self.push(MetadataEvent::FeatureLevelSet(Level::FIRST));
            }
            MetaCommand::RegisterBroker(new) => self.register(new)?,
            MetaCommand::FenceBroker(broker) => {
                self.change_broker(broker, |it| it.fenced = true)?;
            }
            MetaCommand::UnfenceBroker(broker) => {
                self.change_broker(broker, |it| it.fenced &= it.shutting_down)?;
            }
            MetaCommand::ShutDownBroker(broker) => {
                self.change_broker(broker, |it| it.shutting_down = true)?;
            }
            MetaCommand::CreateTopics(topics) => self.each(topics, Self::create_topic),
            MetaCommand::DeleteTopics(ids) => self.each(ids, Self::delete_topic),
            MetaCommand::CreatePartitions(topics) => self.each(topics, Self::add_partitions),
            MetaCommand::AlterConfigs(changes) => self.each(changes, Self::alter_configs),
            MetaCommand::AllocateProducerIds(broker) => {
                self.registered(broker)?;
                let first = self.image.next_producer_id;
                let next = first.checked_add(PRODUCER_IDS_PER_BLOCK)?;
                self.push(MetadataEvent::NextProducerId(next));
            }
        }
        Some(())
    }

    /// The items of a command are accepted or rejected independently.
    fn each<T>(&mut self, items: Vec<T>, apply: fn(&mut Self, T) -> Option<()>) {
        for item in items {
            apply(self, item);
        }
    }

    fn push(&mut self, event: MetadataEvent) {
        self.image.apply(self.at, std::slice::from_ref(&event));
        self.events.push(event);
    }

    fn register(&mut self, new: Registration) -> Option<()> {
        require(new.cluster_id.is_empty() || new.cluster_id == self.image.cluster_id)?;
        require(new.id >= 0 && new.port != 0 && (1..=HOST_BYTES_MAX).contains(&new.host.len()))?;
        require(new.rack.as_ref().map_or(0, String::len) <= HOST_BYTES_MAX)?;
        let (epoch, fenced, shutting_down) = match self.image.brokers.get(&BrokerId(new.id)) {
            Some(known) if known.incarnation.0 == new.incarnation => {
                (known.epoch.0, known.fenced, known.shutting_down)
            }
            Some(known) if !known.fenced => return None,
            None if self.image.brokers.len() >= BROKERS_MAX => return None,
            Some(_) | None => (self.at.index, true, false),
        };
        let broker = Broker {
            id: new.id,
            epoch,
            incarnation: new.incarnation,
            host: new.host,
            port: new.port,
            rack: new.rack,
            fenced,
            shutting_down,
        };
        self.push(MetadataEvent::BrokerChanged(broker.into()));
        Some(())
    }

    fn registered(&self, broker: RegisteredBroker) -> Option<&BrokerRecord> {
        let known = self.image.brokers.get(&BrokerId(broker.id));
        known.filter(|known| known.epoch.0 == broker.epoch)
    }

    fn change_broker(
        &mut self,
        broker: RegisteredBroker,
        change: fn(&mut BrokerRecord),
    ) -> Option<()> {
        let known = self.registered(broker)?;
        let mut record = known.clone();
        change(&mut record);
        require(record != *known)?;
        let (id, is_live) = (record.id, !record.fenced);
        // A broker that is shutting down keeps its partitions until it is fenced, but gets no more.
        let changes_leader = !is_live || !record.shutting_down;
        self.push(MetadataEvent::BrokerChanged(record));
        if changes_leader {
            self.set_leader(id, is_live.then_some(id));
        }
        self.balance_coordinators();
        Some(())
    }

    fn set_leader(&mut self, replica: BrokerId, leader: Option<BrokerId>) {
        let mut events = Vec::new();
        for topic in self.image.topics.values() {
            for (partition, known) in (0..).zip(&topic.partitions) {
                if known.replicas != [replica] || known.leader == leader {
                    continue;
                }
                let mut record = known.clone();
                record.leader = leader;
                record.leader_epoch.0 = record.leader_epoch.0.saturating_add(1);
                record.partition_epoch.0 = record.partition_epoch.0.saturating_add(1);
                events.push(MetadataEvent::PartitionChanged {
                    topic: topic.id,
                    partition,
                    record,
                });
            }
        }
        events.into_iter().for_each(|event| self.push(event));
    }

    /// Each broker keeps its shards up to an even share. The others go to the broker that has the fewest.
    fn balance_coordinators(&mut self) {
        let mut counts: BTreeMap<BrokerId, usize> = self.available().map(|id| (id, 0)).collect();
        let (shards, brokers) = (COORDINATOR_SHARDS as usize, counts.len().max(1));
        let (share, mut remainder) = (shards / brokers, shards % brokers);
        let mut records = self.image.coordinators.clone();
        let vacant = CoordinatorRecord {
            owner: None,
            epoch: 0,
        };
        records.resize(shards, vacant);
        let mut keep = |owner: BrokerId| {
            let count = counts.get_mut(&owner)?;
            if *count >= share {
                require(*count == share)?;
                remainder = remainder.checked_sub(1)?;
            }
            *count += 1;
            Some(owner)
        };
        let kept: Vec<_> = records.iter().map(|it| keep(it.owner?)).collect();
        for (shard, (known, kept)) in (0..).zip(records.into_iter().zip(kept)) {
            let owner = kept.or_else(|| {
                let (id, count) = counts.iter_mut().min_by_key(|(id, n)| (**n, **id))?;
                *count += 1;
                Some(*id)
            });
            if owner != known.owner {
                let epoch = known.epoch.saturating_add(1);
                let record = CoordinatorRecord { owner, epoch };
                self.push(MetadataEvent::CoordinatorChanged { shard, record });
            }
        }
    }

    fn available(&self) -> impl Iterator<Item = BrokerId> {
        let live = self.image.live_brokers();
        live.filter(|it| !it.shutting_down).map(|it| it.id)
    }

    fn create_topic(&mut self, new: NewTopic) -> Option<()> {
        let topics = &self.image.topics;
        require(new.id != [0; 16] && !topics.contains_key(&TopicId(new.id)))?;
        require(topics.len() < TOPICS_MAX && self.is_free_name(&new.name))?;
        let (resource, mut overrides) = (ConfigResource::Topic(new.id), new.configs.iter());
        require(overrides.all(|(name, value)| configs::is_valid(resource, name, value)))?;
        let count = match new.assignment.len() {
            0 => {
                let factor = new.replication_factor.into();
                require(self.or_default(factor, "default.replication.factor") == 1)?;
                usize::try_from(self.or_default(new.partitions, "num.partitions")).ok()?
            }
            assigned => assigned,
        };
        let topic = Topic {
            id: new.id,
            name: new.name,
            partitions: self.place(0, count, &new.assignment)?,
            configs: new.configs,
        };
        self.push(MetadataEvent::TopicCreated(topic.into()));
        Some(())
    }

    /// Names that differ only in `.` and `_` collide.
    fn is_free_name(&self, name: &str) -> bool {
        let is_legal = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let fold = |byte: u8| if byte == b'.' { b'_' } else { byte };
        let collides = |other: &String| other.bytes().map(fold).eq(name.bytes().map(fold));
        !["", ".", ".."].contains(&name)
            && name.len() <= NAME_BYTES_MAX
            && name.bytes().all(is_legal)
            && !self.image.topic_ids.keys().any(collides)
    }

    /// -1 selects the cluster's default.
    fn or_default(&self, requested: i32, key: &str) -> i32 {
        let defaults = self.image.broker_configs.get(&None);
        let default = defaults.and_then(|it| it.get(key)?.trim().parse().ok());
        match requested {
            -1 => default.unwrap_or(1),
            _ => requested,
        }
    }

    fn delete_topic(&mut self, id: Uuid) -> Option<()> {
        require(self.image.topics.contains_key(&TopicId(id)))?;
        self.push(MetadataEvent::TopicDeleted(TopicId(id)));
        Some(())
    }

    fn add_partitions(&mut self, new: NewPartitions) -> Option<()> {
        let topic = TopicId(new.topic);
        let existing = self.image.topics.get(&topic)?.partitions.len();
        let added = self.place(existing, usize::try_from(new.count).ok()?, &new.assignment)?;
        self.push(MetadataEvent::PartitionsAdded {
            topic,
            first: u32::try_from(existing).ok()?,
            records: added.into_iter().map(PartitionRecord::from).collect(),
        });
        Some(())
    }

    /// The partitions that take a topic from `existing` to `count`. Without an assignment they are placed round-robin.
    fn place(
        &self,
        existing: usize,
        count: usize,
        assignment: &[Vec<i32>],
    ) -> Option<Vec<Partition>> {
        require(existing < count && count <= PARTITIONS_PER_TOPIC_MAX)?;
        let added = count - existing;
        let total: usize = self
            .image
            .topics
            .values()
            .map(|it| it.partitions.len())
            .sum();
        require(total + added <= PARTITIONS_MAX)?;
        require(assignment.is_empty() || assignment.len() == added)?;
        let available: Vec<i32> = self.available().map(|id| id.0).collect();
        let partition = |number: usize| {
            let replica = match assignment.get(number).map(Vec::as_slice) {
                None => available[(total + number).checked_rem(available.len())?],
                Some(&[id]) if self.image.brokers.contains_key(&BrokerId(id)) => id,
                Some(_) => return None,
            };
            Some(Partition {
                replicas: vec![replica],
                in_sync: vec![replica],
                leader: available.contains(&replica).then_some(replica),
                leader_epoch: 0,
                partition_epoch: 0,
            })
        };
        (0..added).map(partition).collect()
    }

    fn alter_configs(&mut self, change: ConfigChange) -> Option<()> {
        let resource = change.resource;
        let current = match resource {
            ConfigResource::Topic(id) => self.image.topics.get(&TopicId(id))?.configs.clone(),
            ConfigResource::Broker(id) => {
                let id = id.map(BrokerId);
                require(id.is_none_or(|id| self.image.brokers.contains_key(&id)))?;
                let configs = self.image.broker_configs.get(&id);
                configs.cloned().unwrap_or_default()
            }
        };
        let configs = configs::altered(&current, change).filter(|it| *it != current)?;
        self.push(match resource {
            ConfigResource::Topic(id) => MetadataEvent::TopicConfigsChanged {
                topic: TopicId(id),
                configs,
            },
            ConfigResource::Broker(id) => MetadataEvent::BrokerConfigsChanged {
                broker: id.map(BrokerId),
                configs,
            },
        });
        Some(())
    }
}

fn require(condition: bool) -> Option<()> {
    condition.then_some(())
}
