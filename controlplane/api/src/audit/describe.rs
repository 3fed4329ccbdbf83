//! Describes the administrative changes that a call asks for, without any secret.

use super::{Change, NAME_CHARACTERS_MAX, shorten};
use crate::backup::{BackupChange, BackupDeletion};
use crate::calls::Request;
use crate::frame::META_GROUP;
use crate::ids::{BrokerId, TopicId};
use crate::image::MetadataImage;
use crate::message::{ConfigChange, ConfigOperation, ConfigResource, NewTopic, QuorumChange};
use crate::mirror::MirrorChange;
use crate::quorum_backup::RestoreStep;
use crate::security::acl::AclFilter;
use crate::security::quota::QuotaChange;
use crate::security::scram::UserChange;
use crate::storage_health::StorageChange;
use config_tables::group_config::group_key;
use config_tables::topic_config::{broker_key, listener_key, topic_key};
use std::borrow::Cow;
use std::iter;

/// The resource of a change to all topics or partitions. It is not a valid topic name.
pub(super) const ALL: &str = "*";

/// One change for each result of the call, in order. None if the call only reads or validates,
/// or if only brokers make it.
pub fn changes<'a>(
    request: &'a Request,
    image: &'a MetadataImage,
) -> Box<dyn Iterator<Item = Change> + 'a> {
    let one = |change| Box::new(iter::once(change));
    let name = move |topic: &TopicId| topic_name(image, topic);
    match request {
        Request::CreateTopics {
            topics,
            validate_only: false,
        } => Box::new(topics.iter().map(Change::of_new_topic)),
        Request::DeleteTopics { topics } | Request::DeleteTopicsAs { topics, .. } => Box::new(
            (topics.iter())
                .map(move |id| Change::new("delete_topic", name(id), format!("id={id}"))),
        ),
        Request::CreatePartitions {
            topics,
            validate_only: false,
        } => Box::new(topics.iter().map(move |it| {
            let details = format!("partitions={}", it.count);
            Change::new("add_partitions", name(&it.topic), details)
        })),
        Request::AlterConfigs {
            changes,
            validate_only: false,
        } => Box::new(changes.iter().map(|it| configs(it, image))),
        Request::ElectLeaders {
            partitions,
            unclean,
        } => {
            let kind = if *unclean { "unclean" } else { "preferred" };
            match partitions {
                None => one(Change::new("elect_leader", ALL, kind)),
                Some(partitions) => Box::new(partitions.iter().map(move |(topic, number)| {
                    Change::new("elect_leader", format!("{}-{number}", name(topic)), kind)
                })),
            }
        }
        Request::ReassignPartitions { partitions } => Box::new(partitions.iter().map(move |it| {
            let partition = format!("{}-{}", name(&it.topic), it.partition);
            match &it.replicas {
                Some(replicas) => {
                    let replicas = Vec::from_iter(replicas.iter().map(BrokerId::to_string));
                    let details = format!("replicas={}", replicas.join(","));
                    Change::new("reassign_partition", partition, details)
                }
                None => Change::new("cancel_reassignment", partition, ""),
            }
        })),
        Request::CreateAcls(acls) => {
            Box::new((acls.iter()).map(|acl| Change::new("create_acl", &acl.pattern.name, acl)))
        }
        Request::DeleteAcls(filters) => Box::new(filters.iter().map(acl_filter)),
        Request::AlterUsers(changes) => Box::new(changes.iter().map(user)),
        Request::AlterQuotas {
            changes,
            validate_only: false,
        } => Box::new(changes.iter().map(quota)),
        Request::UnregisterBroker { broker } => one(Change::new("unregister_broker", broker, "")),
        Request::AdmitBroker { broker } => one(Change::new("admit_broker", broker, "")),
        Request::RestoreQuorum(RestoreStep::Form { .. }) => {
            one(Change::new("restore_quorum", ALL, ""))
        }
        Request::InitQuorum => one(Change::new("init_quorum", ALL, "")),
        Request::ChangeQuorum { group, change } => one(quorum(*group, change)),
        Request::RaiseFeatureLevel {
            level,
            validate_only: false,
        } => one(Change::new("raise_feature_level", level, "")),
        Request::RestoreTopic(restore) => {
            let details = format!("as={}", restore.new_name);
            let mut restorable = image.restorable_topics();
            let by_id = restorable.find(|(id, ..)| id.to_string() == restore.name);
            let name = by_id.map_or(restore.name.as_str(), |(_, name, _)| name);
            one(Change::new("restore_topic", name, details))
        }
        Request::AssignName(assignment) => {
            let mut details = format!("as={}", assignment.name);
            details.extend(assignment.replaced.map(|id| format!(" replaced={id}")));
            if assignment.readers.allows_new_readers && !image.security.acls.is_empty() {
                details += " allow_new_readers=true";
            }
            let deleted = image.deleted_name(assignment.topic);
            let name = deleted.unwrap_or(&assignment.name);
            one(Change::new("restore_topic", name, details))
        }
        Request::PurgeTopics(purge) => {
            let mut purged = image.restorable_topics();
            let first = purged.find(|(id, ..)| purge.topics.contains(id));
            let name = first.map_or(ALL, |(_, name, _)| name);
            let ids = Vec::from_iter(purge.topics.iter().map(TopicId::to_string));
            one(Change::new(
                "purge_topic",
                name,
                format!("id={}", ids.join(",")),
            ))
        }
        Request::ChangeBackup(BackupChange::BeginLoad {
            topic,
            source,
            at_ms,
            ..
        }) => {
            let time = at_ms.map_or_else(String::new, |ms| format!(" at_ms={ms}"));
            let details = format!("as={} from=backup{time}", topic.name);
            one(Change::new("restore_topic", name(source), details))
        }
        Request::ChangeBackup(BackupChange::Delete(deletion)) => {
            let details = match deletion {
                BackupDeletion::Everything => String::new(),
                BackupDeletion::LostCopies { topics, .. } => {
                    format!("lost_topics={}", topics.len())
                }
            };
            one(Change::new("delete_backup", ALL, details))
        }
        Request::ChangeStorage(StorageChange::AcknowledgeLosses { topic, .. }) => {
            let topic = topic.as_ref().map_or_else(|| ALL.to_owned(), name);
            one(Change::new("acknowledge_loss", topic, ""))
        }
        Request::SetManualTopic { topic, is_manual } => {
            let details = format!("manual={is_manual}");
            one(Change::new("set_topic_balancing", name(topic), details))
        }
        Request::ChangeMirror { name, change } => Box::new(mirror(name, change, image).into_iter()),
        _ => Box::new(iter::empty()),
    }
}

