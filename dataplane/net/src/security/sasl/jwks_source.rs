//! Reads the JSON Web Key Set from a file or over HTTPS, bounded in size and time. It blocks, so it never runs on a shard.

use anyhow::{Context, bail, ensure};
use control_api::tls::{ALGORITHMS, Store, is_ca};
use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use std::fmt;
use std::fs::File;
use std::io::Read;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use ureq::http::{StatusCode, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};

const DOCUMENT_BYTES_MAX: usize = 1 << 20;
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const FLAG: &str = "--sasl-oauthbearer-jwks-endpoint-url";

pub(super) enum JwksSource {
    File(PathBuf),
    Http { uri: Uri, agent: ureq::Agent },
}

impl JwksSource {
    /// Contacts nothing. Errors do not repeat the URL, which may hold a secret.
    pub(super) fn new(url: &str, ca_file: Option<&Path>) -> anyhow::Result<JwksSource> {
        if let Some(path) = url.strip_prefix("file:") {
            let path = Path::new(path.strip_prefix("//").unwrap_or(path));
            ensure!(
                path.is_absolute(),
                "{FLAG}: a file: URL needs an absolute path, as in file:///etc/jwks.json"
            );
            return Ok(JwksSource::File(path.to_owned()));
        }
        let uri: Uri = url.parse().with_context(|| format!("{FLAG} is no URL"))?;
        ensure!(
            !uri.authority().is_some_and(|it| it.as_str().contains('@')),
            "{FLAG} must not contain a user name or password"
        );
        let is_loopback = uri.host().is_some_and(is_loopback);
        // No redirects: the configured URL alone decides where the keys come from.
        let mut config = ureq::Agent::config_builder()
            .max_redirects(0)
            .max_idle_connections(0)
            .http_status_as_error(false)
            .timeout_global(Some(FETCH_TIMEOUT));
        if is_loopback {
            config = config.proxy(None);
        }
        let config = match uri.scheme_str() {
            Some("https") => {
                config.tls_config(tls_config(ca_file, uri.host().unwrap_or_default())?)
            }
            Some("http") if is_loopback => config,
            _ => {
                bail!("{FLAG} must be an https: or file: URL; http: is only for loopback addresses")
            }
        };
        let agent = config.build().new_agent();
        Ok(JwksSource::Http { uri, agent })
    }

    pub(super) fn read(&self) -> anyhow::Result<Vec<u8>> {
        match self {
            JwksSource::File(path) => read_bounded(File::open(path)?),
            JwksSource::Http { uri, agent } => {
                let response = agent.get(uri.clone()).call()?;
                let status = response.status();
                ensure!(
                    !status.is_redirection(),
                    "HTTP status {status}; redirects are not followed"
                );
                ensure!(status == StatusCode::OK, "HTTP status {status}");
                read_bounded(response.into_body().into_reader())
            }
        }
    }
}

/// Leaves out the query, which may hold a secret.
impl fmt::Display for JwksSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JwksSource::File(path) => write!(f, "{}", path.display()),
            JwksSource::Http { uri, .. } => {
                let scheme = uri.scheme_str().unwrap_or_default();
                let authority = uri.authority().map_or("", |it| it.as_str());
                write!(f, "{scheme}://{authority}{}", uri.path())
            }
        }
    }
}

fn read_bounded(reader: impl Read) -> anyhow::Result<Vec<u8>> {
    let mut document = Vec::new();
    let mut reader = reader.take(DOCUMENT_BYTES_MAX as u64 + 1);
    reader.read_to_end(&mut document)?;
    ensure!(
        document.len() <= DOCUMENT_BYTES_MAX,
        "the document is larger than {DOCUMENT_BYTES_MAX} bytes"
    );
    Ok(document)
}

fn is_loopback(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || address.is_ok_and(|address| address.is_loopback())
}

fn names_host(certificate: &CertificateDer<'_>, host: &str) -> bool {
    let name = ServerName::try_from(host.trim_matches(['[', ']']));
    let parsed = ParsedCertificate::try_from(certificate);
    parsed.is_ok_and(|parsed| name.is_ok_and(|name| verify_server_name(&parsed, &name).is_ok()))
}

fn tls_config(ca_file: Option<&Path>, host: &str) -> anyhow::Result<TlsConfig> {
    let mut roots = match ca_file {
        Some(path) => Store::open(path, None)
            .and_then(|it| it.trusted())
            .map_err(anyhow::Error::msg)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    // ureq treats every entry as a CA. That is harmless only for the endpoint's own certificate, because no other host is contacted.
    roots.retain(|it| is_ca(it) || names_host(it, host));
    let mut provider = rustls::crypto::ring::default_provider();
    provider.signature_verification_algorithms = *ALGORITHMS;
    ensure!(
        !roots.is_empty(),
        "found no CA certificate for the JWKS endpoint; set --sasl-oauthbearer-jwks-endpoint-ca-location to a PEM file that has one"
    );
    let roots = roots.iter().map(|it| Certificate::from_der(it).to_owned());
    Ok(TlsConfig::builder()
        .root_certs(RootCerts::Specific(Arc::new(roots.collect())))
        .unversioned_rustls_crypto_provider(Arc::new(provider))
        .build())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unencrypted_http_is_only_for_loopback() {
        for (url, shown) in [
            ("file:/keys", "/keys"),
            ("file:///keys", "/keys"),
            ("http://127.0.0.1:1/k?secret", "http://127.0.0.1:1/k"),
            ("http://[::1]/k", "http://[::1]/k"),
            ("http://localhost/k", "http://localhost/k"),
        ] {
            assert_eq!(JwksSource::new(url, None).unwrap().to_string(), shown);
        }
        for refused in [
            "",
            "/keys",
            "file:keys",
            "ftp://localhost/k",
            "http://issuer.invalid/k",
            "http://127.0.0.1.invalid/k",
            "http://localhost@issuer.invalid/k",
            "https://user:secret@localhost/k",
        ] {
            assert!(JwksSource::new(refused, None).is_err(), "{refused}");
        }
    }

    #[test]
    fn an_endless_document_is_refused() {
        assert!(read_bounded(std::io::repeat(b' ')).is_err());
    }
}
