//! DescribeCluster: the cluster's id and its brokers (KIP-700).

use super::admin::{Refusal, outcome};
use super::authorized_operations;
use super::leader_hints::{Node, live_nodes};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::services::Services;
use control_api::image::MetadataImage;
use wire::messages::describe_cluster::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse,
};
use wire::{Array, ErrorCode};

/// The kinds of endpoints that a client may think it asks (KIP-919).
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// How long an answer waits for a broker to name: a session that ends and a registration take a part of it.
const BROKER_WAIT_MS: u64 = 5000;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=2;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeClusterRequest,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let listener = &*context.peer.listener.name;
    let checked = match wrong_endpoint(request.endpoint_type) {
        Some((code, message)) => Err(Refusal::new(code, message)),
        None => check_brokers_are_known(services, listener).await,
    };
    if checked.is_err() {
        let (error_code, error_message) = outcome(&checked);
        let response = DescribeClusterResponse {
            error_code,
            error_message,
            ..Default::default()
        };
        return respond(answer, context.to, |writer, version| {
            response.encode(writer, version)
        });
    }
    let image = services.image();
    let brokers: Vec<DescribeClusterBroker<'_>> = image
        .brokers
        .values()
        .filter(|broker| request.include_fenced_brokers || !broker.fenced)
        .filter_map(|broker| Node::on(&image, listener, broker))
        .map(broker_answer)
        .collect();
    let asked = request.include_cluster_authorized_operations;
    let response = DescribeClusterResponse {
        cluster_id: &image.cluster_id,
        controller_id: advertised_controller(&image, listener),
        brokers: Array::from(&brokers),
        cluster_authorized_operations: authorized_operations::of_cluster(&context.access, asked),
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

/// Stale metadata without any broker does not mean that the cluster has none.
async fn check_brokers_are_known<I: Io>(
    services: &Services<I>,
    listener: &str,
) -> Result<(), Refusal> {
    match wait_for_a_broker(services, listener).await {
        true => Ok(()),
        false => Staleness::of(services).check_admin(),
    }
}

/// A broker that has just been started may be the only one, and not be in service yet: told of no broker at all, librdkafka asks again only
/// after minutes.
pub(super) async fn wait_for_a_broker<I: Io>(services: &Services<I>, listener: &str) -> bool {
    let is_there = |image: &MetadataImage| live_nodes(image, listener).next().is_some();
    services
        .metadata
        .wait_for_image(BROKER_WAIT_MS, is_there)
        .await
}

/// The broker that clients send what is meant for a controller to, or -1. Every broker passes such requests on to the
/// control plane, so any live one will do.
pub(super) fn advertised_controller(image: &MetadataImage, listener: &str) -> i32 {
    live_nodes(image, listener)
        .next()
        .map_or(-1, |node| node.id)
}

fn wrong_endpoint(endpoint_type: i8) -> Option<(ErrorCode, String)> {
    match endpoint_type {
        BROKERS => None,
        CONTROLLERS => Some((
            ErrorCode::MismatchedEndpointType,
            "The request was sent to an endpoint of type BROKER, but we wanted an endpoint of type CONTROLLER".to_owned(),
        )),
        other => Some((
            ErrorCode::UnsupportedEndpointType,
            format!("Unsupported endpoint type {other}"),
        )),
    }
}

fn broker_answer(node: Node<'_>) -> DescribeClusterBroker<'_> {
    DescribeClusterBroker {
        broker_id: node.id,
        host: node.host,
        port: node.port,
        rack: node.rack,
        is_fenced: node.is_fenced,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_endpoint_of_brokers_is_described() {
        let code = |endpoint_type| wrong_endpoint(endpoint_type).map(|(code, _)| code);
        assert_eq!(code(BROKERS), None);
        assert_eq!(code(CONTROLLERS), Some(ErrorCode::MismatchedEndpointType));
        assert_eq!(code(0), Some(ErrorCode::UnsupportedEndpointType));
    }
}
