//! DeleteAcls: removes the ACLs that match filters. The controllers match them, so an ACL that this broker has not seen is removed too.

use super::acl_fields::{authorize_change, filter_codes, parse_filter, reject_unknown};
use super::admin;
use super::audit;
use super::security_admin::{self, Item, Results, check_item_count, outcome_at};
use crate::io::{Gather, Io};
use crate::request::access::Access;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::calls::DeleteAcls;
use control_api::message::ControlError;
use control_api::security::SecurityImage;
use control_api::security::acl::{Acl, AclFilter};
use control_api::security::size::acl_bytes;
use wire::Array;
use wire::messages::delete_acls::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl, DeleteAclsRequest, DeleteAclsResponse,
};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=3;

/// Bounds the time and memory of one request's searches in this broker's metadata. A comparison counts as `COMPARISON_BYTES`.
const SEARCH_BYTES_MAX: usize = 32 << 20;
const COMPARISON_BYTES: usize = 8;

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DeleteAclsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let mut pace = Pace::default();
    for filter in &request.filters {
        reject_unknown(filter_codes(&filter))?;
        pace.step().await;
    }
    let deleted = delete(services, context, request).await;
    let mut matching = Vec::new();
    for result in deleted.iter().flatten() {
        let mut described = Vec::new();
        for acl in result.iter().flatten() {
            described.push(describe(acl));
            pace.step().await;
        }
        matching.push(described);
    }
    let mut filter_results = Vec::with_capacity(request.filters.len());
    for index in 0..request.filters.len() {
        let (error_code, error_message) = outcome_at(&deleted, index);
        filter_results.push(DeleteAclsFilterResult {
            error_code,
            error_message,
            matching_acls: matching.get(index).map(Array::from).unwrap_or_default(),
        });
        pace.step().await;
    }
    let response = DeleteAclsResponse {
        filter_results: Array::from(&filter_results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await?;
    for acls in deleted.into_iter().flatten().flatten() {
        pace.let_go(acls, 1).await;
    }
    Ok(())
}

async fn delete<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DeleteAclsRequest<'_>,
) -> Results<Vec<Acl>> {
    authorize_change(context)?;
    check_item_count(request.filters.len())?;
    let (mut planned, mut pace) = (Vec::new(), Pace::default());
    for filter in &request.filters {
        planned.push(parse_filter(&filter));
        pace.step().await;
    }
    let filters = security_admin::valid_items(services, &planned).await?;
    let before = services.image();
    let responses = ask_controllers(services, &context.access, filters).await?;
    let mut results = admin::merge(security_admin::verdicts(&planned), responses);
    let mut budget = SEARCH_BYTES_MAX;
    for (filter, result) in planned.iter().zip(&mut results) {
        if let (Ok(filter), Ok(acls)) = (filter, result)
            && acls.is_empty()
        {
            list_vanished(&before.security, filter, acls, &mut budget, &mut pace).await;
        }
        pace.step().await;
    }
    let is_gone = |acl: &Acl, image: &SecurityImage| !image.has_acl(acl);
    security_admin::wait_until_visible(services, results.iter().flatten().flatten(), is_gone).await;
    pace.let_go(planned, 1).await;
    Ok(results)
}

/// Lists what a filter matched in this broker's metadata before the request, when the controllers found nothing.
///
/// The controller client repeats a slow request, and the second attempt misses what the first one deleted. The client must still learn
/// that these ACLs are gone, and only after this broker has stopped enforcing them. `None` means that the budget is spent.
async fn list_vanished(
    before: &SecurityImage,
    filter: &AclFilter,
    acls: &mut Vec<Acl>,
    budget: &mut usize,
    pace: &mut Pace,
) -> Option<()> {
    for (pattern, entries) in before.candidates(filter) {
        *budget = budget.checked_sub(COMPARISON_BYTES)?;
        pace.step().await;
        if !filter.matches_pattern(pattern) {
            continue;
        }
        for entry in filter.candidate_entries(entries) {
            *budget = budget.checked_sub(COMPARISON_BYTES)?;
            pace.step().await;
            if filter.matches_entry(entry) {
                *budget = budget.checked_sub(acl_bytes(pattern, entry))?;
                let (pattern, entry) = (pattern.clone(), entry.clone());
                acls.push(Acl { pattern, entry });
            }
        }
    }
    Some(())
}

async fn ask_controllers<I: Io>(
    services: &Services<I>,
    access: &Access<'_>,
    filters: Vec<AclFilter>,
) -> Result<Vec<Result<Vec<Acl>, ControlError>>, ControlError> {
    if filters.is_empty() {
        return Ok(Vec::new());
    }
    audit::call(services, access, DeleteAcls(filters)).await
}

fn describe(acl: &Acl) -> DeleteAclsMatchingAcl<'_> {
    let Acl { pattern, entry } = acl;
    DeleteAclsMatchingAcl {
        error_code: 0,
        error_message: None,
        resource_type: pattern.resource_type.code(),
        resource_name: &pattern.name,
        pattern_type: pattern.pattern_type.code(),
        principal: &entry.principal,
        host: &entry.host,
        operation: entry.operation.code(),
        permission_type: entry.permission.code(),
    }
}

impl Item for AclFilter {
    fn bytes(&self) -> usize {
        let texts = [&self.name, &self.principal, &self.host];
        texts.into_iter().flatten().map(String::len).sum()
    }
}
