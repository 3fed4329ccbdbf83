//! `millrace acl suggest`: the fewest ACLs that allow what clients have done.

use crate::clients::usage;
use crate::output;
use crate::values::parse_principal;
use anyhow::{Result, ensure};
use clap::Args;
use control_api::security::acl::{
    Acl, AclEntry, Operation, PatternType, Permission, ResourcePattern, ResourceType, WILDCARD,
};
use kafka_client::Client;
use kafka_client::usage::UsedPermission;
use std::collections::BTreeSet;

#[derive(Args)]
#[group(id = "suggested_clients")]
pub(super) struct Suggest {
    /// Only what this principal has done, such as User:alice or just alice
    #[arg(long, value_parser = parse_principal, required_unless_present = "client_id")]
    principal: Option<String>,
    /// Only what clients have done whose id begins with this
    #[arg(long, value_name = "PREFIX")]
    client_id: Option<String>,
    /// Write the ACLs for this principal, for a client that does not log in yet
    #[arg(long = "as", value_name = "PRINCIPAL", value_parser = parse_principal)]
    new_principal: Option<String>,
}

impl Suggest {
    pub(super) async fn acls(&self, client: &mut Client) -> Result<Vec<Acl>> {
        let brokers = client.metadata(Some(&[])).await?.brokers;
        let mut used = usage::collect(client, &brokers).await?;
        if used.iter().any(|it| it.is_incomplete) {
            output::note(
                "warning: a broker has reached its limit of records, so ACLs may be missing",
            );
        }
        used.retain(|it| {
            (self.principal.as_ref()).is_none_or(|principal| it.principal == *principal)
                && it
                    .client_id
                    .starts_with(self.client_id.as_deref().unwrap_or_default())
        });
        ensure!(
            !used.is_empty(),
            "no such client has used anything since the brokers started; `millrace clients` lists the clients"
        );
        let principals = BTreeSet::from_iter(used.iter().map(|it| it.principal.as_str()));
        ensure!(
            self.new_principal.is_none() || principals.len() == 1,
            "{} principals have such clients; choose one with --principal",
            principals.len()
        );
        output::note(&format!(
            "from {} running brokers; what a broker saw before it stopped or restarted is missing",
            brokers.len()
        ));
        // Many clients list all topics although they need only their own.
        let on_topics = |it: &&UsedPermission| {
            it.resource_type == ResourceType::Topic.code() && !usage::is_listing(it)
        };
        let with_topics = used.iter().filter(on_topics).map(|it| it.principal.clone());
        let with_topics = BTreeSet::from_iter(with_topics);
        let count = used.len();
        used.retain(|it| !usage::is_listing(it) || !with_topics.contains(&it.principal));
        if used.len() < count {
            output::note(
                "a client has also listed all topics; it will see only those that it uses",
            );
        }
        if used
            .iter()
            .any(|it| it.name == WILDCARD && !usage::is_listing(it))
        {
            output::note(
                "warning: the resource named * is left out, because its ACL would allow all",
            );
        }
        Ok(fewest(&used, self.new_principal.as_deref()))
    }
}

fn fewest(used: &[UsedPermission], principal: Option<&str>) -> Vec<Acl> {
    let has_acl =
        |it: &&UsedPermission| !it.name.is_empty() && it.name != WILDCARD || usage::is_listing(it);
    let needed = BTreeSet::from_iter(used.iter().filter(has_acl).filter_map(|it| {
        let resource = (ResourceType::from_code(it.resource_type)?, it.name.as_str());
        Some((
            principal.unwrap_or(&it.principal),
            resource,
            Operation::from_code(it.operation)?,
        ))
    }));
    let acls = needed
        .iter()
        .filter_map(|&(principal, resource, operation)| {
            let mut stronger = implying(operation).iter();
            let is_implied = stronger.any(|it| needed.contains(&(principal, resource, *it)));
            (!is_implied).then(|| Acl {
                pattern: ResourcePattern {
                    resource_type: resource.0,
                    pattern_type: PatternType::Literal,
                    name: resource.1.to_owned(),
                },
                entry: AclEntry {
                    principal: principal.to_owned(),
                    host: WILDCARD.to_owned(),
                    operation,
                    permission: Permission::Allow,
                },
            })
        });
    acls.collect()
}

/// The operations whose ACLs also allow this one.
fn implying(operation: Operation) -> &'static [Operation] {
    use Operation::{Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};
    if operation == Describe {
        &[Read, Write, Delete, Alter]
    } else if operation == DescribeConfigs {
        &[AlterConfigs]
    } else {
        &[]
    }
}
