//! Advances a connection's SASL exchange by one message, for both SASL handlers. Counts, logs and delays failed logins.

use crate::connection::peer::Peer;
use crate::io::Io;
use crate::metrics::sasl::LoginResult;
use crate::request::errors::RequestError;
use crate::security::Principal;
use crate::security::sasl::bearer::BearerMessage;
use crate::security::sasl::credentials::{Credential, Users};
use crate::security::sasl::plain::{self, PlainMessage};
use crate::security::sasl::scram::{ClientFirst, Exchange};
use crate::security::sasl::{
    Failure, INVALID_TOKEN, JwtValidator, MESSAGE_BYTES_MAX, Mechanism, SaslServer, Step,
    TokenError,
};
use crate::shard::services::Services;
use crate::task::log_limit::LogLimit;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use control_api::secret::Secret;
use control_api::secured::SecretSource;
use control_api::security::scram::ScramMechanism;
use process_support::printable::Printable;
use std::io;
use std::sync::Arc;

const NONCE_BYTES: usize = 24;
const LOGGED_NAME_CHARS_MAX: usize = 128;
/// How long a token with an unknown key id waits for the refresh that it caused. Most clients do not retry a failed login.
const KEY_WAIT_MS_MAX: u64 = 2_000;
const KEY_POLL_MS: u64 = 50;

thread_local! {
    static LOG_LIMIT: LogLimit = LogLimit::default();
}

pub(super) enum Reply {
    /// The server's next message. `session_ms` is 0 unless it starts a session that expires.
    Message { text: String, session_ms: u64 },
    /// The error message for the client. The connection closes after it.
    Failed(String),
    /// The listener has no SASL, or the client has already logged in.
    NoExchange,
}

pub(super) async fn advance<I: Io>(
    services: &Services<I>,
    peer: &Peer,
    message: &[u8],
) -> Result<Reply, RequestError> {
    let step = peer.sasl.borrow_mut().take_step();
    let (Some(server), Some((mechanism, step))) = (&peer.listener.sasl, step) else {
        return Ok(Reply::NoExchange);
    };
    let attempt = Attempt::new(services, peer, server, Some(mechanism));
    let is_reported = matches!(step, Step::Acknowledgement(_));
    let evaluated = attempt.evaluate(mechanism, step, message).await;
    match evaluated.and_then(|progress| attempt.apply(progress)) {
        Ok(reply) => Ok(reply),
        Err(LoginError::Failed { failure, user }) => {
            if !is_reported {
                attempt.report(&failure, user.as_deref());
            }
            attempt.close_after_delay().await;
            let message = failure.client_message(mechanism, attempt.is_reauthentication);
            Ok(Reply::Failed(message))
        }
        // Clients retry after a disconnect, but give up after an authentication error.
        Err(LoginError::Unavailable(error)) => {
            peer.sasl.borrow_mut().fail();
            attempt.count(LoginResult::Unavailable);
            if let Some(suppressed) = LOG_LIMIT.with(|limit| limit.allow(services.io.now())) {
                tracing::warn!(client = %peer, %error, suppressed, "cannot check a login; closing the connection");
            }
            Err(RequestError::LoginAborted)
        }
    }
}

enum Progress {
    Challenge {
        text: String,
        next: Step,
    },
    Verified {
        user: String,
        text: String,
        /// The time until the credential expires.
        credential_ms: Option<u64>,
    },
}

enum LoginError {
    Failed {
        failure: Failure,
        user: Option<String>,
    },
    Unavailable(io::Error),
}

impl LoginError {
    fn of(user: &str, failure: Failure) -> LoginError {
        let user = Some(user.to_owned());
        LoginError::Failed { failure, user }
    }
}

impl From<Failure> for LoginError {
    fn from(failure: Failure) -> LoginError {
        let user = None;
        LoginError::Failed { failure, user }
    }
}

impl From<io::Error> for LoginError {
    fn from(error: io::Error) -> LoginError {
        LoginError::Unavailable(error)
    }
}

