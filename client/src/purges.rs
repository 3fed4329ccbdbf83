//! Asks a broker of a Millrace cluster how far purges have come (feature level 13).
//!
//! DescribeConfigs names one resource of type [`RESOURCE_TYPE`]. For a topic's id, the configs are
//! that topic and those that were purged along with it. For a name, they are the topics that had it,
//! and can no longer be undeleted. Each value is a [`PurgeState`] in JSON.

use crate::Client;
use anyhow::Result;
use serde::{Deserialize, Serialize};

pub const RESOURCE_TYPE: i8 = 105;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PurgeState {
    /// In hexadecimal.
    pub id: String,
    pub stage: Stage,
    /// Set while the object store may have records. It is when they should be gone.
    pub store_until_ms: Option<i64>,
    /// All brokers of the cluster, also the stopped ones. Each must report [`Stage::Erased`].
    pub brokers: Vec<i32>,
}

/// On the broker that responds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The cluster's feature level is below 13.
    #[default]
    Untracked,
    Live,
    /// Nobody has asked for the purge.
    Deleted,
    Erasing,
    Erased,
}

impl PurgeState {
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers should serialize")
    }
}

impl Client {
    pub async fn purge_states(
        &mut self,
        address: &str,
        name_or_id: &str,
    ) -> Result<Vec<PurgeState>> {
        (self.describe_private(address, (RESOURCE_TYPE, name_or_id), "purges")).await
    }
}
