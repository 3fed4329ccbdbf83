//! SaslHandshake (API 17): choose a SASL mechanism.
//!
//! After version 0 the tokens follow as bare frames. After version 1 they are sent in SaslAuthenticate (KIP-152).

use crate::schema::messages;
use crate::Array;

messages! {
    SaslHandshake: SaslHandshakeRequest<'a> => SaslHandshakeResponse<'a>;

    struct SaslHandshakeRequest<'a> {
        mechanism: &'a str,
    }

    struct SaslHandshakeResponse<'a> {
        error_code: i16,
        mechanisms: Array<'a, &'a str>,
    }
}
