//! The config keys and values that release 475ee4b accepted. It ignored a logged change with any other.

use super::format::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::compat::unversioned::format::Configs;

const VALUE_BYTES_MAX: usize = 32;
const INT: i64 = i32::MAX as i64;
const LONG: i64 = i64::MAX;
/// The default of the two list-valued keys, and their only valid value.
const DELETE: &str = "delete";

enum Values {
    /// Both bounds are inclusive.
    Range(i64, i64),
    OneOf(&'static [&'static str]),
}

use Values::{OneOf, Range};

const BOOLEAN: Values = OneOf(&["true", "false"]);

/// The topic's key, the broker's key, and the values. A missing key is `None`.
#[rustfmt::skip]
const KEYS: [(Option<&str>, Option<&str>, Values); 22] = [
    (Some("cleanup.policy"), Some("log.cleanup.policy"), OneOf(&[DELETE])),
    (Some("compression.type"), Some("compression.type"), OneOf(&["producer"])),
    (Some("delete.retention.ms"), None, Range(0, LONG)),
    (Some("flush.messages"), Some("log.flush.interval.messages"), Range(1, LONG)),
    (Some("flush.ms"), Some("log.flush.interval.ms"), Range(0, LONG)),
    (Some("index.interval.bytes"), Some("log.index.interval.bytes"), Range(0, INT)),
    (Some("max.message.bytes"), Some("message.max.bytes"), Range(0, INT)),
    (Some("message.timestamp.after.max.ms"), Some("log.message.timestamp.after.max.ms"), Range(0, LONG)),
    (Some("message.timestamp.before.max.ms"), Some("log.message.timestamp.before.max.ms"), Range(0, LONG)),
    (Some("message.timestamp.type"), Some("log.message.timestamp.type"), OneOf(&["CreateTime", "LogAppendTime"])),
    (Some("min.insync.replicas"), Some("min.insync.replicas"), Range(1, INT)),
    (Some("preallocate"), None, BOOLEAN),
    (Some("retention.bytes"), Some("log.retention.bytes"), Range(-1, LONG)),
    (Some("retention.ms"), Some("log.retention.ms"), Range(-1, LONG)),
    (Some("segment.bytes"), Some("log.segment.bytes"), Range(1 << 20, INT)),
    (Some("segment.jitter.ms"), Some("log.roll.jitter.ms"), Range(0, LONG)),
    (Some("segment.ms"), Some("log.roll.ms"), Range(1, LONG)),
    (Some("unclean.leader.election.enable"), Some("unclean.leader.election.enable"), BOOLEAN),
    (Some("write.caching"), None, BOOLEAN),
    (None, Some("auto.create.topics.enable"), BOOLEAN),
    (None, Some("default.replication.factor"), Range(1, INT)),
    (None, Some("num.partitions"), Range(1, INT)),
];

pub(super) fn is_valid(resource: ConfigResource, name: &str, value: &str) -> bool {
    let key = KEYS.iter().find(|(topic, broker, _)| match resource {
        ConfigResource::Topic(_) => *topic == Some(name),
        ConfigResource::Broker(_) => *broker == Some(name),
    });
    let accepts = |values: &Values| match values {
        Range(min, max) => (value.trim().parse()).is_ok_and(|it: i64| (*min..=*max).contains(&it)),
        OneOf(values) => values.contains(&value),
    };
    value.len() <= VALUE_BYTES_MAX && key.is_some_and(|(_, _, values)| accepts(values))
}

/// The configs after a change, or `None` if any of its operations is invalid.
pub(super) fn altered(current: &Configs, change: ConfigChange) -> Option<Configs> {
    let mut configs = match change.replace_all {
        true => Configs::new(),
        false => current.clone(),
    };
    for operation in change.operations {
        let (name, value) = match operation {
            ConfigOperation::Delete(name) => {
                configs.remove(&name);
                continue;
            }
            ConfigOperation::Set(name, value) => (name, value),
            // A list is valid only if it stays as it is. The check below rejects keys that are not lists.
            ConfigOperation::Append(name, list) if items(&list).all(|it| it == DELETE) => {
                (name, DELETE.to_owned())
            }
            ConfigOperation::Subtract(name, list) if items(&list).all(|it| it != DELETE) => {
                (name, DELETE.to_owned())
            }
            ConfigOperation::Append(..) | ConfigOperation::Subtract(..) => return None,
        };
        if !is_valid(change.resource, &name, &value) {
            return None;
        }
        configs.insert(name, value);
    }
    Some(configs)
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|it| !it.is_empty())
}
