//! Changing configurations: the common part of AlterConfigs and IncrementalAlterConfigs.

use super::admin::{self, Refusal};
use super::audit;
use super::config_resources;
use super::cordoned_log_dirs::check_cordoned_log_dirs;
use super::new_topics::is_topic_name;
use super::staleness::Staleness;
use crate::io::Io;
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::access::Access;
use crate::shard::Shard;
use config_tables::config_key::ConfigType;
use config_tables::topic_config::{MIN_ISR, check_broker_config, check_topic_config, topic_key};
use control_api::audit::Change;
use control_api::calls::{AlterConfigs, ChangeMirror};
use control_api::handover::{CONFIG_KEY, PROMOTED, ROLLED_BACK};
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::mirror::MirrorChange;
use control_api::security::acl::Operation;
use std::collections::{BTreeMap, HashMap, HashSet};
use wire::ErrorCode;

/// How long the answer waits for this broker to see the change; these requests carry no timeout of their own.
const CATCH_UP_MS: u64 = 1_000;

/// The numbers of Kafka's `AlterConfigOp.OpType` (KIP-339).
pub(super) const SET: i8 = 0;
pub(super) const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

/// What a request wants of one key.
pub(super) struct Setting<'a> {
    pub(super) name: &'a str,
    pub(super) operation: i8,
    pub(super) value: Option<&'a str>,
}

/// What a request wants of one resource.
pub(super) struct Wanted<'a> {
    pub(super) resource_type: i8,
    pub(super) resource_name: &'a str,
    pub(super) settings: Vec<Setting<'a>>,
    /// Whether keys that are not named go back to their defaults.
    pub(super) replace_all: bool,
}

