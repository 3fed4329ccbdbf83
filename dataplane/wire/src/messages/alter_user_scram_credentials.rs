//! AlterUserScramCredentials (API 51): set and delete users' SCRAM credentials (KIP-554).

use crate::schema::messages;
use crate::Array;

messages! {
    AlterUserScramCredentials: AlterUserScramCredentialsRequest<'a> => AlterUserScramCredentialsResponse<'a>;

    struct AlterUserScramCredentialsRequest<'a> {
        deletions: Array<'a, ScramCredentialDeletion<'a>>,
        upsertions: Array<'a, ScramCredentialUpsertion<'a>>,
    }

    struct ScramCredentialDeletion<'a> {
        name: &'a str,
        mechanism: i8,
    }

    struct ScramCredentialUpsertion<'a> {
        name: &'a str,
        mechanism: i8,
        iterations: i32,
        salt: &'a [u8],
        salted_password: &'a [u8],
    }

    struct AlterUserScramCredentialsResponse<'a> {
        throttle_time_ms: i32,
        results: Array<'a, AlterUserScramCredentialsResult<'a>>,
    }

    struct AlterUserScramCredentialsResult<'a> {
        user: &'a str,
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
    }
}
