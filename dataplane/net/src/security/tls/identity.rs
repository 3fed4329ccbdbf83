//! Derives a client's principal from its certificate.

use super::error::TlsError;
use super::mapping::MappingRules;
use super::subject;
use crate::security::principal::Principal;

pub(super) fn principal(rules: &MappingRules, certificate: &[u8]) -> Result<Principal, TlsError> {
    let subject = subject::rfc2253(certificate).ok_or(TlsError::InvalidSubject)?;
    match rules.apply(&subject) {
        Some(name) => Ok(Principal::user(&name)),
        None => Err(TlsError::NoMappingRule(subject)),
    }
}
