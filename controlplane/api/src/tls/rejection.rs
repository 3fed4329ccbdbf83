//! The cause and the remedy for a certificate that is refused because of its kind. In each message, "it" is the certificate's owner.

use rustls::{CertificateError, Error, OtherError};
use std::sync::Arc;

/// What [`super::Truststore`] refuses in addition to webpki.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(super) enum Rejection {
    #[error(
        "its certificate's keyUsage lacks digitalSignature: issue it with basicConstraints=CA:FALSE and keyUsage=digitalSignature"
    )]
    KeyUsage,
    #[error(
        "its certificate is signed by one that is not a CA: an issuer needs basicConstraints=CA:TRUE, and keyCertSign if it has a keyUsage"
    )]
    IssuerIsNoCa,
    #[error(
        "its certificate chain has an RSA key of less than 2048 bits: issue it with a larger key"
    )]
    WeakKey,
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Error {
        CertificateError::Other(OtherError(Arc::new(rejection))).into()
    }
}

/// `None` if the error has another cause than the kind of certificate.
pub fn explain_rejection(error: &CertificateError) -> Option<String> {
    let unsupported = match error {
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            return Some("its certificate's extendedKeyUsage does not allow this use: a client needs clientAuth, a server needs serverAuth, and a broker that is both needs both".to_owned());
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "its certificate is signed with an unsupported algorithm, such as SHA-1, DSA or Ed448: sign it with RSA or ECDSA and SHA-256"
        }
        CertificateError::Other(OtherError(other)) => {
            if let Some(rejection) = other.downcast_ref::<Rejection>() {
                return Some(rejection.to_string());
            }
            match other.downcast_ref::<webpki::Error>()? {
                webpki::Error::UnsupportedCertVersion => {
                    "its certificate is not X.509 version 3: issue it with an extension, such as basicConstraints=CA:FALSE"
                }
                webpki::Error::CaUsedAsEndEntity => {
                    // In the truststore, it could issue certificates for any user.
                    return Some(
                        "its certificate is that of a CA: issue it with basicConstraints=CA:FALSE"
                            .to_owned(),
                    );
                }
                webpki::Error::UnsupportedCriticalExtension => {
                    "its certificate chain has an unsupported critical extension, such as certificatePolicies: issue it without `critical`"
                }
                webpki::Error::NameConstraintViolation => {
                    "its certificate violates a CA's nameConstraints, or these are of an unsupported kind such as dirName: constrain only DNS names and IP addresses"
                }
                _ => return None,
            }
        }
        _ => return None,
    };
    Some(format!(
        "{unsupported}, or add the certificate itself to the truststore, but not if it has CA:TRUE or is self-signed and of version 1: its owner could then act as any user"
    ))
}
