//! The metric of the servers' clocks.

use control_api::clock::ClockStatus;
use prometheus::{Gauge, Registry, TextEncoder};

pub(crate) fn render(page: &mut String, status: &ClockStatus) -> prometheus::Result<()> {
    let gauge = Gauge::new(
        "millrace_controller_clock_skew_seconds",
        "The largest difference between a server's clock and the cluster's. 0 on all but the active controller.",
    )?;
    let skews = status.skews_ms.iter().map(|(_, skew_ms)| skew_ms.abs());
    gauge.set(skews.max().unwrap_or(0) as f64 / 1e3);
    let registry = Registry::new();
    registry.register(Box::new(gauge))?;
    TextEncoder::new().encode_utf8(&registry.gather(), page)
}
