//! Which replicas a consumer may read (KIP-392): any, and best one in its own rack, where `replica.selector.class` says so.

use crate::io::Io;
use crate::partition::placement::routes::Readable;
use crate::request::context::RequestContext;
use crate::shard::services::Services;
use control_api::ids::BrokerId;
use std::sync::Arc;
use wire::messages::fetch::FetchRequest;

/// From this version on clients say which rack they are in, and go where an answer sends them.
const RACK_VERSION: i16 = 11;

pub(super) fn readable<I: Io>(
    services: &Services<I>,
    selects_replicas: bool,
    context: &RequestContext<'_>,
    request: &FetchRequest<'_>,
) -> Readable {
    if !selects_replicas || context.version() < RACK_VERSION {
        return Readable::Leader;
    }
    let image = services.image();
    let ours = image.brokers.get(&services.broker);
    let is_near = |rack: &Option<String>| rack.as_deref() == Some(request.rack_id);
    let near: Arc<[BrokerId]> = match ours {
        Some(ours) if !request.rack_id.is_empty() && !is_near(&ours.rack) => {
            let near = image.live_brokers().filter(|broker| is_near(&broker.rack));
            let listener = &context.peer.listener.name;
            let near = near.filter(|broker| image.endpoint(broker.id, listener).is_some());
            near.map(|broker| broker.id).collect()
        }
        Some(_) | None => Arc::default(),
    };
    Readable::Any { near }
}
