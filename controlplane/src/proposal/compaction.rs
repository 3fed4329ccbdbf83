//! Checks on compaction settings that need the feature level or a resource's other configs.

use config_tables::topic_config::{check_compaction_lags, enables_compaction};
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ControlError};
use std::collections::BTreeMap;

/// A broker of an earlier release would read `compact` as `delete`, and apply retention to the topic.
pub(super) fn check_policy(level: Level, name: &str, value: &str) -> Result<(), ControlError> {
    let needed = Level::COMPACTION;
    if level >= needed || !enables_compaction(name, value) {
        return Ok(());
    }
    Err(ControlError::InvalidConfig(format!(
        "{name}=compact needs feature level {needed}, and the cluster is at {level}. Upgrade all brokers and controllers, then run `millrace features --raise {needed}`."
    )))
}

/// Checks the lags that a change leaves in a topic whose configs are `current`. A change of other keys always passes, because earlier
/// releases stored conflicting lags.
pub(super) fn check_changed_lags(
    current: BTreeMap<String, String>,
    change: &ConfigChange,
) -> Result<(), ControlError> {
    let mut configs = match change.replace_all {
        true => BTreeMap::new(),
        false => current,
    };
    let mut sets_a_lag = false;
    for operation in &change.operations {
        match operation {
            ConfigOperation::Set(name, value) => {
                sets_a_lag |= name.ends_with(".compaction.lag.ms");
                configs.insert(name.clone(), value.clone());
            }
            ConfigOperation::Delete(name) => {
                configs.remove(name);
            }
            ConfigOperation::Append(..) | ConfigOperation::Subtract(..) => {}
        }
    }
    match sets_a_lag {
        true => check_compaction_lags(&configs).map_err(ControlError::InvalidConfig),
        false => Ok(()),
    }
}
