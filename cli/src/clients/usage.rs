//! Collects the permissions that clients have used on all brokers.

use anyhow::{Context, Result};
use control_api::security::acl::{Operation, ResourceType, WILDCARD};
use kafka_client::Client;
use kafka_client::usage::UsedPermission;
use std::collections::{BTreeMap, BTreeSet};

/// The names of the resources of one type, by principal and client id.
pub(super) type Names<'a> = BTreeMap<(&'a str, &'a str), BTreeSet<&'a str>>;

/// `brokers` has the address of each id.
pub(crate) async fn collect(
    client: &mut Client,
    brokers: &BTreeMap<i32, String>,
) -> Result<Vec<UsedPermission>> {
    let mut all = Vec::new();
    for (broker, address) in brokers {
        let used = client.used_permissions(address).await;
        all.extend(
            used.with_context(|| format!("cannot list what clients use on broker {broker}"))?,
        );
    }
    Ok(all)
}

/// Whether it stands for a request for the list of all topics.
pub(crate) fn is_listing(used: &UsedPermission) -> bool {
    used.name == WILDCARD
        && used.resource_type == ResourceType::Topic.code()
        && used.operation == Operation::Describe.code()
}

pub(super) fn names(used: &[UsedPermission], resource_type: ResourceType) -> Names<'_> {
    let mut names = Names::new();
    for it in used
        .iter()
        .filter(|it| it.resource_type == resource_type.code() && !is_listing(it))
    {
        names
            .entry((&it.principal, &it.client_id))
            .or_default()
            .insert(&it.name);
    }
    names
}
