//! Validates the JSON Web Token of an OAUTHBEARER login. Keys come only from the configured key set, never from the token's header.

use super::jwks::{KeyStore, RefreshIntervals};
use super::jwks_source::JwksSource;
use super::settings::SaslSettings;
use super::{gs2, jwt_crypto};
use anyhow::{Context, ensure};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, AlgorithmFamily, Validation};
use process_support::parse;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;

const ALGORITHMS_DEFAULT: &str = "RS256,ES256";
const CLOCK_SKEW_SECONDS_DEFAULT: u64 = 30;
const REFRESH_MS_DEFAULT: u64 = 3_600_000;
const BACKOFF_MS_DEFAULT: u64 = 10_000;
/// Keys that are tried for a token without a key id.
const CANDIDATE_KEYS_MAX: usize = 4;

pub struct JwtValidator {
    keys: Arc<KeyStore>,
    validation: Validation,
    subject_claim: String,
}

pub struct ValidToken {
    pub subject: String,
    /// Milliseconds since 1970.
    pub expires_ms: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TokenError {
    /// The issuer may have rotated its keys. A refresh has been requested.
    UnknownKey,
    Invalid(&'static str),
}

impl TokenError {
    pub fn reason(self) -> &'static str {
        match self {
            TokenError::UnknownKey => "the key set has no key for its key id and algorithm",
            TokenError::Invalid(reason) => reason,
        }
    }
}

impl JwtValidator {
    pub(super) fn load(settings: &SaslSettings) -> anyhow::Result<JwtValidator> {
        let url = &settings.sasl_oauthbearer_jwks_endpoint_url;
        let url = required(url, "jwks-endpoint-url")?;
        let issuer = &settings.sasl_oauthbearer_expected_issuer;
        let issuer = expected(
            issuer,
            settings.sasl_oauthbearer_allow_unverified_issuer,
            "issuer",
        )?;
        let audience = &settings.sasl_oauthbearer_expected_audience;
        let audience = expected(
            audience,
            settings.sasl_oauthbearer_allow_unverified_audience,
            "audience",
        )?;

        let (mut validation, mut claims) = (Validation::default(), vec!["exp"]);
        if let Some(issuer) = issuer {
            validation.set_issuer(&[issuer]);
            claims.push("iss");
        }
        if let Some(audience) = audience {
            validation.set_audience(&parse::items(audience).collect::<Vec<_>>());
            claims.push("aud");
        }
        validation.validate_aud = audience.is_some();
        validation.set_required_spec_claims(&claims);
        validation.validate_nbf = true;
        let skew_seconds = settings.sasl_oauthbearer_clock_skew_seconds;
        validation.leeway = skew_seconds.unwrap_or(CLOCK_SKEW_SECONDS_DEFAULT);

        let refresh_ms = settings.sasl_oauthbearer_jwks_endpoint_refresh_ms;
        let backoff_ms = settings.sasl_oauthbearer_jwks_endpoint_retry_backoff_max_ms;
        let intervals = RefreshIntervals {
            regular: Duration::from_millis(refresh_ms.unwrap_or(REFRESH_MS_DEFAULT)),
            backoff: Duration::from_millis(backoff_ms.unwrap_or(BACKOFF_MS_DEFAULT)),
        };
        let names = settings.sasl_oauthbearer_algorithms.as_deref();
        let algorithms = algorithms(names.unwrap_or(ALGORITHMS_DEFAULT))?;
        let ca_file = &settings.sasl_oauthbearer_jwks_endpoint_ca_location;
        let source = JwksSource::new(url, ca_file.as_deref())?;
        let subject_claim = settings.sasl_oauthbearer_sub_claim_name.as_deref();
        jwt_crypto::install();
        Ok(JwtValidator {
            keys: KeyStore::new(source, algorithms, intervals)?,
            validation,
            subject_claim: subject_claim.unwrap_or("sub").to_owned(),
        })
    }

    pub(super) fn keys(&self) -> &Arc<KeyStore> {
        &self.keys
    }

    /// Grows when a refresh of the keys ends. A shard may call this.
    pub fn key_refreshes(&self) -> u64 {
        self.keys.refreshes()
    }

