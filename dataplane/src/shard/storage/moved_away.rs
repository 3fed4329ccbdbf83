//! Decides whether a replica may be deleted although its broker did not see it being reassigned.

use control_api::calls::DescribeReplicaHealth;

use crate::io::Io;
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::shard::storage::held::Held;
use crate::task::select;

const ATTEMPTS_MAX: u32 = 20;
const ATTEMPT_MS: u64 = 1_000;
/// A restore of the controllers raises every leader epoch by twice this.
const EPOCH_DISTANCE_MAX: i32 = 5_000;

/// Whether the partition's current replicas are known to continue this log.
pub(in crate::shard) async fn is_redundant<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
) -> bool {
    for _ in 0..ATTEMPTS_MAX {
        let is_wanted_back = matches!(shard.held.borrow().get(&key), Some(Held::Leaving(Some(_))));
        if is_wanted_back || shard.stopping.get() {
            break;
        }
        let deadline = shard.io.now().after_ms(ATTEMPT_MS);
        match select::until(&shard.io, deadline, check(shard, key, partition))
            .await
            .flatten()
        {
            Some(is_redundant) => return is_redundant,
            None => shard.io.sleep_until(deadline).await,
        }
    }
    false
}

/// `None` if the controllers or the leader did not respond.
async fn check<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    partition: &Partition<I>,
) -> Option<bool> {
    let committed = partition.completeness().committed();
    let route = shard.partitions.topic_with_id(key.topic)?;
    let record = route.record.partitions.get(key.partition as usize)?;
    let distance = record.leader_epoch.0.saturating_sub(committed.epoch.0);
    if !(1..EPOCH_DISTANCE_MAX).contains(&distance) {
        return Some(false);
    }
    let id = (key.topic, key.partition as u32);
    let request = DescribeReplicaHealth(Some(vec![id]));
    let health = shard.peers.call_controller(request).await.ok()?.pop()?;
    // This may be the only intact copy of some records.
    let is_damaged = health
        .conditions
        .iter()
        .any(|(_, it)| it.corrupt || it.diverged);
    if is_damaged || health.unclean_epoch > Some(committed.epoch) {
        return Some(false);
    }
    let high_watermark = internal_client::list_ends(shard, &[id]).await.pop()?.ok()?;
    Some(high_watermark >= committed.offset)
}
