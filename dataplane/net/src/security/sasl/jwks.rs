//! The token issuer's public keys (RFC 7517), and the thread that keeps them current.

use super::jwks_source::JwksSource;
use super::jwt_crypto::without_leading_zeros;
use crate::metrics::sasl::SaslMetrics;
use anyhow::{Context, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, KeyOperations, PublicKeyUse};
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, DecodingKeyKind};
use process_support::parse::text;
use serde_json::Value;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

/// 2048 to 8192 bits.
const RSA_MODULUS_BYTES: RangeInclusive<usize> = 256..=1024;

const FIRST_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct SigningKey {
    pub(super) id: Option<String>,
    /// The configured algorithms that this key can verify. Never empty.
    pub(super) algorithms: Vec<Algorithm>,
    pub(super) key: DecodingKey,
}

#[derive(Clone, Copy)]
pub(super) struct RefreshIntervals {
    pub(super) regular: Duration,
    /// After a failure, and between the fetches that unknown key ids cause.
    pub(super) backoff: Duration,
}

pub(super) struct KeyStore {
    source: JwksSource,
    algorithms: Vec<Algorithm>,
    intervals: RefreshIntervals,
    /// Shards never take this lock: tokens are validated on the blocking pool.
    keys: RwLock<Arc<[SigningKey]>>,
    refreshes: AtomicU64,
    wake: OnceLock<SyncSender<()>>,
}

impl KeyStore {
    /// Reads the keys if they are in a file. Others are fetched by [`KeyStore::start`].
    pub(super) fn new(
        source: JwksSource,
        algorithms: Vec<Algorithm>,
        intervals: RefreshIntervals,
    ) -> anyhow::Result<Arc<KeyStore>> {
        let store = KeyStore {
            source,
            algorithms,
            intervals,
            keys: RwLock::new(Vec::new().into()),
            refreshes: AtomicU64::new(0),
            wake: OnceLock::new(),
        };
        if matches!(store.source, JwksSource::File(_)) {
            store.fetch()?;
        }
        Ok(Arc::new(store))
    }

    pub(super) fn start(self: &Arc<Self>, metrics: SaslMetrics) -> anyhow::Result<()> {
        let (sender, requests) = mpsc::sync_channel(1);
        if self.wake.set(sender).is_err() {
            // Listeners may share one configuration.
            return Ok(());
        }
        self.fetch_first(&metrics)?;
        let store = self.clone();
        std::thread::Builder::new()
            .name("jwks".to_owned())
            .spawn(move || store.refresh_forever(&requests, &metrics))
            .context("cannot start the thread that refreshes the OAuth signing keys")?;
        Ok(())
    }

    pub(super) fn algorithms(&self) -> &[Algorithm] {
        &self.algorithms
    }

    pub(super) fn current(&self) -> Arc<[SigningKey]> {
        let keys = self.keys.read().unwrap_or_else(PoisonError::into_inner);
        keys.clone()
    }

    /// How many refreshes have ended, with or without success.
    pub(super) fn refreshes(&self) -> u64 {
        self.refreshes.load(Ordering::Acquire)
    }

    /// Any number of requests during the backoff cause one fetch after it.
    pub(super) fn request_refresh(&self) {
        if let Some(wake) = self.wake.get() {
            let _ = wake.try_send(());
        }
    }

    /// As in Kafka, the delay between attempts doubles until the delays add up to the backoff.
    fn fetch_first(&self, metrics: &SaslMetrics) -> anyhow::Result<()> {
        let (mut delay, mut remaining) = (FIRST_RETRY_DELAY, self.intervals.backoff);
        let mut last_error = None;
        while let Err(error) = self.fetch() {
            metrics.count_jwks_fetch(false);
            if remaining.is_zero() {
                return Err(error);
            }
            std::thread::sleep(delay.min(remaining));
            (delay, remaining) = (delay * 2, remaining.saturating_sub(delay));
            last_error = Some(error);
        }
        metrics.count_jwks_fetch(true);
        if let Some(error) = last_error {
            tracing::warn!("{error:#}; a retry succeeded");
        }
        Ok(())
    }

    fn refresh_forever(&self, requests: &Receiver<()>, metrics: &SaslMetrics) {
        let RefreshIntervals { regular, backoff } = self.intervals;
        let backoff = backoff.min(regular);
        let mut wait = regular;
        loop {
            // A request and a timeout both mean that it is time.
            let _ = requests.recv_timeout(wait);
            let fetched = self.fetch();
            metrics.count_jwks_fetch(fetched.is_ok());
            self.refreshes.fetch_add(1, Ordering::Release);
            wait = match fetched {
                Ok(()) => regular - backoff,
                Err(error) => {
                    tracing::warn!("{error:#}; the previous keys stay in use");
                    Duration::ZERO
                }
            };
            std::thread::sleep(backoff);
        }
    }

