//! Metrics of client quotas and connection limits, for the whole broker. No user, client id or address becomes a label.

use prometheus::{Counter, CounterVec, IntCounter, IntCounterVec, Opts, Registry};

use super::corruption::register;

#[derive(Clone)]
pub struct QuotaMetrics {
    pub produce: ThrottleMetrics,
    pub fetch: ThrottleMetrics,
    pub request: ThrottleMetrics,
    pub controller_mutation: ThrottleMetrics,
    pub disconnects: IntCounter,
    /// Pauses of a listener for `max.connection.creation.rate`.
    pub connection_creation: ThrottleMetrics,
    pub evictions: IntCounter,
    pub refused: RefusalMetrics,
}

/// The series of one type of quota.
#[derive(Clone)]
pub struct ThrottleMetrics {
    pub count: IntCounter,
    pub seconds: Counter,
}

/// Refused connections, by the limit that was reached.
#[derive(Clone)]
pub struct RefusalMetrics {
    pub broker_connections: IntCounter,
    pub listener_connections: IntCounter,
    pub ip_connections: IntCounter,
    pub ip_rate: IntCounter,
}

impl QuotaMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<QuotaMetrics> {
        let counts = Opts::new(
            "millrace_quota_throttles_total",
            "Responses throttled and requests delayed by a produce, fetch, request or controller_mutation quota, and pauses of a listener for the connection_creation rate.",
        );
        let seconds = Opts::new(
            "millrace_quota_throttle_seconds_total",
            "Throttle time imposed, by type of quota.",
        );
        let evictions = IntCounter::new(
            "millrace_quota_evictions_total",
            "Times that a client's recent usage was forgotten because too many clients with a quota were active at once.",
        )?;
        let disconnects = IntCounter::new(
            "millrace_quota_disconnects_total",
            "Producers that were disconnected because too many requests were already waiting for a quota.",
        )?;
        let refused = Opts::new(
            "millrace_connections_refused_total",
            "New connections over a limit: broker_connections, listener_connections, ip_connections or ip_rate. They are closed unless they are replication connections.",
        );
        let counts = register(registry, IntCounterVec::new(counts, &["quota"])?)?;
        let seconds = register(registry, CounterVec::new(seconds, &["quota"])?)?;
        let refused = register(registry, IntCounterVec::new(refused, &["limit"])?)?;
        let throttles = |quota: &str| ThrottleMetrics {
            count: counts.with_label_values(&[quota]),
            seconds: seconds.with_label_values(&[quota]),
        };
        Ok(QuotaMetrics {
            produce: throttles("produce"),
            fetch: throttles("fetch"),
            request: throttles("request"),
            controller_mutation: throttles("controller_mutation"),
            disconnects: register(registry, disconnects)?,
            connection_creation: throttles("connection_creation"),
            evictions: register(registry, evictions)?,
            refused: RefusalMetrics {
                broker_connections: refused.with_label_values(&["broker_connections"]),
                listener_connections: refused.with_label_values(&["listener_connections"]),
                ip_connections: refused.with_label_values(&["ip_connections"]),
                ip_rate: refused.with_label_values(&["ip_rate"]),
            },
        })
    }
}

impl ThrottleMetrics {
    /// Counts nothing for a throttle time of 0.
    pub fn observe(&self, throttle_nanos: u64) {
        if throttle_nanos > 0 {
            self.count.inc();
            self.seconds.inc_by(throttle_nanos as f64 / 1e9);
        }
    }
}
