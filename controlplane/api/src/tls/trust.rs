//! Decides what each entry of a truststore is trusted for. Only a CA may issue certificates; every entry is trusted as itself.
//!
//! webpki builds and verifies all certificate paths. It treats any trust anchor as a CA and ignores keyUsage, so this module gives it
//! only the certificates that may issue others.

use super::algorithms::ALGORITHMS;
use super::rejection::Rejection;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use x509_parser::certificate::X509Certificate;
use x509_parser::public_key::PublicKey;
use x509_parser::x509::X509Version;

const RSA_MODULUS_BYTES_MIN: usize = 256;

/// The CA names of a certificate request must fit a 16-bit length, and Java accepts handshake messages of at most 32 KiB.
const HINT_BYTES_MAX: usize = 30 * 1024;

#[derive(Debug)]
pub struct Truststore {
    /// For each entry, whether the log has said that a client presents it although it is an issuer.
    entries: HashMap<Vec<u8>, AtomicBool>,
    roots: Arc<RootCertStore>,
    /// `None` if no entry is a CA.
    client_paths: Option<Arc<dyn ClientCertVerifier>>,
    /// Why the entry with this subject cannot issue certificates. Only for error messages.
    non_issuers: HashMap<Vec<u8>, Rejection>,
    /// The issuers by which a client chooses its certificate. Empty means any.
    pub(super) hints: Vec<DistinguishedName>,
}

/// The side of the connection that presents a certificate.
#[derive(Clone, Copy)]
pub(super) enum Role {
    Client,
    Server,
}

/// Whether a certificate may issue others.
pub fn is_ca(certificate: &CertificateDer<'_>) -> bool {
    parse(certificate).is_ok_and(|it| check_issuer(&it).is_ok())
}

