//! Lists, undeletes and purges the deleted topics of a Millrace cluster.
//!
//! Both requests name one resource of type [`RESOURCE_TYPE`]. DescribeConfigs with an empty name
//! lists the topics as one broker sees them: each config has an id as its name and a JSON object as
//! its value. With an id as the name, it has a config while the broker has anything of that topic.
//! IncrementalAlterConfigs for an id sets [`PURGE`], or sets [`UNDELETE`] to the new name, and
//! with it perhaps [`REPLACE`] to the id of the live topic and [`NEW_READERS`] to `true`.

use crate::error::check;
use crate::{Client, ErrorCode};
use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use wire::Array;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};

pub const RESOURCE_TYPE: i8 = 102;
pub const UNDELETE: &str = "undelete";
pub const REPLACE: &str = "replace";
pub const NEW_READERS: &str = "allow.new.readers";
pub const PURGE: &str = "purge";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeletedTopic {
    /// In hexadecimal.
    pub id: String,
    pub name: String,
    /// A later deletion has a higher one.
    pub index: u64,
    pub partitions: usize,
    /// Both times are `None` if only the records in tiered storage are left.
    pub deleted_ms: Option<i64>,
    pub expires_ms: Option<i64>,
    /// On this broker's disk.
    pub bytes: u64,
    /// Those of which this broker has a replica with every committed record.
    pub complete_partitions: Vec<i32>,
    /// Those of which a broker that is down may have one.
    pub awaited_partitions: Vec<i32>,
    /// Whether an undeletion or a restore has given its name to the live topic.
    pub is_replaced: bool,
    /// Whether the backup's history reaches back to its deletion.
    pub is_in_backup: bool,
}

pub struct Undeletion<'a> {
    pub id: &'a str,
    pub name: &'a str,
    /// The id of the live topic with that name.
    pub replaced: Option<&'a str>,
    pub allows_new_readers: bool,
}

impl DeletedTopic {
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers should serialize")
    }
}

impl Client {
    pub async fn deleted_topics(&mut self, address: &str) -> Result<Vec<DeletedTopic>> {
        (self.describe_private(address, (RESOURCE_TYPE, ""), "deleted topics")).await
    }

    /// Whether the broker has neither metadata nor files of the topic.
    pub async fn has_erased(&mut self, address: &str, id: &str) -> Result<bool> {
        let remains = self.describe_private(address, (RESOURCE_TYPE, id), "deleted topics");
        let remains: Vec<DeletedTopic> = remains.await?;
        Ok(remains.is_empty())
    }

    /// The broker must have listed the topic.
    pub async fn undelete_topic(&mut self, address: &str, wanted: &Undeletion<'_>) -> Result<()> {
        let mut settings = vec![(UNDELETE, wanted.name)];
        settings.extend(wanted.replaced.map(|id| (REPLACE, id)));
        settings.extend(wanted.allows_new_readers.then_some((NEW_READERS, "true")));
        self.alter_deleted_topic(address, wanted.id, &settings)
            .await
    }

    /// The broker must have listed the topic.
    pub async fn purge_topic(&mut self, address: &str, id: &str) -> Result<()> {
        self.alter_deleted_topic(address, id, &[(PURGE, "")]).await
    }

    async fn alter_deleted_topic(
        &mut self,
        address: &str,
        id: &str,
        settings: &[(&str, &str)],
    ) -> Result<()> {
        let configs = Vec::from_iter(settings.iter().map(|&(name, value)| AlterableConfig {
            name,
            value: Some(value),
            ..Default::default()
        }));
        let resources = [AlterConfigsResource {
            resource_type: RESOURCE_TYPE,
            resource_name: id,
            configs: Array::from(&configs),
        }];
        let request = IncrementalAlterConfigsRequest {
            resources: Array::from(&resources),
            validate_only: false,
        };
        let response = self.call(address, &request, |response| {
            let result = (response.responses.iter().next()).context("the response is empty")?;
            // Only the broker can tell which permission is missing.
            if result.error_code == ErrorCode::TopicAuthorizationFailed.code() {
                bail!(
                    "permission denied: {}",
                    result.error_message.unwrap_or_default()
                );
            }
            check(result.error_code, result.error_message)
        });
        response.await
    }
}
