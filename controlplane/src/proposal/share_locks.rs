//! Checks a share group's lock duration against the bounds in the broker configs.

use config_tables::share_config::{LOCK_DURATION_MS, lock_ms_bounds};
use config_tables::topic_config::broker_configs;
use control_api::image::MetadataImage;
use control_api::message::{ConfigOperation, ConfigResource, ControlError};

pub(super) fn check(
    image: &MetadataImage,
    resource: &ConfigResource,
    operation: &ConfigOperation,
) -> Result<(), ControlError> {
    let (ConfigResource::Group(_), ConfigOperation::Set(name, value)) = (resource, operation)
    else {
        return Ok(());
    };
    // The table of keys rejects what is not a number.
    let (LOCK_DURATION_MS, Ok(ms)) = (name.as_str(), value.trim().parse::<u64>()) else {
        return Ok(());
    };
    let configs = |broker| image.broker_configs.get(&broker);
    let brokers = image.brokers.keys().copied().map(Some);
    for broker in brokers.chain(image.brokers.is_empty().then_some(None)) {
        let bounds = lock_ms_bounds(&broker_configs(configs(broker), configs(None)));
        if !bounds.contains(&ms) {
            return Err(ControlError::InvalidConfig(format!(
                "{name} must be in the range {} to {} inclusive. The broker configs \
                 group.share.min.record.lock.duration.ms and group.share.max.record.lock.duration.ms set these bounds.",
                bounds.start(),
                bounds.end(),
            )));
        }
    }
    Ok(())
}
