//! DescribeAcls: lists the ACLs that match a filter, from this broker's metadata.

use super::acl_fields::{filter_codes, parse_filter, reject_unknown};
use super::admin::{Refusal, check_cluster, outcome};
use crate::io::{Gather, Io};
use crate::limits::STEPS_PER_TURN_MAX;
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::respond_in_turns;
use crate::shard::services::Services;
use crate::task::pace::Pace;
use control_api::security::SecurityImage;
use control_api::security::acl::{AclFilter, ResourcePattern};
use std::ops::Range;
use wire::messages::delete_acls::DeleteAclsFilter;
use wire::messages::describe_acls::{
    AclDescription, DescribeAclsRequest, DescribeAclsResource, DescribeAclsResponse,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=3;

/// The number of ACLs that is assumed when counting them would take more than one turn.
const ASSUMED_ACLS: usize = 100_000;

/// The matching entries in one vector, and each pattern's range in it.
#[derive(Default)]
struct Matches<'a> {
    entries: Vec<AclDescription<'a>>,
    patterns: Vec<(&'a ResourcePattern, Range<usize>)>,
}

/// How many ACLs a response may list, for the request's memory reservation.
pub(crate) fn response_elements<I: Io>(services: &Services<I>) -> usize {
    let image = services.image();
    let acls = &image.security.acls;
    match acls.len() <= STEPS_PER_TURN_MAX {
        true => acls.values().map(|entries| entries.len()).sum(),
        false => ASSUMED_ACLS,
    }
}

pub(crate) async fn handle<I: Io>(
    services: &Services<I>,
    context: &RequestContext<'_>,
    request: &DescribeAclsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    let filter = DeleteAclsFilter {
        resource_type_filter: request.resource_type_filter,
        resource_name_filter: request.resource_name_filter,
        pattern_type_filter: request.pattern_type_filter,
        principal_filter: request.principal_filter,
        host_filter: request.host_filter,
        operation: request.operation,
        permission_type: request.permission_type,
    };
    reject_unknown(filter_codes(&filter))?;
    let allowed = match context.access.has_authorizer() {
        true => check_cluster(&context.access),
        false => Err(Refusal::new(
            ErrorCode::SecurityDisabled,
            "No Authorizer is configured on the broker",
        )),
    };
    let image = services.image();
    // As in Kafka, a filter with an unknown number is no error here. It matches nothing.
    let filter = parse_filter(&filter);
    let matches = match (&allowed, &filter) {
        (Ok(()), Ok(filter)) => find(&image.security, filter).await,
        _ => Matches::default(),
    };
    let (mut resources, mut pace) = (Vec::with_capacity(matches.patterns.len()), Pace::default());
    for (pattern, range) in &matches.patterns {
        resources.push(DescribeAclsResource {
            resource_type: pattern.resource_type.code(),
            resource_name: &pattern.name,
            pattern_type: pattern.pattern_type.code(),
            acls: Array::from(&matches.entries[range.clone()]),
        });
        pace.step().await;
    }
    let (error_code, error_message) = outcome(&allowed);
    let response = DescribeAclsResponse {
        error_code,
        error_message: error_message.or(Some("")),
        resources: Array::from(&resources),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

async fn find<'a>(image: &'a SecurityImage, filter: &'a AclFilter) -> Matches<'a> {
    let (mut matches, mut pace) = (Matches::default(), Pace::default());
    for (pattern, entries) in image.candidates(filter) {
        pace.step().await;
        if !filter.matches_pattern(pattern) {
            continue;
        }
        let start = matches.entries.len();
        for entry in filter.candidate_entries(entries) {
            if filter.matches_entry(entry) {
                matches.entries.push(AclDescription {
                    principal: &entry.principal,
                    host: &entry.host,
                    operation: entry.operation.code(),
                    permission_type: entry.permission.code(),
                });
            }
            pace.step().await;
        }
        let range = start..matches.entries.len();
        if !range.is_empty() {
            matches.patterns.push((pattern, range));
        }
    }
    matches
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::security::acl::{AclEntry, Operation, PatternType, Permission, ResourceType};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    fn image(patterns: usize, entries_each: usize) -> SecurityImage {
        let pattern = |number| ResourcePattern {
            resource_type: ResourceType::Topic,
            pattern_type: PatternType::Literal,
            name: format!("topic-{number}"),
        };
        let entry = |number| AclEntry {
            principal: format!("User:{number}"),
            host: "*".to_owned(),
            operation: Operation::Read,
            permission: Permission::Allow,
        };
        let acls = (0..patterns).map(|it| (pattern(it), (0..entries_each).map(entry).collect()));
        SecurityImage {
            acls: acls.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_search_yields_whether_patterns_or_entries_are_many() {
        let filter = AclFilter {
            host: Some("*".to_owned()),
            ..Default::default()
        };
        for (patterns, entries_each) in [(10_000, 1), (1, 10_000)] {
            let image = image(patterns, entries_each);
            let mut search = pin!(find(&image, &filter));
            let mut yields = 0;
            let matches = loop {
                match search
                    .as_mut()
                    .poll(&mut Context::from_waker(Waker::noop()))
                {
                    Poll::Ready(matches) => break matches,
                    Poll::Pending => yields += 1,
                }
            };
            assert_eq!(matches.entries.len(), 10_000);
            assert!(yields >= 10_000 / STEPS_PER_TURN_MAX, "{yields}");
        }
    }
}
