//! What the client itself may do with topics, as [`kafka_client::permissions`] describes it.

use super::admin::Refusal;
use super::private_resources::Entry;
use crate::request::access::Access;
use control_api::security::acl::{CLUSTER_NAME, ResourceType};
use kafka_client::permissions::{CLUSTER, Permissions, parse_names};

/// It needs no permission, and does not tell whether a topic exists.
pub(super) fn entries(access: &Access<'_>, names: &str) -> Result<Vec<Entry>, Refusal> {
    let invalid = || Refusal::invalid_request("The resource name must be a short list of topics.");
    let names = parse_names(names).ok_or_else(invalid)?;
    let entries = names.iter().enumerate().map(|(position, name)| {
        let grants = if name == CLUSTER {
            access.grants(ResourceType::Cluster, CLUSTER_NAME)
        } else {
            access.grants(ResourceType::Topic, name)
        };
        Entry {
            id: position.to_string(),
            json: Permissions::of(|it| grants.allows(it)).to_json(),
        }
    });
    Ok(entries.collect())
}
