//! Which configs of a source topic its copy gets.

use config_tables::topic_config::{BATCH_BYTES_MAX, check_topic_config, topic_key};
use control_api::image::MetadataImage;
use kafka_client::configs::Config;
use std::collections::BTreeMap;

/// These decide which records a topic accepts and keeps. The copy gets their effective values, and follows changes. Other configs are
/// copied once, and only if the source's topic sets them.
pub(super) const FOLLOWED: [&str; 11] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

pub(super) const DELETE_RETENTION_MS: &str = "delete.retention.ms";
const TIMESTAMP_LIMIT: &str = "message.timestamp.difference.max.ms";

#[derive(Debug, Default)]
pub struct Translation {
    pub configs: BTreeMap<String, String>,
    /// What does not carry over, each as a sentence without a full stop.
    pub omitted: Vec<String>,
}

/// `broker_defaults` are the destination's. A followed config is left unset where those give the same value.
pub fn translate(source: &[Config], broker_defaults: &BTreeMap<String, String>) -> Translation {
    let mut translation = Translation::default();
    let limits = split_timestamp_limit(source);
    for Config {
        name,
        value,
        source,
    } in source.iter().chain(&limits)
    {
        if name == TIMESTAMP_LIMIT {
            continue;
        }
        let (is_own, value) = (*source == "topic", value.as_deref().unwrap_or_default());
        if !is_own
            && (!FOLLOWED.contains(&name.as_str())
                || default_of(name, broker_defaults) == Some(value))
        {
            continue;
        }
        let refusal = match name.as_str() {
            it if it.starts_with("remote.") || it.starts_with("local.retention.") => {
                Some("turn tiering on yourself".to_owned())
            }
            it if it.ends_with(".throttled.replicas") => {
                Some("it names the source's brokers".to_owned())
            }
            _ => check_topic_config(name, value).err(),
        };
        if let Some(reason) = refusal {
            translation
                .omitted
                .push(format!("{name}={value} is not copied: {reason}"));
            continue;
        }
        if name == "max.message.bytes" && value.parse().is_ok_and(|it: usize| it > BATCH_BYTES_MAX)
        {
            translation.omitted.push(format!(
                "{name} is {value}, but a batch above 16 MiB stops its partition"
            ));
        }
        translation.configs.insert(name.clone(), value.to_owned());
    }
    translation
}

/// Before Kafka 3.6, one config limits timestamps in both directions. It has no limit by default.
fn split_timestamp_limit(source: &[Config]) -> Vec<Config> {
    const UNLIMITED: &str = "9223372036854775807";
    let find = |name: &str| source.iter().find(|it| it.name == name);
    let Some(limit) = find(TIMESTAMP_LIMIT) else {
        return Vec::new();
    };
    let is_limited = limit.value.as_deref() != Some(UNLIMITED);
    let is_unset = |name: &&str| {
        find(name).is_none_or(|it| is_limited && it.value.as_deref() == Some(UNLIMITED))
    };
    let names = [
        "message.timestamp.after.max.ms",
        "message.timestamp.before.max.ms",
    ];
    let config = |name: &str| Config {
        name: name.to_owned(),
        value: limit.value.clone(),
        source: limit.source,
    };
    names.into_iter().filter(is_unset).map(config).collect()
}

/// A source topic's value of a config.
pub(super) fn value_of<'a>(source: &'a [Config], name: &str) -> Option<&'a str> {
    source.iter().find(|it| it.name == name)?.value.as_deref()
}

/// The `delete.retention.ms` of a topic with these configs here, even if it is not compacted.
pub(super) fn delete_retention_ms(image: &MetadataImage, own: &BTreeMap<String, String>) -> u64 {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    let defaults = image.broker_configs.get(&None).unwrap_or(&NONE);
    let own = own.get(DELETE_RETENTION_MS).map(String::as_str);
    let value = own.or_else(|| default_of(DELETE_RETENTION_MS, defaults));
    value.and_then(|it| it.trim().parse().ok()).unwrap_or(0)
}

fn default_of<'a>(name: &str, broker_defaults: &'a BTreeMap<String, String>) -> Option<&'a str> {
    let key = topic_key(name)?;
    let set = key.broker_key.and_then(|it| broker_defaults.get(it));
    Some(set.map_or(key.default, String::as_str))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_is_the_sources_and_durability_is_the_destinations() {
        let source = [
            ("retention.ms", "604800000", "default"),
            ("retention.bytes", "-1", "default"),
            ("cleanup.policy", "compact", "broker"),
            ("min.insync.replicas", "1", "broker"),
            ("segment.ms", "5000", "topic"),
            ("remote.storage.enable", "true", "topic"),
            ("confluent.placement.constraints", "x", "topic"),
        ];
        let source = source.map(|(name, value, source)| Config {
            name: name.to_owned(),
            value: Some(value.to_owned()),
            source,
        });
        let translation = translate(
            &source,
            &[("log.retention.ms".to_owned(), "1000".to_owned())].into(),
        );
        let configs = Vec::from_iter(
            translation
                .configs
                .iter()
                .map(|(name, value)| format!("{name}={value}")),
        );
        assert_eq!(
            configs,
            [
                "cleanup.policy=compact",
                "retention.ms=604800000",
                "segment.ms=5000"
            ]
        );
        assert_eq!(translation.omitted.len(), 2);
    }
}
