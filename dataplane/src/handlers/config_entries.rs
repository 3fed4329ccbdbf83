//! What a configuration comes to, key by key: its value, where that comes from, and what it goes before. DescribeConfigs and
//! CreateTopics show it, so both say the same.

use config_tables::config_key::{ConfigKey, ConfigType};
use config_tables::group_config::{behind, group_keys};
use config_tables::kafka_settings::{Change, kafka_settings};
use config_tables::topic_config::{
    ALLOW_EVERYONE_KEY, BROKER_KEYS, DEFAULT_REPLICATION_FACTOR, HANDOVER_KEY,
    LOG_SCRUB_BYTES_PER_SECOND, LOGGER_KEY, MIN_ISR, PROCESS_KEYS, REMOTE_BYTES_KEY,
    REMOTE_PARTITION_BYTES_KEY, REPLICA_LINGER_MS, REPLICA_SLOW_MS, TOPIC_KEYS, broker_key,
    counts_for_one_broker, listener_key,
};
use control_api::ids::BrokerId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::partitions::{default_replication_factor, new_topic_min_isr};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The numbers that DescribeConfigs uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub(super) enum ConfigSource {
    Topic = 1,
    DynamicBroker = 2,
    DynamicDefaultBroker = 3,
    StaticBroker = 4,
    Default = 5,
    BrokerLogger = 6,
    Group = 8,
}

/// A value that is set for a key, or for the key behind it, and by whom.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ConfigSynonym<'a> {
    pub(super) name: &'a str,
    pub(super) value: Cow<'a, str>,
    pub(super) source: ConfigSource,
}

/// One key of a resource.
#[derive(Clone, Debug)]
pub(super) struct ConfigEntry<'a> {
    pub(super) key: &'static ConfigKey,
    /// The first is in force, and goes before those after it. Kafka names no default of some keys.
    pub(super) synonyms: Vec<ConfigSynonym<'a>>,
    /// It takes a restart to change it.
    pub(super) read_only: bool,
    /// What counts where there is no synonym.
    otherwise: Option<&'static str>,
}

impl<'a> ConfigEntry<'a> {
    /// The key's name, with its prefix if it was set for one listener.
    pub(super) fn name(&self) -> &'a str {
        let first = self.synonyms.first().map(|synonym| synonym.name);
        let is_logger = self.key.name == LOGGER_KEY.name;
        let prefixed = first.filter(|name| is_logger || listener_key(name).is_some());
        prefixed.unwrap_or(self.key.name)
    }

    /// The value in force, and where it comes from.
    pub(super) fn in_force(&self) -> (Option<&str>, ConfigSource) {
        match self.synonyms.first() {
            Some(first) => (Some(&first.value), first.source),
            None => (self.otherwise, ConfigSource::Default),
        }
    }
}

/// `None` unless the topic is or was a copy.
pub(super) fn handover_of<'a>(image: &MetadataImage, topic: &str) -> Option<ConfigEntry<'a>> {
    let record = image.mirrors.topics.get(&image.topic(topic)?.id)?;
    let handover = control_api::handover::Handover::of(record);
    Some(computed(&HANDOVER_KEY, handover.to_string()))
}

/// The size of a topic's remote tier, as a total and by partition. Nothing if it has none.
pub(super) fn remote_sizes_of<'a>(image: &MetadataImage, topic: &str) -> Vec<ConfigEntry<'a>> {
    let Some(topic) = image.topic(topic) else {
        return Vec::new();
    };
    let remotes = (0..topic.partitions.len() as u32)
        .map(|number| image.replica_state(topic.id, number)?.remote);
    let remotes = Vec::from_iter(remotes);
    if remotes.iter().all(Option::is_none) {
        return Vec::new();
    }
    let sizes = remotes
        .iter()
        .map(|it| it.map_or(0, |it| it.manifest.all.bytes));
    let total: u64 = sizes.clone().sum();
    let list = Vec::from_iter(sizes.map(|it| it.to_string())).join(",");
    let mut entries = vec![computed(&REMOTE_BYTES_KEY, total.to_string())];
    // The protocol has no longer strings.
    if i16::try_from(list.len()).is_ok() {
        entries.push(computed(&REMOTE_PARTITION_BYTES_KEY, list));
    }
    entries
}

fn computed<'a>(key: &'static ConfigKey, value: String) -> ConfigEntry<'a> {
    ConfigEntry {
        key,
        synonyms: vec![ConfigSynonym {
            name: key.name,
            value: value.into(),
            source: ConfigSource::Topic,
        }],
        read_only: true,
        otherwise: None,
    }
}