/// One connection's attempt to log in.
pub(super) struct Attempt<'a, I: Io> {
    services: &'a Services<I>,
    peer: &'a Peer,
    server: &'a SaslServer,
    mechanism: &'static str,
    is_reauthentication: bool,
}

impl<'a, I: Io> Attempt<'a, I> {
    pub(super) fn new(
        services: &'a Services<I>,
        peer: &'a Peer,
        server: &'a SaslServer,
        mechanism: Option<Mechanism>,
    ) -> Self {
        Attempt {
            services,
            peer,
            server,
            mechanism: mechanism.map_or("other", Mechanism::name),
            is_reauthentication: peer.sasl.borrow().is_authenticated(),
        }
    }

    /// Counts and logs a failure.
    pub(super) fn report(&self, failure: &Failure, user: Option<&str>) {
        self.count(LoginResult::Failure);
        if let Some(suppressed) = LOG_LIMIT.with(|limit| limit.allow(self.services.io.now())) {
            let name = user.unwrap_or("-").chars();
            let name: String = name.take(LOGGED_NAME_CHARS_MAX).collect();
            tracing::warn!(
                client = %self.peer,
                mechanism = self.mechanism,
                reason = %failure,
                suppressed,
                user = %Printable(&name),
                "authentication failed"
            );
        }
    }

    pub(super) async fn close_after_delay(&self) {
        self.peer.sasl.borrow_mut().fail();
        let io = &self.services.io;
        let deadline = io.now().after_ms(self.server.failure_delay_ms());
        io.sleep_until(deadline).await;
        self.peer.close_after_response();
    }

    fn count(&self, result: LoginResult) {
        let (metrics, listener) = (
            &self.services.metrics.families.sasl,
            &self.peer.listener.name,
        );
        metrics.count_login(listener, self.mechanism, self.is_reauthentication, result);
    }

    async fn evaluate(
        &self,
        mechanism: Mechanism,
        step: Step,
        message: &[u8],
    ) -> Result<Progress, LoginError> {
        match (step, mechanism) {
            (Step::Refused(failure) | Step::Acknowledgement(failure), _) => Err(failure.into()),
            _ if message.len() > MESSAGE_BYTES_MAX => Err(Failure::Malformed("too long").into()),
            (Step::First, Mechanism::Plain) => self.plain(message).await,
            (Step::First, Mechanism::Scram(scram)) => self.scram_first(scram, message),
            (Step::ScramFinal(exchange), _) => self.scram_final(&exchange, message),
            (Step::First, Mechanism::OAuthBearer) => match self.server.jwt() {
                Some(validator) => self.bearer(validator, message).await,
                None => Err(Failure::UnsupportedMechanism.into()),
            },
        }
    }

    fn apply(&self, progress: Progress) -> Result<Reply, LoginError> {
        let peer = self.peer;
        let (text, session_ms) = match progress {
            Progress::Challenge { text, next } => {
                peer.sasl.borrow_mut().continue_with(next);
                (text, 0)
            }
            Progress::Verified {
                user,
                text,
                credential_ms,
            } => {
                let principal = Principal::user(&user);
                if self.is_reauthentication && *peer.principal() != principal {
                    let (from, to) = (peer.principal().clone(), principal);
                    let failure = Failure::PrincipalChanged { from, to };
                    return Err(LoginError::of(&user, failure));
                }
                peer.set_principal(principal);
                let session_ms = self.server.session_ms(credential_ms);
                let expires_at = session_ms.map(|ms| self.services.io.now().after_ms(ms));
                peer.sasl.borrow_mut().complete(expires_at);
                self.count(LoginResult::Success);
                (text, session_ms.unwrap_or(0))
            }
        };
        Ok(Reply::Message { text, session_ms })
    }

