//! SASL authentication of clients: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER.
//!
//! [`SaslServer`] is a listener's configuration and [`SaslState`] a connection's progress. The SaslHandshake and SaslAuthenticate
//! handlers drive both. The parsers in [`plain`], [`scram`] and [`bearer`] are pure. Types that hold a secret do not implement `Debug`.

pub mod bearer;
pub mod credentials;
mod failure;
mod gs2;
mod jwks;
mod jwks_source;
mod jwt;
mod jwt_crypto;
mod mechanism;
pub mod plain;
pub mod scram;
mod settings;
mod state;

pub use failure::{Failure, INVALID_TOKEN};
pub use jwt::{JwtValidator, TokenError};
pub use mechanism::Mechanism;
pub use settings::SaslSettings;
pub use state::SaslState;
pub use state::{Handshake, Step};

use crate::metrics::sasl::SaslMetrics;
use anyhow::{Context, ensure};
use process_support::parse;
use std::sync::Arc;

/// The longest SASL message. Before the first login the frame limit already holds this; during re-authentication it does not.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024;

const MECHANISMS_DEFAULT: &str = "SCRAM-SHA-256,SCRAM-SHA-512";
const FAILURE_DELAY_MS_DEFAULT: u64 = 100;

/// The SASL configuration of one listener, shared by all shards.
pub struct SaslServer {
    mechanisms: Vec<Mechanism>,
    session_ms_max: Option<u64>,
    failure_delay_ms: u64,
    /// Present if OAUTHBEARER is enabled.
    jwt: Option<Arc<JwtValidator>>,
}

impl SaslServer {
    /// Checks the settings and reads the files that they name.
    pub fn load(settings: &SaslSettings) -> anyhow::Result<Arc<SaslServer>> {
        let names = settings.sasl_enabled_mechanisms.as_deref();
        let mut mechanisms = Vec::new();
        for name in parse::items(names.unwrap_or(MECHANISMS_DEFAULT)) {
            let mechanism = Mechanism::from_name(&name.to_ascii_uppercase()).with_context(|| {
                let supported = Mechanism::ALL.map(Mechanism::name).join(", ");
                format!("--sasl-enabled-mechanisms: {name} is not supported; choose from {supported}")
            })?;
            if !mechanisms.contains(&mechanism) {
                mechanisms.push(mechanism);
            }
        }
        ensure!(
            !mechanisms.is_empty(),
            "--sasl-enabled-mechanisms names no mechanism"
        );
        let jwt = match mechanisms.contains(&Mechanism::OAuthBearer) {
            true => Some(Arc::new(JwtValidator::load(settings)?)),
            false => None,
        };
        Ok(Arc::new(SaslServer {
            mechanisms,
            session_ms_max: settings.connections_max_reauth_ms.filter(|ms| *ms > 0),
            failure_delay_ms: settings
                .connection_failed_authentication_delay_ms
                .unwrap_or(FAILURE_DELAY_MS_DEFAULT),
            jwt,
        }))
    }

    /// With OAUTHBEARER, fetches the signing keys, which blocks, and starts the thread that refreshes them. Fails if there are none.
    pub fn start(self: &Arc<Self>, metrics: SaslMetrics) -> anyhow::Result<()> {
        match &self.jwt {
            Some(jwt) => jwt.keys().start(metrics),
            None => Ok(()),
        }
    }

    pub fn mechanisms(&self) -> &[Mechanism] {
        &self.mechanisms
    }

    pub fn failure_delay_ms(&self) -> u64 {
        self.failure_delay_ms
    }

    pub fn jwt(&self) -> Option<&Arc<JwtValidator>> {
        self.jwt.as_ref()
    }

    /// How long a session lasts whose credential expires in `credential_ms` (KIP-368). `None` means forever.
    pub fn session_ms(&self, credential_ms: Option<u64>) -> Option<u64> {
        credential_ms.into_iter().chain(self.session_ms_max).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(mechanisms: Option<&str>, reauth_ms: Option<u64>) -> anyhow::Result<Arc<SaslServer>> {
        SaslServer::load(&SaslSettings {
            sasl_enabled_mechanisms: mechanisms.map(str::to_owned),
            connections_max_reauth_ms: reauth_ms,
            ..SaslSettings::default()
        })
    }

    #[test]
    fn only_supported_mechanisms_can_be_enabled() {
        assert_eq!(load(None, None).unwrap().mechanisms().len(), 2);
        let server = load(Some("plain, PLAIN"), None).unwrap();
        assert_eq!(server.mechanisms(), [Mechanism::Plain]);
        for refused in ["GSSAPI", "", "OAUTHBEARER"] {
            assert!(load(Some(refused), None).is_err(), "{refused}");
        }
    }

    #[test]
    fn a_session_ends_with_its_credential_or_the_configured_limit() {
        let unlimited = load(None, Some(0)).unwrap();
        assert_eq!(unlimited.session_ms(None), None);
        assert_eq!(unlimited.session_ms(Some(7)), Some(7));
        let limited = load(None, Some(5)).unwrap();
        assert_eq!(limited.session_ms(None), Some(5));
        assert_eq!(limited.session_ms(Some(7)), Some(5));
        assert_eq!(limited.session_ms(Some(3)), Some(3));
    }
}
