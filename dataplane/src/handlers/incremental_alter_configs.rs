//! IncrementalAlterConfigs: sets, deletes, appends to or subtracts from single keys of topics or of this broker (KIP-339).

use super::admin::outcome;
use super::config_changes::{self, Setting, Wanted};
use super::config_resources::BROKER_LOGGER;
use super::{broker_loggers, deleted_topics};
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond;
use crate::shard::Shard;
use wire::Array;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResourceResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &IncrementalAlterConfigsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let wanted = request.resources.iter().map(|resource| Wanted {
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
        settings: resource
            .configs
            .iter()
            .map(|config| Setting {
                name: config.name,
                operation: config.config_operation,
                value: config.value,
            })
            .collect(),
        replace_all: false,
    });
    let wanted: Vec<Wanted<'_>> = wanted.collect();
    let access = &context.access;
    let is_logger = |it: &Wanted<'_>| it.resource_type == BROKER_LOGGER;
    let results = match wanted.as_slice() {
        [only] if is_logger(only) => {
            vec![broker_loggers::alter(
                shard.broker,
                access,
                only,
                request.validate_only,
            )]
        }
        [only] if only.resource_type == kafka_client::deleted_topics::RESOURCE_TYPE => {
            vec![deleted_topics::alter(&shard.services, context, only, request.validate_only).await]
        }
        _ => config_changes::alter(shard, access, &wanted, request.validate_only).await,
    };
    let responses = wanted.iter().zip(&results).map(|(wanted, result)| {
        let (error_code, error_message) = outcome(result);
        AlterConfigsResourceResponse {
            error_code,
            error_message,
            resource_type: wanted.resource_type,
            resource_name: wanted.resource_name,
        }
    });
    let responses: Vec<_> = responses.collect();
    let response = IncrementalAlterConfigsResponse {
        responses: Array::from(&responses),
        ..Default::default()
    };
    respond(answer, context.to, |writer, version| {
        response.encode(writer, version)
    })
}
