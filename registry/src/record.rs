//! The records of `_schemas`, as Confluent's registry and Karapace write them. Both parts are JSON.

use crate::schema::{Definition, is_empty};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The first member of a config that changes what is registered, in a way that we do not follow.
/// The API, the topic's reader and the import all refuse these.
pub fn unsupported_setting(config: &Map<String, Value>) -> Option<&'static str> {
    let names = [
        "alias",
        "compatibilityGroup",
        "defaultMetadata",
        "defaultRuleSet",
        "overrideMetadata",
        "overrideRuleSet",
    ];
    let is_set = |name: &&str| config.get(*name).is_some_and(|it| !is_empty(it));
    names.into_iter().find(is_set)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum KeyType {
    Schema,
    Config,
    Mode,
    /// Soft deletes a subject's versions up to the one in its value.
    DeleteSubject,
    /// Erases the soft deleted versions of a subject, or of all.
    ClearSubject,
    Noop,
    #[serde(other)]
    Other,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    pub(crate) keytype: KeyType,
    /// `None` for the global config and mode.
    #[serde(default)]
    pub(crate) subject: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<i32>,
}

impl Key {
    pub(crate) fn of(keytype: KeyType, subject: Option<&str>) -> Key {
        Key {
            keytype,
            subject: subject.map(str::to_owned),
            version: None,
        }
    }

    pub(crate) fn of_version(subject: &str, version: i32) -> Key {
        Key {
            version: Some(version),
            ..Key::of(KeyType::Schema, Some(subject))
        }
    }

    /// Compaction compares bytes, so the members have Confluent's order.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        #[derive(Serialize)]
        struct Stored<'a> {
            #[serde(flatten)]
            key: &'a Key,
            magic: u8,
        }
        let magic = u8::from(self.keytype == KeyType::Schema);
        serde_json::to_vec(&Stored { key: self, magic }).expect("a key should serialize")
    }
}

pub(crate) struct Record {
    pub(crate) key: Key,
    /// `None` is a tombstone.
    pub(crate) value: Option<Value>,
}

impl Record {
    pub(crate) fn new(key: Key, value: impl Serialize) -> Record {
        let value = Some(serde_json::to_value(value).expect("a value should serialize"));
        Record { key, value }
    }

    /// Other registries skip it.
    pub(crate) fn highest_id(id: i32) -> Record {
        let key = Key::of(KeyType::Noop, Some("millrace-highest-id"));
        Record::new(key, serde_json::json!({"id": id}))
    }

    pub(crate) fn tombstone(key: Key) -> Record {
        Record { key, value: None }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredVersion {
    pub(crate) subject: String,
    pub(crate) version: i32,
    pub(crate) id: i32,
    #[serde(flatten)]
    pub(crate) definition: Definition,
    /// The GUID in Base64, if another registry has computed it from another text, or if the text
    /// looks like one that needs [`Definition::upgraded_text`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) md5: Option<String>,
    #[serde(default)]
    pub(crate) deleted: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Config {
    #[serde(rename = "compatibilityLevel", skip_serializing_if = "Option::is_none")]
    pub(crate) level: Option<Level>,
    /// It has no effect, because schemas are always compared in their normal form.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) normalize: Option<bool>,
    /// The [`unsupported_setting`] that another registry has stored.
    #[serde(skip)]
    pub(crate) unsupported: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Level {
    None,
    #[default]
    Backward,
    BackwardTransitive,
    Forward,
    ForwardTransitive,
    Full,
    FullTransitive,
}

impl Level {
    /// The new schema must read the data of the old one.
    pub(crate) fn is_backward(self) -> bool {
        !matches!(
            self,
            Level::None | Level::Forward | Level::ForwardTransitive
        )
    }

    pub(crate) fn is_forward(self) -> bool {
        !matches!(
            self,
            Level::None | Level::Backward | Level::BackwardTransitive
        )
    }

    /// It applies to all versions, and not only to the latest.
    pub(crate) fn is_transitive(self) -> bool {
        matches!(
            self,
            Level::BackwardTransitive | Level::ForwardTransitive | Level::FullTransitive
        )
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(crate) enum Mode {
    #[default]
    Readwrite,
    Readonly,
    /// As the global mode, it also applies to subjects that have their own.
    ReadonlyOverride,
    /// Clients choose the ids and versions.
    Import,
}
