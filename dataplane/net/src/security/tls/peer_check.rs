//! Tests the files of the inter-broker listener as another broker with the same settings would, before they are put to use.

use super::error;
use super::identity::principal;
use super::mapping::MappingRules;
use super::stores::{Stores, system_roots};
use anyhow::{Context, anyhow};
use control_api::tls::{ClientVerifier, ServerVerifier};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{ServerName, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};
use std::path::PathBuf;

pub(super) struct PeerCheck {
    pub(super) keystore: PathBuf,
    /// The advertised host.
    pub(super) host: String,
    pub(super) verifies_host_name: bool,
    /// Present if the listener asks for client certificates.
    pub(super) rules: Option<MappingRules>,
}

impl PeerCheck {
    pub(super) fn run(&self, stores: &Stores) -> anyhow::Result<()> {
        self.verify(stores).map_err(|error| {
            let keystore = self.keystore.display();
            let hint = match stores.roots {
                Some(_) => "",
                None => " (ssl.truststore.location is not set, so only the host's CAs are trusted)",
            };
            anyhow!("other brokers would refuse a broker with the keystore {keystore} on the inter-broker listener: {error:#}{hint}. Correct that, or name another listener in inter.broker.listener.name")
        })
    }

    fn verify(&self, stores: &Stores) -> anyhow::Result<()> {
        let (leaf, chain) = stores.identity.cert.split_first().context("it is empty")?;
        let truststore = stores.roots.clone().map_or_else(system_roots, Ok)?;
        let name = ServerName::try_from(self.host.trim_matches(['[', ']']));
        let name = name.with_context(|| format!("the advertised host {}", self.host))?;
        let leader = ServerVerifier {
            truststore: truststore.clone(),
            verifies_host_name: self.verifies_host_name,
        };
        let verified = leader.verify_server_cert(leaf, chain, &name, &[], UnixTime::now());
        verified.map_err(|error| self.explain(&error))?;
        if let Some(rules) = &self.rules {
            let follower = ClientVerifier {
                truststore,
                requires_certificate: true,
            };
            let verified = follower.verify_client_cert(leaf, chain, UnixTime::now());
            verified.map_err(|error| self.explain(&error))?;
            principal(rules, leaf)?;
        }
        Ok(())
    }

    fn explain(&self, error: &Error) -> anyhow::Error {
        match error {
            Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            ) => anyhow!(
                "its certificate is not valid for the advertised host {}: add that to its subjectAltName, or set ssl.endpoint.identification.algorithm to none",
                self.host
            ),
            error => anyhow::Error::msg(error::describe(error)),
        }
    }
}
