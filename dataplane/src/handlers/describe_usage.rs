//! One page of the permissions that clients have used here, as [`kafka_client::usage`] describes it.

use super::admin::Refusal;
use super::private_resources::Entry;
use crate::request::access::Access;
use crate::security::usage::Usage;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use kafka_client::usage::UsedPermission;

const PAGE_USES_MAX: usize = 250;
const PAGE_BYTES_MAX: usize = 128 << 10;

pub(super) fn page(
    usage: &Usage,
    access: &Access<'_>,
    cursor: &str,
) -> Result<Vec<Entry>, Refusal> {
    if !access.may(
        Operation::DescribeConfigs,
        ResourceType::Cluster,
        CLUSTER_NAME,
    ) {
        return Err(Refusal::denied(ResourceType::Cluster));
    }
    let invalid = |_| Refusal::invalid_request("The resource name must be a number.");
    let first: usize = cursor.parse().map_err(invalid)?;
    let is_incomplete = usage.is_incomplete();
    let mut entries = Vec::new();
    let mut bytes = 0;
    for used in usage.page(first, PAGE_USES_MAX) {
        let permission = UsedPermission {
            principal: used.principal.clone(),
            client_id: used.client_id.clone(),
            operation: used.operation.code(),
            resource_type: used.resource_type.code(),
            name: used.name.clone(),
            is_incomplete,
        };
        let json = permission.to_json();
        bytes += json.len();
        let id = (first + entries.len()).to_string();
        entries.push(Entry { id, json });
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
    }
    Ok(entries)
}
