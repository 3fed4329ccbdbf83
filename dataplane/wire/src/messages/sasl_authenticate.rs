//! SaslAuthenticate (API 36): one step of a SASL exchange (KIP-152, KIP-368).

use crate::schema::messages;

messages! {
    SaslAuthenticate: SaslAuthenticateRequest<'a> => SaslAuthenticateResponse<'a>;

    struct SaslAuthenticateRequest<'a> {
        auth_bytes: &'a [u8],
    }

    struct SaslAuthenticateResponse<'a> {
        error_code: i16,
        error_message: Option<&'a str> = Some(""),
        auth_bytes: &'a [u8],
        session_lifetime_ms: i64 [1..] ignorable,
    }
}
