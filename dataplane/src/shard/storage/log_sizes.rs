//! How much the logs on this broker take, over all of its shards.

use crate::io::Io;
use crate::log::Offset;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::shard::Shard;
use crate::shard::calls::question::{LogSize, LogSizes, Question};
use crate::shard::storage::held::Held;
use wire::ErrorCode;

pub(crate) async fn on_every_shard<I: Io>(shard: &Shard<I>) -> Result<Vec<LogSize>, ErrorCode> {
    let LogSizes(mut sizes) = on_this_shard(shard);
    let shards = (0..shard.peers.count()).map(ShardId);
    for other in shards.filter(|other| *other != shard.id) {
        let LogSizes(others) = shard.peers.ask(other, Question::LogSizes).await?;
        sizes.extend(others);
    }
    Ok(sizes)
}

pub(crate) fn on_this_shard<I: Io>(shard: &Shard<I>) -> LogSizes {
    let held = shard.held.borrow();
    let sizes = held.iter().filter_map(|(key, held)| match held {
        Held::Open(partition) => Some(LogSize {
            key: *key,
            bytes: partition.log().bytes(),
            lag: (partition.high_watermark().0 - partition.log_end().0).max(0),
        }),
        Held::Opening(_) | Held::Failed | Held::Leaving(_) => None,
    });
    LogSizes(sizes.collect())
}

/// What consumers can see of each partition that this shard leads.
pub(crate) fn ends_led_here<I: Io>(shard: &Shard<I>) -> Vec<(PartitionKey, Offset)> {
    let held = shard.held.borrow();
    let led = held.iter().filter_map(|(key, held)| match held {
        Held::Open(partition) => partition
            .leads()
            .then(|| (*key, partition.high_watermark())),
        Held::Opening(_) | Held::Failed | Held::Leaving(_) => None,
    });
    led.collect()
}