    /// Takes a lock and verifies a signature: never call it on a shard.
    pub fn validate(&self, token: &str) -> Result<ValidToken, TokenError> {
        let header = jsonwebtoken::decode_header(token)
            .map_err(|_| TokenError::Invalid("it is not a signed JWT"))?;
        if !self.keys.algorithms().contains(&header.alg) {
            return Err(TokenError::Invalid(
                "its algorithm is not in --sasl-oauthbearer-algorithms",
            ));
        }
        // The library wants all allowed algorithms to be of the key's family.
        let mut validation = self.validation.clone();
        validation.algorithms = vec![header.alg];

        let keys = self.keys.current();
        let candidates = keys.iter().filter(|key| {
            key.algorithms.contains(&header.alg) && (header.kid.is_none() || key.id == header.kid)
        });
        let mut error = TokenError::UnknownKey;
        for candidate in candidates.take(CANDIDATE_KEYS_MAX) {
            match jsonwebtoken::decode::<Value>(token, &candidate.key, &validation) {
                Ok(token) => return self.read_claims(&token.claims),
                Err(refusal) => {
                    error = TokenError::Invalid(reason(refusal.kind()));
                    if !matches!(refusal.kind(), ErrorKind::InvalidSignature) {
                        break;
                    }
                }
            }
        }
        if error == TokenError::UnknownKey {
            self.keys.request_refresh();
        }
        Err(error)
    }

    fn read_claims(&self, claims: &Value) -> Result<ValidToken, TokenError> {
        // The library also accepts a list that contains the expected issuer.
        if self.validation.iss.is_some() && !claims["iss"].is_string() {
            return Err(TokenError::Invalid("its issuer is not a string"));
        }
        let subject = claims[self.subject_claim.as_str()]
            .as_str()
            .filter(|name| !name.trim().is_empty() && name.len() <= gs2::NAME_BYTES_MAX)
            .ok_or(TokenError::Invalid("its subject claim is no user name"))?;
        let expires_seconds = claims["exp"].as_f64();
        let expires_seconds = expires_seconds.ok_or(TokenError::Invalid("it has no expiry"))?;
        Ok(ValidToken {
            subject: subject.to_owned(),
            expires_ms: (expires_seconds * 1000.0) as i64,
        })
    }
}

fn required<'a>(value: &'a Option<String>, flag: &str) -> anyhow::Result<&'a str> {
    let value = value.as_deref().map(str::trim);
    value
        .filter(|value| parse::items(value).next().is_some())
        .with_context(|| format!("OAUTHBEARER needs --sasl-oauthbearer-{flag}"))
}

/// The value that a claim must have. A configured value is always enforced.
fn expected<'a>(
    value: &'a Option<String>,
    allows_unverified: Option<bool>,
    claim: &str,
) -> anyhow::Result<Option<&'a str>> {
    match required(value, &format!("expected-{claim}")) {
        Ok(value) => Ok(Some(value)),
        Err(_) if allows_unverified == Some(true) => Ok(None),
        Err(error) => anyhow::bail!("{error}, or --sasl-oauthbearer-allow-unverified-{claim}"),
    }
}

fn algorithms(names: &str) -> anyhow::Result<Vec<Algorithm>> {
    let mut algorithms = Vec::new();
    for name in parse::items(names) {
        let algorithm = name.parse::<Algorithm>().ok();
        let algorithm = algorithm.filter(|it| it.family() != AlgorithmFamily::Hmac);
        algorithms.push(algorithm.with_context(|| {
            format!("--sasl-oauthbearer-algorithms: {name} is not a supported public-key algorithm")
        })?);
    }
    ensure!(
        !algorithms.is_empty(),
        "--sasl-oauthbearer-algorithms names no algorithm"
    );
    Ok(algorithms)
}

/// The library's own messages may quote the token.
fn reason(error: &ErrorKind) -> &'static str {
    match error {
        ErrorKind::InvalidSignature => "its signature is wrong",
        ErrorKind::ExpiredSignature => "it has expired",
        ErrorKind::ImmatureSignature => "it is not valid yet",
        ErrorKind::InvalidIssuer => "its issuer is not the expected one",
        ErrorKind::InvalidAudience => "its audience is not an expected one",
        ErrorKind::MissingRequiredClaim(_) => "it lacks a valid iss, aud or exp claim",
        _ => "it is malformed",
    }
}
