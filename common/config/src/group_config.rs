//! What can be set for a single group (Kafka's resource type GROUP), and goes before what its brokers are told for all groups.

use crate::config_key::{ConfigKey, ConfigType, int, of_type};
use crate::kafka_settings;
use crate::topic_config::{broker_key, broker_value};
use std::collections::BTreeMap;
use std::sync::LazyLock;

pub const SESSION_TIMEOUT_MS: &str = "consumer.session.timeout.ms";
pub const HEARTBEAT_INTERVAL_MS: &str = "consumer.heartbeat.interval.ms";

/// The bounds are what Kafka's brokers have for them by default (`group.consumer.min.session.timeout.ms` and its neighbours).
const CONSUMERS: [ConfigKey; 3] = [
    int(
        "consumer.assignment.interval.ms",
        "1000",
        0,
        Some("group.consumer.assignment.interval.ms"),
    )
    .at_most(15_000)
    .documented(
        "Accepted but has no effect: partitions are assigned when a member sends a heartbeat.",
    )
    .without_effect(),
    int(
        HEARTBEAT_INTERVAL_MS,
        "5000",
        5_000,
        Some("group.consumer.heartbeat.interval.ms"),
    )
    .at_most(15_000)
    .documented("Heartbeat interval for members that use the consumer protocol."),
    int(
        SESSION_TIMEOUT_MS,
        "45000",
        45_000,
        Some("group.consumer.session.timeout.ms"),
    )
    .at_most(60_000)
    .documented(
        "A member that uses the consumer protocol is removed after this long without a heartbeat.",
    ),
];

/// For groups of kinds that are not there, share and streams groups: kept and shown. Each with its type, its default, and the broker's key
/// that it goes before.
const OTHERS: [(&str, ConfigType, &str, Option<&str>); 18] = [
    (
        "errors.deadletterqueue.copy.record.enable",
        ConfigType::Boolean,
        "false",
        None,
    ),
    (
        "errors.deadletterqueue.topic.name",
        ConfigType::String,
        "",
        None,
    ),
    (
        "share.assignment.interval.ms",
        ConfigType::Int,
        "1000",
        Some("group.share.assignment.interval.ms"),
    ),
    (
        "share.auto.offset.reset",
        ConfigType::String,
        "latest",
        None,
    ),
    (
        "share.delivery.count.limit",
        ConfigType::Int,
        "5",
        Some("group.share.delivery.count.limit"),
    ),
    (
        "share.heartbeat.interval.ms",
        ConfigType::Int,
        "5000",
        Some("group.share.heartbeat.interval.ms"),
    ),
    (
        "share.isolation.level",
        ConfigType::String,
        "read_uncommitted",
        None,
    ),
    (
        "share.partition.max.record.locks",
        ConfigType::Int,
        "2000",
        Some("group.share.partition.max.record.locks"),
    ),
    (
        "share.record.lock.duration.ms",
        ConfigType::Int,
        "30000",
        Some("group.share.record.lock.duration.ms"),
    ),
    (
        "share.renew.acknowledge.enable",
        ConfigType::Boolean,
        "true",
        None,
    ),
    (
        "share.session.timeout.ms",
        ConfigType::Int,
        "45000",
        Some("group.share.session.timeout.ms"),
    ),
    (
        "streams.assignment.interval.ms",
        ConfigType::Int,
        "1000",
        Some("group.streams.assignment.interval.ms"),
    ),
    (
        "streams.assignor.name",
        ConfigType::String,
        "sticky",
        Some("group.streams.assignors"),
    ),
    (
        "streams.heartbeat.interval.ms",
        ConfigType::Int,
        "5000",
        Some("group.streams.heartbeat.interval.ms"),
    ),
    (
        "streams.initial.rebalance.delay.ms",
        ConfigType::Int,
        "3000",
        Some("group.streams.initial.rebalance.delay.ms"),
    ),
    (
        "streams.num.standby.replicas",
        ConfigType::Int,
        "0",
        Some("group.streams.num.standby.replicas"),
    ),
    (
        "streams.rack.aware.assignment.tags",
        ConfigType::List,
        "",
        Some("group.streams.rack.aware.assignment.tags"),
    ),
    (
        "streams.session.timeout.ms",
        ConfigType::Int,
        "45000",
        Some("group.streams.session.timeout.ms"),
    ),
];

static KEYS: LazyLock<Vec<ConfigKey>> = LazyLock::new(|| {
    let others = OTHERS.iter();
    let others = others
        .map(|(name, kind, default, broker)| of_type(name, *kind, Some(default)).before(*broker));
    CONSUMERS.into_iter().chain(others).collect()
});

/// Ordered by name, as tools print them.
pub fn group_keys() -> &'static [ConfigKey] {
    &KEYS
}

pub fn group_key(name: &str) -> Option<&'static ConfigKey> {
    KEYS.iter().find(|key| key.name == name)
}

/// The broker's key that a group's goes before, be it one that can be changed or not.
pub fn behind(key: &ConfigKey) -> Option<&'static ConfigKey> {
    let name = key.broker_key?;
    broker_key(name).or_else(|| kafka_settings::any(name))
}

/// `Err` is the text for the client, worded as Kafka words it.
pub fn check_group_config(name: &str, value: &str) -> Result<(), String> {
    let key = group_key(name).ok_or_else(|| format!("Unknown group config name: {name}"))?;
    key.read(value).map(drop)
}

/// The value in force for a group, of which this is set: that, or what its broker has for all. The key must have one there that may be changed.
pub fn group_value<'a>(
    of_group: Option<&'a BTreeMap<String, String>>,
    of_broker: &'a BTreeMap<String, String>,
    name: &str,
) -> &'a str {
    let key = group_key(name).expect("asked for by a name that is in the table");
    let own = of_group.and_then(|configs| configs.get(name));
    let own = own.and_then(|value| key.read(value).ok());
    let behind = key.broker_key.expect("it is a default of the broker's");
    own.unwrap_or_else(|| broker_value(of_broker, behind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_in_order_and_each_stands_before_one_of_the_brokers() {
        assert!(group_keys().is_sorted_by(|a, b| a.name < b.name));
        for key in group_keys() {
            assert!(key.read(key.default).is_ok(), "{}", key.name);
            let behind = behind(key).map(|behind| behind.default);
            let expected = key.broker_key.map(|_| key.default);
            assert_eq!(behind, expected, "{}", key.name);
        }
    }

    #[test]
    fn a_groups_value_goes_before_that_of_all_within_kafkas_bounds() {
        let set = |name: &str, value: &str| BTreeMap::from([(name.to_owned(), value.to_owned())]);
        let of_broker = set("group.consumer.session.timeout.ms", "46000");
        let value =
            |of_group: Option<&_>| group_value(of_group, &of_broker, SESSION_TIMEOUT_MS).to_owned();
        assert_eq!(value(None), "46000");
        assert_eq!(value(Some(&set(SESSION_TIMEOUT_MS, "50000"))), "50000");
        for wrong in ["44999", "60001", "soon"] {
            assert!(check_group_config(SESSION_TIMEOUT_MS, wrong).is_err());
            assert_eq!(value(Some(&set(SESSION_TIMEOUT_MS, wrong))), "46000");
        }
        let unknown = check_group_config("no.such.key", "1").unwrap_err();
        assert_eq!(unknown, "Unknown group config name: no.such.key");
    }
}