    async fn plain(&self, message: &[u8]) -> Result<Progress, LoginError> {
        let PlainMessage { user, password } = PlainMessage::parse(message)?;
        let (credential, password) = (self.credential(user, None), password.to_owned());
        let verify = move || plain::verify(&credential, password.as_bytes());
        let verified = self.services.io.run_blocking(verify).await?;
        verified.map_err(|failure| LoginError::of(user, failure))?;
        Ok(Progress::Verified {
            user: user.to_owned(),
            text: String::new(),
            credential_ms: None,
        })
    }

    fn scram_first(&self, scram: ScramMechanism, message: &[u8]) -> Result<Progress, LoginError> {
        let first = ClientFirst::parse(message)?;
        let credential = self.credential(&first.user, Some(scram));
        let mut nonce = [0; NONCE_BYTES];
        self.services.io.fill_nonce(&mut nonce)?;
        let exchange = Exchange::new(first, &credential, &URL_SAFE_NO_PAD.encode(nonce));
        Ok(Progress::Challenge {
            text: exchange.server_first().to_owned(),
            next: Step::ScramFinal(exchange),
        })
    }

    fn scram_final(&self, exchange: &Exchange, message: &[u8]) -> Result<Progress, LoginError> {
        // Looked up again, so that a client cannot outlast the deletion of its user by delaying this message.
        let user = exchange.user();
        let credential = self.credential(user, Some(exchange.mechanism()));
        let finished = exchange.finish(message, &credential);
        Ok(Progress::Verified {
            user: user.to_owned(),
            text: finished.map_err(|failure| LoginError::of(user, failure))?,
            credential_ms: None,
        })
    }

    async fn bearer(
        &self,
        validator: &Arc<JwtValidator>,
        message: &[u8],
    ) -> Result<Progress, LoginError> {
        let (io, message) = (&self.services.io, BearerMessage::parse(message)?);
        let validate = || {
            let (validator, token) = (validator.clone(), message.token.to_owned());
            io.run_blocking(move || validator.validate(&token))
        };
        let refreshes = validator.key_refreshes();
        let mut validated = validate().await?;
        if matches!(validated, Err(TokenError::UnknownKey)) {
            let deadline = io.now().after_ms(KEY_WAIT_MS_MAX);
            while validator.key_refreshes() == refreshes && io.now() < deadline {
                io.sleep_until(io.now().after_ms(KEY_POLL_MS)).await;
            }
            if validator.key_refreshes() != refreshes {
                validated = validate().await?;
            }
        }
        let token = match validated {
            Ok(token) => token,
            Err(error) => {
                // Reported and delayed now, because the challenge gives the result away and the client need not acknowledge it.
                let failure = Failure::InvalidToken(error.reason());
                self.report(&failure, None);
                let deadline = io.now().after_ms(self.server.failure_delay_ms());
                io.sleep_until(deadline).await;
                return Ok(Progress::Challenge {
                    text: INVALID_TOKEN.to_owned(),
                    next: Step::Acknowledgement(failure),
                });
            }
        };
        let user = token.subject;
        if let Some(requested) = message.authorization_id.clone().filter(|id| *id != user) {
            let subject = user.clone();
            let failure = Failure::TokenAuthorizationId { requested, subject };
            return Err(LoginError::of(&user, failure));
        }
        let left_ms = token.expires_ms.saturating_sub(io.wall_clock_ms());
        Ok(Progress::Verified {
            user,
            text: String::new(),
            credential_ms: Some(u64::try_from(left_ms).unwrap_or(0)),
        })
    }

    fn credential(&self, user: &str, wanted: Option<ScramMechanism>) -> Credential {
        let no_secret = Secret::none();
        let secret = match &self.services.secret {
            SecretSource::File(secret) => secret,
            SecretSource::None | SecretSource::Tls(_) => &no_secret,
        };
        self.services.with_image(|image| {
            let users = Users {
                users: &image.security.users,
                secret,
                cluster_id: &image.cluster_id,
            };
            users.credential(user, wanted)
        })
    }
}
