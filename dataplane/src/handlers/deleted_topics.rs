//! Lists, undeletes and purges deleted topics, as [`kafka_client::deleted_topics`] describes it.

use super::admin::{self, Refusal};
use super::config_changes::{Setting, Wanted};
use super::private_resources::Entry;
use super::staleness::Staleness;
use super::{audit, delete_topics};
use crate::io::Io;
use crate::request::access::Access;
use crate::request::context::RequestContext;
use crate::shard::deletion::retained_replicas::RetainedReplicas;
use crate::shard::services::Services;
use crate::shard::storage::strays;
use crate::task::pace::Pace;
use config_tables::deletion::DeletionConfig;
use control_api::calls::{AssignName, PurgeTopics, RestoreTopic};
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::retained::Purge;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use control_api::succession::NameAssignment;
use control_api::tiering::TopicRestore;
use kafka_client::deleted_topics::{DeletedTopic, NEW_READERS, PURGE, REPLACE, UNDELETE};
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
        let remains = image.topics.contains_key(&topic)
            || image.deleted_topics.contains(topic)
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
    let Some(retained) = image.deleted_topics.retained(id) else {
        return DeletedTopic {
            partitions: (image.deleted_topics.tiered(id)).map_or(0, |it| it.partitions.len()),
            ..DeletedTopic::default()
        };
    };
    let partitions = &retained.record.partitions;
    let is_listing = !retained_replicas.is_complete();
    let mut complete_partitions = retained_replicas.partitions(id);
    complete_partitions.retain(|number| {
        let record = partitions.get(*number as usize);
        record.is_some_and(|it| it.in_sync.contains(&broker))
    });
    let is_down = |id: &BrokerId| image.brokers.get(id).is_some_and(|it| it.fenced);
    let is_awaited = |id: &BrokerId| is_down(id) || is_listing && *id == broker;
    let awaited = (0..)
        .zip(partitions)
        .filter(|(_, it)| it.in_sync.iter().any(is_awaited));
    let holder = image.topic_ids.get(&retained.record.name);
    let succession = holder.and_then(|it| image.successions.get(it));
    let history = image.backup.restorable().and_then(|it| it.history);
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    DeletedTopic {
        awaited_partitions: awaited.map(|(number, _)| number).collect(),
        is_replaced: succession.is_some_and(|it| it.predecessors.contains(&id)),
        is_in_backup: image.feature_level >= Level::GUARDED_RESTORES
            && history.is_some_and(|it| it.start_ms <= retained.deleted_ms),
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
    let erased = image.erased_topics.get(&id).map(|it| it.name.as_str());
    let name = deleted.map(|(_, name, _)| name).or(erased);
    let name = name.ok_or_else(Refusal::unknown_topic)?;
    check_permission(
        &context.access,
        Operation::Delete,
        name,
        "Delete on the deleted topic",
    )?;
    let value = |name: &str| {
        let setting = wanted.settings.iter().find(|it| it.name == name);
        setting.map(|it| it.value.unwrap_or_default())
    };
    let is_undeletion = |it: &Setting<'_>| [UNDELETE, REPLACE, NEW_READERS].contains(&it.name);
    match (&wanted.settings[..], value(UNDELETE)) {
        ([one], _) if one.name == PURGE && !validate_only => {
            purge(services, context, &image, id).await
        }
        (all, Some(new_name)) if all.iter().all(is_undeletion) && !validate_only => {
            let assignment = NameAssignment {
                topic: id,
                name: if new_name.is_empty() { name } else { new_name }.to_owned(),
                token: TopicId::random(|| services.io.random_u64()),
                replaced: value(REPLACE).map(parse_id).transpose()?,
                configs: None,
                readers: context
                    .access
                    .reader_policy(value(NEW_READERS) == Some("true")),
            };
            check_undeletion(services, &context.access, name, &assignment)?;
            undelete(services, context, &image, assignment).await
        }
        _ => Err(Refusal::invalid_request(format!(
            "A deleted topic takes either {UNDELETE} or {PURGE}, without validation."
        ))),
    }
}

fn check_undeletion<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    old_name: &str,
    wanted: &NameAssignment,
) -> Result<(), Refusal> {
    let name = &wanted.name;
    check_permission(access, Operation::Create, name, "Create on the new name")?;
    // The ACLs of the new name will decide who reads the records.
    if name != old_name {
        check_permission(
            access,
            Operation::Read,
            old_name,
            "Read on the deleted topic",
        )?;
    }
    if wanted.replaced.is_some() {
        check_permission(access, Operation::Delete, name, "Delete on the live topic")?;
        check_deletion_enabled(services)?;
    }
    // Such a client could also change the ACLs afterwards.
    let may_grant = || access.may(Operation::Alter, ResourceType::Cluster, CLUSTER_NAME);
    if wanted.readers.allows_new_readers && access.has_authorizer() && !may_grant() {
        let code = ErrorCode::TopicAuthorizationFailed;
        return Err(Refusal::new(code, "Alter on the cluster is required"));
    }
    Ok(())
}

fn check_deletion_enabled<I: Io>(services: &Services<I>) -> Result<(), Refusal> {
    if delete_topics::is_disabled(services) {
        let code = ErrorCode::TopicDeletionDisabled;
        return Err(Refusal::new(code, "Topic deletion is disabled."));
    }
    Ok(())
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
    check_deletion_enabled(services)?;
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
    image: &MetadataImage,
    assignment: NameAssignment,
) -> Result<(), Refusal> {
    let level = Level::GUARDED_RESTORES;
    let mut results = if image.feature_level >= level {
        audit::call_batch(services, &context.access, AssignName(assignment)).await
    } else if assignment.replaced.is_some() {
        return Err(Refusal::invalid_request(format!(
            "Replacing a topic needs feature level {level}."
        )));
    } else {
        let takes_ids = image.feature_level >= Level::RETAINED_TOPICS;
        let name = image.deleted_name(assignment.topic).filter(|_| !takes_ids);
        let restore = TopicRestore {
            name: name.map_or_else(|| assignment.topic.to_string(), str::to_owned),
            new_name: assignment.name,
            new_id: assignment.token,
        };
        audit::call_batch(services, &context.access, RestoreTopic(restore)).await
    };
    let topic = results.pop().ok_or_else(Refusal::unknown_topic)??;
    let is_back = |image: &MetadataImage| image.topics.contains_key(&topic.id);
    admin::catch_up(services, context.ms_left(services.io.now()), is_back).await;
    Ok(())
}
