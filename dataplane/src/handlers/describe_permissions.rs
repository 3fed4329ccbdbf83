//! What the client itself may do with topics, as [`kafka_client::permissions`] describes it.

use super::admin::Refusal;
use super::private_resources::Entry;
use crate::request::context::RequestContext;
use control_api::image::MetadataImage;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use kafka_client::permissions::{CLUSTER, Check, Purpose, parse_names};

/// It needs no permission, and does not tell whether a topic exists.
pub(super) async fn entries(
    context: &RequestContext<'_>,
    image: &MetadataImage,
    names: &str,
    check: Option<&str>,
) -> Result<Vec<Entry>, Refusal> {
    let invalid = || Refusal::invalid_request("The resource name must be a short list of topics.");
    let names = parse_names(names).ok_or_else(invalid)?;
    let own = Check {
        address: context.peer.address.ip(),
        purpose: Purpose::Filter,
    };
    let check = check.map_or(Some(own), Check::parse);
    let invalid = || Refusal::invalid_request("The config key is invalid.");
    let Check { address, purpose } = check.ok_or_else(invalid)?;
    let access = &context.access;
    let needs = match purpose {
        Purpose::Filter => None,
        Purpose::List => {
            let topics = image.topics.values().map(|it| it.name.as_str());
            access.record_listing(address, topics).await;
            None
        }
        Purpose::Require(code) => Operation::from_code(code),
    };
    let entries = names.iter().enumerate().map(|(position, name)| {
        let resource = if name == CLUSTER {
            (ResourceType::Cluster, CLUSTER_NAME)
        } else {
            (ResourceType::Topic, name.as_str())
        };
        Entry {
            id: position.to_string(),
            json: access.permissions_at(address, resource, needs).to_json(),
        }
    });
    Ok(entries.collect())
}
