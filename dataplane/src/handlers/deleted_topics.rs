//! Lists, undeletes and purges deleted topics, as [`kafka_client::deleted_topics`] describes it.

use super::admin::{self, Refusal};
use super::config_changes::Wanted;
use super::private_resources::Entry;
use super::staleness::Staleness;
use super::{audit, delete_topics};
use crate::io::Io;
use crate::request::access::Access;
use crate::request::context::RequestContext;
use crate::shard::retained_replicas::RetainedReplicas;
use crate::shard::services::Services;
use crate::shard::strays;
use crate::task::pace::Pace;
use config_tables::deletion::DeletionConfig;
use control_api::calls::{PurgeTopics, RestoreTopic};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::retained::Purge;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use control_api::tiering::TopicRestore;
use kafka_client::deleted_topics::{DeletedTopic, PURGE, UNDELETE};
use std::path::Path;
use wire::ErrorCode;

/// Without an id, the deleted topics that the client may describe. With one, an entry that says
/// nothing else, if this broker still has metadata or files of that topic.
pub(super) async fn describe<I: Io>(
    services: &Services<I>,
    (retained_replicas, data): (&RetainedReplicas, &Path),
    access: &Access<'_>,
    id: &str,
) -> Result<Vec<Entry>, Refusal> {
    Staleness::of(services).check_admin()?;
    let entry = |topic: DeletedTopic| Entry {
        json: topic.to_json(),
        id: topic.id,
    };
    let image = services.image();
    if !id.is_empty() {
        let topic = parse_id(id)?;
        let remains = image.is_live_or_retained(topic)
            || image.deleted_topics.contains_key(&topic)
            || strays::has_directory(&services.io, data, topic).await;
        let topic = DeletedTopic {
            id: id.to_owned(),
            ..DeletedTopic::default()
        };
        return Ok(Vec::from_iter(remains.then(|| entry(topic))));
    }
    let sizes = retained_replicas.bytes_by_topic();
    let mut entries = Vec::new();
    let mut pace = Pace::default();
    for (id, name, index) in image.restorable_topics() {
        if access.may_silently(Operation::Describe, ResourceType::Topic, name) {
            let topic = DeletedTopic {
                id: id.to_string(),
                name: name.to_owned(),
                index,
                bytes: sizes.get(&id).copied().unwrap_or(0),
                ..describe_retention(services.broker, retained_replicas, &image, id)
            };
            pace.steps(topic.partitions).await;
            entries.push(entry(topic));
        }
    }
    Ok(entries)
}

fn describe_retention(
    broker: BrokerId,
    retained_replicas: &RetainedReplicas,
    image: &MetadataImage,
    id: TopicId,
) -> DeletedTopic {
    let Some(retained) = image.retained_topics.get(&id) else {
        return DeletedTopic {
            partitions: (image.deleted_topics.get(&id)).map_or(0, |it| it.partitions.len()),
            ..DeletedTopic::default()
        };
    };
    let partitions = &retained.record.partitions;
    let mut complete_partitions = retained_replicas.partitions(id);
    complete_partitions.retain(|number| {
        let record = partitions.get(*number as usize);
        record.is_some_and(|it| it.in_sync.contains(&broker))
    });
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    DeletedTopic {
        partitions: partitions.len(),
        deleted_ms: Some(retained.deleted_ms),
        expires_ms: Some(retained.deleted_ms.saturating_add(config.retention_ms)),
        complete_partitions,
        ..DeletedTopic::default()
    }
}

fn parse_id(text: &str) -> Result<TopicId, Refusal> {
    let invalid = || Refusal::invalid_request("The resource name must be a topic id.");
    strays::parse_id(text).ok_or_else(invalid)
}

pub(super) async fn alter<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    wanted: &Wanted<'_>,
    validate_only: bool,
) -> Result<(), Refusal> {
    Staleness::of(services).check_admin()?;
    let id = parse_id(wanted.resource_name)?;
    let image = services.image();
    let deleted = image.restorable_topics().find(|it| it.0 == id);
    let (_, name, _) = deleted.ok_or_else(Refusal::unknown_topic)?;
    check_permission(
        &context.access,
        Operation::Delete,
        name,
        "Delete on the deleted topic",
    )?;
    match &wanted.settings[..] {
        [one] if one.name == PURGE && !validate_only => purge(services, context, &image, id).await,
        [one] if one.name == UNDELETE && !validate_only => {
            let new_name = one.value.unwrap_or(name);
            check_permission(
                &context.access,
                Operation::Create,
                new_name,
                "Create on the new name",
            )?;
            // The ACLs of the new name will decide who reads the records.
            if new_name != name {
                check_permission(
                    &context.access,
                    Operation::Read,
                    name,
                    "Read on the deleted topic",
                )?;
            }
            let takes_ids = image.feature_level >= Level::RETAINED_TOPICS;
            let restore = TopicRestore {
                name: if takes_ids {
                    id.to_string()
                } else {
                    name.to_owned()
                },
                new_name: new_name.to_owned(),
                new_id: TopicId::random(|| services.io.random_u64()),
            };
            undelete(services, context, restore).await
        }
        _ => Err(Refusal::invalid_request(format!(
            "A deleted topic takes either {UNDELETE} or {PURGE}, without validation."
        ))),
    }
}

/// As for CreateTopics and DeleteTopics, the permission on the cluster counts for every topic.
fn check_permission(
    access: &Access<'_>,
    operation: Operation,
    topic: &str,
    needed: &str,
) -> Result<(), Refusal> {
    let is_allowed = operation != Operation::Read
        && access.may_silently(operation, ResourceType::Cluster, CLUSTER_NAME)
        || access.may(operation, ResourceType::Topic, topic);
    (is_allowed.then_some(())).ok_or_else(|| {
        Refusal::new(
            ErrorCode::TopicAuthorizationFailed,
            format!("{needed} is required"),
        )
    })
}

async fn purge<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    image: &MetadataImage,
    id: TopicId,
) -> Result<(), Refusal> {
    if delete_topics::is_disabled(services) {
        let code = ErrorCode::TopicDeletionDisabled;
        return Err(Refusal::new(code, "Topic deletion is disabled."));
    }
    let purge = Purge {
        topics: vec![id],
        index_max: image.index,
        includes_tiers: true,
    };
    Ok(audit::call(services, &context.access, PurgeTopics(purge)).await?)
}

async fn undelete<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    restore: TopicRestore,
) -> Result<(), Refusal> {
    let mut results = audit::call_batch(services, &context.access, RestoreTopic(restore)).await;
    let topic = results.pop().ok_or_else(Refusal::unknown_topic)??;
    let is_back = |image: &MetadataImage| image.topics.contains_key(&topic.id);
    admin::catch_up(services, context.ms_left(services.io.now()), is_back).await;
    Ok(())
}
