//! Why a login failed: one text for the log, and Kafka's message for the client.

use super::mechanism::Mechanism;
use crate::security::principal::Principal;

/// The challenge for a rejected token. The client acknowledges it, and only then does the login fail.
pub const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// `Display` is the reason for the log. It quotes nothing that the client sent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("malformed message: {0}")]
    Malformed(&'static str),
    #[error("the PLAIN message has {0} fields instead of 3")]
    PlainFields(usize),
    #[error("the {0} is empty")]
    Empty(&'static str),
    #[error("the user does not exist or has no credential for this mechanism")]
    UnknownUser,
    #[error("wrong password")]
    WrongPassword,
    #[error("wrong nonce")]
    WrongNonce,
    #[error("delegation tokens are not supported")]
    DelegationToken,
    #[error("the authorization id differs from the user name")]
    AuthorizationId,
    #[error("the authorization id differs from the token's subject")]
    TokenAuthorizationId { requested: String, subject: String },
    #[error("invalid token: {0}")]
    InvalidToken(&'static str),
    #[error("the mechanism is not enabled on this listener")]
    UnsupportedMechanism,
    #[error("re-authentication must keep the mechanism {}", .0.name())]
    MechanismChanged(Mechanism),
    #[error("re-authentication must keep the principal")]
    PrincipalChanged { from: Principal, to: Principal },
}

impl Failure {
    /// The error message of the SaslAuthenticate response. It does not tell an unknown user from a wrong password.
    pub fn client_message(&self, mechanism: Mechanism, is_reauthentication: bool) -> String {
        let name = mechanism.name();
        match self {
            Failure::PlainFields(count) => {
                format!("Invalid SASL/PLAIN response: expected 3 tokens, got {count}")
            }
            Failure::Empty(field) => format!("Authentication failed: {field} not specified"),
            Failure::UnknownUser | Failure::WrongPassword if mechanism == Mechanism::Plain => {
                "Authentication failed: Invalid username or password".to_owned()
            }
            Failure::AuthorizationId => {
                "Authentication failed: Client requested an authorization id that is different from username".to_owned()
            }
            Failure::TokenAuthorizationId { requested, subject } => format!(
                "Authentication failed: Client requested an authorization id ({requested}) that is different from the token's principal name ({subject})"
            ),
            Failure::InvalidToken(_) => INVALID_TOKEN.to_owned(),
            Failure::MechanismChanged(previous) => format!(
                "SASL mechanism '{name}' requested by client is not supported for re-authentication of mechanism '{}'",
                previous.name()
            ),
            Failure::PrincipalChanged { from, to } => format!(
                "Cannot change principals during re-authentication from User.{}: User.{}",
                from.name(),
                to.name()
            ),
            Failure::Malformed(_)
            | Failure::UnknownUser
            | Failure::WrongPassword
            | Failure::WrongNonce
            | Failure::DelegationToken
            | Failure::UnsupportedMechanism => {
                let prefix = if is_reauthentication { "re-" } else { "" };
                format!(
                    "Authentication failed during {prefix}authentication due to invalid credentials with SASL mechanism {name}"
                )
            }
        }
    }
}
