//! DescribeAcls (API 29): list the ACLs that match a filter.

use crate::schema::messages;
use crate::Array;

messages! {
    DescribeAcls: DescribeAclsRequest<'a> => DescribeAclsResponse<'a>;

    struct DescribeAclsRequest<'a> {
        resource_type_filter: i8,
        resource_name_filter: Option<&'a str> = Some(""),
        pattern_type_filter: i8 = 3,
        principal_filter: Option<&'a str> = Some(""),
        host_filter: Option<&'a str> = Some(""),
        operation: i8,
        permission_type: i8,
    }

    struct DescribeAclsResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        resources: Array<'a, DescribeAclsResource<'a>>,
    }

    struct DescribeAclsResource<'a> {
        resource_type: i8,
        resource_name: &'a str,
        pattern_type: i8 = 3,
        acls: Array<'a, AclDescription<'a>>,
    }

    struct AclDescription<'a> {
        principal: &'a str,
        host: &'a str,
        operation: i8,
        permission_type: i8,
    }
}
