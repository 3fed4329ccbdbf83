//! UnregisterBroker: has the controllers forget a broker that is gone for good (KIP-500).

use super::admin::{self, Refusal, outcome};
use super::audit;
use super::quorum;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::calls::UnregisterBroker;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use wire::messages::unregister_broker::{UnregisterBrokerRequest, UnregisterBrokerResponse};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=0;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &UnregisterBrokerRequest,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let result = unregister(services, context, BrokerId(request.broker_id)).await;
    let (error_code, error_message) = outcome(&result);
    let response = UnregisterBrokerResponse {
        error_code,
        error_message,
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

async fn unregister<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    broker: BrokerId,
) -> Result<(), Refusal> {
    admin::check_cluster(&context.access)?;
    quorum::check_changes_are_enabled(services)?;
    audit::call(services, &context.access, UnregisterBroker { broker }).await?;
    let forgotten = |image: &MetadataImage| !image.brokers.contains_key(&broker);
    // The request names no time.
    admin::catch_up(services, 0, forgotten).await;
    Ok(())
}
