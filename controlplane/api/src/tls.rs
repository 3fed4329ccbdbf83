//! Mutual TLS: the certificate and key that a process shows, and the CA that whoever it talks to must have a certificate of.
//!
//! TLS 1.3 alone, and both sides show a certificate. The three files are looked at again for new connections, so a renewed certificate
//! is shown without a restart; files that cannot be used are said to be so once, and what was read before goes on. Sessions
//! are not resumed: connections are few and kept.

mod algorithms;
mod exchange;
pub mod pem;
mod pkcs12;
mod rejection;
mod store;
mod trust;
mod verifiers;

pub use algorithms::ALGORITHMS;
pub use exchange::KeyExchange;
pub use rejection::explain_rejection;
pub use store::Store;
pub use trust::{Truststore, is_ca};
pub use verifiers::{ClientVerifier, ServerVerifier};

use exchange::BrokerVerifier;
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, Error, ServerConfig};
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use tracing::{info, warn};
use trust::Role;

/// The files are not looked at more often.
const LOOK_PAUSE: Duration = Duration::from_secs(1);
/// A connection waits no longer for a disk, and is made with what was read before.
const LOOK_TIME_MAX: Duration = Duration::from_millis(100);

/// PEM files: this process's certificate with those between it and the CA, its key, and the CA's certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub ca: PathBuf,
}

impl TlsFiles {
    /// All three or none.
    pub fn of(
        cert: Option<PathBuf>,
        key: Option<PathBuf>,
        ca: Option<PathBuf>,
    ) -> Result<Option<Self>, String> {
        match (cert, key, ca) {
            (None, None, None) => Ok(None),
            (Some(cert), Some(key), Some(ca)) => Ok(Some(TlsFiles { cert, key, ca })),
            (cert, key, ca) => {
                let flags = [("--tls-cert", cert), ("--tls-key", key), ("--tls-ca", ca)];
                let missing = flags.into_iter().filter(|(_, file)| file.is_none());
                let missing: Vec<&str> = missing.map(|(flag, _)| flag).collect();
                Err(format!(
                    "TLS needs --tls-cert, --tls-key and --tls-ca together: add {}",
                    missing.join(" and ")
                ))
            }
        }
    }

    fn all(&self) -> [&Path; 3] {
        [&self.cert, &self.key, &self.ca]
    }
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Tls {
    shared: Arc<Shared>,
}

struct Shared {
    files: TlsFiles,
    /// A controller's advertised address, for which a reloaded certificate must be valid too.
    address: OnceLock<String>,
    current: Mutex<Current>,
}

struct Current {
    configs: Configs,
    stamps: Stamps,
    /// The files were rejected. They are read again at each check: a wrong mode or owner is fixed without changing the stamps.
    is_rejected: bool,
    /// `None` while somebody looks.
    look_at: Option<Instant>,
}

#[derive(Clone)]
pub(crate) struct Configs {
    pub(crate) client: Arc<ClientConfig>,
    pub(crate) server: Arc<ServerConfig>,
    /// For connections to brokers.
    broker_client: Arc<ClientConfig>,
    anonymous_server: Arc<ServerConfig>,
}

type Stamps = [pem::Stamp; 3];

impl Tls {
    /// The error is one line that names the file.
    pub(crate) fn load(files: TlsFiles) -> Result<Self, String> {
        let stamps = stamps(&files);
        let current = Current {
            configs: Material::read(&files)?.configs()?,
            stamps,
            is_rejected: false,
            look_at: Some(Instant::now() + LOOK_PAUSE),
        };
        let shared = Shared {
            files,
            address: OnceLock::new(),
            current: Mutex::new(current),
        };
        Ok(Tls {
            shared: Arc::new(shared),
        })
    }

    /// Whether others that dial this address will take the certificate for its; else one line says why not.
    pub(crate) fn check_serves(&self, address: &str) -> Result<(), String> {
        self.shared.address.get_or_init(|| address.to_owned());
        Material::read(&self.shared.files)?.check_serves(address)
    }

