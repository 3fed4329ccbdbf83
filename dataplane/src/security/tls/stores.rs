//! Reads a keystore and a truststore, and checks that the certificate is valid now and belongs to the key.

use super::settings::TlsSettings;
use anyhow::{Context, Error, anyhow, bail};
use control_api::tls::pem::{self, Stamp};
use rustls::RootCertStore;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

#[derive(Debug)]
pub(super) struct StoreFiles {
    pub(super) keystore: PathBuf,
    key: PathBuf,
    pub(super) truststore: Option<PathBuf>,
}

pub(super) struct Stores {
    pub(super) identity: CertifiedKey,
    pub(super) roots: Option<RootCertStore>,
    pub(super) expiry: Expiry,
}

/// When the first certificate of each store expires, in seconds since 1970.
#[derive(Clone, Copy)]
pub(super) struct Expiry {
    pub(super) keystore: Option<i64>,
    pub(super) truststore: Option<i64>,
}

impl StoreFiles {
    pub(super) fn of(settings: &TlsSettings) -> anyhow::Result<StoreFiles> {
        settings.check_store_types()?;
        let keystore = settings.ssl_keystore_location.clone().context(
            "TLS needs --ssl-keystore-location, a PEM file with the certificate chain and the private key",
        )?;
        Ok(StoreFiles {
            key: (settings.ssl_key_location.clone()).unwrap_or_else(|| keystore.clone()),
            keystore,
            truststore: settings.ssl_truststore_location.clone(),
        })
    }

    pub(super) fn stamps(&self) -> [Stamp; 3] {
        let truststore = self.truststore.as_deref().and_then(pem::stamp);
        [
            pem::stamp(&self.keystore),
            pem::stamp(&self.key),
            truststore,
        ]
    }

    pub(super) fn read(&self) -> anyhow::Result<Stores> {
        let chain = pem::certificates(&self.keystore).map_err(Error::msg)?;
        check_certificate(&self.keystore, &chain[0])?;
        let mut expiry = Expiry {
            keystore: first_expiry(&chain),
            truststore: None,
        };
        let identity = self.identity(chain)?;
        let mut roots = None;
        if let Some(path) = &self.truststore {
            let certificates = pem::certificates(path).map_err(Error::msg)?;
            roots = Some(pem::roots(path, &certificates).map_err(Error::msg)?);
            expiry.truststore = first_expiry(&certificates);
        }
        Ok(Stores {
            identity,
            roots,
            expiry,
        })
    }

    fn identity(&self, chain: Vec<CertificateDer<'static>>) -> anyhow::Result<CertifiedKey> {
        let (keystore, key_file) = (self.keystore.display(), self.key.display());
        let key = pem::private_key(&self.key).map_err(Error::msg)?;
        let Ok(key) = default_provider().key_provider.load_private_key(key) else {
            bail!(
                "the key in {key_file} is not supported: use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519"
            );
        };
        let identity = CertifiedKey::new(chain, key);
        identity.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => anyhow!(
                "the TLS key in {key_file} does not belong to the first certificate in {keystore}"
            ),
            error => anyhow!("cannot use the TLS certificate in {keystore}: {error}"),
        })?;
        Ok(identity)
    }
}

pub(super) fn now_seconds() -> i64 {
    i64::try_from(UnixTime::now().as_secs()).unwrap_or(i64::MAX)
}

fn check_certificate(path: &Path, certificate: &[u8]) -> anyhow::Result<()> {
    let shown = path.display();
    let (_, certificate) = parse_x509_certificate(certificate)
        .map_err(|error| anyhow!("the TLS certificate in {shown} is invalid: {error}"))?;
    let validity = certificate.validity();
    let (from, until) = (validity.not_before, validity.not_after);
    if until.timestamp() < now_seconds() {
        bail!("the TLS certificate in {shown} expired on {until}: renew it");
    }
    if from.timestamp() > now_seconds() {
        bail!("the TLS certificate in {shown} is not valid before {from}: check this host's clock");
    }
    if certificate.version() != X509Version::V3 {
        bail!(
            "the TLS certificate in {shown} is not X.509 version 3: issue it with a subjectAltName extension"
        );
    }
    Ok(())
}

fn first_expiry(certificates: &[CertificateDer<'_>]) -> Option<i64> {
    let parsed = (certificates.iter()).filter_map(|der| parse_x509_certificate(der).ok());
    parsed
        .map(|(_, certificate)| certificate.validity().not_after.timestamp())
        .min()
}