/// `levels` are by logger.
pub(super) fn of_loggers(levels: &BTreeMap<String, String>) -> Vec<ConfigEntry<'_>> {
    let entries = levels.iter().map(|(name, level)| ConfigEntry {
        key: &LOGGER_KEY,
        synonyms: vec![ConfigSynonym {
            name,
            value: level.into(),
            source: ConfigSource::BrokerLogger,
        }],
        read_only: false,
        otherwise: None,
    });
    entries.collect()
}

/// Every key of a topic, as `broker` applies them.
pub(super) fn of_topic<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    topic: &'a TopicRecord,
) -> Vec<ConfigEntry<'a>> {
    let entries = TOPIC_KEYS.iter().map(|key| {
        let own = sound_value(key, Some(&topic.configs));
        let own = own.map(|value| ConfigSynonym {
            name: key.name,
            value: value.into(),
            source: ConfigSource::Topic,
        });
        let behind = key.broker_key.and_then(broker_key);
        let behind = behind.into_iter();
        let behind = behind.flat_map(|behind| with_default(image, broker, behind));
        let mut synonyms = Vec::from_iter(own.into_iter().chain(behind));
        if key.name == MIN_ISR {
            set_default(&mut synonyms, default_min_isr(image, topic));
        }
        ConfigEntry {
            key,
            synonyms,
            read_only: false,
            otherwise: Some(key.default),
        }
    });
    entries.collect()
}

/// The response to CreateTopics may describe a topic that the image lacks.
fn default_min_isr(image: &MetadataImage, topic: &TopicRecord) -> u32 {
    if image.topics.contains_key(&topic.id) {
        return image.default_min_isr(topic.id);
    }
    let replicas = topic.partitions.first().map_or(1, |it| it.replicas.len());
    new_topic_min_isr(image.feature_level, replicas)
}

/// For the defaults that depend on the cluster.
fn set_default(synonyms: &mut [ConfigSynonym<'_>], value: impl ToString) {
    if let Some(default) = (synonyms.iter_mut()).find(|it| it.source == ConfigSource::Default) {
        default.value = value.to_string().into();
    }
}

/// Every key of a group for which these are set, as `broker` applies them to groups that it coordinates.
pub(super) fn of_group<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    set: &'a BTreeMap<String, String>,
) -> Vec<ConfigEntry<'a>> {
    let entries = group_keys().iter().map(|key| {
        let own = sound_value(key, Some(set));
        let own = own.map(|value| ConfigSynonym {
            name: key.name,
            value: value.into(),
            source: ConfigSource::Group,
        });
        let behind = match behind(key) {
            Some(behind) => with_default(image, broker, behind),
            None => vec![default_of(key.name, key.default)],
        };
        ConfigEntry {
            key,
            synonyms: own.into_iter().chain(behind).collect(),
            read_only: false,
            otherwise: None,
        }
    });
    entries.collect()
}

/// What the process of a broker was started with, and is changed by a restart only.
pub(super) struct ProcessSettings {
    pub(super) connections_idle_ms: String,
    pub(super) log_directory: String,
    /// By the names of Kafka's read-only settings.
    pub(super) in_force: BTreeMap<String, String>,
}

/// Every key of the broker that is asked.
pub(super) fn of_broker<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    process: &'a ProcessSettings,
) -> Vec<ConfigEntry<'a>> {
    let own = BROKER_KEYS.iter().map(|key| (key, Change::Kept));
    let others = kafka_settings().iter();
    let others = others.map(|setting| (&setting.key, setting.change));
    let entries = own.chain(others).map(|(key, change)| {
        let entry = ConfigEntry {
            key,
            synonyms: match process.in_force.get(key.name) {
                Some(_) if key.kind == ConfigType::Password => Vec::new(),
                Some(value) => static_value(key, value),
                // Unknown is better than a default that may not hold.
                None if change == Change::Controller => Vec::new(),
                None => with_default(image, broker, key),
            },
            read_only: matches!(
                change,
                Change::Fixed
                    | Change::Constant
                    | Change::Controller
                    | Change::Flag { read_only: true }
            ),
            otherwise: None,
        };
        (entry, change)
    });
    let shown = |(entry, change): &(ConfigEntry<'_>, Change)| {
        // Kafka has none of these keys, so they are listed only where they are set.
        if [
            LOG_SCRUB_BYTES_PER_SECOND,
            REPLICA_LINGER_MS,
            REPLICA_SLOW_MS,
        ]
        .contains(&entry.key.name)
        {
            return entry.in_force().1 != ConfigSource::Default;
        }
        *change != Change::Hidden || !entry.synonyms.is_empty()
    };
    let entries = entries.filter(shown).map(|(entry, _)| entry);
    let entries = entries.chain(of_listeners(image, Some(broker)));
    let open = process
        .in_force
        .get(ALLOW_EVERYONE_KEY.name)
        .map(|value| ConfigEntry {
            key: &ALLOW_EVERYONE_KEY,
            synonyms: static_value(&ALLOW_EVERYONE_KEY, value),
            read_only: true,
            otherwise: None,
        });
    let entries = entries.chain(open);
    entries.chain(of_process(image, broker, process)).collect()
}

