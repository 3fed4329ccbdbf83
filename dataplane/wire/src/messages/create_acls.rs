//! CreateAcls (API 30): add ACLs.

use crate::schema::messages;
use crate::Array;

messages! {
    CreateAcls: CreateAclsRequest<'a> => CreateAclsResponse<'a>;

    struct CreateAclsRequest<'a> {
        creations: Array<'a, AclCreation<'a>>,
    }

    struct AclCreation<'a> {
        resource_type: i8,
        resource_name: &'a str,
        resource_pattern_type: i8 = 3,
        principal: &'a str,
        host: &'a str,
        operation: i8,
        permission_type: i8,
    }

    struct CreateAclsResponse<'a> {
        throttle_time_ms: i32,
        results: Array<'a, AclCreationResult<'a>>,
    }

    struct AclCreationResult<'a> {
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
    }
}
