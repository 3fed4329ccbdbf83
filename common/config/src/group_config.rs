//! What can be set for a single group (Kafka's resource type GROUP), and goes before what its brokers are told for all groups.

use crate::config_key::{ConfigKey, int};
use crate::topic_config::{broker_key, broker_value};
use crate::{kafka_settings, share_config, streams_config};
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

static KEYS: LazyLock<Vec<ConfigKey>> = LazyLock::new(|| {
    let others = share_config::KEYS.into_iter().chain(streams_config::KEYS);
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

/// The group's own value, or else the broker's, or else the default.
pub fn group_value<'a>(
    of_group: Option<&'a BTreeMap<String, String>>,
    of_broker: &'a BTreeMap<String, String>,
    name: &str,
) -> &'a str {
    let key = group_key(name).expect("asked for by a name that is in the table");
    let own = of_group.and_then(|configs| configs.get(name));
    let own = own.and_then(|value| key.read(value).ok());
    let behind = key.broker_key.filter(|name| broker_key(name).is_some());
    own.unwrap_or_else(|| behind.map_or(key.default, |name| broker_value(of_broker, name)))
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
