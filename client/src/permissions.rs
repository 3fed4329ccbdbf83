//! Asks a Millrace broker what this client may do with topics, which need not exist.
//!
//! The request is DescribeConfigs for one resource of type [`RESOURCE_TYPE`], whose name is a JSON
//! array of topic names, and whose one config key is a [`Check`] as JSON. The response has a config
//! for each topic, with the allowed operations as bits.

use crate::Client;
use anyhow::{Result, ensure};
use control_api::security::acl::Operation;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

pub const RESOURCE_TYPE: i8 = 104;
/// In place of a topic's name.
pub const CLUSTER: &str = "";
/// In one request.
pub const NAMES_MAX: usize = 25;
/// No operation has this bit.
const ONLY_AUDITED: u32 = 1 << 31;
const NAMES_BYTES_MAX: usize = i16::MAX as usize;

/// What a server that acts for a client asks. The broker records and audits it as a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Check {
    /// The client's address. It changes only the response, so any user may name any.
    pub address: IpAddr,
    pub purpose: Purpose,
}

impl Check {
    pub fn parse(key: &str) -> Option<Check> {
        serde_json::from_str(key).ok()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// Nothing is recorded.
    Filter,
    /// As a request for the list of all topics.
    List,
    /// The code of an operation.
    Require(i8),
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Permissions(u32);

impl Permissions {
    pub fn of(allows: impl Fn(Operation) -> bool) -> Permissions {
        let is_allowed = |code: &i8| Operation::from_code(*code).is_some_and(&allows);
        Permissions((0..32).filter(is_allowed).map(|code| 1 << code).sum())
    }

    pub fn allows(self, operation: Operation) -> bool {
        self.0 >> operation.code() & 1 == 1
    }

    /// In audit mode, for a resource that the ACLs would not let the client describe.
    pub fn only_audited(self) -> Permissions {
        Permissions(self.0 | ONLY_AUDITED)
    }

    pub fn is_only_audited(self) -> bool {
        self.0 & ONLY_AUDITED != 0
    }

    pub fn to_json(self) -> String {
        self.0.to_string()
    }
}

/// For the broker. `None` if the text is invalid or has too many.
pub fn parse_names(text: &str) -> Option<Vec<String>> {
    let text = Some(text).filter(|it| it.len() <= NAMES_BYTES_MAX)?;
    let names: Vec<String> = serde_json::from_str(text).ok()?;
    (names.len() <= NAMES_MAX).then_some(names)
}

impl Client {
    pub async fn own_permissions(
        &mut self,
        broker: &str,
        topics: &[String],
        check: Check,
    ) -> Result<Vec<Permissions>> {
        let names = serde_json::to_string(topics)?;
        let check = serde_json::to_string(&check)?;
        let keys = [check.as_str()];
        let found =
            self.describe_private_with(broker, (RESOURCE_TYPE, &names), &keys, "permissions");
        let found = found.await?;
        ensure!(found.len() == topics.len(), "the response is incomplete");
        Ok(found)
    }
}
