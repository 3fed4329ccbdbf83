//! Limits on the size of config values: Kafka's limit for each value, and a cluster-wide one that keeps the metadata image within a frame.

use crate::meta::config_items;
use control_api::frame::FRAME_BYTES_MAX;
use control_api::image::MetadataImage;
use control_api::message::{ConfigOperation, ControlError};
use std::collections::{BTreeMap, BTreeSet};

/// Kafka's limit: the longest string that every version of DescribeConfigs can carry.
const VALUE_BYTES_MAX: usize = i16::MAX as usize;

/// Values up to this size do not count against the cluster-wide limit.
const SHORT_VALUE_BYTES_MAX: usize = 64;

/// Enough to throttle every replica of 100,000 partitions with three replicas each.
const LONG_VALUES_BYTES_MAX: usize = 8 << 20;

const _: () = assert!(
    LONG_VALUES_BYTES_MAX <= FRAME_BYTES_MAX / 8,
    "long values must leave most of a frame to the rest of the image"
);

/// The bytes of long values in an image, plus those that the current request adds.
pub(super) struct ConfigBudget<'a> {
    image: &'a MetadataImage,
    /// Counted on first use, because most requests have no long value.
    used: Option<usize>,
}

impl<'a> ConfigBudget<'a> {
    pub(super) fn new(image: &'a MetadataImage) -> Self {
        ConfigBudget { image, used: None }
    }

    /// Checks the value that an operation leaves in a resource whose configs are `current`.
    pub(super) fn admit_operation(
        &mut self,
        current: &BTreeMap<String, String>,
        operation: &ConfigOperation,
    ) -> Result<(), ControlError> {
        let old = |name: &String| current.get(name).map_or("", String::as_str);
        match operation {
            ConfigOperation::Set(name, value) => self.admit(old(name).len(), value.len()),
            ConfigOperation::Append(name, value) => {
                check_length(value.len())?;
                let known: BTreeSet<String> = config_items(old(name)).collect();
                let added = config_items(value).filter(|item| !known.contains(item));
                let added: usize = added.map(|item| item.len() + 1).sum();
                self.admit(old(name).len(), old(name).len() + added)
            }
            ConfigOperation::Subtract(_, value) => check_length(value.len()),
            ConfigOperation::Delete(_) => Ok(()),
        }
    }

    /// Checks a value of `new_bytes` that replaces one of `old_bytes`.
    pub(super) fn admit(&mut self, old_bytes: usize, new_bytes: usize) -> Result<(), ControlError> {
        check_length(new_bytes)?;
        let growth = charged(new_bytes).saturating_sub(charged(old_bytes));
        if growth == 0 {
            return Ok(());
        }
        let used = self.used.get_or_insert_with(|| used_by(self.image));
        if *used + growth > LONG_VALUES_BYTES_MAX {
            return Err(ControlError::InvalidConfig(format!(
                "Configuration values longer than {SHORT_VALUE_BYTES_MAX} bytes may total at most {LONG_VALUES_BYTES_MAX} bytes in a cluster."
            )));
        }
        *used += growth;
        Ok(())
    }
}

fn check_length(bytes: usize) -> Result<(), ControlError> {
    if bytes > VALUE_BYTES_MAX {
        return Err(ControlError::InvalidConfig(format!(
            "The configuration value cannot be added because it exceeds the maximum value size of {VALUE_BYTES_MAX} bytes."
        )));
    }
    Ok(())
}

fn charged(bytes: usize) -> usize {
    if bytes > SHORT_VALUE_BYTES_MAX {
        bytes
    } else {
        0
    }
}

fn used_by(image: &MetadataImage) -> usize {
    let of_topics = image.topics.values().map(|topic| &topic.configs);
    let all = of_topics
        .chain(image.broker_configs.values())
        .chain(image.group_configs.values());
    let values = all.flat_map(BTreeMap::values);
    values.map(|value| charged(value.len())).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_cannot_grow_past_the_limit_by_appending() {
        let image = MetadataImage::default();
        let current = [("list".to_owned(), "a".repeat(VALUE_BYTES_MAX - 2))].into();
        let append = |value: &str| {
            let operation = ConfigOperation::Append("list".into(), value.into());
            ConfigBudget::new(&image).admit_operation(&current, &operation)
        };
        assert!(append("b").is_ok());
        assert!(append("bc").is_err());
    }

    #[test]
    fn a_full_budget_still_admits_short_values_and_values_that_do_not_grow() {
        let mut image = MetadataImage::default();
        let long = (1..LONG_VALUES_BYTES_MAX / 1024).map(|key| (key.to_string(), "a".repeat(1024)));
        image.broker_configs.insert(None, long.collect());
        let mut budget = ConfigBudget::new(&image);
        assert!(budget.admit(0, 1024).is_ok());
        assert!(budget.admit(0, SHORT_VALUE_BYTES_MAX + 1).is_err());
        assert!(budget.admit(0, SHORT_VALUE_BYTES_MAX).is_ok());
        assert!(budget.admit(1024, 1000).is_ok());
    }
}