impl Truststore {
    /// Fails if a certificate is malformed.
    pub fn new(certificates: &[CertificateDer<'_>]) -> Result<Arc<Truststore>, Error> {
        let (mut roots, mut non_issuers) = (RootCertStore::empty(), HashMap::new());
        let mut hints = BTreeSet::new();
        for der in certificates {
            let certificate = parse(der)?;
            let subject = certificate.subject().as_raw().to_vec();
            match check_issuer(&certificate) {
                Ok(()) => {
                    roots.add(der.clone())?;
                    hints.insert(subject);
                }
                Err(rejection) => {
                    non_issuers.insert(subject, rejection);
                    hints.insert(certificate.issuer().as_raw().to_vec());
                }
            }
        }
        if hints.iter().map(|name| name.len() + 2).sum::<usize>() > HINT_BYTES_MAX {
            hints.clear();
        }
        let (roots, mut provider) = (Arc::new(roots), default_provider());
        provider.signature_verification_algorithms = *ALGORITHMS;
        let paths = WebPkiClientVerifier::builder_with_provider(roots.clone(), Arc::new(provider));
        Ok(Arc::new(Truststore {
            entries: certificates
                .iter()
                .map(|it| (it.to_vec(), AtomicBool::new(false)))
                .collect(),
            client_paths: paths.build().ok(),
            roots,
            non_issuers,
            hints: hints.into_iter().map(DistinguishedName::from).collect(),
        }))
    }

    /// Skips malformed certificates, which a host's CA bundle may have. `None` if no certificate is left.
    pub fn of_bundle(mut certificates: Vec<CertificateDer<'_>>) -> Option<Arc<Truststore>> {
        certificates.retain(|it| parse(it).is_ok() && webpki::anchor_from_trusted_cert(it).is_ok());
        Truststore::new(&certificates)
            .ok()
            .filter(|it| !it.entries.is_empty())
    }

    /// Checks everything except the host name and the possession of the key.
    pub(super) fn verify(
        &self,
        role: Role,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let certificate = parse(leaf)?;
        if let Some(has_warned) = self.entries.get(&leaf[..]) {
            check_entry(&certificate, role, now)?;
            if matches!(role, Role::Client)
                && check_issuer(&certificate).is_ok()
                && !has_warned.swap(true, Ordering::Relaxed)
            {
                let subject = certificate.subject().to_string();
                tracing::warn!(
                    ?subject,
                    "a client certificate in the truststore counts as a CA, so its owner can act as any user: issue it with basicConstraints=CA:FALSE"
                );
            }
        } else {
            let issuers: Vec<_> = chain.iter().filter(|it| is_ca(it)).cloned().collect();
            let verified = self.verify_path(role, leaf, &issuers, now);
            verified.map_err(|error| self.diagnose(error, leaf, chain))?;
        }
        check_key_size(&certificate)?;
        let usage = certificate.key_usage();
        match usage.is_ok_and(|it| it.is_none_or(|it| it.value.digital_signature())) {
            true => Ok(()),
            false => Err(Rejection::KeyUsage.into()),
        }
    }

    fn verify_path(
        &self,
        role: Role,
        leaf: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        match (role, &self.client_paths) {
            (Role::Client, Some(paths)) => paths.verify_client_cert(leaf, issuers, now).map(drop),
            (Role::Client, None) => Err(CertificateError::UnknownIssuer.into()),
            (Role::Server, _) => {
                let leaf = ParsedCertificate::try_from(leaf)?;
                verify_server_cert_signed_by_trust_anchor(
                    &leaf,
                    &self.roots,
                    issuers,
                    now,
                    ALGORITHMS.all,
                )
            }
        }
    }

    /// If webpki misses an issuer because it was withheld, returns the reason for that.
    fn diagnose(
        &self,
        error: Error,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
    ) -> Error {
        if error != Error::InvalidCertificate(CertificateError::UnknownIssuer) {
            return error;
        }
        let mut presented = Vec::from_iter(parse(leaf));
        presented.extend(chain.iter().filter_map(|it| parse(it).ok()));
        let in_chain = presented
            .iter()
            .skip(1)
            .find_map(|it| check_issuer(it).err());
        let mut issued = presented.iter().filter(|it| !is_self_issued(it));
        let in_store = issued.find_map(|it| self.non_issuers.get(it.issuer().as_raw()).copied());
        in_chain.or(in_store).map_or(error, Error::from)
    }
}

pub(super) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, Error> {
    match x509_parser::parse_x509_certificate(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}

/// RFC 5280, section 6.1.4, (k) and (n). Version 1 has no extensions, so a self-signed one counts as a root, as in Java and OpenSSL.
fn check_issuer(certificate: &X509Certificate<'_>) -> Result<(), Rejection> {
    let is_old_root = certificate.version() == X509Version::V1 && is_self_issued(certificate);
    let usage = certificate.key_usage();
    let may_sign = usage.is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()));
    match (certificate.is_ca() || is_old_root) && may_sign {
        true => check_key_size(certificate),
        false => Err(Rejection::IssuerIsNoCa),
    }
}

fn is_self_issued(certificate: &X509Certificate<'_>) -> bool {
    certificate.subject().as_raw() == certificate.issuer().as_raw()
}

/// ring refuses small keys too, but reports only a wrong signature.
fn check_key_size(certificate: &X509Certificate<'_>) -> Result<(), Rejection> {
    match certificate.public_key().parsed() {
        Ok(PublicKey::RSA(key)) if key.modulus.len() < RSA_MODULUS_BYTES_MIN => {
            Err(Rejection::WeakKey)
        }
        _ => Ok(()),
    }
}

/// An entry needs no path, but its own limits apply.
fn check_entry(
    certificate: &X509Certificate<'_>,
    role: Role,
    now: UnixTime,
) -> Result<(), CertificateError> {
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now < certificate.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet);
    }
    if now > certificate.validity().not_after.timestamp() {
        return Err(CertificateError::Expired);
    }
    let is_allowed = match (certificate.extended_key_usage(), role) {
        (Ok(None), _) => true,
        (Ok(Some(usage)), Role::Client) => usage.value.any || usage.value.client_auth,
        (Ok(Some(usage)), Role::Server) => usage.value.any || usage.value.server_auth,
        (Err(_), _) => false,
    };
    is_allowed
        .then_some(())
        .ok_or(CertificateError::InvalidPurpose)
}
