//! One connection to a broker: the TLS handshake, version negotiation, the SASL login, and then one request at a time.

use super::error::{Rejected, check};
use super::sasl::Login;
use super::settings::{Settings, protocol};
use super::stream::Stream;
use anyhow::{Result, anyhow, ensure};
use bench::clock::now;
use bench::connection::{connect, encode_request, within};
use bench::versions::{Answer, QUESTION_VERSION_MAX, Versions};
use std::net::ToSocketAddrs;
use std::time::{Duration, Instant};
use wire::messages::api_versions::ApiVersionsRequest;
use wire::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use wire::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use wire::{ApiKey, EncodeError, ErrorCode, FRAME_LENGTH_BYTES, Reader, ResponseHeader, Writer};

/// For the TLS handshake and for ApiVersions.
const GREETING_TIME_MAX: Duration = Duration::from_secs(5);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(30);
/// The rest of a session is the margin for a request to reach the broker.
const SESSION_USED_PERCENT: u32 = 80;

pub(super) struct Connection {
    stream: Stream,
    pub(super) versions: Versions,
    next_correlation_id: i32,
    /// Whether the broker has served a request that needs a login on a SASL listener.
    pub(super) is_admitted: bool,
    session_end: Option<Instant>,
}

impl Connection {
    pub(super) async fn open(address: &str, settings: &Settings) -> Result<Self> {
        let mut connection = Self::greet(address, settings).await?;
        if let Some(login) = &settings.login {
            connection.log_in(login, settings).await?;
            connection.is_admitted = true;
        }
        Ok(connection)
    }

    /// A SASL listener closes the connection of a client that does not log in, and gives no reason. This asks whether it is one.
    pub(super) async fn missing_login(address: &str, settings: &Settings) -> Option<Rejected> {
        let mut connection = Self::greet(address, settings).await.ok()?;
        let (_, offered) = connection.sasl_handshake("").await.ok()??;
        Some(Rejected(format!(
            "the listener requires a login with one of {offered}; set security.protocol={} and sasl.mechanism in --command-config",
            protocol(settings.tls.is_some(), true)
        )))
    }

    /// Whether the SASL session is about to expire (KIP-368). The client then logs in on a new connection.
    pub(super) fn is_expiring(&self) -> bool {
        self.session_end.is_some_and(|end| now() >= end)
    }

