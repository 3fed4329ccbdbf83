//! Metrics of TLS handshakes, certificates and reloads, for the whole broker.

use super::corruption::register;
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};

#[derive(Clone)]
pub struct TlsMetrics {
    pub handshakes: IntCounter,
    /// By reason.
    pub handshake_failures: IntCounterVec,
    /// By listener and store.
    pub expiry: IntGaugeVec,
    /// By listener and result.
    pub reloads: IntCounterVec,
}

impl TlsMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<TlsMetrics> {
        let handshakes = IntCounter::new(
            "millrace_tls_handshakes_total",
            "TLS handshakes that this broker's listeners have completed.",
        )?;
        let failures = Opts::new(
            "millrace_tls_handshake_failures_total",
            "TLS handshakes that failed on this broker's listeners, by reason.",
        );
        let expiry = Opts::new(
            "millrace_tls_certificate_expiry_timestamp_seconds",
            "Unix time at which the first certificate of a keystore or truststore in use expires.",
        );
        let reloads = Opts::new(
            "millrace_tls_reloads_total",
            "Changes of a listener's TLS files, by result. After a failure the previous files stay in use.",
        );
        Ok(TlsMetrics {
            handshakes: register(registry, handshakes)?,
            handshake_failures: register(registry, IntCounterVec::new(failures, &["reason"])?)?,
            expiry: register(registry, IntGaugeVec::new(expiry, &["listener", "store"])?)?,
            reloads: register(
                registry,
                IntCounterVec::new(reloads, &["listener", "result"])?,
            )?,
        })
    }
}
