//! Tells the control plane where logs end: it knows what consumer groups have committed, and shows how far that is behind.

use crate::io::Io;
use crate::log::Offset;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::metadata::slots::is_withheld;
use crate::shard::storage::log_sizes;
use control_api::calls::ReportLogEnds;
use control_api::groups::LogEnd;
use std::rc::Rc;

const PAUSE_MS: u64 = 5_000;
const PARTITIONS_PER_REPORT: usize = 10_000;

/// Runs for as long as the shard does.
pub(crate) async fn report<I: Io>(shard: Rc<Shard<I>>) {
    while !shard.stopping.get() {
        shard
            .io
            .sleep_until(shard.io.now().after_ms(PAUSE_MS))
            .await;
        let mut ends = log_sizes::ends_led_here(&shard);
        // No group lags behind records that it cannot read yet.
        shard.with_image(|image| ends.retain(|(key, _)| !is_withheld(image, key.topic)));
        for ends in ends.chunks(PARTITIONS_PER_REPORT) {
            let entries = ends.iter().map(|(key, end)| entry(&shard, *key, *end));
            let request = ReportLogEnds(entries.collect());
            // What is missing comes with the next one.
            let _ = shard.peers.call_controller(request).await;
        }
    }
}

fn entry<I: Io>(shard: &Shard<I>, key: PartitionKey, end: Offset) -> LogEnd {
    let partition = shard.open_partition(key);
    let start = partition.as_ref().map(|it| it.earliest_offset());
    let now_ms = shard.io.clock().earliest_ms;
    let expiring_end = partition.and_then(|it| it.log().retention().expiring_end(now_ms));
    LogEnd {
        topic: key.topic,
        partition: key.partition as u32,
        log_start: start.map_or(0, |it| it.0),
        offset: end.0,
        expiring_end: expiring_end.map_or(0, |it| it.0),
    }
}
