//! Reads a keystore and a truststore, and checks that the certificate is valid now and belongs to the key.

use super::settings::{Password, TlsSettings};
use anyhow::{Context, Error, anyhow, bail};
use control_api::tls::pem::{self, Stamp};
use control_api::tls::{Store, Truststore};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::sign::CertifiedKey;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::parse_x509_certificate;
use x509_parser::x509::X509Version;

#[derive(Debug)]
pub(super) struct StoreFiles {
    pub(super) keystore: PathBuf,
    key: PathBuf,
    pub(super) truststore: Option<PathBuf>,
    keystore_password: Option<Password>,
    key_password: Option<Password>,
    truststore_password: Option<Password>,
}

pub(super) struct Stores {
    pub(super) identity: CertifiedKey,
    pub(super) roots: Option<Arc<Truststore>>,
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
            "TLS needs --ssl-keystore-location, a PEM or PKCS12 file with the certificate chain and the private key",
        )?;
        Ok(StoreFiles {
            key: (settings.ssl_key_location.clone()).unwrap_or_else(|| keystore.clone()),
            keystore,
            truststore: settings.ssl_truststore_location.clone(),
            keystore_password: settings.ssl_keystore_password.clone(),
            key_password: settings.ssl_key_password.clone(),
            truststore_password: settings.ssl_truststore_password.clone(),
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
        let identity = self.identity().map_err(Error::msg)?;
        check_certificate(&self.keystore, &identity.cert[0])?;
        let mut expiry = Expiry {
            keystore: first_expiry(&identity.cert),
            truststore: None,
        };
        let mut roots = None;
        if let Some(path) = &self.truststore {
            let password = Password::expose(&self.truststore_password);
            let store = Store::open(path, password).map_err(Error::msg)?;
            roots = Some(store.truststore().map_err(Error::msg)?);
            expiry.truststore = first_expiry(&store.trusted().map_err(Error::msg)?);
        }
        Ok(Stores {
            identity,
            roots,
            expiry,
        })
    }

    fn identity(&self) -> Result<CertifiedKey, String> {
        let password = Password::expose(&self.keystore_password);
        let mut store = Store::open(&self.keystore, password)?;
        let chain = store.chain()?;
        if self.key != self.keystore {
            store = Store::open(&self.key, password)?;
        }
        let identity = store.identity(chain, Password::expose(&self.key_password).or(password))?;
        let (keystore, key) = (self.keystore.display(), self.key.display());
        identity.ok_or_else(|| {
            format!("the TLS key in {key} does not belong to the first certificate in {keystore}, nor to a later one")
        })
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

pub(super) fn system_roots() -> anyhow::Result<Arc<Truststore>> {
    Truststore::of_bundle(rustls_native_certs::load_native_certs().certs).context(
        "replication over TLS needs --ssl-truststore-location, because this host has no CA certificates of its own",
    )
}
