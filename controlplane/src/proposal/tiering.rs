//! Checks on tiered storage that need the feature level or a topic's other configs.

use crate::meta::config_items;
use config_tables::backup;
use config_tables::topic_config::{check_tiering, check_tiering_defaults};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError};
use std::collections::BTreeMap;

type Configs = BTreeMap<String, String>;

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
    change: &ConfigChange,
    list_defaults: &Configs,
) -> Result<(), ControlError> {
    if matches!(change.resource, ConfigResource::Group(_)) {
        return Ok(());
    }
    let mut wanted = match change.replace_all {
        true => Configs::new(),
        false => current.clone(),
    };
    for operation in &change.operations {
        let list = |name: &String| {
            let value = wanted.get(name).or(list_defaults.get(name));
            value.cloned().unwrap_or_default()
        };
        match operation {
            ConfigOperation::Set(name, value) => wanted.insert(name.clone(), value.clone()),
            ConfigOperation::Delete(name) => wanted.remove(name),
            ConfigOperation::Append(name, value) => {
                let items = Vec::from_iter(config_items(&format!("{},{value}", list(name))));
                wanted.insert(name.clone(), items.join(","))
            }
            ConfigOperation::Subtract(name, value) => {
                let mut items = Vec::from_iter(config_items(&list(name)));
                config_items(value).for_each(|removed| items.retain(|it| *it != removed));
                wanted.insert(name.clone(), items.join(","))
            }
        };
    }
    match change.resource {
        ConfigResource::Broker(broker) => check_defaults(image, broker, current, wanted),
        _ => check(image, current, &wanted),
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
