//! FindCoordinator: which broker coordinates a group or a transactional id.

use super::admin;
use super::leader_hints::Node;
use crate::coordination::ownership;
use crate::io::{Gather, Io};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{respond, respond_in_turns};
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::image::MetadataImage;
use control_api::security::acl::{CLUSTER_NAME, Operation, ResourceType};
use wire::messages::find_coordinator::{
    Coordinator, FindCoordinatorRequest, FindCoordinatorResponse,
};
use wire::{Array, ErrorCode};

/// What a key names.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;

/// The first version that asks for several keys.
const BATCHED_VERSION: i16 = 4;

/// The first version that has share coordinators.
const SHARE_VERSION: i16 = 6;

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=6;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &FindCoordinatorRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    // This broker was replaced while cut from the controllers, and would still name itself. An
    // error code does not help: the Java client asks its least busy connection again.
    if services.lease.is_replaced() {
        return Err(RequestError::Superseded);
    }
    let image = services.image();
    let (version, key_type) = (context.version(), request.key_type);
    let listener = &*context.peer.listener.name;
    let find = |key| {
        let denied = denial(&context.access, version, key_type, key);
        denied.unwrap_or_else(|| find(&image, listener, version, key_type, key))
    };
    if version >= BATCHED_VERSION {
        let mut pace = Pace::default();
        let mut coordinators = Vec::with_capacity(request.coordinator_keys.len());
        for key in &request.coordinator_keys {
            pace.step().await;
            coordinators.push(find(key));
        }
        let response = FindCoordinatorResponse {
            coordinators: Array::from(&coordinators),
            ..Default::default()
        };
        return respond_in_turns(answer, context.to, async |writer, version| {
            response.encode_in_turns(writer, version).await
        })
        .await;
    }
    let found = find(request.key);
    let response = FindCoordinatorResponse {
        error_code: found.error_code,
        error_message: found.error_message,
        node_id: found.node_id,
        host: found.host,
        port: found.port,
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}

fn denial<'a>(
    access: &Access<'_>,
    version: i16,
    key_type: i8,
    key: &'a str,
) -> Option<Coordinator<'a>> {
    let (operation, resource_type, name) = match key_type {
        GROUP => (Operation::Describe, ResourceType::Group, key),
        TRANSACTION => (Operation::Describe, ResourceType::TransactionalId, key),
        SHARE if version >= SHARE_VERSION => (
            Operation::ClusterAction,
            ResourceType::Cluster,
            CLUSTER_NAME,
        ),
        _ => return None,
    };
    if access.may(operation, resource_type, name) {
        return None;
    }
    let (code, message) = admin::denial(resource_type);
    let has_message = version < BATCHED_VERSION || key_type == SHARE;
    Some(nowhere(key, code, if has_message { message } else { "" }))
}

fn find<'a>(
    image: &'a MetadataImage,
    listener: &str,
    version: i16,
    key_type: i8,
    key: &'a str,
) -> Coordinator<'a> {
    let coordinator = match key_type {
        GROUP | TRANSACTION => ownership::coordinator_of(image, key)
            .and_then(|it| Node::on(image, listener, it.broker))
            .ok_or((
                ErrorCode::CoordinatorNotAvailable,
                "The coordinator is not available.",
            )),
        // Share groups among them, for which Kafka's answer is the same where they are not enabled.
        _ => Err((
            ErrorCode::InvalidRequest,
            "This type of coordinator is not available on this cluster.",
        )),
    };
    match coordinator {
        Ok(coordinator) => Coordinator {
            key,
            node_id: coordinator.id,
            host: coordinator.host,
            port: coordinator.port,
            error_code: ErrorCode::None as i16,
            error_message: Some(match version < BATCHED_VERSION {
                true => "NONE",
                false => "",
            }),
        },
        Err((code, message)) => nowhere(key, code, message),
    }
}

fn nowhere<'a>(key: &'a str, code: ErrorCode, message: &'static str) -> Coordinator<'a> {
    Coordinator {
        key,
        node_id: -1,
        host: "",
        port: -1,
        error_code: code as i16,
        error_message: Some(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_without_a_coordinator_is_asked_for_again_and_the_rest_is_final() {
        let image = MetadataImage::default();
        for version in 0..=6 {
            let code = |key_type| find(&image, "PLAINTEXT", version, key_type, "key").error_code;
            assert_eq!(code(GROUP), ErrorCode::CoordinatorNotAvailable as i16);
            assert_eq!(code(TRANSACTION), code(GROUP));
            for other in [2, 3, -1] {
                assert_eq!(code(other), ErrorCode::InvalidRequest as i16);
            }
        }
    }

    #[test]
    fn nowhere_is_written_as_kafka_writes_it() {
        let image = MetadataImage::default();
        let nowhere = find(&image, "PLAINTEXT", 0, GROUP, "key");
        assert_eq!((nowhere.node_id, nowhere.host, nowhere.port), (-1, "", -1));
        assert_eq!(nowhere.key, "key");
    }
}
