//! A connection's progress through SASL, and the session that a login starts (KIP-368).
//!
//! ```text
//! no exchange --SaslHandshake--> exchange --SaslAuthenticate or raw tokens--> session --SaslHandshake--> exchange ...
//!                                    |
//!                                    +--> failed: nothing more is admitted
//! ```

use super::failure::Failure;
use super::mechanism::Mechanism;
use super::scram;
use crate::io::Instant;
use std::cell::Cell;
use wire::ApiKey;

/// Kafka's minimum time between two re-authentications of a connection.
const REAUTHENTICATION_INTERVAL_MS_MIN: u64 = 1_000;
/// A client needs two if the broker does not support its first version. The limit bounds the responses that an unauthenticated
/// peer can leave unread.
const API_VERSIONS_BEFORE_LOGIN_MAX: u8 = 4;

#[derive(Clone, Default)]
pub struct SaslState {
    session: Option<Session>,
    exchange: Option<Box<Exchange>>,
    reauthenticated_at: Option<Instant>,
    api_versions_requests: Cell<u8>,
    has_failed: bool,
}

#[derive(Clone, Copy)]
struct Session {
    mechanism: Mechanism,
    expires_at: Option<Instant>,
}

#[derive(Clone)]
struct Exchange {
    mechanism: Mechanism,
    /// After SaslHandshake v0, messages have no Kafka header.
    is_raw: bool,
    step: Step,
}

/// What the client's next SASL message is.
#[derive(Clone, Default)]
pub enum Step {
    #[default]
    First,
    ScramFinal(scram::Exchange),
    /// The acknowledgement of OAUTHBEARER's error challenge. The failure has been counted and logged.
    Acknowledgement(Failure),
    /// Whatever it is, it fails.
    Refused(Failure),
}

/// The outcome of a SaslHandshake request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handshake {
    Accepted,
    UnsupportedMechanism,
    /// The session never expires, or was renewed less than a second ago. It stays as it is.
    IllegalState,
}

impl SaslState {
    /// The refusal of [`SaslState::admits`] for a session that was not renewed in time.
    pub const SESSION_EXPIRED: &'static str = "the SASL session has expired";

    /// True from the first login on.
    pub fn is_authenticated(&self) -> bool {
        self.session.is_some()
    }

    /// The mechanism of the session.
    pub fn mechanism(&self) -> Option<Mechanism> {
        self.session.map(|it| it.mechanism)
    }

    pub fn expects_raw_token(&self) -> bool {
        self.exchange.as_ref().is_some_and(|it| it.is_raw)
    }

