//! Metrics of the authorizer, for the whole broker.

use super::corruption::register;
use prometheus::{IntCounter, IntCounterVec, Opts, Registry};

#[derive(Clone)]
pub struct AuthorizationMetrics {
    denials: IntCounterVec,
    pub suppressed_lines: IntCounter,
}

impl AuthorizationMetrics {
    pub fn new(registry: &Registry) -> prometheus::Result<Self> {
        let denials = Opts::new(
            "millrace_authorization_denials_total",
            "Operations that the authorizer denied. Resources that are left out of a listing are not counted.",
        );
        let denials = IntCounterVec::new(denials, &["resource_type", "operation"])?;
        let suppressed_lines = IntCounter::new(
            "millrace_audit_lines_suppressed_total",
            "Denials that the rate limit kept out of the log.",
        )?;
        Ok(AuthorizationMetrics {
            denials: register(registry, denials)?,
            suppressed_lines: register(registry, suppressed_lines)?,
        })
    }

    pub fn count_denial(&self, resource_type: &'static str, operation: &'static str) {
        (self.denials.with_label_values(&[resource_type, operation])).inc();
    }
}
