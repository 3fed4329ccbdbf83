//! The TLS configuration of a broker's listeners and of the replication streams that it opens. `connection::stream` runs the sessions.
//!
//! Sessions are never resumed, so every connection is verified against the truststore that is current at that time.

mod error;
mod identity;
mod mapping;
mod peer_check;
mod reload;
mod settings;
mod stores;
mod subject;

pub use error::TlsError;
pub use reload::reload_in_background;
pub use settings::{ClientAuth, Password, TlsSettings};

use super::principal::Principal;
use control_api::tls::{ClientVerifier, ServerVerifier};
use identity::principal;
use mapping::MappingRules;
use peer_check::PeerCheck;
use reload::Reloadable;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CipherSuite, ClientConfig, ServerConfig};
use std::fmt;
use std::sync::Arc;
use stores::system_roots;
use stores::{StoreFiles, Stores};

/// The server side of one listener.
pub struct ServerTls {
    config: Reloadable<ServerConfig>,
    client_auth: ClientAuth,
    rules: MappingRules,
}

/// The client side of replication streams.
pub struct ClientTls {
    config: Reloadable<ClientConfig>,
}

/// Both sides of the inter-broker listener, which is advertised at `host`. Now and at each reload, they refuse files that other brokers
/// would refuse.
pub fn load_inter_broker(
    settings: &TlsSettings,
    host: &str,
) -> anyhow::Result<(Arc<ServerTls>, Arc<ClientTls>)> {
    let asks_for_certificates = settings
        .ssl_client_auth
        .is_some_and(|it| it != ClientAuth::None);
    let check = Arc::new(PeerCheck {
        keystore: StoreFiles::of(settings)?.keystore,
        host: host.to_owned(),
        verifies_host_name: settings.verifies_host_name()?,
        rules: asks_for_certificates.then_some(settings.mapping_rules()?),
    });
    let server = ServerTls::load_checked(settings, Some(check.clone()))?;
    Ok((server, ClientTls::load_checked(settings, Some(check))?))
}

impl ServerTls {
    pub fn load(settings: &TlsSettings) -> anyhow::Result<Arc<ServerTls>> {
        ServerTls::load_checked(settings, None)
    }

    fn load_checked(
        settings: &TlsSettings,
        check: Option<Arc<PeerCheck>>,
    ) -> anyhow::Result<Arc<ServerTls>> {
        let client_auth = settings.ssl_client_auth.unwrap_or(ClientAuth::None);
        let mut files = StoreFiles::of(settings)?;
        anyhow::ensure!(
            client_auth == ClientAuth::None || files.truststore.is_some(),
            "--ssl-client-auth needs --ssl-truststore-location, a file with the CAs that sign client certificates"
        );
        if client_auth == ClientAuth::None && check.is_none() {
            files.truststore = None;
        }
        let rules = settings.mapping_rules()?;
        let versions = settings.protocol_versions()?;
        let config = Reloadable::load(files, move |stores: Stores| {
            if let Some(check) = &check {
                check.run(&stores)?;
            }
            let verifier = match stores.roots.filter(|_| client_auth != ClientAuth::None) {
                None => WebPkiClientVerifier::no_client_auth(),
                Some(truststore) => Arc::new(ClientVerifier {
                    truststore,
                    requires_certificate: client_auth == ClientAuth::Required,
                }),
            };
            let mut config = ServerConfig::builder_with_provider(provider())
                .with_protocol_versions(&versions)?
                .with_client_cert_verifier(verifier)
                .with_cert_resolver(Arc::new(SingleCertAndKey::from(stores.identity)));
            config.ignore_client_order = true;
            config.send_tls13_tickets = 0;
            config.session_storage = Arc::new(NoServerSessionStorage {});
            Ok(config)
        })?;
        Ok(Arc::new(ServerTls {
            config,
            client_auth,
            rules,
        }))
    }

    pub fn asks_for_certificates(&self) -> bool {
        self.client_auth != ClientAuth::None
    }

    /// For a new connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.current()
    }

    /// The principal of a client certificate that was verified.
    pub fn principal(&self, certificate: &CertificateDer<'_>) -> Result<Principal, TlsError> {
        principal(&self.rules, certificate)
    }
}

impl ClientTls {
    pub fn load(settings: &TlsSettings) -> anyhow::Result<Arc<ClientTls>> {
        ClientTls::load_checked(settings, None)
    }

    fn load_checked(
        settings: &TlsSettings,
        check: Option<Arc<PeerCheck>>,
    ) -> anyhow::Result<Arc<ClientTls>> {
        let versions = settings.protocol_versions()?;
        let verifies_host_name = settings.verifies_host_name()?;
        let config = Reloadable::load(StoreFiles::of(settings)?, move |stores: Stores| {
            if let Some(check) = &check {
                check.run(&stores)?;
            }
            let truststore = stores.roots.map_or_else(system_roots, Ok)?;
            let mut config = ClientConfig::builder_with_provider(provider())
                .with_protocol_versions(&versions)?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                    truststore,
                    verifies_host_name,
                }))
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(stores.identity)));
            config.resumption = Resumption::disabled();
            Ok(config)
        })?;
        Ok(Arc::new(ClientTls { config }))
    }

    /// For a new connection.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.current()
    }
}

impl fmt::Debug for ServerTls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ServerTls({:?})", self.config.files)
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "ClientTls({:?})", self.config.files)
    }
}

/// Prefers AES-128-GCM, which needs 10 rounds for each block where AES-256-GCM needs 14.
fn provider() -> Arc<CryptoProvider> {
    const PREFERRED: [CipherSuite; 3] = [
        CipherSuite::TLS13_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
    ];
    let mut provider = rustls::crypto::ring::default_provider();
    (provider.cipher_suites).sort_by_key(|suite| !PREFERRED.contains(&suite.suite()));
    Arc::new(provider)
}
