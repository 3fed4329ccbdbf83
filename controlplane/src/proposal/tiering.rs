//! Checks on tiered storage that need the feature level or a topic's other configs.

use config_tables::Configs;
use config_tables::backup;
use config_tables::topic_config::{check_tiering, check_tiering_defaults};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError};

/// Checks the configs that a topic is to have instead of `current`.
pub(super) fn check(
    image: &MetadataImage,
    current: &Configs,
    wanted: &Configs,
) -> Result<(), ControlError> {
    let no_defaults = Configs::new();
    let defaults = image.broker_configs.get(&None).unwrap_or(&no_defaults);
    check_tiering(current, wanted, defaults).map_err(ControlError::InvalidConfig)
}

pub(super) fn check_backup(
    resource: &ConfigResource,
    operation: &ConfigOperation,
) -> Result<(), ControlError> {
    let (ConfigOperation::Set(name, _), ConfigResource::Broker(broker)) = (operation, resource)
    else {
        return Ok(());
    };
    let text = match broker {
        _ if !name.starts_with(backup::KEY_PREFIX) => return Ok(()),
        _ if name == backup::RESTORE_SEQUENCE => format!("only a restore sets {name}"),
        Some(_) => format!("{name} cannot be set for a single broker"),
        None => return Ok(()),
    };
    Err(ControlError::InvalidConfig(text))
}

/// No config call ends a restore. Returns the operation that a replacement of all configs needs.
pub(super) fn kept_restore(
    level: Level,
    current: &Configs,
    change: &ConfigChange,
) -> Result<Option<ConfigOperation>, ControlError> {
    let name = backup::RESTORE_SEQUENCE;
    let Some(sequence) = current.get(name) else {
        return Ok(None);
    };
    let deletion = ConfigOperation::Delete(name.to_owned());
    // Below that level, the brokers end a restore in this way.
    if level >= Level::SAFE_DEFAULTS && change.operations.contains(&deletion) {
        let text = format!("{name} is deleted when the brokers have loaded every partition");
        return Err(ControlError::InvalidConfig(text));
    }
    let kept = ConfigOperation::Set(name.to_owned(), sequence.clone());
    Ok(change.replace_all.then_some(kept))
}

pub(super) fn check_change(
    image: &MetadataImage,
    current: &Configs,
    resource: &ConfigResource,
    wanted: Configs,
) -> Result<(), ControlError> {
    match resource {
        ConfigResource::Broker(broker) => check_defaults(image, *broker, current, wanted),
        ConfigResource::Topic(_) => check(image, current, &wanted),
        ConfigResource::Group(_) => Ok(()),
    }
}

/// A conflict that an earlier release has stored does not block other changes.
fn check_defaults(
    image: &MetadataImage,
    broker: Option<BrokerId>,
    current: &Configs,
    wanted: Configs,
) -> Result<(), ControlError> {
    let check = |own: Configs| {
        let common = broker.and(image.broker_configs.get(&None));
        let mut all = common.cloned().unwrap_or_default();
        all.extend(own);
        check_tiering_defaults(&all)
    };
    match check(wanted) {
        Err(text) if check(current.clone()).is_ok() => Err(ControlError::InvalidConfig(text)),
        _ => Ok(()),
    }
}
