//! DescribeConfigs for the resource types that only Millrace has. Each config is a JSON object.

use super::admin::{Refusal, outcome};
use crate::io::Gather;
use crate::request::context::RequestContext;
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use wire::Array;
use wire::messages::describe_configs::{
    DescribeConfigsRequest, DescribeConfigsResourceResult, DescribeConfigsResponse,
    DescribeConfigsResult,
};

pub(super) struct Entry {
    pub(super) id: String,
    pub(super) json: String,
}

/// The resource's name, if the request asks for one resource of this type and nothing else.
pub(super) fn name<'a>(request: &DescribeConfigsRequest<'a>, resource_type: i8) -> Option<&'a str> {
    let resource = request.resources.iter().next()?;
    let is_ours = request.resources.len() == 1 && resource.resource_type == resource_type;
    is_ours.then_some(resource.resource_name)
}

pub(super) fn first_key<'a>(request: &DescribeConfigsRequest<'a>) -> Option<&'a str> {
    let resource = request.resources.iter().next()?;
    resource.configuration_keys?.iter().next()
}

pub(super) async fn respond(
    context: &RequestContext<'_>,
    (resource_type, resource_name): (i8, &str),
    page: Result<Vec<Entry>, Refusal>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let entries = page.iter().flatten();
    let configs = Vec::from_iter(entries.map(|entry| DescribeConfigsResourceResult {
        name: &entry.id,
        value: Some(&entry.json),
        read_only: true,
        ..Default::default()
    }));
    let (error_code, error_message) = outcome(&page);
    let results = [DescribeConfigsResult {
        error_code,
        error_message,
        resource_type,
        resource_name,
        configs: Array::from(&configs),
    }];
    let response = DescribeConfigsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}
