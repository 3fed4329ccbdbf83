//! Refuses what would remove the records of a protected topic, and new topics below the cluster's
//! minimums.

use crate::meta::protection::{is_guarded, refusal};
use config_tables::Configs;
use config_tables::deletion::{self, DeletionConfig, is_protected, shortened_by};
use config_tables::schema_validation::USED_ID;
use config_tables::topic_config::{MIN_ISR, TopicConfig, broker_configs};
use control_api::ids::BrokerId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource, ControlError, NewTopic};
use control_api::partitions::new_topic_min_isr;
use std::collections::BTreeMap;

const CLUSTER_KEYS: [&str; 4] = [
    deletion::RETENTION_MS,
    USED_ID,
    deletion::NEW_TOPIC_MIN_ISR,
    deletion::NEW_TOPIC_MIN_REPLICAS,
];

/// A tool that replaces all configs may not know of the protection, so it stays unless it is named.
pub(super) fn keep_in_replacement(current: &Configs, change: &mut ConfigChange) {
    let names_it = |it: &ConfigOperation| matches!(it, ConfigOperation::Set(name, _) if name == deletion::PROTECTION);
    if change.replace_all && is_protected(current) && !change.operations.iter().any(names_it) {
        let kept = ConfigOperation::Set(deletion::PROTECTION.to_owned(), "true".to_owned());
        change.operations.push(kept);
    }
}

/// Two registries may report their ids out of order. Only a deletion that names it lowers it.
pub(super) fn keep_used_schema_id(current: &Configs, change: &mut ConfigChange) {
    let Some(used) = current.get(USED_ID) else {
        return;
    };
    let number = |text: &str| text.trim().parse::<i32>().ok();
    let mut is_named = false;
    for operation in &mut change.operations {
        if let ConfigOperation::Set(name, value) = operation
            && name == USED_ID
        {
            is_named = true;
            if number(value).is_some_and(|it| Some(it) < number(used)) {
                value.clone_from(used);
            }
        }
    }
    if change.replace_all && !is_named {
        let kept = ConfigOperation::Set(USED_ID.to_owned(), used.clone());
        change.operations.push(kept);
    }
}

pub(super) fn note_change(image: &mut MetadataImage, resource: &ConfigResource, configs: Configs) {
    match resource {
        ConfigResource::Topic(id) => {
            let topic = image.topics.get_mut(id);
            topic.expect("its configs were found").configs = configs;
        }
        ConfigResource::Broker(broker) => drop(image.broker_configs.insert(*broker, configs)),
        ConfigResource::Group(_) => {}
    }
}

pub(super) fn check_operation(
    level: Level,
    resource: &ConfigResource,
    operation: &ConfigOperation,
) -> Result<(), ControlError> {
    let ConfigOperation::Set(name, _) = operation else {
        return Ok(());
    };
    if CLUSTER_KEYS.contains(&name.as_str()) && matches!(resource, ConfigResource::Broker(Some(_)))
    {
        let text = format!("{name} cannot be set for a single broker");
        return Err(ControlError::InvalidConfig(text));
    }
    check_level(level, name)
}

/// A server of an earlier release would ignore these keys. The retention may be set before the
/// upgrade is finalized, so that no topic is retained unintentionally.
fn check_level(level: Level, name: &str) -> Result<(), ControlError> {
    let is_guard = name == deletion::PROTECTION
        || CLUSTER_KEYS[1..].contains(&name)
        || name.starts_with("confluent.");
    let needed = if name == USED_ID {
        Level::SCHEMA_IDS
    } else {
        Level::RETAINED_TOPICS
    };
    if is_guard && level < needed {
        let text = format!("{name} needs feature level {needed}");
        return Err(ControlError::InvalidConfig(text));
    }
    Ok(())
}

/// Checks the configs that a resource is to have, for each broker that has defaults of its own.
pub(super) fn check_change(
    image: &MetadataImage,
    resource: &ConfigResource,
    wanted: &Configs,
) -> Result<(), ControlError> {
    let before = &image.broker_configs;
    let is_guarded = |topic: &&TopicRecord| is_guarded(image, topic);
    match resource {
        ConfigResource::Topic(id) => {
            let topic = image.topics.get(id).filter(is_guarded);
            topic.map_or(Ok(()), |it| check_topic(it, wanted, before, before))
        }
        ConfigResource::Broker(broker) => {
            let mut after = before.clone();
            after.insert(*broker, wanted.clone());
            let mut topics = image.topics.values().filter(is_guarded);
            topics.try_for_each(|it| check_topic(it, &it.configs, before, &after))
        }
        ConfigResource::Group(_) => Ok(()),
    }
}

fn check_topic(
    topic: &TopicRecord,
    wanted: &Configs,
    defaults_before: &BTreeMap<Option<BrokerId>, Configs>,
    defaults_after: &BTreeMap<Option<BrokerId>, Configs>,
) -> Result<(), ControlError> {
    for broker in defaults_after.keys().chain([&None]) {
        let resolve = |configs: &Configs, defaults: &BTreeMap<_, Configs>| {
            let defaults = broker_configs(defaults.get(broker), defaults.get(&None));
            TopicConfig::resolve(configs, &defaults)
        };
        let before = resolve(&topic.configs, defaults_before);
        if let Some(key) = shortened_by(&before, &resolve(wanted, defaults_after)) {
            let action = format!("make it keep fewer records by its {key}");
            return Err(refusal(topic, &action));
        }
    }
    Ok(())
}

/// Call it once the replication factor is settled.
pub(super) fn check_new_topic(image: &MetadataImage, new: &NewTopic) -> Result<(), ControlError> {
    (new.configs.keys()).try_for_each(|name| check_level(image.feature_level, name))?;
    let defaults = broker_configs(None, image.broker_configs.get(&None));
    let config = DeletionConfig::resolve(Some(&defaults));
    let assigned = new.assignment.iter().map(Vec::len).min();
    // The controllers refuse a factor below 1 with Kafka's error.
    let Some(replicas @ 1..) = assigned.or(usize::try_from(new.replication_factor).ok()) else {
        return Ok(());
    };
    let min_isr = if new.configs.contains_key(MIN_ISR) || defaults.contains_key(MIN_ISR) {
        TopicConfig::resolve(&new.configs, &defaults).min_insync_replicas
    } else {
        new_topic_min_isr(image.feature_level, replicas)
    };
    let check = |what: &str, value: i64, key: &str, minimum: i64| {
        if value >= minimum {
            return Ok(());
        }
        let text = format!("The topic's {what} is {value}, but the cluster has {key}={minimum}.");
        Err(ControlError::PolicyViolation(text))
    };
    check(
        "replication factor",
        replicas as i64,
        deletion::NEW_TOPIC_MIN_REPLICAS,
        config.new_topic_min_replicas,
    )?;
    // A partition never waits for more replicas than it has.
    check(
        "effective min.insync.replicas",
        i64::from(min_isr).min(replicas as i64),
        deletion::NEW_TOPIC_MIN_ISR,
        config.new_topic_min_isr,
    )
}
