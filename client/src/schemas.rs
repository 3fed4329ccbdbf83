//! What brokers and the schema registry both know about its topic.

mod guid;

pub use self::guid::{Guid, Reference, guid_of, stored_guid};
use crate::Client;
use crate::private_resources::UnknownResource;
use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::{Map, Value};

/// For DescribeConfigs. Its name is an id, to which the broker raises the cluster's record of a
/// used id. The response has that record. It needs Write on [`TOPIC`].
pub const USED_ID_RESOURCE_TYPE: i8 = 106;

/// The schema registry keeps its state in the one partition of this topic.
pub const TOPIC: &str = "_schemas";

/// What a record of [`TOPIC`] says about one version of a subject.
pub struct VersionId {
    pub subject: String,
    pub version: i32,
    /// `None` if the version is deleted for good.
    pub schema: Option<(i32, Guid)>,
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
        let key: Key = serde_json::from_slice(key).ok()?;
        if key.keytype != "SCHEMA" {
            return None;
        }
        let stored = value.map(serde_json::from_slice::<Stored>).transpose();
        Some(VersionId {
            subject: key.subject,
            version: key.version,
            schema: stored.ok()?.map(|it| (it.id, it.guid())),
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored {
    id: i32,
    md5: Option<String>,
    #[serde(default)]
    schema: String,
    references: Option<Vec<Reference>>,
    metadata: Option<Map<String, Value>>,
    rule_set: Option<Map<String, Value>>,
}

impl Stored {
    fn guid(&self) -> Guid {
        let references = self.references.as_deref().unwrap_or_default();
        let metadata = self.metadata.as_ref();
        let computed = || guid_of(&self.schema, references, metadata, self.rule_set.as_ref());
        let stored = self.md5.as_deref().and_then(stored_guid);
        stored.unwrap_or_else(computed)
    }
}

impl Client {
    /// Returns the id that the controllers then have. It is 0 until an upgrade is finalized.
    pub async fn raise_used_schema_id(&mut self, broker: &str, id: i32) -> Result<i32> {
        let name = id.to_string();
        let found = self.describe_private(broker, (USED_ID_RESOURCE_TYPE, &name), "schema ids");
        match found.await {
            Err(error) if error.is::<UnknownResource>() => Ok(0),
            found => found?.pop().context("the response is empty"),
        }
    }
}
