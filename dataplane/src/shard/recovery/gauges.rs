//! How the replicas of a shard stand, for the metrics.

use crate::io::Io;
use crate::metrics::health::IsrRemoval;
use crate::metrics::replicas::ReplicaCounts;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::storage::held::Held;
use control_api::ids::BrokerId;
use control_api::image::{PartitionRecord, TopicRecord};

/// Shows how many there are now, and what they lack.
pub(crate) fn publish<I: Io>(shard: &Shard<I>) {
    let mut counts = ReplicaCounts::default();
    for (key, held) in shard.held.borrow().iter() {
        let (leads, is_offline) = match held {
            Held::Open(partition) => (partition.leads(), partition.is_poisoned()),
            Held::Failed => (false, true),
            Held::Opening(_) => (false, false),
            Held::Leaving(_) => continue,
        };
        counts.partitions += 1;
        counts.offline += i64::from(is_offline);
        let Held::Open(partition) = held else {
            continue;
        };
        let route = shard.partitions.topic_with_id(key.topic);
        let route = route.filter(|_| leads);
        if let Some(route) = &route
            && let Some(record) = route.record.partitions.get(key.partition as usize)
        {
            let wanted = shard.partitions.min_isr.size(*key, record, &route.config);
            count_led(
                &mut counts,
                wanted,
                record,
                partition.adding_replica_count(),
            );
            let (replicas, in_sync) = (record.replicas.len(), record.in_sync.len());
            partition.metrics().set_leader(replicas, in_sync, wanted);
        } else {
            partition.metrics().set_follower();
        }
    }
    let families = &shard.metrics.families.replicas;
    shard.metrics.replicas.set(families, counts);
}

fn count_led(counts: &mut ReplicaCounts, wanted: usize, record: &PartitionRecord, adding: usize) {
    let in_sync = record.in_sync.len();
    counts.led += 1;
    counts.under_replicated += i64::from(in_sync + adding < record.replicas.len());
    counts.under_min_in_sync += i64::from(in_sync < wanted);
    counts.at_min_in_sync += i64::from(in_sync == wanted);
}

/// Logs and counts the ISR changes of partitions that this shard leads now, also across a change of leader.
pub(in crate::shard) fn count_changes<I: Io>(
    shard: &Shard<I>,
    before: &TopicRecord,
    now: &TopicRecord,
) {
    let families = &shard.metrics.families.replicas;
    let topic = now;
    for (number, (before, now)) in (0..).zip(before.partitions.iter().zip(&now.partitions)) {
        let leads = now.leader == Some(shard.broker);
        let key = PartitionKey {
            topic: topic.id,
            partition: number,
        };
        if before.in_sync == now.in_sync || !leads || shard.placement.get(key) != Some(shard.id) {
            continue;
        }
        let removed = before.in_sync.iter().filter(|id| !now.in_sync.contains(id));
        let removed: Vec<_> = removed
            .map(|id| (id, cause(shard, key, now, *id)))
            .collect();
        let gained = now.in_sync.iter().any(|id| !before.in_sync.contains(id));
        families
            .in_sync_shrinks
            .inc_by((!removed.is_empty()).into());
        families.in_sync_expands.inc_by(gained.into());
        for (id, cause) in &removed {
            if before.leader == Some(**id) && *cause == IsrRemoval::Unhealthy {
                shard.replication.resigned_leaders.borrow_mut().push(**id);
            }
            families.health.count_removal(*cause);
        }
        let Some(suppressed) = shard.health.isr_lines.allow(shard.io.now()) else {
            continue;
        };
        let partition = format!("{}-{number}", topic.name);
        let isr: Vec<i32> = now.in_sync.iter().map(|id| id.0).collect();
        for (broker, cause) in removed {
            let (replica, cause) = (broker.0, cause.label());
            tracing::warn!(%partition, ?isr, replica, %cause, suppressed, "ISR shrank");
        }
        if gained {
            tracing::info!(%partition, ?isr, suppressed, "ISR expanded: a replica caught up");
        }
    }
}

/// Why a replica has left the ISR.
fn cause<I: Io>(
    shard: &Shard<I>,
    key: PartitionKey,
    record: &PartitionRecord,
    replica: BrokerId,
) -> IsrRemoval {
    let image = shard.image();
    let broker = image.brokers.get(&replica);
    let partition = shard.open_partition(key);
    if !record.replicas.contains(&replica) {
        IsrRemoval::Reassigned
    } else if broker.is_some_and(|broker| broker.shutting_down) {
        IsrRemoval::Shutdown
    } else if broker.is_none_or(|broker| broker.fenced) {
        IsrRemoval::Fenced
    } else if partition.is_some_and(|partition| partition.leader().is_lagging(replica)) {
        IsrRemoval::Lagging
    } else {
        IsrRemoval::Unhealthy
    }
}
