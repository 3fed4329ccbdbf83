//! Checks on compaction settings that need a resource's other configs.

use config_tables::topic_config::check_compaction_lags;
use control_api::message::{ConfigChange, ConfigOperation, ControlError};
use std::collections::BTreeMap;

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
