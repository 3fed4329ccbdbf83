//! DeleteAcls (API 31): remove the ACLs that match filters.

use crate::schema::messages;
use crate::Array;

messages! {
    DeleteAcls: DeleteAclsRequest<'a> => DeleteAclsResponse<'a>;

    struct DeleteAclsRequest<'a> {
        filters: Array<'a, DeleteAclsFilter<'a>>,
    }

    struct DeleteAclsFilter<'a> {
        resource_type_filter: i8,
        resource_name_filter: Option<&'a str> = Some(""),
        pattern_type_filter: i8 = 3,
        principal_filter: Option<&'a str> = Some(""),
        host_filter: Option<&'a str> = Some(""),
        operation: i8,
        permission_type: i8,
    }

    struct DeleteAclsResponse<'a> {
        throttle_time_ms: i32,
        filter_results: Array<'a, DeleteAclsFilterResult<'a>>,
    }

    struct DeleteAclsFilterResult<'a> {
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        matching_acls: Array<'a, DeleteAclsMatchingAcl<'a>>,
    }

    struct DeleteAclsMatchingAcl<'a> {
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        resource_type: i8,
        resource_name: &'a str,
        pattern_type: i8 = 3,
        principal: &'a str,
        host: &'a str,
        operation: i8,
        permission_type: i8,
    }
}