    fn reload(&self) -> Result<Configs, String> {
        let material = Material::read(&self.shared.files)?;
        if let Some(address) = self.shared.address.get() {
            material.check_serves(address)?;
        }
        material.configs()
    }

    /// For a new connection.
    pub(crate) async fn configs(&self) -> Configs {
        if self.is_look_due() {
            let tls = self.clone();
            let looking = spawn_blocking(move || tls.look());
            // A disk that hangs is asked once; until it answers, what was read before is good enough.
            let _ = timeout(LOOK_TIME_MAX, looking).await;
        }
        self.current().configs.clone()
    }

    /// For the metrics port, whose clients need no certificate. It does not check the files.
    pub fn anonymous_server(&self) -> Arc<ServerConfig> {
        self.current().configs.anonymous_server.clone()
    }

    /// Starts a thread that reloads changed files for as long as this is in use. A [`KeyExchange`] runs on a thread that must not wait
    /// for a disk, so it never checks the files itself.
    pub fn reload_in_background(&self) -> io::Result<()> {
        let shared = Arc::downgrade(&self.shared);
        let reloading = move || {
            while let Some(tls) = shared.upgrade().map(|shared| Tls { shared }) {
                if tls.is_look_due() {
                    tls.look();
                }
                thread::sleep(LOOK_PAUSE);
            }
        };
        let thread = thread::Builder::new().name("tls-reload".to_owned());
        thread.spawn(reloading).map(drop)
    }

    fn is_look_due(&self) -> bool {
        let look_at = &mut self.current().look_at;
        let due = look_at.is_some_and(|at| at <= Instant::now());
        if due {
            *look_at = None;
        }
        due
    }

    fn look(&self) {
        let files = &self.shared.files;
        // Taken before the files are read: what changes meanwhile is seen the next time.
        let stamps = stamps(files);
        let has_changed = stamps != self.current().stamps;
        let is_due = has_changed || self.current().is_rejected;
        let read = is_due.then(|| self.reload());
        let mut current = self.current();
        current.is_rejected = matches!(read, Some(Err(_)));
        match read {
            Some(Ok(configs)) => {
                info!(cert = %files.cert.display(), "reloaded the TLS files");
                current.configs = configs;
            }
            Some(Err(error)) if has_changed => {
                warn!(
                    error,
                    "cannot reload the changed TLS files; still using the previous ones"
                );
            }
            Some(Err(_)) | None => {}
        }
        current.stamps = stamps;
        current.look_at = Some(Instant::now() + LOOK_PAUSE);
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        let current = self.shared.current.lock();
        current.unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.shared.files).finish()
    }
}

fn stamps(files: &TlsFiles) -> Stamps {
    files.all().map(pem::stamp)
}

/// What the files hold, once they were found to fit each other.
struct Material {
    files: TlsFiles,
    identity: CertifiedKey,
    truststore: Arc<Truststore>,
}

impl Material {
    fn read(files: &TlsFiles) -> Result<Self, String> {
        let chain = pem::certificates(&files.cert)?;
        let identity = Store::open(&files.key, None)?.identity(chain, None)?;
        let [cert, key, _] = files.all().map(Path::display);
        Ok(Material {
            files: files.clone(),
            identity: identity.ok_or_else(|| {
                format!("the TLS key file {key} does not belong to the certificate in {cert}")
            })?,
            truststore: Store::open(&files.ca, None)?.truststore()?,
        })
    }

    fn verify(&self, role: Role) -> Result<(), String> {
        let (chain, now) = (&self.identity.cert, UnixTime::now());
        let verified = self.truststore.verify(role, &chain[0], &chain[1..], now);
        verified.map_err(|error| self.unusable(&error))
    }