impl Change {
    pub fn of_new_topic(topic: &NewTopic) -> Change {
        let mut details = match topic.assignment.first() {
            Some(replicas) => {
                let partitions = topic.assignment.len();
                format!("partitions={partitions} replicas={}", replicas.len())
            }
            None => {
                let replicas = topic.replication_factor;
                format!("partitions={} replicas={replicas}", topic.partitions)
            }
        };
        let configs = topic.configs.iter();
        details.extend(configs.map(|(key, value)| format!(" {key}={}", shown(key, value))));
        Change::new("create_topic", &topic.name, details)
    }
}

fn topic_name(image: &MetadataImage, id: &TopicId) -> String {
    let topic = image.topics.get(id);
    topic.map_or_else(|| id.to_string(), |it| it.name.clone())
}

fn words(words: impl Iterator<Item = String>) -> String {
    Vec::from_iter(words).join(" ")
}

fn configs(change: &ConfigChange, image: &MetadataImage) -> Change {
    let operations = change.operations.iter().map(|operation| match operation {
        ConfigOperation::Set(key, value) => format!("{key}={}", shown(key, value)),
        ConfigOperation::Delete(key) => format!("-{key}"),
        ConfigOperation::Append(key, value) => format!("{key}+={}", shown(key, value)),
        ConfigOperation::Subtract(key, value) => format!("{key}-={}", shown(key, value)),
    });
    let reset = change.replace_all.then(|| "-*".to_owned());
    let details = words(reset.into_iter().chain(operations));
    match &change.resource {
        ConfigResource::Topic(id) => Change::new("alter_topic", topic_name(image, id), details),
        ConfigResource::Broker(Some(id)) => Change::new("alter_broker", id, details),
        ConfigResource::Broker(None) => Change::new("alter_broker", ALL, details),
        ConfigResource::Group(group) => Change::new("alter_group", group, details),
    }
}

