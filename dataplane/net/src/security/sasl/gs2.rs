//! What the first messages of SCRAM and OAUTHBEARER share: the GS2 header and escaped names (RFC 5801, section 4).

use super::failure::Failure;

/// The longest user name, in bytes. Names are kept with the connection and repeated in error messages.
pub(super) const NAME_BYTES_MAX: usize = 4096;

pub(super) fn text(message: &[u8]) -> Result<&str, Failure> {
    std::str::from_utf8(message).map_err(|_| Failure::Malformed("not UTF-8"))
}

/// Splits `n,[a=NAME],REST` into the authorization id and the rest. As in Kafka, there is no channel binding.
pub(super) fn split_header(message: &str) -> Result<(Option<String>, &str), Failure> {
    let malformed = || Failure::Malformed("invalid GS2 header");
    let after_flag = message.strip_prefix("n,").ok_or_else(malformed)?;
    match after_flag.split_once(',').ok_or_else(malformed)? {
        ("", rest) => Ok((None, rest)),
        (field, rest) => {
            let name = field.strip_prefix("a=").ok_or_else(malformed)?;
            Ok((Some(unescape_name(name)?), rest))
        }
    }
}

/// Replaces `=2C` and `=3D` with the comma and the equals sign.
pub(super) fn unescape_name(escaped: &str) -> Result<String, Failure> {
    let malformed = Failure::Malformed("invalid name");
    if escaped.is_empty() || escaped.len() > NAME_BYTES_MAX || escaped.contains('\0') {
        return Err(malformed);
    }
    let mut parts = escaped.split('=');
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        match part.split_at_checked(2) {
            Some(("2C", rest)) => name.extend([",", rest]),
            Some(("3D", rest)) => name.extend(["=", rest]),
            _ => return Err(malformed),
        }
    }
    Ok(name)
}

/// Splits `KEY=VALUE`, where the key consists of letters and the value is not empty.
pub(super) fn split_pair(pair: &str) -> Result<(&str, &str), Failure> {
    let is_key = |key: &str| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic());
    pair.split_once('=')
        .filter(|(key, value)| is_key(key) && !value.is_empty())
        .ok_or(Failure::Malformed("invalid key-value pair"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unescaped_once() {
        assert_eq!(unescape_name("a=2Cb=3D2C").unwrap(), "a,b=2C");
        for invalid in ["", "a=", "a=2", "a=2c", "a=é", "a=2é", "a\0"] {
            assert!(unescape_name(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn the_header_may_name_an_authorization_id() {
        assert_eq!(split_header("n,,x,y"), Ok((None, "x,y")));
        assert_eq!(split_header("n,a=b,x"), Ok((Some("b".to_owned()), "x")));
        for invalid in ["", "n,", "y,,x", "p=tls-unique,,x", "n,b,x", "n,a=,x"] {
            assert!(split_header(invalid).is_err(), "{invalid}");
        }
    }
}
