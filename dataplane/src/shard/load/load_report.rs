//! Reports a shard's load, its log sizes and the broker's disk use to the balancer.

use crate::io::Io;
use crate::shard::Shard;
use crate::shard::calls::question::LogSizes;
use crate::shard::storage::log_sizes;
use control_api::balancing::{DiskUse, REPORT_INTERVAL_MS, ShardReport};
use control_api::calls::ReportLoad;
use control_api::ids::RegisteredBroker;
use std::rc::Rc;

/// Runs for as long as the shard does. The next report makes up for one that is lost, and `status` names a broker without reports.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    while !shard.stopping.get() {
        let due = shard.io.now().after_ms(REPORT_INTERVAL_MS);
        shard.io.sleep_until(due).await;
        if let Some(report) = measure(&shard).await {
            let _ = shard.peers.call_controller(ReportLoad(report)).await;
        }
    }
}

async fn measure<I: Io>(shard: &Shard<I>) -> Option<ShardReport> {
    let volume = shard.io.volume_bytes(&shard.data).await;
    let image = shard.image();
    let record = image.brokers.get(&shard.broker)?;
    let LogSizes(logs) = log_sizes::on_this_shard(shard);
    let sizes = logs.iter().filter(|_| image.brokers.len() > 1);
    let sizes = sizes.map(|log| (log.key.topic, log.key.partition as u32, log.bytes));
    let busy = &shard.metrics.families.shard_busy;
    let busy_ratio = busy.with_label_values(&[&shard.id.0.to_string()]).get();
    Some(ShardReport {
        broker: RegisteredBroker {
            id: record.id,
            epoch: record.epoch,
        },
        shard: shard.id.0 as u32,
        shards: shard.peers.count() as u32,
        busy_percent: (busy_ratio * 100.0).round() as u8,
        disk: volume.map(|volume| DiskUse {
            capacity: volume.used.saturating_add(volume.usable),
            // Deleted topics are evicted first, so they are no reason for a move.
            used: volume.used.saturating_sub(shard.placement.retained.bytes()),
        }),
        logs: logs.len() as u32,
        sizes: sizes.collect(),
    })
}
