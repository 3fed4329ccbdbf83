//! Tests of the config tables and of how a topic's values are resolved.

use super::*;

fn configs(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = pairs
        .iter()
        .map(|(name, value)| (name.to_string(), value.to_string()));
    owned.collect()
}

#[test]
fn the_tables_are_sorted_documented_and_their_defaults_pass() {
    for table in [TOPIC_KEYS, BROKER_KEYS] {
        assert!(table.is_sorted_by(|a, b| a.name < b.name));
        for key in table {
            assert_eq!(key.read(key.default), Ok(key.default), "{}", key.name);
            assert!(!key.documentation.is_empty(), "{}", key.name);
        }
    }
}

#[test]
fn a_topic_key_and_the_broker_key_behind_it_agree() {
    for key in TOPIC_KEYS.iter().filter(|key| key.acts) {
        let Some(name) = key.broker_key else { continue };
        let behind = broker_key(name).unwrap_or_else(|| panic!("{name} is missing"));
        assert_eq!(
            (key.kind, key.default),
            (behind.kind, behind.default),
            "{name}"
        );
    }
}

#[test]
fn bad_values_are_refused_in_kafkas_words() {
    let cases = [
        ("no.such.key", "1", "Unknown topic config name: no.such.key"),
        (
            "retention.ms",
            "abc",
            "Invalid value abc for configuration retention.ms: Not a number of type LONG",
        ),
        (
            "retention.ms",
            "-2",
            "Invalid value -2 for configuration retention.ms: Value must be at least -1",
        ),
        (
            "segment.bytes",
            "1",
            "Invalid value 1 for configuration segment.bytes: Value must be at least 1048576",
        ),
        (
            "segment.bytes",
            "2147483648",
            "Invalid value 2147483648 for configuration segment.bytes: Not a number of type INT",
        ),
        (
            "write.caching",
            "yes",
            "Invalid value yes for configuration write.caching: Expected value to be either true or false",
        ),
        (
            "cleanup.policy",
            "none",
            "Invalid value none for configuration cleanup.policy: String must be one of: compact, delete",
        ),
    ];
    for (name, value, text) in cases {
        assert_eq!(check_topic_config(name, value), Err(text.to_owned()));
    }
}

#[test]
fn values_are_read_as_kafka_reads_them() {
    let cases = [
        ("preallocate", " TRUE\t", "true"),
        ("write.caching", "False", "false"),
        ("retention.ms", " 5 ", "5"),
        ("retention.ms", "+5", "5"),
        ("retention.bytes", "-2", "-2"),
        ("cleanup.policy", " delete ", "delete"),
        ("cleanup.policy", "delete,delete", "delete,delete"),
        ("message.timestamp.type", "LogAppendTime ", "LogAppendTime"),
        ("max.message.bytes", "2147483647", "2147483647"),
    ];
    for (name, value, read) in cases {
        assert_eq!(
            topic_key(name).unwrap().read(value),
            Ok(read),
            "{name}={value}"
        );
    }
    let given = cases.map(|(name, value, _)| (name, value));
    let config = TopicConfig::resolve(&configs(&given), &configs(&[]));
    assert_eq!(
        (config.write_caching, config.retention_ms),
        (false, Some(5))
    );
    assert_eq!(
        (config.retention_bytes, config.max_message_bytes),
        (None, 16 << 20)
    );
    assert_eq!(config.message_timestamp_type, TimestampType::LogAppendTime);
    for (name, value) in [
        ("write.caching", "t rue"),
        ("write.caching", ""),
        ("retention.ms", ""),
        ("retention.ms", " "),
        ("retention.ms", "5 5"),
        ("retention.ms", "1e3"),
        ("retention.ms", "0x10"),
        ("retention.ms", "5L"),
        ("retention.ms", "\u{a0}5"),
        ("retention.ms", "9223372036854775808"),
        ("segment.bytes", "-9223372036854775808"),
        ("compression.type", "PRODUCER"),
        ("cleanup.policy", "delete, "),
        ("cleanup.policy", "COMPACT"),
        ("min.cleanable.dirty.ratio", "NaN"),
        ("compression.gzip.level", "0"),
        ("remote.storage.enable", "yes"),
        ("max.message.bytes", "2147483648"),
    ] {
        assert!(check_topic_config(name, value).is_err(), "{name}={value}");
    }
    assert_eq!(check_broker_config("message.max.bytes", "41943040"), Ok(()));
}

#[test]
fn an_override_goes_before_the_broker_and_the_broker_before_the_default() {
    let of_broker = configs(&[("log.retention.ms", "5"), ("log.segment.bytes", "2097152")]);
    let own = configs(&[("retention.ms", "-1"), ("write.caching", "true")]);
    let config = TopicConfig::resolve(&own, &of_broker);
    assert_eq!(config.retention_ms, None);
    assert_eq!(config.segment_bytes, 2 << 20);
    assert_eq!(config.max_message_bytes, 1_048_588);
    assert!(config.write_caching);
}

#[test]
fn a_stored_value_that_does_not_check_gives_way_to_the_default() {
    let config = TopicConfig::resolve(&configs(&[("segment.bytes", "soon")]), &configs(&[]));
    assert_eq!(config, TopicConfig::default());
}

#[test]
fn one_brokers_value_goes_before_that_of_all() {
    let merged = broker_configs(
        Some(&configs(&[("num.partitions", "3")])),
        Some(&configs(&[
            ("num.partitions", "2"),
            ("log.retention.ms", "9"),
        ])),
    );
    assert_eq!(broker_value(&merged, "num.partitions"), "3");
    assert_eq!(broker_value(&merged, "log.retention.ms"), "9");
    assert_eq!(broker_value(&merged, "log.segment.bytes"), "1073741824");
}

#[test]
fn the_cleanup_policy_selects_compaction_and_retention() {
    for (policy, compacts, deletes) in [
        ("", false, false),
        ("delete", false, true),
        ("compact", true, false),
        (" compact,compact ", true, false),
        ("compact,delete", true, true),
        ("delete , compact", true, true),
    ] {
        let sizes = configs(&[("log.retention.bytes", "5")]);
        let defaults = configs(&[("log.retention.bytes", "5"), ("log.cleanup.policy", policy)]);
        let config = TopicConfig::resolve(&configs(&[("cleanup.policy", policy)]), &sizes);
        assert_eq!(config, TopicConfig::resolve(&configs(&[]), &defaults));
        assert_eq!(config.compaction.is_some(), compacts, "{policy}");
        assert_eq!(config.retention_ms.is_some(), deletes, "{policy}");
        assert_eq!(config.retention_bytes.is_some(), deletes, "{policy}");
        assert_eq!(config.is_compact_only(), compacts && !deletes, "{policy}");
    }
}

#[test]
fn compaction_settings_come_from_the_topic_and_then_the_broker() {
    let own = configs(&[
        ("cleanup.policy", "compact"),
        ("min.cleanable.dirty.ratio", "1e-1"),
        ("min.compaction.lag.ms", "7"),
    ]);
    let defaults = configs(&[
        ("log.cleaner.delete.retention.ms", "3"),
        ("log.cleaner.max.compaction.lag.ms", "5"),
        ("log.cleaner.min.cleanable.ratio", "1"),
    ]);
    let expected = CompactionConfig {
        delete_retention_ms: 3,
        min_lag_ms: 7,
        max_lag_ms: 7,
        min_dirty_ppm: 100_000,
    };
    let config = TopicConfig::resolve(&own, &defaults);
    assert_eq!(config.compaction, Some(expected));
}
