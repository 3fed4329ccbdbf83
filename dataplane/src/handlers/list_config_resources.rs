//! ListConfigResources: the names of what has a configuration, by type (KIP-1142).

use super::config_resources::{BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC};
use super::staleness::Staleness;
use crate::io::{Gather, Io};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::backup::is_hidden;
use control_api::image::MetadataImage;
use wire::messages::list_config_resources::{
    ConfigResource, ListConfigResourcesRequest, ListConfigResourcesResponse,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=1;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &ListConfigResourcesRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let image = services.image();
    let is_current = Staleness::of(services).check_admin().map_err(|it| it.code);
    let wanted = match context.access.allows_cluster() {
        true => is_current.and(wanted(request, context.version())),
        false => Err(ErrorCode::ClusterAuthorizationFailed),
    };
    let names = match &wanted {
        Ok(types) => named(&image, types, &mut Pace::default()).await,
        Err(_) => Vec::new(),
    };
    let resources = names.iter().map(|(name, resource_type)| ConfigResource {
        resource_name: name,
        resource_type: *resource_type,
    });
    let resources: Vec<ConfigResource<'_>> = resources.collect();
    let response = ListConfigResourcesResponse {
        error_code: wanted.err().unwrap_or(ErrorCode::None) as i16,
        config_resources: Array::from(&resources),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// The types that are asked for; none named means all that the version has.
fn wanted(request: &ListConfigResourcesRequest<'_>, version: i16) -> Result<Vec<i8>, ErrorCode> {
    let known: &[i8] = match version {
        0 => &[CLIENT_METRICS],
        _ => &[TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP],
    };
    if request.resource_types.is_empty() {
        return Ok(known.to_vec());
    }
    let mut types = request.resource_types.iter();
    match types.all(|resource_type| known.contains(&resource_type)) {
        true => Ok(request.resource_types.iter().collect()),
        false => Err(ErrorCode::UnsupportedVersion),
    }
}

async fn named(image: &MetadataImage, types: &[i8], pace: &mut Pace) -> Vec<(String, i8)> {
    let mut names = Vec::new();
    if types.contains(&TOPIC) {
        for topic in image.topics.values().filter(|it| !is_hidden(&it.name)) {
            pace.step().await;
            names.push((topic.name.clone(), TOPIC));
        }
    }
    if types.contains(&GROUP) {
        for group in image.group_configs.keys() {
            pace.step().await;
            names.push((group.clone(), GROUP));
        }
    }
    for of_brokers in [BROKER, BROKER_LOGGER] {
        if types.contains(&of_brokers) {
            let brokers = image.live_brokers();
            names.extend(brokers.map(|broker| (broker.id.to_string(), of_brokers)));
        }
    }
    names
}
