//! A named address on which a broker accepts connections.

use std::net::SocketAddr;
use std::sync::Arc;

use control_api::security::Endpoint;

use super::sasl::SaslServer;
use super::tls::ServerTls;

/// The name of the listener of `--listen`.
pub const DEFAULT_LISTENER: &str = "PLAINTEXT";

pub struct Listener {
    /// In upper case.
    pub name: String,
    pub bind: SocketAddr,
    /// The advertised address.
    pub host: String,
    pub port: u16,
    pub tls: Option<Arc<ServerTls>>,
    pub sasl: Option<Arc<SaslServer>>,
}

impl Listener {
    pub fn plaintext(bind: SocketAddr, host: String, port: u16) -> Listener {
        Listener {
            name: DEFAULT_LISTENER.to_owned(),
            bind,
            host,
            port,
            tls: None,
            sasl: None,
        }
    }

    /// Kafka's name of its security protocol.
    pub fn protocol(&self) -> &'static str {
        match (self.sasl.is_some(), self.tls.is_some()) {
            (false, false) => "PLAINTEXT",
            (false, true) => "SSL",
            (true, false) => "SASL_PLAINTEXT",
            (true, true) => "SASL_SSL",
        }
    }

    pub fn authenticates(&self) -> bool {
        self.sasl.is_some() || (self.tls.as_ref()).is_some_and(|tls| tls.asks_for_certificates())
    }

    pub fn endpoint(&self) -> Endpoint {
        Endpoint {
            listener: self.name.clone(),
            host: self.host.clone(),
            port: self.port,
        }
    }
}
