//! The client's TLS configuration, from PEM or PKCS12 files or inline PEM, and what to do about a failed handshake.

use crate::properties::Properties;
use crate::settings::read;
use anyhow::{Context, Result, bail, ensure};
use control_api::tls::{ServerVerifier, Store, Truststore, explain_rejection};
use process_support::parse::items;
use rustls::crypto::ring::default_provider;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::{TLS12, TLS13};
use rustls::{AlertDescription, CertificateError, ClientConfig, Error};
use std::path::Path;
use std::sync::Arc;

/// The keys for each kind of material. Those that end in `.location` name a file, and the others hold PEM text.
pub(crate) const CA_KEYS: [&str; 4] = [
    "ssl.truststore.location",
    "ssl.truststore.certificates",
    "ssl.ca.location",
    "ssl.ca.pem",
];
pub(crate) const CHAIN_KEYS: [&str; 4] = [
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.location",
];
pub(crate) const PRIVATE_KEY_KEYS: [&str; 4] = [
    "ssl.key.location",
    "ssl.key.pem",
    "ssl.keystore.key",
    "ssl.keystore.location",
];

pub(crate) fn config(properties: &Properties) -> Result<Arc<ClientConfig>> {
    let enabled = properties.get("ssl.enabled.protocols");
    let versions = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)].into_iter();
    let versions: Vec<_> = versions
        .filter(|(name, _)| enabled.is_none_or(|list| items(list).any(|it| it == *name)))
        .map(|(_, version)| version)
        .collect();
    let identification = properties.raw("ssl.endpoint.identification.algorithm");
    let verifies_host_name = match identification.unwrap_or("https").to_lowercase().as_str() {
        "https" => true,
        "" | "none" => false,
        _ => bail!("ssl.endpoint.identification.algorithm must be https, none or empty"),
    };
    let verifier = ServerVerifier {
        truststore: truststore(properties)?,
        verifies_host_name,
    };
    let builder = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_protocol_versions(&versions)
        .context("ssl.enabled.protocols must include TLSv1.2 or TLSv1.3")?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    Ok(Arc::new(match identity(properties)? {
        Some(it) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(it))),
        None => builder.with_no_client_auth(),
    }))
}

/// Says which setting to check.
pub(crate) fn explain(error: &Error) -> String {
    if let Error::InvalidCertificate(why) = error
        && let Some(cause) = explain_rejection(why)
    {
        return format!("cannot trust the broker: {cause}");
    }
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
fn truststore(properties: &Properties) -> Result<Arc<Truststore>> {
    let location = properties.get("ssl.ca.location");
    let directory = location.map(Path::new).filter(|path| path.is_dir());
    let system = || rustls_native_certs::load_native_certs().certs;
    let certificates = match (location, directory) {
        // librdkafka's word for the system's CAs.
        (Some("probe"), _) => system(),
        (_, Some(_)) => rustls_native_certs::load_certs_from_paths(None, directory).certs,
        _ => match find(properties, CA_KEYS, "ssl.truststore.password")? {
            Some((_, store)) => store.trusted().map_err(anyhow::Error::msg)?,
            None => system(),
        },
    };
    Truststore::of_bundle(certificates)
        .context("found no valid CA certificate; check ssl.truststore.location or ssl.ca.location")
}

fn identity(properties: &Properties) -> Result<Option<CertifiedKey>> {
    let password_key = "ssl.keystore.password";
    let chain = find(properties, CHAIN_KEYS, password_key)?;
    match (chain, find(properties, PRIVATE_KEY_KEYS, password_key)?) {
        (None, None) => Ok(None),
        (Some((_, chain)), Some((origin, key))) => {
            let password = properties
                .get("ssl.key.password")
                .or(properties.get(password_key));
            let identity = chain.chain().and_then(|it| key.identity(it, password));
            let identity = identity.map_err(anyhow::Error::msg)?;
            ensure!(
                identity.is_some(),
                "the key in {origin} does not fit the certificate"
            );
            Ok(identity)
        }
        (Some((origin, _)), None) => bail!("{origin} needs a private key too"),
        (None, Some((origin, _))) => bail!("{origin} needs a certificate too"),
    }
}

/// The store of the first of these keys that is set, with its origin for messages.
fn find(
    properties: &Properties,
    keys: [&str; 4],
    password_key: &str,
) -> Result<Option<(String, Store)>> {
    let found = keys
        .into_iter()
        .find_map(|it| Some((it, properties.get(it)?)));
    let Some((key, value)) = found else {
        return Ok(None);
    };
    let (origin, bytes) = match key.ends_with(".location") {
        true => {
            ensure!(
                !value.contains("-----BEGIN"),
                "{key} must name a file, but holds PEM text"
            );
            let bytes = read(Path::new(value)).with_context(|| key.to_owned())?;
            (format!("{key} ({value})"), bytes)
        }
        false => (key.to_owned(), value.as_bytes().to_vec()),
    };
    let password = properties.get(password_key);
    let store = Store::parse(origin.clone(), &bytes, password).map_err(anyhow::Error::msg)?;
    Ok(Some((origin, store)))
}
