//! The start of a connection, as a state machine without I/O: version negotiation, and then the SASL login.
//!
//! The caller sends each [`Handshake::request`] and passes the response to [`Handshake::receive`], until that returns the session.

use crate::error::{Rejected, check};
use crate::request::{Request, encode_request, response_body};
use crate::sasl::{Exchange, Login};
use crate::settings::{Settings, protocol};
use crate::versions::{Answer, QUESTION_VERSION_MAX, Versions};
use anyhow::{Result, ensure};
use std::time::Duration;
use wire::messages::{
    ApiVersionsRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use wire::{ApiKey, ErrorCode, Reader};

/// The rest of a SASL session is the margin for a request to reach the broker.
const SESSION_USED_PERCENT: u32 = 80;

pub struct Handshake {
    uses_tls: bool,
    /// With the next message to send.
    login: Option<(Login, Vec<u8>, Exchange)>,
    /// Of the next request.
    api: ApiKey,
    version: i16,
    correlation_id: i32,
    versions: Versions,
}

pub struct Session {
    pub versions: Versions,
    pub next_correlation_id: i32,
    /// How long the connection may be used from the login's last request on (KIP-368).
    pub usable_for: Option<Duration>,
}

impl Handshake {
    /// For OAUTHBEARER it reads the token file.
    pub fn new(settings: &Settings) -> Result<Self> {
        let start = |login: &Login| {
            let (message, exchange) = login.start().map_err(|error| failure(login, &error))?;
            Ok::<_, Rejected>((login.clone(), message, exchange))
        };
        Ok(Handshake {
            uses_tls: settings.tls.is_some(),
            login: settings.login.as_ref().map(start).transpose()?,
            api: ApiKey::ApiVersions,
            version: QUESTION_VERSION_MAX,
            correlation_id: 0,
            versions: Versions::default(),
        })
    }

    /// Whether the broker has yet to show that it uses the Kafka protocol.
    pub fn is_negotiating(&self) -> bool {
        self.api == ApiKey::ApiVersions
    }

    /// The next frame to send.
    pub fn request(&self) -> Result<Vec<u8>> {
        let (mut frame, version) = (Vec::new(), self.version);
        encode_request(
            &mut frame,
            self.api,
            version,
            self.correlation_id,
            |out| match (self.api, &self.login) {
                (ApiKey::SaslHandshake, Some((login, ..))) => {
                    let mechanism = login.mechanism();
                    SaslHandshakeRequest { mechanism }.encode(out, version)
                }
                (ApiKey::SaslAuthenticate, Some((_, auth_bytes, _))) => {
                    SaslAuthenticateRequest { auth_bytes }.encode(out, version)
                }
                _ => ApiVersionsRequest {
                    client_software_name: "millrace",
                    client_software_version: env!("CARGO_PKG_VERSION"),
                    ..Default::default()
                }
                .encode(out, version),
            },
        )?;
        Ok(frame)
    }

    /// Takes a response frame without its length prefix. `None` means that another request is due.
    pub fn receive(&mut self, frame: &[u8]) -> Result<Option<Session>> {
        let reader = &mut response_body(frame, self.api, self.version, self.correlation_id)?;
        self.correlation_id += 1;
        match (self.api, &mut self.login) {
            (ApiKey::SaslHandshake, Some((login, ..))) => {
                let response = SaslHandshakeResponse::decode(reader, self.version)?;
                let offered =
                    offered_mechanisms(&response).ok_or_else(|| no_sasl(self.uses_tls))?;
                let mechanism = login.mechanism();
                ensure!(
                    response.error_code == 0,
                    Rejected(format!(
                        "the listener does not offer {mechanism}; set sasl.mechanism to one of {offered}"
                    ))
                );
                self.api = ApiKey::SaslAuthenticate;
                self.version = self.versions.agreed(self.api)?;
                Ok(None)
            }
            (ApiKey::SaslAuthenticate, Some((login, message, exchange))) => {
                let response = SaslAuthenticateResponse::decode(reader, self.version)?;
                let next = check(response.error_code, response.error_message)
                    .and_then(|()| exchange.step(response.auth_bytes));
                let Some(next) = next.map_err(|error| failure(login, &error))? else {
                    return Ok(Some(self.finish(response.session_lifetime_ms)));
                };
                *message = next;
                Ok(None)
            }
            _ => self.receive_versions(reader),
        }
    }

    fn receive_versions(&mut self, reader: &mut Reader<'_>) -> Result<Option<Session>> {
        match Answer::decode(reader, self.version)? {
            Answer::AskInstead(older) => self.version = older,
            Answer::Versions(versions) => {
                self.versions = versions;
                if self.login.is_none() {
                    return Ok(Some(self.finish(0)));
                }
                let offers_sasl = self.versions.agreed(ApiKey::SaslAuthenticate).is_ok();
                ensure!(offers_sasl, no_sasl(self.uses_tls));
                self.api = ApiKey::SaslHandshake;
                self.version = SaslHandshakeRequest::VERSION_MAX;
            }
        }
        Ok(None)
    }

    fn finish(&mut self, lifetime_ms: i64) -> Session {
        Session {
            versions: std::mem::take(&mut self.versions),
            next_correlation_id: self.correlation_id,
            usable_for: (lifetime_ms > 0).then(|| {
                Duration::from_millis(lifetime_ms.unsigned_abs()) / 100 * SESSION_USED_PERCENT
            }),
        }
    }
}

/// `None` if the listener does not use SASL.
pub(crate) fn offered_mechanisms(response: &SaslHandshakeResponse<'_>) -> Option<String> {
    let offered: Vec<&str> = response.mechanisms.iter().collect();
    (response.error_code != ErrorCode::IllegalSaslState.code()).then(|| offered.join(", "))
}

fn no_sasl(uses_tls: bool) -> Rejected {
    let protocol = protocol(uses_tls, false);
    Rejected(format!(
        "the listener does not use SASL; set security.protocol={protocol}"
    ))
}

fn failure(login: &Login, error: &anyhow::Error) -> Rejected {
    Rejected(match login {
        Login::Plain(it) | Login::Scram(_, it) => {
            let mechanism = login.mechanism();
            format!("cannot log in as {} with {mechanism}: {error:#}", it.user)
        }
        Login::Bearer(path) => {
            let path = path.display();
            format!("cannot log in with the token in {path}: {error:#}")
        }
    })
}