/// One result per resource, in order.
pub(super) async fn alter<I: Io>(
    shard: &Shard<I>,
    access: &Access<'_>,
    wanted: &[Wanted<'_>],
    validate_only: bool,
) -> Vec<Result<(), Refusal>> {
    if wanted.len() > ADMIN_ITEMS_MAX {
        return vec![Err(Refusal::too_many_items()); wanted.len()];
    }
    let is_topic = |wanted: &&Wanted<'_>| wanted.resource_type == config_resources::TOPIC;
    let topics = wanted.iter().filter(is_topic);
    let topics = topics.map(|wanted| wanted.resource_name);
    admin::wait_for_permitted_topics(&shard.services, access, Operation::AlterConfigs, topics)
        .await;

    let stale = Staleness::of(&shard.services);
    let image = shard.image();
    let repeated = repeated_resources(wanted);
    let planned = wanted.iter().map(|wanted| {
        stale.check_admin()?;
        if repeated.contains(&(wanted.resource_type, wanted.resource_name)) {
            let text = "Each resource must appear at most once.";
            return Err(Refusal::invalid_request(text));
        }
        let operations = operations(&wanted.settings)?;
        let (kind, name) = (wanted.resource_type, wanted.resource_name);
        if kind == config_resources::BROKER {
            // Kafka checks the broker id before the permission.
            config_resources::broker(name, shard.broker)?;
        }
        let allowed = config_resources::authorize(access, Operation::AlterConfigs, kind, name);
        allowed.map_err(|denial| match kind {
            // Kafka gives no message here.
            config_resources::BROKER => Refusal::without_words(denial.code),
            _ => denial,
        })?;
        for operation in operations
            .iter()
            .filter(|_| kind == config_resources::TOPIC)
        {
            if let ConfigOperation::Set(name, value) = operation {
                admin::check_store(&shard.partitions, name, value)?;
            }
        }
        let resource = config_resources::resource(&image, shard.broker, kind, name);
        if resource.is_err() && kind == config_resources::TOPIC {
            check_unknown(name, &operations)?;
        }
        if matches!(resource, Ok(ConfigResource::Broker(Some(_)))) {
            check_cordoned_log_dirs(&shard.data, &operations)?;
            check_min_isr(&operations)?;
        }
        Ok(ConfigChange {
            resource: resource?,
            operations,
            replace_all: wanted.replace_all,
        })
    });
    let (changes, verdicts) = admin::split(planned);
    if let Some((topic, state)) = as_handover(&changes).filter(|_| !validate_only) {
        return admin::merge(
            verdicts,
            vec![set_handover(shard, access, topic, state).await],
        );
    }
    let request = AlterConfigs {
        changes: changes.clone(),
        validate_only,
    };
    let answers = audit::call_batch(&shard.services, access, request).await;
    if !validate_only {
        let made = changes.iter().zip(&answers);
        let made: Vec<_> = made
            .filter(|(_, answer)| answer.is_ok())
            .map(|(change, _)| change)
            .collect();
        let seen = |image: &MetadataImage| made.iter().all(|change| shows(image, change));
        admin::catch_up(&shard.services, CATCH_UP_MS, seen).await;
        admin::wait_until_ready(&shard.services, std::iter::empty()).await;
    }
    let answers = answers.into_iter().zip(&changes);
    let answers =
        answers.map(|(answer, change)| answer.map_err(|it| reworded(it.into(), &change.resource)));
    admin::merge(verdicts, answers.collect())
}

/// `millrace mirror rollback` reaches only the brokers, so it sets the state of a topic's handover
/// as if that were a config.
fn as_handover(changes: &[ConfigChange]) -> Option<(TopicId, &str)> {
    let [change] = changes else {
        return None;
    };
    let (ConfigResource::Topic(topic), [ConfigOperation::Set(key, state)]) =
        (&change.resource, change.operations.as_slice())
    else {
        return None;
    };
    let is_handover = key == CONFIG_KEY && [PROMOTED, ROLLED_BACK].contains(&state.as_str());
    (is_handover && !change.replace_all).then_some((*topic, state))
}

async fn set_handover<I: Io>(
    shard: &Shard<I>,
    access: &Access<'_>,
    topic: TopicId,
    state: &str,
) -> Result<(), Refusal> {
    let image = shard.image();
    if image.feature_level < Level::SAFE_DEFAULTS {
        let text = "A rollback requires feature level 12. Upgrade all brokers and controllers, then raise the feature level.";
        return Err(Refusal::new(ErrorCode::UnsupportedVersion, text));
    }
    let call = ChangeMirror {
        name: String::new(),
        change: MirrorChange::SetRolledBack {
            topic,
            is_rolled_back: state == ROLLED_BACK,
        },
    };
    let result = shard
        .peers
        .call_controller(call)
        .await
        .map_err(Refusal::from);
    let name = image.topics.get(&topic).map_or("", |it| &it.name);
    audit::log(access, &result.as_ref().map_err(|it| it.code), || {
        Change::new("alter_topic", name, format!("{CONFIG_KEY}={state}"))
    });
    result
}

/// Rejects `min.insync.replicas` for a single broker, as Kafka does. A value that an earlier release stored can be deleted.
fn check_min_isr(operations: &[ConfigOperation]) -> Result<(), Refusal> {
    for operation in operations {
        if let ConfigOperation::Set(name, value) = operation
            && name == MIN_ISR
        {
            check_broker_config(name, value).map_err(Refusal::invalid_request)?;
            let text = format!(
                "{name} cannot be set for one broker; set it for all brokers (--entity-default)"
            );
            return Err(Refusal::new(ErrorCode::InvalidConfig, text));
        }
    }
    Ok(())
}

/// Kafka looks for lists, at the name and at the values before it looks for the topic. Of topics that there are the control plane checks
/// all of that.
fn check_unknown(topic: &str, operations: &[ConfigOperation]) -> Result<(), Refusal> {
    let invalid = |text| Refusal::new(ErrorCode::InvalidConfig, text);
    for operation in operations {
        if let ConfigOperation::Append(name, _) | ConfigOperation::Subtract(name, _) = operation
            && topic_key(name).is_none_or(|key| key.kind != ConfigType::List)
        {
            return Err(invalid(format!("The type of {name} is not LIST.")));
        }
    }
    if topic.is_empty() {
        let text = "Default topic resources are not allowed.";
        return Err(Refusal::invalid_request(text));
    }
    if !is_topic_name(topic) {
        return Err(Refusal::new(
            ErrorCode::InvalidTopicException,
            "Topic name is invalid.",
        ));
    }
    operations.iter().try_for_each(|operation| match operation {
        ConfigOperation::Set(name, value) => check_topic_config(name, value).map_err(invalid),
        ConfigOperation::Delete(_)
        | ConfigOperation::Append(..)
        | ConfigOperation::Subtract(..) => Ok(()),
    })
}

/// The resources that a request names more than once.
fn repeated_resources<'a>(wanted: &[Wanted<'a>]) -> HashSet<(i8, &'a str)> {
    let mut counts: HashMap<(i8, &str), usize> = HashMap::new();
    for wanted in wanted {
        *counts
            .entry((wanted.resource_type, wanted.resource_name))
            .or_default() += 1;
    }
    counts.retain(|_, count| *count > 1);
    counts.into_keys().collect()
}

