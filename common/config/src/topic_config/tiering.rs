//! The settings of a tiered topic (KIP-405), and the checks on them that span more than one key.

use super::Values;
use super::compaction::includes;
use crate::config_key::trimmed;
use std::collections::BTreeMap;

pub const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
/// The broker's limits on its transfers to and from the object store.
pub const REMOTE_COPY_BYTES_PER_SECOND: &str = "remote.log.manager.copy.max.bytes.per.second";
pub const REMOTE_FETCH_BYTES_PER_SECOND: &str = "remote.log.manager.fetch.max.bytes.per.second";

/// The value of a local retention that stands for the total one.
const AS_TOTAL: i64 = -2;

/// Only `is_enabled` and `deletes_on_disable` count unless the topic is tiered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TieringConfig {
    pub is_enabled: bool,
    /// False with `remote.log.copy.disable`.
    pub uploads: bool,
    pub deletes_on_disable: bool,
    /// `None`: no limit.
    pub local_retention_bytes: Option<u64>,
    /// `None`: no limit.
    pub local_retention_ms: Option<u64>,
}

impl TieringConfig {
    /// Unless the policy `deletes`, there is no total retention for a local one to default to.
    pub(super) fn read(values: &Values<'_>, deletes: bool) -> Self {
        let local = |name, total| match values.number(name) {
            AS_TOTAL => values.limit(total).filter(|_| deletes),
            _ => values.limit(name),
        };
        TieringConfig {
            is_enabled: values.number(REMOTE_STORAGE_ENABLE),
            uploads: !values.number::<bool>("remote.log.copy.disable"),
            deletes_on_disable: values.number("remote.log.delete.on.disable"),
            local_retention_bytes: local("local.retention.bytes", "retention.bytes"),
            local_retention_ms: local("local.retention.ms", "retention.ms"),
        }
    }
}

/// Whether setting the topic key `name` to `value` turns tiered storage on.
pub fn enables_tiering(name: &str, value: &str) -> bool {
    name == REMOTE_STORAGE_ENABLE && trimmed(value).eq_ignore_ascii_case("true")
}

/// Checks the overrides that a topic is to have instead of `current`. `Err` is the text for the client.
pub fn check_tiering(
    current: &BTreeMap<String, String>,
    wanted: &BTreeMap<String, String>,
    broker_defaults: &BTreeMap<String, String>,
) -> Result<(), String> {
    let [current, wanted] = [current, wanted].map(|overrides| Values {
        overrides,
        broker_defaults,
    });
    let config = TieringConfig::read(&wanted, true);
    if !config.is_enabled {
        return match TieringConfig::read(&current, true).is_enabled && !config.deletes_on_disable {
            true => Err(format!(
                "Disabling {REMOTE_STORAGE_ENABLE} deletes the records that are only in the object store. To confirm, also set \
                 remote.log.delete.on.disable=true. To keep them and stop uploading, set remote.log.copy.disable=true instead."
            )),
            false => Ok(()),
        };
    }
    if includes(wanted.text("cleanup.policy"), "compact") {
        return Err("A topic cannot be both tiered and compacted.".to_owned());
    }
    for (name, local) in [
        ("retention.bytes", config.local_retention_bytes),
        ("retention.ms", config.local_retention_ms),
    ] {
        let total = wanted.limit(name);
        if local.unwrap_or(u64::MAX) > total.unwrap_or(u64::MAX) {
            let total = wanted.text(name);
            return Err(format!("local.{name} must not exceed {name} ({total})."));
        }
        if !config.uploads && local != total {
            return Err(format!(
                "With remote.log.copy.disable=true, local.{name} must be {AS_TOTAL} or equal to {name}."
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(current: &str, wanted: &str, defaults: &str) -> Result<(), String> {
        let configs = |text: &str| {
            let text = text.replace("on ", "remote.storage.enable=true ");
            let pairs = text.split_whitespace().filter_map(|it| it.split_once('='));
            pairs.map(|(k, v)| (k.to_owned(), v.to_owned())).collect()
        };
        check_tiering(&configs(current), &configs(wanted), &configs(defaults))
    }

    #[test]
    fn conflicting_configs_are_rejected_only_for_a_tiered_topic() {
        for (configs, defaults, reason) in [
            ("cleanup.policy=delete,compact", "", "compacted"),
            ("", "log.cleanup.policy=compact", "compacted"),
            ("local.retention.ms=6 retention.ms=5", "", "not exceed"),
            ("local.retention.ms=-1", "", "not exceed"),
            (
                "retention.bytes=5",
                "log.local.retention.bytes=6",
                "not exceed",
            ),
            (
                "remote.log.copy.disable=true local.retention.ms=5",
                "",
                "or equal",
            ),
        ] {
            assert_eq!(check("", configs, defaults), Ok(()));
            let error = check("", &format!("on {configs}"), defaults).unwrap_err();
            assert!(error.contains(reason), "{configs}: {error}");
        }
        for configs in [
            "on cleanup.policy=",
            "on local.retention.bytes=5 local.retention.ms=604800000",
            "on local.retention.ms=-1 retention.ms=-1",
            "on remote.log.copy.disable=true",
        ] {
            assert_eq!(check("", configs, ""), Ok(()), "{configs}");
        }
    }

    #[test]
    fn disabling_needs_a_confirmation() {
        assert!(check("on ", "", "").unwrap_err().contains("To confirm"));
        let confirmed = "remote.log.delete.on.disable=true";
        assert_eq!(check("on ", confirmed, ""), Ok(()));
    }
}