    fn fetch(&self) -> anyhow::Result<()> {
        let document = self.source.read();
        let keys = document
            .and_then(|document| parse(&document, &self.algorithms))
            .with_context(|| format!("cannot load the OAuth signing keys from {}", self.source))?;
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys.into();
        Ok(())
    }
}

/// Skips the keys that cannot verify one of `algorithms`: issuers publish encryption keys in the same set.
fn parse(document: &[u8], algorithms: &[Algorithm]) -> anyhow::Result<Vec<SigningKey>> {
    let document: Value = serde_json::from_str(&text(document)?).context("invalid JSON")?;
    let listed = document.get("keys").and_then(Value::as_array);
    let keys: Vec<SigningKey> = listed
        .context("the document has no `keys` array")?
        .iter()
        .filter_map(|jwk| {
            signing_key(
                serde_json::from_value(with_canonical_numbers(jwk)).ok()?,
                algorithms,
            )
        })
        .collect();
    ensure!(
        !keys.is_empty(),
        "it has no public signing key for {algorithms:?}; RSA keys need at least 2048 bits"
    );
    Ok(keys)
}

/// Some issuers use padding or the standard Base64 alphabet, and some write a coordinate with a sign byte or without its leading zeros.
fn with_canonical_numbers(jwk: &Value) -> Value {
    let coordinate_bytes: Option<usize> = match jwk["crv"].as_str() {
        Some("P-256") => Some(32),
        Some("P-384") => Some(48),
        _ => None,
    };
    let mut jwk = jwk.clone();
    for field in ["n", "e", "x", "y"] {
        let Some(Value::String(text)) = jwk.get_mut(field) else {
            continue;
        };
        *text = text
            .replace('+', "-")
            .replace('/', "_")
            .replace(['=', ' ', '\r', '\n'], "");
        if let (Some(width), Ok(number)) = (coordinate_bytes, URL_SAFE_NO_PAD.decode(text.as_str()))
        {
            let number = without_leading_zeros(&number);
            let mut padded = vec![0; width.saturating_sub(number.len())];
            padded.extend_from_slice(number);
            *text = URL_SAFE_NO_PAD.encode(padded);
        }
    }
    jwk
}

fn signing_key(jwk: Jwk, configured: &[Algorithm]) -> Option<SigningKey> {
    let (usage, operations) = (&jwk.common.public_key_use, &jwk.common.key_operations);
    let is_for_signatures = matches!(usage, None | Some(PublicKeyUse::Signature))
        && (operations.as_ref()).is_none_or(|all| all.contains(&KeyOperations::Verify));
    let key = DecodingKey::from_jwk(&jwk).ok()?;
    let possible: &[Algorithm] = match (&jwk.algorithm, key.kind()) {
        (AlgorithmParameters::RSA(_), DecodingKeyKind::RsaModulusExponent { n, .. })
            if RSA_MODULUS_BYTES.contains(&without_leading_zeros(n).len()) =>
        {
            AlgorithmFamily::Rsa.algorithms()
        }
        (AlgorithmParameters::EllipticCurve(ec), _) => match ec.curve {
            EllipticCurve::P256 => &[Algorithm::ES256],
            EllipticCurve::P384 => &[Algorithm::ES384],
            _ => &[],
        },
        (AlgorithmParameters::OctetKeyPair(pair), _) if pair.curve == EllipticCurve::Ed25519 => {
            &[Algorithm::EdDSA]
        }
        _ => &[],
    };
    let declared = jwk.common.key_algorithm;
    let mut algorithms = possible.to_vec();
    algorithms.retain(|it| configured.contains(it) && declared.is_none_or(|d| d == (*it).into()));
    (is_for_signatures && !algorithms.is_empty()).then_some(SigningKey {
        id: jwk.common.key_id,
        algorithms,
        key,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_public_signing_keys_of_the_configured_algorithms_are_kept() {
        let rsa = |id: &str, digits: usize, field: &str, value: Value| {
            let n = "_".repeat(digits);
            json!({"kid": id, "kty": "RSA", "n": n, "e": "AQAB", field: value})
        };
        let document = json!({"keys": [
            rsa("good", 344, "use", json!("sig")),
            rsa("short", 172, "use", json!("sig")),
            rsa("encryption", 344, "use", json!("enc")),
            rsa("wrapping", 344, "key_ops", json!(["wrapKey"])),
            rsa("other algorithm", 344, "alg", json!("PS256")),
            {"kid": "symmetric", "kty": "oct", "k": "AQAB"},
            {"kid": "other curve", "kty": "EC", "crv": "P-384", "x": "AQAB", "y": "AQAB"},
            7,
        ]});
        let document = document.to_string().into_bytes();
        let keys = parse(&document, &[Algorithm::RS256, Algorithm::ES256]).unwrap();
        let ids: Vec<_> = keys.iter().map(|key| key.id.as_deref()).collect();
        assert_eq!(ids, [Some("good")]);
        assert_eq!(keys[0].algorithms, [Algorithm::RS256]);
        assert!(parse(&document, &[Algorithm::EdDSA]).is_err());
    }
}
