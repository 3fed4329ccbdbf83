//! What `status` shows of the round trips between the active controller and the other servers.

use crate::control::answers::TIME_MAX;
use control_api::calls::DescribeRoundTrips;
use control_api::client::ControlClient;
use control_api::image::MetadataImage;
use control_api::latency::RoundTrip;
use control_api::level::Level;
use serde_json::{Value, json};

/// Beyond this, a connection's handshake may not fit its timeout.
const WARNING_MS_MIN: f64 = 500.0;

/// Empty below the feature level, and without a leader, which `status` reports elsewhere.
pub(crate) async fn read(client: &ControlClient, image: &MetadataImage) -> Vec<RoundTrip> {
    if image.feature_level < Level::SAFE_DEFAULTS {
        return Vec::new();
    }
    let round_trips = client.call(DescribeRoundTrips, TIME_MAX).await;
    round_trips.unwrap_or_default()
}

pub(crate) fn warnings(round_trips: &[RoundTrip]) -> Vec<String> {
    let slow = round_trips.iter().filter(|it| ms(it) >= WARNING_MS_MIN);
    let lines = slow.map(|it| {
        format!(
            "slow link: the round trip between {} and the active controller is {:.0} ms",
            it.server,
            ms(it)
        )
    });
    lines.collect()
}

pub(crate) fn text(round_trips: &[RoundTrip]) -> Option<String> {
    let shortest = round_trips.iter().min_by_key(|it| it.micros)?;
    let longest = round_trips.iter().max_by_key(|it| it.micros)?;
    Some(format!(
        "round trips from the active controller: {:.1} to {:.1} ms, the longest to {}\n",
        ms(shortest),
        ms(longest),
        longest.server
    ))
}

pub(crate) fn json(round_trips: &[RoundTrip]) -> Value {
    let row = |it: &RoundTrip| json!({ "server": it.server.to_string(), "round_trip_ms": ms(it) });
    round_trips.iter().map(row).collect()
}

fn ms(round_trip: &RoundTrip) -> f64 {
    f64::from(round_trip.micros) / 1e3
}