    /// Says so if others of the cluster would refuse the certificate.
    fn configs(self) -> Result<Configs, String> {
        self.verify(Role::Client)?;
        let unusable = |error: Error| self.unusable(&error);
        let provider = Arc::new(default_provider());
        let identity = Arc::new(SingleCertAndKey::from(self.identity.clone()));
        let verifier = Arc::new(ClientVerifier {
            truststore: self.truststore.clone(),
            requires_certificate: true,
        });
        let mut server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(identity.clone());
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        let anonymous_server = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .with_no_client_auth()
            .with_cert_resolver(identity.clone());
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .map_err(unusable)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(ServerVerifier {
                truststore: self.truststore.clone(),
                verifies_host_name: true,
            }))
            .with_client_cert_resolver(identity);
        client.resumption = Resumption::disabled();
        let mut broker_client = client.clone();
        let verifier = Arc::new(BrokerVerifier(verifier));
        broker_client.dangerous().set_certificate_verifier(verifier);
        Ok(Configs {
            anonymous_server: Arc::new(anonymous_server),
            broker_client: Arc::new(broker_client),
            client: Arc::new(client),
            server: Arc::new(server),
        })
    }

    fn check_serves(&self, address: &str) -> Result<(), String> {
        let unusable = |error: Error| self.unusable(&error);
        self.verify(Role::Server)?;
        let certificate = ParsedCertificate::try_from(&self.identity.cert[0]).map_err(unusable)?;
        let name = server_name(address).map_err(|error| error.to_string())?;
        let shown = self.files.cert.display();
        verify_server_name(&certificate, &name).map_err(|_| {
            format!("the TLS certificate file {shown} is not valid for the advertised address {address}: add that host to its subjectAltName")
        })
    }

    /// One line about what is wrong with this process's own files.
    fn unusable(&self, error: &Error) -> String {
        let [cert, key, ca] = self.files.all().map(Path::display);
        match error {
            Error::InvalidCertificate(
                CertificateError::Expired | CertificateError::ExpiredContext { .. },
            ) => format!("the TLS certificate file {cert} has expired: renew it"),
            // Another CA of the same name may have signed it.
            Error::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            ) => {
                format!("the TLS certificate file {cert} is not signed by the CA in {ca}")
            }
            Error::InvalidCertificate(_) => format!(
                "peers would refuse a process with the TLS certificate file {cert}: {}",
                describe(error)
            ),
            error => format!("cannot use the TLS certificate {cert} with the key {key}: {error}"),
        }
    }
}

/// The name that the certificate of whoever answers at `host:port` must have.
pub(crate) fn server_name(address: &str) -> io::Result<ServerName<'static>> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let inner = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let host = inner.unwrap_or(host).to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}

/// Why a TLS connection came to nothing, seen from this side, as far as it was for a reason of TLS.
pub(crate) fn reason(error: &io::Error) -> Option<String> {
    error.get_ref()?.downcast_ref::<Error>().map(describe)
}

/// Whether the server has responded as a controller without TLS does.
pub(crate) fn is_declined(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|it| it.downcast_ref());
    cause == Some(&Error::AlertReceived(AlertDescription::ProtocolVersion))
}

/// One line about a failed handshake, in which "it" is the peer.
pub fn describe(error: &Error) -> String {
    match error {
        Error::InvalidMessage(_) => "it does not speak TLS".to_owned(),
        Error::PeerIncompatible(_) => "it does not speak TLS 1.3".to_owned(),
        Error::NoCertificatesPresented => "it presented no certificate".to_owned(),
        Error::InvalidCertificate(why) => match why {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is not signed by this cluster's CA".to_owned()
            }
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "its certificate has expired".to_owned()
            }
            why => explain_rejection(why)
                .unwrap_or_else(|| format!("its certificate is invalid: {why}").replace('\n', " ")),
        },
        Error::AlertReceived(AlertDescription::ProtocolVersion) => {
            "it does not speak TLS 1.3".to_owned()
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "it does not trust the CA that signed this process's certificate".to_owned()
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "it reports that this process's certificate has expired".to_owned()
        }
        Error::AlertReceived(alert) => format!("it rejected the TLS handshake ({alert:?})"),
        error => format!("TLS failed: {error}").replace('\n', " "),
    }
}
