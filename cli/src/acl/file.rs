//! Reads ACLs in the form that `acl list --json` and `acl suggest` print.

use anyhow::{Context, Error, Result};
use control_api::security::acl::{Acl, AclEntry, ResourcePattern};
use serde::Deserialize;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Row {
    principal: String,
    host: String,
    permission: String,
    operation: String,
    resource_type: String,
    pattern_type: String,
    resource_name: String,
}

pub(super) fn parse(text: &str) -> Result<Vec<Acl>> {
    let rows: Vec<Row> = serde_json::from_str(text).context("it is not a JSON list of ACLs")?;
    let acls = rows
        .into_iter()
        .zip(1..)
        .map(|(row, number): (Row, usize)| {
            (row.into_acl().map_err(Error::msg)).with_context(|| format!("ACL {number}"))
        });
    acls.collect()
}

impl Row {
    fn into_acl(self) -> Result<Acl, String> {
        Ok(Acl {
            pattern: ResourcePattern {
                resource_type: self.resource_type.parse()?,
                pattern_type: self.pattern_type.parse()?,
                name: self.resource_name,
            },
            entry: AclEntry {
                principal: self.principal,
                host: self.host,
                operation: self.operation.parse()?,
                permission: self.permission.parse()?,
            },
        })
    }
}
