//! What `status` shows of the servers' clocks.

use crate::control::answers::TIME_MAX;
use control_api::calls::DescribeClocks;
use control_api::client::ControlClient;
use control_api::clock::{ClockStatus, SKEW_MS_MAX};
use control_api::image::MetadataImage;
use control_api::level::Level;
use controlplane::limits::CLOCK_GRACE;
use serde_json::{Value, json};
use std::time::Duration;

/// Empty below the feature level, and without a leader, which `status` reports elsewhere.
pub(crate) async fn read(client: &ControlClient, image: &MetadataImage) -> ClockStatus {
    if image.feature_level < Level::SAFE_DEFAULTS {
        return ClockStatus::default();
    }
    let status = client.call(DescribeClocks, TIME_MAX).await;
    status.unwrap_or_default()
}

pub(crate) fn warnings(status: &ClockStatus) -> Vec<String> {
    let skews = status.skews_ms.iter();
    let wrong = skews.filter(|(_, skew_ms)| skew_ms.abs() > SKEW_MS_MAX);
    let wrong = wrong.map(|(server, skew_ms)| {
        let direction = if *skew_ms > 0 { "ahead of" } else { "behind" };
        let span = span(*skew_ms);
        format!("clock: {server} is {span} {direction} the cluster; synchronize its host's clock")
    });
    let jump = status.jump_ms.map(|jump_ms| {
        let direction = if jump_ms > 0 { "forward" } else { "back" };
        format!(
            "clock: the cluster's time has jumped {direction} by {}; nothing expires by the later time until that has lasted {}",
            span(jump_ms),
            humantime::format_duration(CLOCK_GRACE)
        )
    });
    wrong.chain(jump).collect()
}

pub(crate) fn text(status: &ClockStatus) -> Option<String> {
    let largest = status.skews_ms.iter().map(|(_, it)| it.abs()).max()?;
    Some(format!("clocks: at most {largest} ms from the cluster's\n"))
}

pub(crate) fn json(status: &ClockStatus) -> Value {
    let skews = status.skews_ms.iter();
    let rows = skews.map(|(server, ms)| json!({ "server": server.to_string(), "skew_ms": ms }));
    rows.collect()
}

/// Rounded to seconds, and in days at most.
fn span(ms: i64) -> String {
    const DAY_SECONDS: u64 = 86_400;
    let seconds = (ms.unsigned_abs() + 500) / 1_000;
    let rest = humantime::format_duration(Duration::from_secs(seconds % DAY_SECONDS));
    match seconds / DAY_SECONDS {
        0 => rest.to_string(),
        days => format!("{days}d {rest}"),
    }
}
