//! One page of this broker's connections, as [`kafka_client::connections`] describes it.

use super::admin::Refusal;
use super::private_resources::Entry;
use crate::io::Instant;
use crate::request::context::RequestContext;
use crate::task::pace::Pace;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use dataplane_net::connection::directory::{Activity, Name};
use kafka_client::connections::ConnectionInfo;

const PAGE_CONNECTIONS_MAX: usize = 250;
/// Names full of escapes make a connection's text twenty times as long as usual.
const PAGE_BYTES_MAX: usize = 128 << 10;
const STEPS_PER_CONNECTION: usize = 8;

pub(super) async fn page(
    context: &RequestContext<'_>,
    cursor: &str,
    now: Instant,
) -> Result<Vec<Entry>, Refusal> {
    let operation = Operation::DescribeConfigs;
    if !(context.access).may(operation, ResourceType::Cluster, CLUSTER_NAME) {
        return Err(Refusal::denied(ResourceType::Cluster));
    }
    let invalid = |_| Refusal::invalid_request("The resource name must be a connection id.");
    let after = cursor.parse().map_err(invalid)?;
    let Some(own) = context.peer.activity() else {
        return Ok(Vec::new());
    };
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut pace = Pace::default();
    for activity in own.directory().page(after, PAGE_CONNECTIONS_MAX) {
        let json = describe(&activity, now).to_json();
        bytes += json.len();
        entries.push(Entry {
            id: activity.id.to_string(),
            json,
        });
        if bytes >= PAGE_BYTES_MAX {
            break;
        }
        pace.steps(STEPS_PER_CONNECTION).await;
    }
    Ok(entries)
}

fn describe(activity: &Activity, now: Instant) -> ConnectionInfo {
    let text = |name: &Name| name.get().map(str::to_owned);
    let ms_since = |then| now.nanos_since(then) / 1_000_000;
    ConnectionInfo {
        id: activity.id,
        address: activity.address.to_string(),
        listener: activity.listener.to_string(),
        principal: text(&activity.principal),
        client_id: text(&activity.client_id),
        software_name: text(&activity.software_name),
        software_version: text(&activity.software_version),
        age_ms: ms_since(activity.opened),
        idle_ms: ms_since(activity.last_request()),
        requests: activity.requests.get(),
        received_bytes: activity.received_bytes.get(),
        sent_bytes: activity.sent_bytes.get(),
        throttled_ms: activity.throttled_ms.get(),
        errors: activity.errors.get(),
        last_error: activity.last_error(),
    }
}
