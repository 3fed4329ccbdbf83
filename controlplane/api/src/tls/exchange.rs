//! A mutual TLS 1.3 handshake between two brokers that yields a shared secret for one replication stream.
//!
//! It does no I/O: the caller carries the TLS records. The secret is exported keying material (RFC 8446, section 7.5), so only the two
//! parties of a completed handshake know it. As on controller connections, a broker's certificate needs the cluster's CA and no
//! particular name.

use super::Tls;
use crate::secret::Secret;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{
    ClientConnection, Connection, DigitallySignedStruct, Error, ServerConnection, SignatureScheme,
};
use std::net::Ipv4Addr;
use std::sync::Arc;

const EXPORTER_LABEL: &[u8] = b"EXPERIMENTAL millrace replication";

/// One side of the handshake. Errors are one line for the operator.
pub struct KeyExchange(Box<Connection>);

impl KeyExchange {
    /// For the broker that connects.
    pub fn client(tls: &Tls) -> Result<KeyExchange, String> {
        let config = tls.current().configs.broker_client.clone();
        // The verifier ignores the name, and an IP address keeps it out of the ClientHello.
        let name = ServerName::from(Ipv4Addr::UNSPECIFIED);
        let connection = ClientConnection::new(config, name).map_err(describe)?;
        Ok(KeyExchange(Box::new(connection.into())))
    }

    /// For the broker that accepts.
    pub fn server(tls: &Tls) -> Result<KeyExchange, String> {
        let config = tls.current().configs.server.clone();
        let connection = ServerConnection::new(config).map_err(describe)?;
        Ok(KeyExchange(Box::new(connection.into())))
    }

    /// The records to send now, if any. After an error they are the alert that tells the peer why.
    pub fn outgoing(&mut self) -> Vec<u8> {
        let mut records = Vec::new();
        while self.0.write_tls(&mut records).is_ok_and(|bytes| bytes > 0) {}
        records
    }

    /// Processes records from the peer.
    pub fn incoming(&mut self, mut records: &[u8]) -> Result<(), String> {
        while !records.is_empty() {
            let read = self.0.read_tls(&mut records);
            if read.map_err(|error| error.to_string())? == 0 {
                return Err("the peer closed the TLS session".to_owned());
            }
            self.0.process_new_packets().map_err(describe)?;
        }
        Ok(())
    }

    /// The shared secret, once the handshake is complete and the peer's certificate is verified.
    pub fn secret(&self) -> Option<Secret> {
        if self.0.is_handshaking() {
            return None;
        }
        let key = self.0.export_keying_material([0; 32], EXPORTER_LABEL, None);
        key.ok().map(|key| Secret::of(&key))
    }
}

fn describe(error: Error) -> String {
    super::describe(&error)
}

/// Verifies the accepting broker as a controller verifies any broker: as a TLS client of the cluster's CA. A broker's certificate
/// need not name its host or allow server authentication.
#[derive(Debug)]
pub(super) struct BrokerVerifier(pub(super) Arc<dyn ClientCertVerifier>);

impl ServerCertVerifier for BrokerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.0.verify_client_cert(certificate, intermediates, now)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