fn static_value<'a>(key: &'static ConfigKey, value: &'a str) -> Vec<ConfigSynonym<'a>> {
    let set = (value != key.default).then(|| ConfigSynonym {
        name: key.name,
        value: value.into(),
        source: ConfigSource::StaticBroker,
    });
    let default = (!key.shown_unset).then(|| default_of(key.name, key.default));
    set.into_iter().chain(default).collect()
}

fn of_process<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    process: &'a ProcessSettings,
) -> impl Iterator<Item = ConfigEntry<'a>> {
    let record = image.brokers.get(&broker);
    let rack = record.and_then(|record| record.rack.as_deref());
    let value = move |name: &str| -> Option<Cow<'a, str>> {
        match name {
            "advertised.listeners" | "listeners" => process
                .in_force
                .get(name)
                .map(|value| Cow::Borrowed(value.as_str())),
            "broker.id" | "node.id" => Some(broker.to_string().into()),
            "broker.rack" => rack.map(Cow::Borrowed),
            "connections.max.idle.ms" => Some((&*process.connections_idle_ms).into()),
            "log.dirs" => Some((&*process.log_directory).into()),
            "process.roles" => Some("broker".into()),
            other => unreachable!("no value for broker config {other}"),
        }
    };
    PROCESS_KEYS.iter().map(move |key| {
        let default = (!key.shown_unset).then(|| default_of(key.name, key.default));
        let set = value(key.name).filter(|value| *value != key.default);
        let set = set.map(|value| ConfigSynonym {
            name: key.name,
            value,
            source: ConfigSource::StaticBroker,
        });
        ConfigEntry {
            key,
            synonyms: set.into_iter().chain(default).collect(),
            read_only: true,
            otherwise: None,
        }
    })
}

/// What is set for a broker's key, and the default that this goes before.
fn with_default<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    key: &'static ConfigKey,
) -> Vec<ConfigSynonym<'a>> {
    let mut synonyms: Vec<_> = of_brokers(image, Some(broker), key).collect();
    let default = match key.shown_unset {
        true => key.instead_of.filter(|_| !synonyms.is_empty()),
        false => Some((key.name, key.default)),
    };
    synonyms.extend(default.map(|(name, value)| default_of(name, value)));
    if key.name == DEFAULT_REPLICATION_FACTOR {
        set_default(&mut synonyms, default_replication_factor(image));
    }
    synonyms
}

fn default_of(name: &'static str, value: &'static str) -> ConfigSynonym<'static> {
    ConfigSynonym {
        name,
        value: value.into(),
        source: ConfigSource::Default,
    }
}

/// The keys that are set for all brokers, and only those, as in Kafka.
pub(super) fn of_all_brokers(image: &MetadataImage) -> Vec<ConfigEntry<'_>> {
    let set = image.broker_configs.get(&None).into_iter().flatten();
    let keys = set.filter_map(|(name, _)| broker_key(name));
    let entries = keys.map(|key| ConfigEntry {
        key,
        synonyms: of_brokers(image, None, key).collect(),
        read_only: false,
        otherwise: None,
    });
    let entries = entries.filter(|entry| !entry.synonyms.is_empty());
    entries.chain(of_listeners(image, None)).collect()
}

/// The connection limits that are set for single listeners.
fn of_listeners(image: &MetadataImage, broker: Option<BrokerId>) -> Vec<ConfigEntry<'_>> {
    let own = broker.and_then(|broker| image.broker_configs.get(&Some(broker)));
    let layers = [
        (own, ConfigSource::DynamicBroker),
        (
            image.broker_configs.get(&None),
            ConfigSource::DynamicDefaultBroker,
        ),
    ];
    let names = layers.iter().filter_map(|layer| layer.0);
    let names: BTreeSet<&String> = names.flat_map(BTreeMap::keys).collect();
    let entries = names.into_iter().filter_map(|name| {
        let key = listener_key(name)?;
        let synonyms = layers.into_iter().filter_map(|(configs, source)| {
            let value = key.read(configs?.get(name)?).ok()?.into();
            Some(ConfigSynonym {
                name,
                value,
                source,
            })
        });
        Some(ConfigEntry {
            key,
            synonyms: synonyms.collect(),
            read_only: false,
            otherwise: None,
        })
    });
    entries.filter(|entry| !entry.synonyms.is_empty()).collect()
}