    /// One request and its response. `decode` sees the message after the response header.
    pub(super) async fn call<R>(
        &mut self,
        api: ApiKey,
        version: i16,
        encode: impl FnOnce(&mut Writer<'_>) -> Result<(), EncodeError>,
        decode: impl FnOnce(&mut Reader<'_>) -> Result<R>,
    ) -> Result<R> {
        let id = self.next_correlation_id;
        self.next_correlation_id = id.wrapping_add(1);
        let mut request = Vec::new();
        encode_request(&mut request, api, version, id, encode)?;
        let exchange = async {
            self.stream.send(request).await?;
            self.stream.receive().await
        };
        let frame = within(RESPONSE_TIME_MAX, exchange).await??;
        let mut response = Reader::new(&frame[FRAME_LENGTH_BYTES..]);
        ensure!(
            ResponseHeader::decode(&mut response, api, version)?.correlation_id == id,
            "the response has the wrong correlation id"
        );
        decode(&mut response)
    }

    /// Tries every address of the host: `localhost` often resolves to `::1` first.
    async fn greet(address: &str, settings: &Settings) -> Result<Self> {
        let mut socket = Err(anyhow!("the host has no address"));
        for resolved in address.to_socket_addrs()? {
            let connected = connect(&resolved.to_string()).await;
            socket = connected.map_err(|error| anyhow!("{}", error.root_cause()));
            if socket.is_ok() {
                break;
            }
        }
        let mut connection = Connection {
            stream: Stream::new(socket?),
            versions: Versions::default(),
            next_correlation_id: 0,
            is_admitted: false,
            session_end: None,
        };
        if let Some(config) = &settings.tls {
            let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
            let stream = &mut connection.stream;
            let handshake = stream.start_tls(config, host.trim_matches(['[', ']']));
            let done = within(GREETING_TIME_MAX, handshake).await;
            let advice =
                "no TLS handshake; if the listener does not use TLS, change security.protocol";
            advise(done.and_then(|done| done), advice)?;
        }
        let negotiated = within(GREETING_TIME_MAX, connection.negotiate()).await;
        let advice = match settings.tls {
            Some(_) => "no response to ApiVersions; the listener may require a client certificate",
            None => {
                "no response to ApiVersions; if the listener uses TLS, set security.protocol in --command-config"
            }
        };
        advise(negotiated.and_then(|done| done), advice)?;
        Ok(connection)
    }

    async fn negotiate(&mut self) -> Result<()> {
        let request = ApiVersionsRequest {
            client_software_name: "millrace",
            client_software_version: env!("CARGO_PKG_VERSION"),
            ..Default::default()
        };
        let mut version = QUESTION_VERSION_MAX;
        loop {
            let response = self.call(
                ApiKey::ApiVersions,
                version,
                |out| request.encode(out, version),
                |reader| Answer::decode(reader, version),
            );
            match response.await? {
                Answer::AskInstead(older) => version = older,
                Answer::Versions(versions) => {
                    self.versions = versions;
                    return Ok(());
                }
            }
        }
    }

    /// Whether the listener accepts the mechanism, and the mechanisms that it offers. `None` if it does not use SASL.
    async fn sasl_handshake(&mut self, mechanism: &str) -> Result<Option<(bool, String)>> {
        if self.versions.agreed(ApiKey::SaslAuthenticate).is_err() {
            return Ok(None);
        }
        let request = SaslHandshakeRequest { mechanism };
        let response = self.call(
            ApiKey::SaslHandshake,
            1,
            |out| request.encode(out, 1),
            |reader| {
                let response = SaslHandshakeResponse::decode(reader, 1)?;
                let offered: Vec<&str> = response.mechanisms.iter().collect();
                let uses_sasl = response.error_code != ErrorCode::IllegalSaslState.code();
                Ok(uses_sasl.then(|| (response.error_code == 0, offered.join(", "))))
            },
        );
        response.await
    }

    async fn log_in(&mut self, login: &Login, settings: &Settings) -> Result<()> {
        let mechanism = login.mechanism();
        let Some((accepted, offered)) = self.sasl_handshake(mechanism).await? else {
            let protocol = protocol(settings.tls.is_some(), false);
            let advice =
                format!("the listener does not use SASL; set security.protocol={protocol}");
            return Err(Rejected(advice).into());
        };
        ensure!(
            accepted,
            Rejected(format!(
                "the listener does not offer {mechanism}; set sasl.mechanism to one of {offered}"
            ))
        );
        let failed = |error: anyhow::Error| {
            Rejected(match login {
                Login::Plain(it) | Login::Scram(_, it) => {
                    format!("cannot log in as {} with {mechanism}: {error:#}", it.user)
                }
                Login::Bearer(path) => {
                    let path = path.display();
                    format!("cannot log in with the token in {path}: {error:#}")
                }
            })
        };
        let version = self.versions.agreed(ApiKey::SaslAuthenticate)?;
        let (mut message, mut exchange) = login.start().map_err(failed)?;
        loop {
            let request = SaslAuthenticateRequest {
                auth_bytes: &message,
            };
            let sent = now();
            let response = self.call(
                ApiKey::SaslAuthenticate,
                version,
                |out| request.encode(out, version),
                |reader| {
                    let response = SaslAuthenticateResponse::decode(reader, version)?;
                    check(response.error_code, response.error_message).map_err(failed)?;
                    let next = exchange.step(response.auth_bytes).map_err(failed)?;
                    Ok((next, response.session_lifetime_ms))
                },
            );
            match response.await? {
                (Some(next), _) => message = next,
                (None, ..=0) => return Ok(()),
                (None, lifetime_ms) => {
                    let lifetime = Duration::from_millis(lifetime_ms.unsigned_abs());
                    self.session_end = sent.checked_add(lifetime / 100 * SESSION_USED_PERCENT);
                    return Ok(());
                }
            }
        }
    }
}

/// A broker that closes a new connection may be stopping, or may expect another protocol.
fn advise(result: Result<()>, advice: &str) -> Result<()> {
    result.map_err(|error| match error.is::<Rejected>() {
        true => error,
        false => anyhow!("{} ({advice})", error.root_cause()),
    })
}
