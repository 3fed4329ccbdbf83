//! DeleteGroups: removes groups and all that they have committed.

use super::audit;
use super::commit_pipeline::CommitPipeline;
use super::groups;
use crate::io::{Gather, Io};
use crate::limits::ADMIN_ITEMS_MAX;
use crate::messages::group::Change;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use control_api::audit::Change as AuditedChange;
use std::collections::HashSet;
use std::rc::Rc;
use wire::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 0..=3;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    pipeline: &Rc<CommitPipeline>,
    context: &RequestContext<'_>,
    request: &DeleteGroupsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    // As in Kafka, a group is deleted once however often it is named.
    let mut seen = HashSet::new();
    let names = request.groups_names.iter();
    let names = names.filter(|name| seen.insert(*name));
    let (mut names, denied) = groups::split_by_permission(&context.access, names).await;
    let mut results = delete(services, pipeline, context, &names).await;
    names.extend(denied);
    results.resize(names.len(), ErrorCode::GroupAuthorizationFailed);
    let results: Vec<DeletableGroupResult<'_>> = names
        .iter()
        .zip(results)
        .map(|(name, error)| DeletableGroupResult {
            group_id: name,
            error_code: error as i16,
            error_message: None,
        })
        .collect();
    let response = DeleteGroupsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// One result per name. A group that has members stays.
async fn delete<I: Io>(
    services: &Services<I>,
    pipeline: &Rc<CommitPipeline>,
    context: &RequestContext<'_>,
    names: &[&str],
) -> Vec<ErrorCode> {
    if names.len() > ADMIN_ITEMS_MAX {
        return vec![ErrorCode::PolicyViolation; names.len()];
    }
    let deletions = names.iter().map(async |name| {
        let deleted = groups::change(services, name, Change::Delete).await;
        audit::log(&context.access, &deleted, || {
            AuditedChange::new("delete_group", name, "")
        });
        deleted.err().unwrap_or(ErrorCode::None)
    });
    pipeline.run_all(context.peer, names.len(), deletions).await
}
