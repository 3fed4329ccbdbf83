//! DescribeConfigs: the configuration of topics, of groups and of this broker.

use super::admin::{Refusal, outcome};
use super::config_entries::{self, ConfigEntry, ProcessSettings};
use super::settings_in_force;
use super::staleness::Staleness;
use super::{
    broker_loggers, config_resources, deleted_topics, describe_connections, new_topics,
    private_resources,
};
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::Shard;
use crate::task::pace::Pace;
use config_tables::config_key::ConfigType;
use config_tables::topic_config::{REMOTE_BYTES_KEY, REMOTE_PARTITION_BYTES_KEY};
use control_api::handover;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::ConfigResource;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use kafka_client::connections::RESOURCE_TYPE as CONNECTIONS;
use kafka_client::deleted_topics::RESOURCE_TYPE as DELETED_TOPIC;
use kafka_client::permissions::RESOURCE_TYPE as PERMISSIONS;
use kafka_client::purges::RESOURCE_TYPE as PURGE;
use kafka_client::schemas::USED_ID_RESOURCE_TYPE as USED_SCHEMA_ID;
use kafka_client::usage::RESOURCE_TYPE as USAGE;
use std::collections::{BTreeMap, HashSet};
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResource, DescribeConfigsResourceResult,
    DescribeConfigsResponse, DescribeConfigsResult, DescribeConfigsSynonym,
};
use wire::{Array, ErrorCode};

/// A broker has hundreds of keys, a topic some dozens.
const STEPS_PER_RESOURCE: usize = 64;

