//! The client's TLS configuration, from PEM files or inline PEM, and what to do about a failed handshake.

use super::properties::Properties;
use super::settings::read;
use anyhow::{Context, Result, anyhow, bail, ensure};
use control_api::parse::items;
use dataplane::security::tls::AnyHostName;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, RootCertStore};
use std::path::Path;
use std::sync::Arc;

/// The keys for each kind of material. Those that end in `.location` name a file, and the others hold PEM text.
const CA_KEYS: [&str; 4] = [
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.ca.location",
    "ssl.ca.pem",
];
const CHAIN_KEYS: [&str; 4] = [
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.location",
];
const PRIVATE_KEY_KEYS: [&str; 4] = [
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.keystore.key",
    "ssl.keystore.location",
];

pub(super) fn config(properties: &Properties) -> Result<Arc<ClientConfig>> {
    let enabled = properties.get("ssl.enabled.protocols");
    let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter();
    let versions: Vec<_> = versions
        .filter(|(name, _)| enabled.is_none_or(|list| items(list).any(|it| it == *name)))
        .map(|(_, version)| version)
        .collect();
    let provider = Arc::new(default_provider());
    let algorithms = provider.signature_verification_algorithms;
    let roots = Arc::new(roots(properties)?);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&versions)
        .context("ssl.enabled.protocols must include TLSv1.2 or TLSv1.3")?
        .with_root_certificates(Arc::clone(&roots));
    let chain = Pem::find(properties, CHAIN_KEYS)?;
    let mut config = match (chain, Pem::find(properties, PRIVATE_KEY_KEYS)?) {
        (None, None) => builder.with_no_client_auth(),
        (Some(chain), Some(key)) => builder
            .with_client_auth_cert(chain.certificates()?, key.private_key()?)
            .with_context(|| format!("the key in {} does not fit the certificate", key.origin))?,
        (Some(chain), None) => bail!("{} needs a private key too", chain.origin),
        (None, Some(key)) => bail!("{} needs a certificate too", key.origin),
    };
    let identification = properties.raw("ssl.endpoint.identification.algorithm");
    match identification.unwrap_or("https").to_lowercase().as_str() {
        "https" => {}
        "" | "none" => {
            let verifier = Arc::new(AnyHostName { roots, algorithms });
            config.dangerous().set_certificate_verifier(verifier);
        }
        _ => bail!("ssl.endpoint.identification.algorithm must be https, none or empty"),
    }
    Ok(Arc::new(config))
}

/// Says which setting to check.
pub(super) fn explain(error: &Error) -> String {
    let advice = match error {
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => {
            "the broker's certificate is not signed by a trusted CA; check ssl.truststore.location or ssl.ca.location"
        }
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => "the broker's certificate is not valid for this host name",
        Error::InvalidCertificate(_) => "the broker's certificate is not acceptable",
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "the listener requires a client certificate; set ssl.keystore.location, or ssl.certificate.location and ssl.key.location"
        }
        Error::AlertReceived(
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateExpired
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::DecryptError,
        ) => "the broker rejected the client certificate",
        Error::InvalidMessage(_) => "the listener does not use TLS; check security.protocol",
        _ => "TLS failed",
    };
    format!("{advice} ({error})")
}

/// Without a configured CA, the client trusts those of the system.
fn roots(properties: &Properties) -> Result<RootCertStore> {
    let location = properties.get("ssl.ca.location");
    let directory = location.map(Path::new).filter(|path| path.is_dir());
    let system = || rustls_native_certs::load_native_certs().certs;
    let certificates = match (location, directory) {
        // librdkafka's word for the system's CAs.
        (Some("probe"), _) => system(),
        (_, Some(_)) => rustls_native_certs::load_certs_from_paths(None, directory).certs,
        _ => {
            Pem::find(properties, CA_KEYS)?.map_or_else(|| Ok(system()), |it| it.certificates())?
        }
    };
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(certificates);
    ensure!(
        !roots.is_empty(),
        "found no valid CA certificate; check ssl.truststore.location or ssl.ca.location"
    );
    Ok(roots)
}

struct Pem {
    /// The key and the file, for messages.
    origin: String,
    text: String,
}

impl Pem {
    /// The material of the first of these keys that is set.
    fn find(properties: &Properties, keys: [&str; 4]) -> Result<Option<Self>> {
        let mut found = keys
            .into_iter()
            .filter_map(|it| Some((it, properties.get(it)?)));
        let Some((key, value)) = found.next() else {
            return Ok(None);
        };
        let (origin, text) = match key.ends_with(".location") {
            true => {
                ensure!(
                    !value.contains("-----BEGIN"),
                    "{key} must name a file, but holds PEM text"
                );
                let bytes = read(Path::new(value)).with_context(|| key.to_owned())?;
                let text = String::from_utf8_lossy(&bytes).into_owned();
                (format!("{key} ({value})"), text)
            }
            false => (key.to_owned(), restore_lines(value)),
        };
        ensure!(
            text.contains("-----BEGIN "),
            "{origin} is not in PEM format; convert JKS and PKCS12 stores with keytool or `openssl pkcs12`"
        );
        Ok(Some(Pem { origin, text }))
    }

    fn certificates(&self) -> Result<Vec<CertificateDer<'static>>> {
        let certificates = CertificateDer::pem_slice_iter(self.text.as_bytes());
        let certificates = certificates.collect::<Result<Vec<_>, _>>().ok();
        let certificates = certificates.filter(|found| !found.is_empty());
        certificates.with_context(|| format!("{} has no valid certificate", self.origin))
    }

    fn private_key(&self) -> Result<PrivateKeyDer<'static>> {
        ensure!(
            !self.text.contains("ENCRYPTED"),
            "the private key in {} is encrypted; decrypt it with `openssl pkey`",
            self.origin
        );
        // The parser's error can quote the text.
        PrivateKeyDer::from_pem_slice(self.text.as_bytes())
            .map_err(|_| anyhow!("{} has no valid private key", self.origin))
    }
}

/// Continuation lines in a properties file join PEM text into one line.
fn restore_lines(pem: &str) -> String {
    let pieces = pem.split("-----").map(|piece| {
        match piece.starts_with("BEGIN ") || piece.starts_with("END ") {
            true => format!("\n-----{piece}-----\n"),
            false => piece.split_whitespace().collect(),
        }
    });
    pieces.collect()
}