fn operations(settings: &[Setting<'_>]) -> Result<Vec<ConfigOperation>, Refusal> {
    let names: HashSet<&str> = settings.iter().map(|setting| setting.name).collect();
    if names.len() < settings.len() {
        let text = "Error due to duplicate config keys";
        return Err(Refusal::invalid_request(text));
    }
    settings.iter().map(operation).collect()
}

fn operation(setting: &Setting<'_>) -> Result<ConfigOperation, Refusal> {
    let name = setting.name.to_owned();
    let Some(value) = setting.value.map(str::to_owned) else {
        return match setting.operation {
            DELETE => Ok(ConfigOperation::Delete(name)),
            _ => Err(Refusal::invalid_request(format!(
                "Null value not supported for : {name}"
            ))),
        };
    };
    match setting.operation {
        SET => Ok(ConfigOperation::Set(name, value)),
        DELETE => Ok(ConfigOperation::Delete(name)),
        APPEND => Ok(ConfigOperation::Append(name, value)),
        SUBTRACT => Ok(ConfigOperation::Subtract(name, value)),
        other => Err(Refusal::invalid_request(format!(
            "Unknown operations type {other}"
        ))),
    }
}

/// Whether an image has a change. Of lists only the controller knows what they come to, so those are taken as seen.
fn shows(image: &MetadataImage, change: &ConfigChange) -> bool {
    static NONE: BTreeMap<String, String> = BTreeMap::new();
    let configs = match &change.resource {
        ConfigResource::Topic(id) => image.topics.get(id).map(|topic| &topic.configs),
        ConfigResource::Broker(broker) => image.broker_configs.get(broker),
        ConfigResource::Group(group) => image.group_configs.get(group),
    };
    let configs = configs.unwrap_or(&NONE);
    let replaced = !change.replace_all || configs.len() == change.operations.len();
    replaced
        && change.operations.iter().all(|operation| match operation {
            ConfigOperation::Set(name, value) => configs.get(name) == Some(value),
            ConfigOperation::Delete(name) => !configs.contains_key(name),
            ConfigOperation::Append(..) | ConfigOperation::Subtract(..) => true,
        })
}

/// Kafka tells a bad value of a broker's key from one of a topic's by the code (KAFKA-13609).
fn reworded(refusal: Refusal, resource: &ConfigResource) -> Refusal {
    match (resource, refusal.code) {
        (ConfigResource::Broker(_), ErrorCode::InvalidConfig) => {
            Refusal::invalid_request(refusal.message)
        }
        _ => refusal,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::BrokerId;

    fn setting<'a>(name: &'a str, operation: i8, value: Option<&'a str>) -> Setting<'a> {
        Setting {
            name,
            operation,
            value,
        }
    }

    #[test]
    fn each_operation_number_becomes_its_operation() {
        let settings = [
            setting("a", SET, Some("1")),
            setting("b", DELETE, None),
            setting("c", APPEND, Some("2")),
            setting("d", SUBTRACT, Some("3")),
        ];
        let expected = vec![
            ConfigOperation::Set("a".into(), "1".into()),
            ConfigOperation::Delete("b".into()),
            ConfigOperation::Append("c".into(), "2".into()),
            ConfigOperation::Subtract("d".into(), "3".into()),
        ];
        assert_eq!(operations(&settings), Ok(expected));
    }

    #[test]
    fn duplicate_keys_null_values_and_unknown_operations_are_invalid() {
        let cases = [
            vec![setting("a", SET, Some("1")), setting("a", DELETE, None)],
            vec![setting("a", SET, None)],
            vec![setting("a", 4, Some("1"))],
        ];
        for case in cases {
            let refusal = operations(&case).unwrap_err();
            assert_eq!(refusal.code, ErrorCode::InvalidRequest, "{refusal:?}");
        }
    }

    #[test]
    fn a_resource_named_twice_is_found_and_its_neighbour_is_not() {
        let wanted = |name| Wanted {
            resource_type: config_resources::TOPIC,
            resource_name: name,
            settings: Vec::new(),
            replace_all: false,
        };
        let repeated = repeated_resources(&[wanted("a"), wanted("b"), wanted("a")]);
        assert_eq!(repeated, HashSet::from([(config_resources::TOPIC, "a")]));
    }

    #[test]
    fn a_change_is_seen_once_its_values_are_there() {
        let mut image = MetadataImage::default();
        let broker = Some(BrokerId(1));
        let change = ConfigChange {
            resource: ConfigResource::Broker(broker),
            operations: vec![ConfigOperation::Set("a".into(), "1".into())],
            replace_all: true,
        };
        assert!(!shows(&image, &change));
        let configs = BTreeMap::from([("a".into(), "1".into())]);
        image.broker_configs.insert(broker, configs.clone());
        assert!(shows(&image, &change));
        let more = [("b".into(), "2".into())].into_iter().chain(configs);
        image.broker_configs.insert(broker, more.collect());
        assert!(!shows(&image, &change), "the other key is not gone yet");
    }
}
