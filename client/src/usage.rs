//! Lists the permissions that clients have used on a Millrace broker since it started.
//!
//! The request is DescribeConfigs for one resource of type [`RESOURCE_TYPE`], whose name is the
//! number of entries that the caller has. Each config in the response has a JSON object as its
//! value. A page without configs is the last.

use crate::Client;
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

pub const RESOURCE_TYPE: i8 = 103;
/// Far more than a broker keeps.
const ENTRIES_MAX: usize = 1_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UsedPermission {
    pub principal: String,
    pub client_id: String,
    /// This and the next are numbers of the Kafka protocol.
    pub operation: i8,
    pub resource_type: i8,
    pub name: String,
    /// The broker has reached a limit, so its list lacks some.
    pub is_incomplete: bool,
}

impl UsedPermission {
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers should serialize")
    }
}

impl Client {
    pub async fn used_permissions(&mut self, address: &str) -> Result<Vec<UsedPermission>> {
        let mut all = Vec::new();
        loop {
            let name = all.len().to_string();
            let resource = (RESOURCE_TYPE, name.as_str());
            let page: Vec<UsedPermission> = self
                .describe_private(address, resource, "clients' permissions")
                .await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
            ensure!(all.len() <= ENTRIES_MAX, "the broker's list does not end");
        }
    }
}
