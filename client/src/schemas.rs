//! What brokers need to know about the topic of the schema registry.

use serde::Deserialize;

/// The schema registry keeps its state in the one partition of this topic.
pub const TOPIC: &str = "_schemas";

/// What a record of [`TOPIC`] says about one version of a subject.
pub struct VersionId {
    pub subject: String,
    pub version: i32,
    /// `None` if the version is deleted for good.
    pub id: Option<i32>,
}

impl VersionId {
    /// `None` for every other kind of record.
    pub fn of_record(key: &[u8], value: Option<&[u8]>) -> Option<VersionId> {
        #[derive(Deserialize)]
        struct Key {
            keytype: String,
            subject: String,
            version: i32,
        }
        #[derive(Deserialize)]
        struct Value {
            id: i32,
        }
        let key: Key = serde_json::from_slice(key).ok()?;
        let value = value
            .map(serde_json::from_slice::<Value>)
            .transpose()
            .ok()?;
        (key.keytype == "SCHEMA").then(|| VersionId {
            subject: key.subject,
            version: key.version,
            id: value.map(|it| it.id),
        })
    }
}