/// What is set for a broker's key: the broker's own value, then that of all brokers.
fn of_brokers<'a>(
    image: &'a MetadataImage,
    broker: Option<BrokerId>,
    key: &'static ConfigKey,
) -> impl Iterator<Item = ConfigSynonym<'a>> {
    let own = broker.and_then(|broker| image.broker_configs.get(&Some(broker)));
    let of_all = image.broker_configs.get(&None);
    let counts = |value: &String| counts_for_one_broker(key.name, value, of_all);
    let own = own.filter(|own| own.get(key.name).is_some_and(counts));
    let layers = [
        (own, ConfigSource::DynamicBroker),
        (of_all, ConfigSource::DynamicDefaultBroker),
    ];
    layers.into_iter().filter_map(|(configs, source)| {
        let value = sound_value(key, configs)?.into();
        let name = key.name;
        Some(ConfigSynonym {
            name,
            value,
            source,
        })
    })
}

/// A value that does not check, which only a newer version can have stored, is not in force and so not shown.
fn sound_value<'a>(
    key: &ConfigKey,
    configs: Option<&'a BTreeMap<String, String>>,
) -> Option<&'a str> {
    let value = configs?.get(key.name)?;
    key.read(value).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image() -> MetadataImage {
        let mut image = MetadataImage::default();
        let of = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        image
            .broker_configs
            .insert(None, of("log.retention.ms", "3"));
        image
            .broker_configs
            .insert(Some(BrokerId(1)), of("log.retention.ms", "2"));
        image
    }

    fn process(connections_idle_ms: &str) -> ProcessSettings {
        ProcessSettings {
            connections_idle_ms: connections_idle_ms.to_owned(),
            log_directory: "/logs".to_owned(),
            in_force: BTreeMap::new(),
        }
    }

    fn chain<'a>(entry: &ConfigEntry<'a>) -> Vec<(&'a str, String, ConfigSource)> {
        let synonyms = entry.synonyms.iter();
        synonyms
            .map(|synonym| (synonym.name, synonym.value.to_string(), synonym.source))
            .collect()
    }

    fn topic(configs: BTreeMap<String, String>) -> TopicRecord {
        TopicRecord {
            id: control_api::ids::TopicId([7; 16]),
            name: "orders".to_owned(),
            partitions: Vec::new(),
            configs,
        }
    }

    #[test]
    fn a_topics_value_goes_before_the_brokers_and_that_before_the_one_of_all() {
        let topic = topic(BTreeMap::from([(
            "retention.ms".to_owned(),
            "1".to_owned(),
        )]));
        let image = image();
        let entries = of_topic(&image, BrokerId(1), &topic);
        let entry = entries
            .iter()
            .find(|entry| entry.key.name == "retention.ms")
            .unwrap();
        assert_eq!(
            chain(entry),
            [
                ("retention.ms", "1".to_owned(), ConfigSource::Topic),
                (
                    "log.retention.ms",
                    "2".to_owned(),
                    ConfigSource::DynamicBroker
                ),
                (
                    "log.retention.ms",
                    "3".to_owned(),
                    ConfigSource::DynamicDefaultBroker
                ),
                (
                    "log.retention.hours",
                    "168".to_owned(),
                    ConfigSource::Default
                ),
            ]
        );
    }

    #[test]
    fn another_brokers_value_does_not_count() {
        let image = image();
        let process = process("600000");
        let entries = of_broker(&image, BrokerId(2), &process);
        let entry = entries
            .iter()
            .find(|entry| entry.key.name == "log.retention.ms")
            .unwrap();
        let in_force = (Some("3"), ConfigSource::DynamicDefaultBroker);
        assert_eq!(entry.in_force(), in_force);
    }

    #[test]
    fn a_setting_of_the_process_goes_before_its_default_and_is_read_only() {
        let image = image();
        for (value, source) in [
            ("600000", ConfigSource::Default),
            ("5000", ConfigSource::StaticBroker),
        ] {
            let process = process(value);
            let entries = of_broker(&image, BrokerId(1), &process);
            let name = "connections.max.idle.ms";
            let entry = entries.iter().find(|entry| entry.key.name == name).unwrap();
            assert!(entry.read_only);
            assert_eq!(entry.in_force(), (Some(value), source));
            let last = entry.synonyms.last().unwrap();
            assert_eq!(
                (&*last.value, last.source),
                ("600000", ConfigSource::Default)
            );
        }
    }

    #[test]
    fn the_defaults_of_all_brokers_are_only_what_is_set() {
        let image = image();
        let names: Vec<_> = of_all_brokers(&image)
            .iter()
            .map(|entry| entry.key.name)
            .collect();
        assert_eq!(names, ["log.retention.ms"]);
    }

    #[test]
    fn every_key_has_a_value() {
        let image = MetadataImage::default();
        let topic = topic(BTreeMap::new());
        for entry in of_topic(&image, BrokerId(1), &topic) {
            assert_eq!(entry.in_force().0, Some(entry.key.default));
        }
    }
}