    /// Whether a request may be handled now. After an error the connection must be closed.
    #[inline]
    pub fn admits(&self, api: ApiKey, now: Instant) -> Result<(), &'static str> {
        if self.has_failed {
            return Err("a request followed a failed login");
        }
        match (&self.exchange, self.session) {
            (None, Some(Session { expires_at, .. })) => {
                let has_expired = expires_at.is_some_and(|at| now >= at);
                match has_expired && !(api == ApiKey::SaslHandshake && self.may_renew(now)) {
                    true => Err(Self::SESSION_EXPIRED),
                    false => Ok(()),
                }
            }
            (Some(exchange), _) if api == ApiKey::SaslAuthenticate && !exchange.is_raw => Ok(()),
            (Some(_), _) => Err("unexpected request during SASL authentication"),
            (None, None) => self.admits_before_handshake(api),
        }
    }

    fn admits_before_handshake(&self, api: ApiKey) -> Result<(), &'static str> {
        let requests = &self.api_versions_requests;
        match api {
            ApiKey::SaslHandshake => Ok(()),
            ApiKey::ApiVersions if requests.get() < API_VERSIONS_BEFORE_LOGIN_MAX => {
                requests.set(requests.get() + 1);
                Ok(())
            }
            ApiKey::ApiVersions => Err("too many ApiVersions requests before the SASL handshake"),
            _ => {
                Err("unexpected request before the SASL handshake; is the client set up for SASL?")
            }
        }
    }

    /// Starts an exchange. `mechanism` is `None` if the listener does not offer the one that the client named.
    pub fn handshake(
        &mut self,
        mechanism: Option<Mechanism>,
        is_raw: bool,
        now: Instant,
    ) -> Handshake {
        if self.session.is_some() {
            if !self.may_renew(now) {
                return Handshake::IllegalState;
            }
            self.reauthenticated_at = Some(now);
        }
        let Some(mechanism) = mechanism else {
            return Handshake::UnsupportedMechanism;
        };
        let step = match self.session.map(|session| session.mechanism) {
            Some(previous) if previous != mechanism => {
                Step::Refused(Failure::MechanismChanged(previous))
            }
            _ => Step::First,
        };
        self.exchange = Some(Box::new(Exchange {
            mechanism,
            is_raw,
            step,
        }));
        Handshake::Accepted
    }

    /// `None` outside an exchange. The caller must follow up with `continue_with`, `complete` or `fail`.
    pub fn take_step(&mut self) -> Option<(Mechanism, Step)> {
        let exchange = self.exchange.as_mut()?;
        Some((exchange.mechanism, std::mem::take(&mut exchange.step)))
    }

    pub fn continue_with(&mut self, step: Step) {
        if let Some(exchange) = &mut self.exchange {
            exchange.step = step;
        }
    }

    pub fn complete(&mut self, expires_at: Option<Instant>) {
        if let Some(exchange) = self.exchange.take() {
            self.session = Some(Session {
                mechanism: exchange.mechanism,
                expires_at,
            });
        }
    }

    pub fn fail(&mut self) {
        self.exchange = None;
        self.has_failed = true;
    }

    fn may_renew(&self, now: Instant) -> bool {
        let is_due = |at: Instant| now >= at.after_ms(REAUTHENTICATION_INTERVAL_MS_MIN);
        self.session.is_some_and(|it| it.expires_at.is_some())
            && self.reauthenticated_at.is_none_or(is_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Option<Mechanism> = Some(Mechanism::Plain);

    fn at(ms: u64) -> Instant {
        Instant(0).after_ms(ms)
    }

    fn logged_in(expires_at: Option<Instant>) -> SaslState {
        let mut state = SaslState::default();
        assert_eq!(state.handshake(PLAIN, false, at(0)), Handshake::Accepted);
        state.complete(expires_at);
        state
    }

    fn admitted(state: &SaslState, now: Instant) -> Vec<ApiKey> {
        let apis = (0..200).filter_map(ApiKey::from_i16);
        apis.filter(|api| state.admits(*api, now).is_ok()).collect()
    }

    #[test]
    fn only_the_next_step_is_admitted_before_login() {
        let mut state = SaslState::default();
        let first = [ApiKey::SaslHandshake, ApiKey::ApiVersions];
        assert_eq!(admitted(&state, at(0)), first);
        let more = (0..10).filter(|_| state.admits(ApiKey::ApiVersions, at(0)).is_ok());
        assert_eq!(more.count(), 3);
        state.handshake(PLAIN, false, at(0));
        assert_eq!(admitted(&state, at(0)), [ApiKey::SaslAuthenticate]);
        state.fail();
        assert!(admitted(&state, at(0)).is_empty());
        assert!(!state.is_authenticated());
    }

    #[test]
    fn an_expired_session_can_only_be_renewed() {
        let mut state = logged_in(Some(at(10)));
        assert_eq!(state.admits(ApiKey::Produce, at(9)), Ok(()));
        assert_eq!(admitted(&state, at(10)), [ApiKey::SaslHandshake]);
        assert_eq!(state.handshake(PLAIN, false, at(10)), Handshake::Accepted);
        assert_eq!(admitted(&state, at(10)), [ApiKey::SaslAuthenticate]);
        state.complete(Some(at(20)));
        assert_eq!(state.admits(ApiKey::Produce, at(19)), Ok(()));
    }

    #[test]
    fn a_session_is_renewed_at_most_once_a_second_and_only_if_it_expires() {
        let refused = logged_in(None).handshake(PLAIN, false, at(5_000));
        assert_eq!(refused, Handshake::IllegalState);
        let mut state = logged_in(Some(at(9_000)));
        assert_eq!(state.handshake(PLAIN, false, at(1)), Handshake::Accepted);
        state.complete(Some(at(9_000)));
        for (ms, outcome) in [(1000, Handshake::IllegalState), (1001, Handshake::Accepted)] {
            assert_eq!(state.handshake(PLAIN, false, at(ms)), outcome);
        }
    }

    #[test]
    fn a_failed_renewal_ends_the_session() {
        let mut state = logged_in(Some(at(9_000)));
        state.handshake(Some(Mechanism::OAuthBearer), false, at(1));
        assert!(matches!(state.take_step(), Some((_, Step::Refused(_)))));
        state.fail();
        assert!(admitted(&state, at(2)).is_empty());
    }
}
