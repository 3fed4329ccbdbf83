//! DescribeUserScramCredentials (API 50): list users' SCRAM mechanisms and iteration counts (KIP-554).

use crate::schema::messages;
use crate::Array;

messages! {
    DescribeUserScramCredentials: DescribeUserScramCredentialsRequest<'a> => DescribeUserScramCredentialsResponse<'a>;

    struct DescribeUserScramCredentialsRequest<'a> {
        users: Option<Array<'a, UserName<'a>>> = Some(Array::default()),
    }

    struct UserName<'a> {
        name: &'a str,
    }

    struct DescribeUserScramCredentialsResponse<'a> {
        throttle_time_ms: i32,
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        results: Array<'a, DescribeUserScramCredentialsResult<'a>>,
    }

    struct DescribeUserScramCredentialsResult<'a> {
        user: &'a str,
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        credential_infos: Array<'a, CredentialInfo>,
    }

    struct CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }
}