/// A resource's entries, or why there are none.
type Described<'a> = Result<Vec<ConfigEntry<'a>>, Refusal>;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=4;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &DescribeConfigsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    if let Some(cursor) = private_resources::name(request, CONNECTIONS) {
        let page = describe_connections::page(context, cursor, shard.io.now()).await;
        return private_resources::respond(context, (CONNECTIONS, cursor), page, answer).await;
    }
    if let Some(cursor) = private_resources::name(request, USAGE) {
        let page = super::describe_usage::page(&shard.security.usage, &context.access, cursor);
        return private_resources::respond(context, (USAGE, cursor), page, answer).await;
    }
    if let Some(names) = private_resources::name(request, PERMISSIONS) {
        let check = private_resources::first_key(request);
        let entries =
            super::describe_permissions::entries(context, &shard.image(), names, check).await;
        return private_resources::respond(context, (PERMISSIONS, ""), entries, answer).await;
    }
    if let Some(id) = private_resources::name(request, USED_SCHEMA_ID) {
        let entries = super::used_schema_id::raise(&shard.services, &context.access, id).await;
        return private_resources::respond(context, (USED_SCHEMA_ID, ""), entries, answer).await;
    }
    if let Some(id) = private_resources::name(request, DELETED_TOPIC) {
        let files = (&*shard.placement.retained, shard.data.as_path());
        let topics = deleted_topics::describe(&shard.services, files, &context.access, id).await;
        return private_resources::respond(context, (DELETED_TOPIC, id), topics, answer).await;
    }
    if let Some(topic) = private_resources::name(request, PURGE) {
        let states = super::purges::describe(&shard.services, &shard.data, &context.access, topic);
        return private_resources::respond(context, (PURGE, topic), states.await, answer).await;
    }
    let is_broker = |it: DescribeConfigsResource<'_>| {
        it.resource_type == config_resources::BROKER && !it.resource_name.is_empty()
    };
    let (access, operation) = (&context.access, Operation::DescribeConfigs);
    let describes_broker = request.resources.iter().any(is_broker)
        && access.may_silently(operation, ResourceType::Cluster, CLUSTER_NAME);
    let in_force = match describes_broker {
        true => settings_in_force::collect(shard).await,
        false => BTreeMap::new(),
    };
    let image = shard.image();
    let log_directory = std::path::absolute(&shard.data).unwrap_or_else(|_| shard.data.clone());
    let process = ProcessSettings {
        connections_idle_ms: shard
            .settings
            .connections_idle_ms_max()
            .map_or_else(|| "-1".to_owned(), |ms| ms.to_string()),
        log_directory: log_directory.to_string_lossy().into_owned(),
        in_force,
    };
    let mut kinds = request.resources.iter().map(|it| it.resource_type);
    let log_levels = match kinds.any(|it| it == config_resources::BROKER_LOGGER) {
        true => process_support::log_levels::current(),
        false => BTreeMap::new(),
    };
    let stale = Staleness::of(&shard.services);
    let too_many = request.resources.len() > ADMIN_ITEMS_MAX;
    let mut pace = Pace::default();
    let mut described: Vec<Described<'_>> = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        pace.steps(STEPS_PER_RESOURCE).await;
        let (kind, name) = (resource.resource_type, resource.resource_name);
        described.push(match too_many {
            true => Err(Refusal::too_many_items()),
            false if kind == config_resources::BROKER_LOGGER => {
                config_resources::authorize(access, operation, kind, name)
                    .and_then(|()| broker_loggers::check_name(name, shard.broker))
                    .map(|()| named(config_entries::of_loggers(&log_levels), &resource))
            }
            false => config_resources::authorize(access, operation, kind, name)
                .and(stale.check_admin())
                .and_then(|()| describe(&image, shard.broker, &process, &resource)),
        });
    }
    let mut synonyms: Vec<Vec<Vec<DescribeConfigsSynonym<'_>>>> =
        Vec::with_capacity(described.len());
    for entries in &described {
        pace.steps(STEPS_PER_RESOURCE).await;
        let entries = entries.iter().flatten();
        let synonyms_of_entry = entries.map(|entry| match request.include_synonyms {
            true => synonyms_of(entry),
            false => Vec::new(),
        });
        synonyms.push(synonyms_of_entry.collect());
    }
    let mut entries: Vec<Vec<DescribeConfigsResourceResult<'_>>> =
        Vec::with_capacity(described.len());
    for (described, synonyms) in described.iter().zip(&synonyms) {
        pace.steps(STEPS_PER_RESOURCE).await;
        let answers = described.iter().flatten().zip(synonyms);
        let answers = answers
            .map(|(entry, synonyms)| entry_answer(entry, synonyms, request.include_documentation));
        entries.push(answers.collect());
    }
    let results: Vec<DescribeConfigsResult<'_>> = request
        .resources
        .iter()
        .zip(described.iter().zip(&entries))
        .map(|(resource, (described, entries))| {
            let (error_code, refusal) = outcome(described);
            DescribeConfigsResult {
                error_code,
                error_message: Some(refusal.unwrap_or_default()),
                resource_type: resource.resource_type,
                resource_name: resource.resource_name,
                configs: Array::from(entries),
            }
        })
        .collect();
    let response = DescribeConfigsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await?;
    drop(results);
    pace.let_go(entries, STEPS_PER_RESOURCE).await;
    pace.let_go(synonyms, STEPS_PER_RESOURCE).await;
    pace.let_go(described, STEPS_PER_RESOURCE).await;
    Ok(())
}

fn describe<'a>(
    image: &'a MetadataImage,
    broker: BrokerId,
    process: &'a ProcessSettings,
    resource: &DescribeConfigsResource<'_>,
) -> Described<'a> {
    static NO_OVERRIDES: BTreeMap<String, String> = BTreeMap::new();
    let (kind, name) = (resource.resource_type, resource.resource_name);
    if kind == config_resources::TOPIC && !image.topic_ids.contains_key(name) {
        return Err(Refusal::without_words(
            match new_topics::is_topic_name(name) {
                true => ErrorCode::UnknownTopicOrPartition,
                false => ErrorCode::InvalidTopicException,
            },
        ));
    }
    let mut entries = match config_resources::resource(image, broker, kind, name)? {
        ConfigResource::Topic(id) => {
            let topic = image.topics.get(&id);
            topic.map_or_else(Vec::new, |it| config_entries::of_topic(image, broker, it))
        }
        ConfigResource::Broker(Some(broker)) => config_entries::of_broker(image, broker, process),
        ConfigResource::Broker(None) => config_entries::of_all_brokers(image),
        ConfigResource::Group(group) => {
            let set = image.group_configs.get(&group);
            config_entries::of_group(image, broker, set.unwrap_or(&NO_OVERRIDES))
        }
    };
    if let Some(keys) = &resource.configuration_keys
        && kind == config_resources::TOPIC
    {
        if keys.iter().any(|it| it == handover::CONFIG_KEY) {
            entries.extend(config_entries::handover_of(image, name));
        }
        let size_keys = [REMOTE_BYTES_KEY.name, REMOTE_PARTITION_BYTES_KEY.name];
        if keys.iter().any(|it| size_keys.contains(&it)) {
            entries.extend(config_entries::remote_sizes_of(image, name));
        }
    }
    Ok(named(entries, resource))
}

