//! Metrics of SASL authentication. No label holds anything that a client chose.

use prometheus::{IntCounterVec, Opts, Registry};

use super::corruption::register;

#[derive(Clone)]
pub struct SaslMetrics {
    authentications: IntCounterVec,
    reauthentications: IntCounterVec,
    expired_sessions: IntCounterVec,
    jwks_fetches: IntCounterVec,
}

/// How a login ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginResult {
    Success,
    Failure,
    /// The broker could not check the credentials, and closed the connection so that the client retries.
    Unavailable,
}

impl SaslMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let counter = |name: &str, help: &str, labels: &[&str]| {
            register(registry, IntCounterVec::new(Opts::new(name, help), labels)?)
        };
        Ok(SaslMetrics {
            authentications: counter(
                "millrace_sasl_authentications_total",
                "First SASL logins of connections, by result: success, failure, or unavailable if the broker was too busy to check.",
                &["listener", "mechanism", "result"],
            )?,
            reauthentications: counter(
                "millrace_sasl_reauthentications_total",
                "SASL logins that renew a session, by result: success, failure, or unavailable if the broker was too busy to check.",
                &["listener", "mechanism", "result"],
            )?,
            expired_sessions: counter(
                "millrace_sasl_expired_sessions_total",
                "Connections that were closed because they sent a request after their SASL session had expired.",
                &["listener"],
            )?,
            jwks_fetches: counter(
                "millrace_sasl_jwks_fetches_total",
                "Fetches of the OAuth signing keys, by result: success or failure. After a failure the previous keys stay in use.",
                &["result"],
            )?,
        })
    }

    pub fn count_login(
        &self,
        listener: &str,
        mechanism: &'static str,
        is_reauthentication: bool,
        result: LoginResult,
    ) {
        let family = match is_reauthentication {
            true => &self.reauthentications,
            false => &self.authentications,
        };
        let result = match result {
            LoginResult::Success => "success",
            LoginResult::Failure => "failure",
            LoginResult::Unavailable => "unavailable",
        };
        let labels = [listener, mechanism, result];
        family.with_label_values(&labels).inc();
    }

    pub fn count_expired_session(&self, listener: &str) {
        self.expired_sessions.with_label_values(&[listener]).inc();
    }

    pub fn count_jwks_fetch(&self, succeeded: bool) {
        let result = if succeeded { "success" } else { "failure" };
        self.jwks_fetches.with_label_values(&[result]).inc();
    }
}
