//! A controller's settings under the names that Kafka gives them, for brokers to show in DescribeConfigs.

use crate::config::NodeConfig;
use crate::supervise::expiry_interval;
use control_api::message::BROKER_HEARTBEAT;
use std::collections::BTreeMap;

/// The names are those marked `controller` in `kafka_settings.txt`, and the heartbeat interval, which a short session lowers.
pub(crate) fn kafka_settings(config: &NodeConfig) -> BTreeMap<String, String> {
    let (times, retention) = (config.times, config.offsets_retention);
    let balance = config.leader_balance;
    let values = [
        (
            "auto.leader.rebalance.enable",
            balance.is_some().to_string(),
        ),
        (
            "broker.heartbeat.interval.ms",
            // A lease is half a session, and a broker sends two heartbeats in each.
            BROKER_HEARTBEAT
                .min(times.session / 4)
                .as_millis()
                .to_string(),
        ),
        (
            "broker.session.timeout.ms",
            times.session.as_millis().to_string(),
        ),
        (
            "controller.quorum.election.timeout.ms",
            times.election.as_millis().to_string(),
        ),
        (
            "leader.imbalance.check.interval.seconds",
            balance.unwrap_or_default().as_secs().to_string(),
        ),
        (
            "offsets.retention.check.interval.ms",
            expiry_interval(retention).as_millis().to_string(),
        ),
        (
            "offsets.retention.minutes",
            retention.as_secs().div_ceil(60).to_string(),
        ),
    ];
    values.map(|(name, value)| (name.to_owned(), value)).into()
}
