//! This broker's log levels, as the configs of a `BROKER_LOGGER` resource (KIP-412).

use super::admin::Refusal;
use super::config_changes::{DELETE, SET, Wanted};
use super::config_resources::{self, BROKER_LOGGER};
use crate::request::access::Access;
use control_api::audit::{Change, Verdict};
use control_api::ids::BrokerId;
use control_api::security::acl::Operation;
use process_support::log_levels::Changes;
use wire::ErrorCode;

/// It needs no controller, so it also works on a broker that is cut off.
pub(super) fn alter(
    broker: BrokerId,
    access: &Access<'_>,
    wanted: &Wanted<'_>,
    validate_only: bool,
) -> Result<(), Refusal> {
    let name = wanted.resource_name;
    check_name(name, broker)?;
    config_resources::authorize(access, Operation::AlterConfigs, BROKER_LOGGER, name)?;
    let invalid = |text| Refusal::new(ErrorCode::InvalidConfig, text);
    let mut changes = Changes::default();
    for setting in &wanted.settings {
        let value = match (setting.operation, setting.value) {
            (SET, Some(value)) => Some(value),
            (DELETE, _) => None,
            _ => return Err(Refusal::invalid_request("A log level is set or deleted.")),
        };
        changes.add(setting.name, value).map_err(invalid)?;
    }
    if !validate_only {
        changes.apply().map_err(invalid)?;
        let change = Change::new("set_log_level", format!("broker {broker}"), changes);
        access.actor().log(&change, &Verdict::Done);
    }
    Ok(())
}

/// Loggers have no cluster-wide default, so the name must be this broker's id.
pub(super) fn check_name(name: &str, broker: BrokerId) -> Result<(), Refusal> {
    match config_resources::broker(name, broker)? {
        Some(_) => Ok(()),
        None => Err(Refusal::invalid_request("Broker id must not be empty")),
    }
}
