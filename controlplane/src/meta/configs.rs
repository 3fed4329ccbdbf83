//! Dynamic configuration of topics and brokers.
//!
//! Which keys there are, and what they may hold, was settled before a change was proposed: versions of the program differ in it.

use super::{Change, balancing, election, tiering};
use crate::rules::Rules;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataEvent, MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError};
use std::collections::{BTreeMap, BTreeSet};

const UNCLEAN: &str = "unclean.leader.election.enable";
pub(super) const WRITE_CACHING_DEFAULT: &str = "write.caching.default";

/// A change is applied whole or not at all.
pub(super) fn alter(
    change: &mut Change,
    wanted: &ConfigChange,
    list_defaults: &BTreeMap<String, String>,
) -> Result<(), ControlError> {
    let current = find(change.image, &wanted.resource)?;
    let mut configs = match wanted.replace_all {
        true => balancing::kept_configs(&current),
        false => current.clone(),
    };
    for operation in &wanted.operations {
        run(change.rules, &mut configs, operation, list_defaults)?;
    }
    balancing::link_cordon(&current, &mut configs);
    if configs == current {
        return Ok(());
    }
    let differs = |key| current.get(key) != configs.get(key);
    let allows_more =
        differs(UNCLEAN) || change.uses_recovery_rule() && differs("min.insync.replicas");
    if let ConfigResource::Group(name) = &wanted.resource {
        check_group(change, name)?;
    }
    change.push(match wanted.resource.clone() {
        ConfigResource::Topic(topic) => MetadataEvent::TopicConfigsChanged { topic, configs },
        ConfigResource::Broker(broker) => MetadataEvent::BrokerConfigsChanged { broker, configs },
        ConfigResource::Group(group) => MetadataEvent::GroupConfigsChanged { group, configs },
    });
    let topic = match wanted.resource {
        ConfigResource::Topic(topic) => Some(topic),
        ConfigResource::Broker(_) | ConfigResource::Group(_) => None,
    };
    if let Some(topic) = topic {
        tiering::note_config_change(change, topic);
    }
    for key in change.unpublished.settings_changed(change.image, topic) {
        super::replica_state::publish(change, key);
    }
    let image = &*change.image;
    change.integrity.change_all(|place, integrity| {
        if let Some(record) = super::partition(image, place) {
            integrity.follow(
                record,
                super::unpublished::has_enough(
                    image,
                    place.0,
                    record,
                    change.unpublished.adding(place),
                ),
            );
        }
    });
    // Whoever allows it waits for it. Below that level nothing came of it before a broker did.
    if allows_more && change.image.feature_level >= Level::DISKS {
        election::settle_leaderless(change);
    }
    Ok(())
}

/// Whether a group may have settings. Nobody knows which groups there will be.
fn check_group(change: &Change, name: &str) -> Result<(), ControlError> {
    if name.is_empty() || name.len() > change.rules.group_name_bytes_max {
        let text = "the group id is empty or too long".to_owned();
        return Err(ControlError::InvalidRequest(text));
    }
    let known = &change.image.group_configs;
    let max = change.rules.configured_groups_max;
    match known.contains_key(name) || known.len() < max {
        true => Ok(()),
        false => Err(ControlError::LimitReached(format!(
            "the limit of {max} groups with configs is reached"
        ))),
    }
}

/// What was set for a resource.
pub fn find(
    image: &MetadataImage,
    resource: &ConfigResource,
) -> Result<BTreeMap<String, String>, ControlError> {
    match resource {
        ConfigResource::Topic(id) => {
            let topic = image.topics.get(id).ok_or(ControlError::UnknownTopic)?;
            Ok(topic.configs.clone())
        }
        ConfigResource::Broker(Some(id)) if !image.brokers.contains_key(id) => {
            Err(ControlError::UnknownBroker)
        }
        ConfigResource::Broker(broker) => {
            let configs = image.broker_configs.get(broker).cloned();
            Ok(configs.unwrap_or_default())
        }
        ConfigResource::Group(group) => {
            let configs = image.group_configs.get(group).cloned();
            Ok(configs.unwrap_or_default())
        }
    }
}

/// Whether a broker may lead although it is not in sync: the topic says so, or else that broker's config, or else the default of all brokers.
pub(super) fn allows_unclean_election(change: &Change, topic: TopicId, broker: BrokerId) -> bool {
    let image = &*change.image;
    let Some(topic) = image.topics.get(&topic) else {
        return false;
    };
    let own = image.broker_configs.get(&Some(broker));
    let own = own.filter(|_| change.rules.unclean_election_per_broker);
    let layers = [Some(&topic.configs), own, image.broker_configs.get(&None)];
    let value = layers.into_iter().find_map(|configs| configs?.get(UNCLEAN));
    value.is_some_and(|value| is_true(value))
}

/// Whether records of the topic may have been acknowledged before they were flushed.
pub(super) fn caches_writes(topic: &TopicRecord, by_default: bool) -> bool {
    let own = topic.configs.get("write.caching");
    own.map_or(by_default, |value| is_true(value))
}

/// Whether that is true of topics that do not say: some broker that may have led them goes by such a default.
pub(super) fn cache_writes_by_default(image: &MetadataImage) -> bool {
    let mut defaults = image.broker_configs.values();
    defaults.any(|configs| {
        let default = configs.get(WRITE_CACHING_DEFAULT);
        default.is_some_and(|value| is_true(value))
    })
}

pub(super) fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

fn run(
    rules: &Rules,
    configs: &mut BTreeMap<String, String>,
    operation: &ConfigOperation,
    list_defaults: &BTreeMap<String, String>,
) -> Result<(), ControlError> {
    let list = |name: &String| {
        let value = configs.get(name).or_else(|| list_defaults.get(name));
        value.map_or(Vec::new(), |value| items(value).collect())
    };
    match operation {
        ConfigOperation::Set(name, value) => {
            configs.insert(name.clone(), value.clone());
        }
        ConfigOperation::Delete(name) => {
            configs.remove(name);
        }
        ConfigOperation::Append(name, value) => {
            let mut list = list(name);
            let known: BTreeSet<&String> = list.iter().collect();
            let new: Vec<_> = items(value).filter(|item| !known.contains(item)).collect();
            list.extend(new);
            configs.insert(name.clone(), list.join(","));
        }
        ConfigOperation::Subtract(name, value) => {
            let mut list = list(name);
            let removed: BTreeSet<String> = items(value).collect();
            list.retain(|item| !removed.contains(item));
            if list.is_empty() && !rules.empties_lists {
                return Err(ControlError::InvalidConfig(format!(
                    "Invalid value  for configuration {name}: the list must not be empty"
                )));
            }
            configs.insert(name.clone(), list.join(","));
        }
    }
    Ok(())
}

pub fn items(list: &str) -> impl Iterator<Item = String> {
    list.split(',')
        .map(|item| item.trim().to_owned())
        .filter(|item| !item.is_empty())
}
