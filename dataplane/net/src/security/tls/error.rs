//! Why a TLS handshake or session failed, as one line for the operator and as a metric label.

use process_support::printable::Printable;
use rustls::{AlertDescription, CertificateError, Error};
use std::io;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error(
        "the peer sent plaintext to a TLS connection: set its security.protocol to SSL or SASL_SSL, or use another listener"
    )]
    Plaintext,
    #[error("the peer closed the connection during the TLS handshake")]
    Closed,
    #[error("the peer's TLS handshake has too many bytes or records")]
    TooLarge,
    #[error("too many handshakes and logins are waiting for a CPU")]
    Overloaded,
    #[error("TLS with the peer failed: {}", Printable(&describe(.0)))]
    Protocol(#[from] Error),
    #[error("cannot parse the subject of the client certificate")]
    InvalidSubject,
    #[error("no rule of ssl.principal.mapping.rules matches the certificate subject {}", Printable(.0))]
    NoMappingRule(String),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl TlsError {
    /// Whether the peer just went away, as health checks and port scans do.
    pub fn is_routine(&self) -> bool {
        matches!(self, TlsError::Closed | TlsError::Io(_))
    }

    /// The `reason` label.
    pub fn reason(&self) -> &'static str {
        match self {
            TlsError::Plaintext => "plaintext",
            TlsError::Closed | TlsError::Io(_) => "closed",
            TlsError::Overloaded => "overloaded",
            TlsError::Protocol(Error::InvalidCertificate(_) | Error::NoCertificatesPresented) => {
                "certificate"
            }
            TlsError::Protocol(Error::AlertReceived(_)) => "alert",
            TlsError::Protocol(Error::PeerIncompatible(_)) => "incompatible",
            TlsError::Protocol(_) | TlsError::TooLarge => "protocol",
            TlsError::InvalidSubject | TlsError::NoMappingRule(_) => "principal",
        }
    }
}

pub(super) fn describe(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "its certificate is not signed by a CA in ssl.truststore.location".to_owned(),
        Error::NoCertificatesPresented => "it presented no certificate; it needs one from a trusted issuer, with an RSA, P-256, P-384, P-521 or Ed25519 key".to_owned(),
        Error::PeerIncompatible(why) => {
            format!("it supports none of this broker's TLS versions or algorithms ({why:?})")
        }
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "it supports none of the versions in ssl.enabled.protocols".to_owned()
        }
        Error::AlertReceived(
            alert @ (AlertDescription::CertificateUnknown | AlertDescription::BadCertificate),
        ) => format!(
            "it rejected this broker's certificate ({alert:?}); check its truststore and the certificate's host names"
        ),
        Error::InvalidMessage(why) => format!("it sent an invalid TLS message ({why:?})"),
        error => control_api::tls::describe(error),
    }
}
