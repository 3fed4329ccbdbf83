//! PLAIN (RFC 4616). The password is checked against the user's SCRAM credential, so no password is stored.

use super::credentials::Credential;
use super::failure::Failure;
use super::gs2;
use control_api::security::scram::ScramCredential;

/// `[AUTHORIZATION_ID] NUL USER NUL PASSWORD`
pub struct PlainMessage<'a> {
    pub user: &'a str,
    pub password: &'a str,
}

impl<'a> PlainMessage<'a> {
    pub fn parse(message: &'a [u8]) -> Result<Self, Failure> {
        // Kafka's error message counts up to four fields.
        let fields: Vec<&str> = gs2::text(message)?.splitn(4, '\0').collect();
        let [authorization_id, user, password] = fields[..] else {
            return Err(Failure::PlainFields(fields.len()));
        };
        if user.is_empty() {
            return Err(Failure::Empty("username"));
        }
        if password.is_empty() {
            return Err(Failure::Empty("password"));
        }
        if !authorization_id.is_empty() && authorization_id != user {
            return Err(Failure::AuthorizationId);
        }
        Ok(PlainMessage { user, password })
    }
}

/// Runs PBKDF2, which takes milliseconds: never call it on a shard.
pub fn verify(credential: &Credential, password: &[u8]) -> Result<(), Failure> {
    let (mechanism, stored) = (credential.mechanism, &credential.scram);
    let salted = mechanism.salted_password(password, &stored.salt, stored.iterations);
    let derived =
        ScramCredential::from_salted_password(mechanism, Vec::new(), stored.iterations, &salted);
    credential.check_stored_key(&derived.stored_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_has_three_fields() {
        for valid in ["\0alice\0pass word", "alice\0alice\0pass word"] {
            let message = PlainMessage::parse(valid.as_bytes()).unwrap();
            assert_eq!((message.user, message.password), ("alice", "pass word"));
        }
        for (invalid, failure) in [
            ("", Failure::PlainFields(1)),
            ("a\0b", Failure::PlainFields(2)),
            ("\0a\0b\0\0\0", Failure::PlainFields(4)),
            ("\0\0b", Failure::Empty("username")),
            ("\0a\0", Failure::Empty("password")),
            ("admin\0a\0b", Failure::AuthorizationId),
        ] {
            assert_eq!(PlainMessage::parse(invalid.as_bytes()).err(), Some(failure));
        }
    }
}
