//! The values in force of read-only Kafka settings, where they need not be Kafka's defaults.

use crate::io::Io;
use crate::limits::{
    FETCH_BYTES_MAX, FETCH_SESSIONS_MAX, REPLICA_HEARTBEAT_MS, REPLICA_SILENT_TICKS_MAX,
    RETENTION_CHECK_MS,
};
use crate::shard::Shard;
use crate::task::select;
use control_api::calls::DescribeSettings;
use control_api::image::COORDINATOR_SHARDS;
use control_api::message::BROKER_HEARTBEAT;
use control_api::readers::ALLOW_EVERYONE;
use std::collections::BTreeMap;

const CONTROLLER_WAIT_MS: u64 = 2_000;

/// The built-in values that are not Kafka's defaults, or need not be. `request_bytes_max` depends on the broker's memory.
pub fn built_in(request_bytes_max: usize) -> BTreeMap<String, String> {
    let built_in = [
        (
            "broker.heartbeat.interval.ms",
            BROKER_HEARTBEAT.as_millis().to_string(),
        ),
        ("fetch.max.bytes", FETCH_BYTES_MAX.to_string()),
        (
            "group.coordinator.rebalance.protocols",
            "classic,consumer,streams".to_owned(),
        ),
        (
            "log.retention.check.interval.ms",
            RETENTION_CHECK_MS.to_string(),
        ),
        (
            "max.incremental.fetch.session.cache.slots",
            FETCH_SESSIONS_MAX.to_string(),
        ),
        (
            "offsets.topic.num.partitions",
            COORDINATOR_SHARDS.to_string(),
        ),
        (
            "replica.socket.timeout.ms",
            (REPLICA_HEARTBEAT_MS * REPLICA_SILENT_TICKS_MAX).to_string(),
        ),
        ("socket.request.max.bytes", request_bytes_max.to_string()),
    ];
    BTreeMap::from(built_in.map(|(name, value)| (name.to_owned(), value)))
}

/// The controllers' settings are missing while no controller answers.
pub(super) async fn collect<I: Io>(shard: &Shard<I>) -> BTreeMap<String, String> {
    let mut values = built_in(shard.budgets.frame);
    if shard.partitions.remote.store.is_configured() {
        values.insert(
            "remote.log.storage.system.enable".to_owned(),
            true.to_string(),
        );
    }
    values.extend(shard.security.described.clone());
    if (shard.security.authorizer.as_ref()).is_some_and(|it| it.allows_without_acls()) {
        values.insert(ALLOW_EVERYONE.to_owned(), true.to_string());
    }
    let deadline = shard.io.now().after_ms(CONTROLLER_WAIT_MS);
    let asking = shard.peers.call_controller(DescribeSettings);
    if let Some(Ok(settings)) = select::until(&shard.io, deadline, asking).await {
        values.extend(settings);
    }
    values
}
