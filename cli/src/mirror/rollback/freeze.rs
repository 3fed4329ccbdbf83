//! Makes promoted topics read-only before a rollback copies them.

use anyhow::{Context, Result};
use control_api::handover::{CONFIG_KEY, Handover, PROMOTED, ROLLED_BACK};
use kafka_client::configs::Resource;
use kafka_client::error::check;
use kafka_client::offsets::{LATEST, Offsets};
use kafka_client::{Client, ErrorCode, retry};
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};

/// Returns once no leader appends to the topics, and consumers can read all that was appended.
/// A record may be acknowledged before then, as with `acks=1`.
pub(crate) async fn freeze(client: &mut Client, topics: &[&str]) -> Result<()> {
    for topic in topics {
        let frozen = set_state(client, topic, ROLLED_BACK).await;
        frozen.with_context(|| format!("cannot make topic {topic} read-only"))?;
    }
    for topic in topics {
        let settled = retry(async || check_settled(client, topic).await).await;
        settled.with_context(|| format!("topic {topic} still has writes in progress"))?;
    }
    Ok(())
}

pub(crate) async fn cancel(client: &mut Client, topics: &[&str]) -> Result<()> {
    for topic in topics {
        let thawed = set_state(client, topic, PROMOTED).await;
        thawed.with_context(|| format!("cannot make topic {topic} writable"))?;
    }
    Ok(())
}

async fn set_state(client: &mut Client, topic: &str, state: &str) -> Result<()> {
    let changes = [(CONFIG_KEY, Some(state))];
    retry(async || client.alter_configs(Resource::Topic(topic), &changes).await).await
}

/// Fails with an error that is retried until then.
async fn check_settled(client: &mut Client, topic: &str) -> Result<()> {
    let not_yet = || check(ErrorCode::OffsetNotAvailable.code(), None);
    let handovers = client.topic_config_values(&[topic], CONFIG_KEY).await?;
    let handover = handovers
        .get(topic)
        .and_then(|it| it.parse::<Handover>().ok());
    if !handover.is_some_and(|it| it.is_rolled_back) {
        return not_yet();
    }
    let log_ends = log_ends(client, topic).await?;
    let partitions = Vec::from_iter(log_ends.keys().cloned());
    let readable = client.offsets_at(&partitions, LATEST).await?;
    if log_ends
        .iter()
        .any(|(key, end)| readable.get(key) < Some(end))
    {
        return not_yet();
    }
    Ok(())
}

/// The freeze has raised the leader epochs, and this broker knows of it. So a leader that responds
/// in the epoch that this broker names knows of it too.
async fn log_ends(client: &mut Client, topic: &str) -> Result<Offsets> {
    let metadata = client.metadata(Some(&[topic])).await?;
    let mut by_leader: BTreeMap<&str, Vec<OffsetForLeaderPartition>> = BTreeMap::new();
    for (number, partition) in metadata.topic(topic)? {
        let partitions = by_leader.entry(metadata.leader(topic, *number)?);
        partitions.or_default().push(OffsetForLeaderPartition {
            partition: *number,
            current_leader_epoch: partition.leader_epoch,
            leader_epoch: partition.leader_epoch,
        });
    }
    let mut ends = Offsets::new();
    for (leader, partitions) in by_leader {
        let topics = [OffsetForLeaderTopic {
            topic,
            partitions: Array::from(&partitions),
        }];
        let request = OffsetForLeaderEpochRequest {
            topics: Array::from(&topics),
            ..Default::default()
        };
        let asking = client.call(leader, &request, |response| {
            for found in response.topics.iter().flat_map(|it| it.partitions.iter()) {
                // New metadata resolves these too, so they become an error that is retried.
                let code = match ErrorCode::from_i16(found.error_code) {
                    Some(ErrorCode::FencedLeaderEpoch | ErrorCode::UnknownLeaderEpoch) => {
                        ErrorCode::NotLeaderOrFollower.code()
                    }
                    _ => found.error_code,
                };
                check(code, None)?;
                ends.insert((topic.to_owned(), found.partition), found.end_offset);
            }
            Ok(())
        });
        asking.await?;
    }
    Ok(ends)
}
