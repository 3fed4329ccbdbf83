//! The broker settings of Kafka that are not in `topic_config.rs`. Tools ask for them, so all are shown; `docs/reference/configuration.md` lists them.

use crate::config_key::{ConfigKey, ConfigType, long, of_type};
use std::sync::LazyLock;

/// A line each: `name TAB type TAB change`, and TAB and the default where there is one; of Apache Kafka 4.4.
static TABLE: &str = include_str!("kafka_settings.txt");

static SETTINGS: LazyLock<Vec<KafkaSetting>> =
    LazyLock::new(|| TABLE.lines().filter_map(setting).collect());

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// Read-only and without effect.
    Fixed,
    /// Read-only, and the value shown is in force.
    Constant,
    /// Read-only; the value in force is a setting of the controllers.
    Controller,
    /// Kafka takes it while it runs, and it would mean something.
    Refused,
    /// Set when the broker starts, by the flag of that name. `read_only` is what Kafka reports for it.
    Flag { read_only: bool },
    /// Accepted, and nothing comes of it.
    Kept,
    /// A throttle rate, shown only where it is set.
    Hidden,
}

#[derive(Debug)]
pub struct KafkaSetting {
    pub key: ConfigKey,
    pub change: Change,
}

/// All of them, ordered by name.
pub fn kafka_settings() -> &'static [KafkaSetting] {
    &SETTINGS
}

fn find(name: &str) -> Option<&'static KafkaSetting> {
    let place = SETTINGS.binary_search_by(|setting| setting.key.name.cmp(name));
    Some(&SETTINGS[place.ok()?])
}

/// Whether or not it may be changed.
pub(crate) fn any(name: &str) -> Option<&'static ConfigKey> {
    find(name).map(|setting| &setting.key)
}

/// The key of a setting that may be changed.
pub(crate) fn kept(name: &str) -> Option<&'static ConfigKey> {
    let setting = find(name)?;
    matches!(setting.change, Change::Kept | Change::Hidden).then_some(&setting.key)
}

fn setting(line: &'static str) -> Option<KafkaSetting> {
    let mut parts = line.split('\t');
    let name = parts.next()?;
    let kind = match parts.next()? {
        "boolean" => ConfigType::Boolean,
        "string" => ConfigType::String,
        "int" => ConfigType::Int,
        "short" => ConfigType::Short,
        "long" => ConfigType::Long,
        "double" => ConfigType::Double,
        "list" => ConfigType::List,
        "class" => ConfigType::Class,
        "password" => ConfigType::Password,
        _ => return None,
    };
    let change = match parts.next()? {
        "fixed" => Change::Fixed,
        "constant" => Change::Constant,
        "controller" => Change::Controller,
        "refused" => Change::Refused,
        "flag" => Change::Flag { read_only: true },
        "flag-dynamic-in-kafka" => Change::Flag { read_only: false },
        "kept" => Change::Kept,
        "hidden" => Change::Hidden,
        _ => return None,
    };
    let documentation = match change {
        Change::Constant => "Built into Millrace.",
        Change::Controller => "Configured on the controllers.",
        Change::Flag { .. } => "Set when the broker starts, with the flag of the same name.",
        Change::Refused => "Not supported by Millrace.",
        Change::Fixed | Change::Kept => "Has no effect in Millrace.",
        Change::Hidden => "",
    };
    let key = match change {
        Change::Hidden => long(name, "", 0, None).shown_unset(),
        _ => of_type(name, kind, parts.next()),
    };
    let key = key.documented(documentation);
    Some(KafkaSetting { key, change })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_a_setting_in_order_and_its_default_passes() {
        assert_eq!(SETTINGS.len(), TABLE.lines().count());
        assert!(SETTINGS.is_sorted_by(|a, b| a.key.name < b.key.name));
        for KafkaSetting { key, .. } in kafka_settings() {
            let sound = key.shown_unset || key.read(key.default).is_ok();
            assert!(sound, "{}", key.name);
        }
    }

    #[test]
    fn only_what_promises_nothing_may_be_set() {
        assert!(kept("num.io.threads").is_some());
        assert!(kept("leader.replication.throttled.rate").is_some());
        for name in [
            "ssl.keystore.location",
            "metric.reporters",
            "num.quota.samples",
            "",
        ] {
            assert!(kept(name).is_none(), "{name}");
        }
    }
}
