//! Lists the connections of a Millrace broker.
//!
//! The request is DescribeConfigs for one resource of type [`RESOURCE_TYPE`], whose name is the
//! last id that the caller has, or 0. Each config in the response has a connection's id as its
//! name and a JSON object as its value. A page without configs is the last. Readers ignore unknown
//! fields and default missing ones.

use crate::Client;
use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// Kafka's own types are powers of two.
pub const RESOURCE_TYPE: i8 = 101;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConnectionInfo {
    /// Unique in one process of one broker.
    pub id: u64,
    pub address: String,
    pub listener: String,
    /// `None` until the client has logged in.
    pub principal: Option<String>,
    pub client_id: Option<String>,
    pub software_name: Option<String>,
    pub software_version: Option<String>,
    pub age_ms: u64,
    /// Since the last request.
    pub idle_ms: u64,
    pub requests: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub throttled_ms: u64,
    /// Responses with at least one error code.
    pub errors: u64,
    /// 0 if there was none.
    pub last_error: i16,
}

impl ConnectionInfo {
    /// The name and the version.
    pub fn software(&self) -> Option<String> {
        let name = self.software_name.as_ref()?;
        Some(format!("{name} {}", self.software_version.as_ref()?))
    }

    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("strings and numbers should serialize")
    }
}

impl Client {
    /// In the order in which they were opened. Those that open during the listing may be
    /// missing, so that a flood of them cannot make the listing endless.
    pub async fn connections(&mut self, address: &str) -> Result<Vec<ConnectionInfo>> {
        let began = crate::clock::now();
        let mut connections: Vec<ConnectionInfo> = Vec::new();
        loop {
            let after = connections.last().map_or(0, |it| it.id);
            let name = after.to_string();
            let elapsed = crate::clock::now() - began;
            let page: Vec<ConnectionInfo> =
                (self.describe_private(address, (RESOURCE_TYPE, &name), "connections")).await?;
            let Some(last) = page.last() else {
                return Ok(connections);
            };
            ensure!(last.id > after, "the broker repeated a page");
            let is_new = u128::from(last.age_ms) < elapsed.as_millis();
            connections.extend(page);
            if is_new {
                return Ok(connections);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_is_stable_and_may_gain_fields() {
        let text = concat!(
            r#"{"id":7,"address":"10.0.0.1:4000","listener":"CLIENT","principal":"User:a","#,
            r#""client_id":"c","software_name":"n","software_version":"1","age_ms":2,"idle_ms":3,"#,
            r#""requests":4,"received_bytes":5,"sent_bytes":6,"throttled_ms":8,"errors":9,"#,
            r#""last_error":29}"#
        );
        let extended = text.replacen('{', r#"{"later":true,"#, 1);
        let connection: ConnectionInfo = serde_json::from_str(&extended).unwrap();
        assert_eq!(connection.to_json(), text);
    }
}