/// The entries that the request names.
fn named<'a>(
    mut entries: Vec<ConfigEntry<'a>>,
    resource: &DescribeConfigsResource<'_>,
) -> Vec<ConfigEntry<'a>> {
    // To Kafka an empty list means the same as null.
    if let Some(keys) = &resource.configuration_keys
        && !keys.is_empty()
    {
        // A request may name very many keys, so each is looked at once.
        let known: HashSet<&str> = entries.iter().map(ConfigEntry::name).collect();
        let wanted: HashSet<&str> = keys.iter().filter(|name| known.contains(name)).collect();
        entries.retain(|entry| wanted.contains(entry.name()));
    }
    entries
}

fn synonyms_of<'a>(entry: &'a ConfigEntry<'_>) -> Vec<DescribeConfigsSynonym<'a>> {
    let synonyms = entry.synonyms.iter().map(|synonym| DescribeConfigsSynonym {
        name: synonym.name,
        value: Some(&synonym.value),
        source: synonym.source as i8,
    });
    synonyms.collect()
}

fn entry_answer<'a>(
    entry: &'a ConfigEntry<'_>,
    synonyms: &'a [DescribeConfigsSynonym<'a>],
    include_documentation: bool,
) -> DescribeConfigsResourceResult<'a> {
    let (value, source) = entry.in_force();
    DescribeConfigsResourceResult {
        name: entry.name(),
        value,
        read_only: entry.read_only,
        config_source: source as i8,
        is_sensitive: entry.key.kind == ConfigType::Password,
        synonyms: Array::from(synonyms),
        config_type: entry.key.kind as i8,
        documentation: include_documentation.then_some(entry.key.documentation),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(resource: &DescribeConfigsResource<'_>) -> Result<Vec<&'static str>, ErrorCode> {
        let image = MetadataImage::default();
        let process = ProcessSettings {
            in_force: BTreeMap::new(),
            connections_idle_ms: "-1".to_owned(),
            log_directory: "/logs".to_owned(),
        };
        let described = describe(&image, BrokerId(1), &process, resource);
        let names = described.map(|entries| entries.iter().map(|entry| entry.key.name).collect());
        names.map_err(|refusal| refusal.code)
    }

    #[test]
    fn only_the_keys_asked_for_are_described() {
        let keys = ["num.partitions", "no.such.key"];
        let resource = DescribeConfigsResource {
            resource_type: config_resources::BROKER,
            resource_name: "1",
            configuration_keys: Some(Array::from(&keys)),
        };
        assert_eq!(names(&resource), Ok(vec!["num.partitions"]));
    }

    #[test]
    fn null_and_an_empty_list_ask_for_every_key() {
        for configuration_keys in [None, Some(Array::default())] {
            let resource = DescribeConfigsResource {
                resource_type: config_resources::BROKER,
                resource_name: "1",
                configuration_keys,
            };
            let described = names(&resource).unwrap();
            assert!(described.len() > 300 && described.contains(&"node.id"));
        }
    }

    #[test]
    fn an_unknown_topic_is_refused() {
        let resource = DescribeConfigsResource {
            resource_type: config_resources::TOPIC,
            resource_name: "none",
            configuration_keys: None,
        };
        assert_eq!(names(&resource), Err(ErrorCode::UnknownTopicOrPartition));
    }
}
