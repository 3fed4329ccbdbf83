//! The check of a new topic's name.

use crate::message::ControlError;
use config_tables::topic_config::is_reserved_topic;

/// Rejects a reserved name for a new topic, with Kafka's error for `__cluster_metadata`.
pub fn check_not_reserved(name: &str) -> Result<(), ControlError> {
    match is_reserved_topic(name) {
        true => Err(ControlError::InvalidRequest(format!(
            "Creation of internal topic {name} is prohibited."
        ))),
        false => Ok(()),
    }
}
