//! Asks a Millrace broker what this client may do with topics, which need not exist.
//!
//! The request is DescribeConfigs for one resource of type [`RESOURCE_TYPE`], whose name is a JSON
//! array of topic names. The response has a config for each, with the allowed operations as bits.

use crate::Client;
use anyhow::{Result, ensure};
use control_api::security::acl::Operation;
use serde::Deserialize;

pub const RESOURCE_TYPE: i8 = 104;
/// In place of a topic's name.
pub const CLUSTER: &str = "";
/// In one request.
pub const NAMES_MAX: usize = 25;
const NAMES_BYTES_MAX: usize = i16::MAX as usize;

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
    pub async fn own_permissions(&mut self, topics: &[String]) -> Result<Vec<Permissions>> {
        let address = self.any_broker().await?;
        let names = serde_json::to_string(topics)?;
        let found = self.describe_private(&address, (RESOURCE_TYPE, &names), "permissions");
        let found = found.await?;
        ensure!(found.len() == topics.len(), "the response is incomplete");
        Ok(found)
    }
}
