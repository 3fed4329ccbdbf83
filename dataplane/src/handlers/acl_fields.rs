//! Converts the numbers and strings of ACL requests to the control plane's types, with Kafka's errors for those that are invalid.

use super::admin::{Refusal, check_cluster};
use crate::request::context::RequestContext;
use control_api::security::acl::{AclFilter, Operation, PatternFilter, Permission, ResourceType};
use wire::messages::delete_acls::DeleteAclsFilter;
use wire::{DecodeError, ErrorCode};

/// The numbers that all four ACL enums share.
const UNKNOWN: i8 = 0;
pub(super) const ANY: i8 = 1;

/// Kafka closes the connection for the number of `UNKNOWN`. Other numbers that it does not know get an error code.
pub(super) fn reject_unknown(codes: [i8; 4]) -> Result<(), DecodeError> {
    match codes.contains(&UNKNOWN) {
        true => Err(DecodeError::InvalidValue("an ACL field is UNKNOWN")),
        false => Ok(()),
    }
}

pub(super) fn filter_codes(filter: &DeleteAclsFilter<'_>) -> [i8; 4] {
    [
        filter.resource_type_filter,
        filter.pattern_type_filter,
        filter.operation,
        filter.permission_type,
    ]
}

/// Whether the client may create and delete ACLs.
pub(super) fn authorize_change(context: &RequestContext<'_>) -> Result<(), Refusal> {
    if !context.access.has_authorizer() {
        let message = "No Authorizer is configured.";
        return Err(Refusal::new(ErrorCode::SecurityDisabled, message));
    }
    check_cluster(&context.access)
}

pub(super) fn parse_filter(filter: &DeleteAclsFilter<'_>) -> Result<AclFilter, Refusal> {
    let bad_pattern = || Refusal::invalid_request("Unknown patternFilter.");
    let bad_entry = || Refusal::invalid_request("Unknown entryFilter.");
    Ok(AclFilter {
        resource_type: any_or(filter.resource_type_filter, ResourceType::from_code)
            .ok_or_else(bad_pattern)?,
        name: filter.resource_name_filter.map(str::to_owned),
        pattern: PatternFilter::from_code(filter.pattern_type_filter).ok_or_else(bad_pattern)?,
        principal: filter.principal_filter.map(str::to_owned),
        host: filter.host_filter.map(str::to_owned),
        operation: any_or(filter.operation, Operation::from_code).ok_or_else(bad_entry)?,
        permission: any_or(filter.permission_type, Permission::from_code).ok_or_else(bad_entry)?,
    })
}

/// `Some(None)` for `ANY`, and `None` for a number without a meaning.
fn any_or<T>(code: i8, from_code: fn(i8) -> Option<T>) -> Option<Option<T>> {
    match code {
        ANY => Some(None),
        _ => from_code(code).map(Some),
    }
}
