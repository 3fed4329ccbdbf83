//! The messages of OAUTHBEARER (RFC 7628). Extensions (KIP-342) are accepted and ignored.

use super::failure::Failure;
use super::gs2;

const SEPARATOR: char = '\x01';

/// `n,[a=NAME],^Aauth=Bearer TOKEN^A[KEY=VALUE^A]...^A`
pub struct BearerMessage<'a> {
    pub authorization_id: Option<String>,
    pub token: &'a str,
}

impl<'a> BearerMessage<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        let (authorization_id, rest) = gs2::split_header(gs2::text(message)?)?;
        let pairs = rest
            .strip_prefix(SEPARATOR)
            .and_then(|rest| rest.strip_suffix(SEPARATOR)?.strip_suffix(SEPARATOR))
            .ok_or(Failure::Malformed("a separator is missing"))?;
        let mut auth = None;
        for pair in pairs.split(SEPARATOR) {
            let (key, value) = gs2::split_pair(pair)?;
            if key == "auth" && auth.replace(value).is_some() {
                return Err(Failure::Malformed("more than one token"));
            }
        }
        let token = auth
            .and_then(|auth| auth.split_once(' '))
            .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"))
            .map(|(_, token)| token.trim_start_matches(' '))
            .filter(|token| is_token(token))
            .ok_or(Failure::Malformed("no bearer token"))?;
        Ok(BearerMessage {
            authorization_id,
            token,
        })
    }
}

/// The `b64token` of RFC 6750.
fn is_token(token: &str) -> bool {
    let unpadded = token.trim_end_matches('=');
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/".contains(&byte);
    !unpadded.is_empty() && unpadded.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(message: &str) -> Result<(Option<String>, String), Failure> {
        let message = message.replace('^', "\x01");
        let parsed = BearerMessage::parse(message.as_bytes())?;
        Ok((parsed.authorization_id, parsed.token.to_owned()))
    }

    #[test]
    fn the_token_is_found_among_extensions() {
        assert_eq!(parse("n,,^auth=Bearer a.b^^"), Ok((None, "a.b".into())));
        assert_eq!(
            parse("n,a=me,^host=h^auth=bearer  a.b==^x=1,2=3^^"),
            Ok((Some("me".into()), "a.b==".into()))
        );
    }

    #[test]
    fn invalid_messages_are_refused() {
        for invalid in [
            "^",
            "n,,^^",
            "n,,^^^",
            "n,,^auth=Bearer a^",
            "n,,auth=Bearer a^^",
            "n,,^auth=Basic a^^",
            "n,,^auth=Bearer ^^",
            "n,,^auth=Bearer a b^^",
            "n,,^auth=Bearer a^auth=Bearer b^^",
            "n,,^auth=Bearer a^1=x^^",
            "n,,^host=h^^",
        ] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
