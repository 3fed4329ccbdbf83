//! Checks on connection limits that need a broker's other configs.

use config_tables::connection_limits::{
    MAX_CONNECTIONS_PER_IP, MAX_CONNECTIONS_PER_IP_OVERRIDES, parse_overrides, split_listener_key,
};
use config_tables::topic_config::{broker_configs, broker_value};
use control_api::image::MetadataImage;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError};
use std::collections::BTreeMap;

/// For one broker, or for the default of all. The names are the client's choice, so their number needs a limit.
const LISTENER_KEYS_MAX: usize = 64;

/// `current` are the configs of the change's resource.
pub(super) fn check_change(
    image: &MetadataImage,
    current: &BTreeMap<String, String>,
    change: &ConfigChange,
) -> Result<(), ControlError> {
    let ConfigResource::Broker(broker) = change.resource else {
        return Ok(());
    };
    let invalid = |text| Err(ControlError::InvalidConfig(text));
    let mut configs = match change.replace_all {
        true => BTreeMap::new(),
        false => current.clone(),
    };
    for operation in &change.operations {
        match operation {
            ConfigOperation::Set(name, value) => {
                configs.insert(name.clone(), value.clone());
            }
            ConfigOperation::Delete(name) => {
                configs.remove(name);
            }
            ConfigOperation::Append(..) | ConfigOperation::Subtract(..) => {}
        }
    }
    let of_listeners = configs.keys().filter_map(|name| split_listener_key(name));
    if of_listeners.count() > LISTENER_KEYS_MAX {
        return invalid(format!(
            "At most {LISTENER_KEYS_MAX} configs may be set for single listeners"
        ));
    }
    let in_force = match broker {
        Some(_) => broker_configs(Some(&configs), image.broker_configs.get(&None)),
        None => configs,
    };
    // No client could connect, not even to undo the change.
    let overrides = parse_overrides(broker_value(&in_force, MAX_CONNECTIONS_PER_IP_OVERRIDES));
    let per_ip = broker_value(&in_force, MAX_CONNECTIONS_PER_IP).parse::<i32>();
    match per_ip == Ok(0) && overrides.is_none_or(|it| it.is_empty()) {
        true => invalid(format!(
            "{MAX_CONNECTIONS_PER_IP} can be zero only if {MAX_CONNECTIONS_PER_IP_OVERRIDES} is set"
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proposal::config_changes;

    fn is_accepted(settings: &[(&str, &str)]) -> bool {
        let image = MetadataImage::default();
        let set =
            |(name, value): &(&str, &str)| ConfigOperation::Set((*name).into(), (*value).into());
        let change = ConfigChange {
            resource: ConfigResource::Broker(None),
            operations: settings.iter().map(set).collect(),
            replace_all: false,
        };
        config_changes(&image, vec![change]).2.is_empty()
    }

    #[test]
    fn a_limit_of_zero_for_each_address_needs_an_override() {
        let zero = (MAX_CONNECTIONS_PER_IP, "0");
        let exception = (MAX_CONNECTIONS_PER_IP_OVERRIDES, "10.0.0.1:5");
        assert!(!is_accepted(&[zero]));
        assert!(is_accepted(&[zero, exception]));
    }

    #[test]
    fn the_number_of_listener_configs_is_limited() {
        let names =
            (0..=LISTENER_KEYS_MAX).map(|it| format!("listener.name.l{it}.max.connections"));
        let names: Vec<String> = names.collect();
        let settings: Vec<_> = names.iter().map(|name| (name.as_str(), "5")).collect();
        assert!(is_accepted(&settings[1..]));
        assert!(!is_accepted(&settings));
    }
}
