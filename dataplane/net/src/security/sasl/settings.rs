//! The SASL settings of a listener. The doc comments of [`SaslSettings`] are the help text.

use clap::Args;
use clap::builder::BoolishValueParser;
use process_support::parse::{self, MILLISECONDS, SECONDS};
use std::path::PathBuf;

/// Well below the time that a client has to log in, so that it still receives the error.
const FAILURE_DELAY_MS_MAX: u64 = 5_000;
const DAY_SECONDS: u64 = 24 * 60 * 60;
const DAY_MS: u64 = DAY_SECONDS * 1000;

// A doc comment here would become the help text of the command.
#[derive(Args, Clone, Debug, Default)]
pub struct SaslSettings {
    /// Mechanisms of SASL listeners: PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER [default: SCRAM-SHA-256,SCRAM-SHA-512]
    #[arg(long, global = true, env = "MILLRACE_SASL_ENABLED_MECHANISMS")]
    #[arg(value_name = "MECHANISM,...")]
    pub sasl_enabled_mechanisms: Option<String>,
    /// Time after which a SASL client must authenticate again. With 0, only the expiry of an OAuth token ends a session [default: 0]
    #[arg(long, global = true, env = "MILLRACE_CONNECTIONS_MAX_REAUTH_MS")]
    #[arg(value_name = "DURATION", value_parser = parse::duration(MILLISECONDS, 0..=365 * DAY_MS))]
    pub connections_max_reauth_ms: Option<u64>,
    /// Delay before a failed login is answered and its connection is closed [default: 100ms]
    #[arg(long, global = true, value_name = "DURATION")]
    #[arg(env = "MILLRACE_CONNECTION_FAILED_AUTHENTICATION_DELAY_MS")]
    #[arg(value_parser = parse::duration(MILLISECONDS, 0..=FAILURE_DELAY_MS_MAX))]
    pub connection_failed_authentication_delay_ms: Option<u64>,
    /// URL of the JSON Web Key Set that verifies OAuth tokens: https:, file:, or http: on a loopback address. OAUTHBEARER needs it
    #[arg(long, global = true, value_name = "URL")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL")]
    pub sasl_oauthbearer_jwks_endpoint_url: Option<String>,
    /// PEM file with the CAs that may sign the certificate of the JWKS endpoint [default: the system's CAs]
    #[arg(long, global = true, value_name = "FILE", value_parser = parse::path())]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_JWKS_ENDPOINT_CA_LOCATION")]
    pub sasl_oauthbearer_jwks_endpoint_ca_location: Option<PathBuf>,
    /// Interval at which the key set is fetched again [default: 1h]
    #[arg(long, global = true, value_name = "DURATION")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_JWKS_ENDPOINT_REFRESH_MS")]
    #[arg(value_parser = parse::duration(MILLISECONDS, 100..=365 * DAY_MS))]
    pub sasl_oauthbearer_jwks_endpoint_refresh_ms: Option<u64>,
    /// Minimum time between fetches of the key set after a failure or for tokens with an unknown key id, and the time for which a starting
    /// broker retries [default: 10s]
    #[arg(long, global = true, value_name = "DURATION")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_JWKS_ENDPOINT_RETRY_BACKOFF_MAX_MS")]
    #[arg(value_parser = parse::duration(MILLISECONDS, 100..=DAY_MS))]
    pub sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms: Option<u64>,
    /// Value that a token's `iss` claim must have. OAUTHBEARER needs it
    #[arg(long, global = true, value_name = "ISSUER")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_EXPECTED_ISSUER")]
    pub sasl_oauthbearer_expected_issuer: Option<String>,
    /// Values of which a token's `aud` claim must have one. OAUTHBEARER needs it
    #[arg(long, global = true, value_name = "AUDIENCE,...")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_EXPECTED_AUDIENCE")]
    pub sasl_oauthbearer_expected_audience: Option<String>,
    /// Without an expected audience, accept tokens with any `aud` claim or none [default: false]
    #[arg(long, global = true, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_ALLOW_UNVERIFIED_AUDIENCE")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub sasl_oauthbearer_allow_unverified_audience: Option<bool>,
    /// Without an expected issuer, accept tokens with any `iss` claim or none [default: false]
    #[arg(long, global = true, value_name = "BOOL", value_parser = BoolishValueParser::new())]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_ALLOW_UNVERIFIED_ISSUER")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub sasl_oauthbearer_allow_unverified_issuer: Option<bool>,
    /// Claim of a token that holds the user name [default: sub]
    #[arg(long, global = true, value_name = "CLAIM")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_SUB_CLAIM_NAME")]
    pub sasl_oauthbearer_sub_claim_name: Option<String>,
    /// Tolerated difference between the clocks of the broker and the token issuer [default: 30s]
    #[arg(long, global = true, value_name = "DURATION")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_CLOCK_SKEW_SECONDS")]
    #[arg(value_parser = parse::duration(SECONDS, 0..=DAY_SECONDS))]
    pub sasl_oauthbearer_clock_skew_seconds: Option<u64>,
    /// Algorithms that may sign a token: RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 or EdDSA [default: RS256,ES256]
    #[arg(long, global = true, value_name = "ALGORITHM,...")]
    #[arg(env = "MILLRACE_SASL_OAUTHBEARER_ALGORITHMS")]
    pub sasl_oauthbearer_algorithms: Option<String>,
}