/// No known config is secret, but an unknown one may be. Long values are shortened, so that they
/// cannot push other keys out of the line.
fn shown<'a>(key: &str, value: &'a str) -> Cow<'a, str> {
    let tables = [topic_key, broker_key, listener_key, group_key];
    if tables.iter().any(|find| find(key).is_some()) {
        shorten(value, NAME_CHARACTERS_MAX)
    } else {
        "[hidden]".into()
    }
}

fn acl_filter(filter: &AclFilter) -> Change {
    let fields = [
        (filter.resource_type).map(|it| format!("type={it}")),
        Some(format!("pattern={:?}", filter.pattern)),
        (filter.principal.as_ref()).map(|it| format!("principal={it}")),
        (filter.host.as_ref()).map(|it| format!("host={it}")),
        (filter.operation).map(|it| format!("operation={it}")),
        (filter.permission).map(|it| format!("permission={it}")),
    ];
    let resource = filter.name.as_deref().unwrap_or_default();
    Change::new("delete_acls", resource, words(fields.into_iter().flatten()))
}

fn user(change: &UserChange) -> Change {
    let mechanisms = change.credentials.iter().map(|(mechanism, credential)| {
        let sign = if credential.is_some() { "" } else { "-" };
        format!("{sign}{mechanism}")
    });
    Change::new("alter_user", &change.name, words(mechanisms))
}

fn quota(change: &QuotaChange) -> Change {
    let values = change.values.iter().map(|(key, value)| match value {
        Some(value) => format!("{}={}", key.name(), value.get()),
        None => format!("-{}", key.name()),
    });
    Change::new("alter_quota", &change.entity, words(values))
}

fn quorum(group: u8, change: &QuorumChange) -> Change {
    let group = if group == META_GROUP {
        "group=meta"
    } else {
        "group=offsets"
    };
    match change {
        QuorumChange::Add { node, address, .. } => {
            Change::new("add_controller", node, format!("{group} address={address}"))
        }
        QuorumChange::Remove { node, .. } => Change::new("remove_controller", node, group),
        QuorumChange::Move { node, address, .. } => {
            let details = format!("{group} address={address}");
            Change::new("move_controller", node, details)
        }
        QuorumChange::Transfer { node } => Change::new("transfer_leadership", node, group),
    }
}

fn mirror(name: &str, change: &MirrorChange, image: &MetadataImage) -> Option<Change> {
    let names = |topics: Option<&Vec<TopicId>>| match topics {
        Some(topics) => words(topics.iter().map(|id| topic_name(image, id))),
        None => ALL.to_owned(),
    };
    let (action, details) = match change {
        MirrorChange::Create {
            definition,
            bytes_per_second,
            skips_expired,
        } => {
            let source = definition.bootstrap.join(",");
            let settings = mirror_settings(Some(*bytes_per_second), Some(*skips_expired));
            ("create_mirror", format!("source={source} {settings}"))
        }
        MirrorChange::Alter(definition) => {
            let source = definition.bootstrap.join(",");
            ("alter_mirror", format!("source={source}"))
        }
        MirrorChange::Pause => ("pause_mirror", String::new()),
        MirrorChange::Resume {
            bytes_per_second,
            skips_expired,
        } => (
            "resume_mirror",
            mirror_settings(*bytes_per_second, *skips_expired),
        ),
        MirrorChange::Delete { deletes_topics } => {
            ("delete_mirror", format!("delete_topics={deletes_topics}"))
        }
        MirrorChange::Drain {
            topics,
            ignores_groups,
        } => {
            let topics = names(topics.as_ref());
            (
                "promote_mirror",
                format!("ignore_groups={ignores_groups} {topics}"),
            )
        }
        MirrorChange::CancelDrain(topics) => ("cancel_promotion", names(topics.as_ref())),
        MirrorChange::ForcePromote(topics) => ("force_promotion", names(Some(topics))),
        _ => return None,
    };
    Some(Change::new(action, name, details))
}

fn mirror_settings(bytes_per_second: Option<u64>, skips_expired: Option<bool>) -> String {
    let settings = [
        bytes_per_second.map(|it| format!("bytes_per_second={it}")),
        skips_expired.map(|it| format!("skip_expired={it}")),
    ];
    words(settings.into_iter().flatten())
}
