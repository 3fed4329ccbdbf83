//! What the commands tell a user about a config, beyond the errors that Kafka's protocol prescribes.

use crate::config_key::ConfigKey;
use crate::kafka_settings::{Change, kafka_settings};
use crate::topic_config::{
    BATCH_BYTES_MAX, BROKER_KEYS, PROCESS_KEYS, broker_key, listener_key, topic_key,
};

/// The Jaro-Winkler similarity from which a name is suggested.
const SIMILARITY_MIN: f64 = 0.85;

/// The name that the user probably meant.
pub fn most_similar<'a>(typed: &str, names: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    names
        .map(|name| (strsim::jaro_winkler(typed, name), name))
        .filter(|(similarity, _)| *similarity >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

/// Why a name cannot be set as a dynamic broker config, and what to do instead. `None` if it can be set.
pub fn why_not_dynamic(name: &str) -> Option<String> {
    if broker_key(name).or_else(|| listener_key(name)).is_some() {
        return None;
    }
    if let Some(key) = topic_key(name) {
        let one = format!(
            "`{name}` is a topic config: set it with `millrace topic alter TOPIC --set {name}=VALUE`"
        );
        return Some(match key.broker_key {
            Some(default) => format!("{one}, or set `{default}` as the default of all topics"),
            None => one,
        });
    }
    if let Some(key) = in_milliseconds(name) {
        return Some(format!(
            "`{name}` cannot be changed: set `{key}` instead, in milliseconds or with a unit such as 168h"
        ));
    }
    let setting = kafka_settings().iter().find(|it| it.key.name == name);
    let is_process_key = PROCESS_KEYS.iter().any(|key| key.name == name);
    let reason = match setting.map(|it| it.change) {
        Some(Change::Flag { .. }) => STATIC,
        Some(Change::Controller) => {
            "is a static setting of the controllers: change it in their config files, and restart them"
        }
        Some(Change::Constant) => "is built in and cannot be changed",
        Some(_) => "is a Kafka setting that Millrace does not support",
        None if is_process_key => STATIC,
        None => {
            let hint = match most_similar(name, BROKER_KEYS.iter().map(|key| key.name)) {
                Some(similar) => format!("did you mean `{similar}`?"),
                None => "`millrace-controller configs` lists the keys".to_owned(),
            };
            return Some(format!("`{name}` is not a known config; {hint}"));
        }
    };
    Some(format!("`{name}` {reason}"))
}

const STATIC: &str =
    "is a static setting: change it in the broker's config file, and restart the broker";

/// The dynamic key that replaces one of Kafka's keys in hours or minutes.
pub fn in_milliseconds(name: &str) -> Option<&'static str> {
    match name {
        "log.retention.hours" | "log.retention.minutes" => Some("log.retention.ms"),
        "log.roll.hours" => Some("log.roll.ms"),
        "log.roll.jitter.hours" => Some("log.roll.jitter.ms"),
        _ => None,
    }
}

/// A warning about an accepted topic config that does less than it says.
pub fn topic_warning(name: &str, value: &str) -> Option<String> {
    warning(topic_key(name)?, value)
}

/// The same for a broker config.
pub fn broker_warning(name: &str, value: &str) -> Option<String> {
    warning(broker_key(name)?, value)
}

fn warning(key: &ConfigKey, value: &str) -> Option<String> {
    let name = key.name;
    if !key.acts {
        return Some(format!("`{name}` is stored, but has no effect in Millrace"));
    }
    let bytes: usize = key.read(value).ok()?.parse().ok()?;
    let is_batch_limit = matches!(name, "max.message.bytes" | "message.max.bytes");
    (is_batch_limit && bytes > BATCH_BYTES_MAX).then(|| {
        format!("`{name}` is {bytes}, but Millrace rejects batches over {BATCH_BYTES_MAX} bytes")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_mistake_has_its_own_explanation() {
        for (name, expected) in [
            ("log.retention.msec", "did you mean `log.retention.ms`?"),
            ("zzz", "`millrace-controller configs` lists"),
            ("retention.ms", "or set `log.retention.ms` as the default"),
            ("log.retention.hours", "set `log.retention.ms` instead"),
            ("broker.rack", "restart the broker"),
            ("authorizer.class.name", "restart the broker"),
            ("offsets.retention.minutes", "setting of the controllers"),
            ("fetch.max.bytes", "is built in"),
            ("metric.reporters", "does not support"),
        ] {
            let reason = why_not_dynamic(name).unwrap();
            assert!(reason.contains(expected), "{reason}");
        }
        for name in ["num.io.threads", "listener.name.a.max.connections"] {
            assert_eq!(why_not_dynamic(name), None);
        }
    }

    #[test]
    fn only_values_that_do_less_than_they_say_get_a_warning() {
        assert!(topic_warning("max.message.bytes", " 16777217").is_some());
        assert!(broker_warning("message.max.bytes", "20000000").is_some());
        assert!(topic_warning("preallocate", "true").is_some());
        assert!(broker_warning("num.io.threads", "8").is_some());
        assert_eq!(topic_warning("max.message.bytes", "16777216"), None);
        assert_eq!(topic_warning("retention.bytes", "20000000"), None);
        let rate = "leader.replication.throttled.rate";
        assert_eq!(broker_warning(rate, "1000"), None);
    }
}
