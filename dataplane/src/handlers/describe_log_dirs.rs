//! DescribeLogDirs: how much each partition takes on this broker's disk, and what is left of it (KIP-113, KIP-827). A broker has one log
//! directory.

use super::staleness::Staleness;
use crate::io::{Gather, Io, VolumeBytes};
use crate::request::context::{RequestContext, Versions};
use crate::request::errors::RequestError;
use crate::request::respond::{respond, respond_in_turns};
use crate::shard::Shard;
use crate::shard::calls::question::LogSize;
use crate::shard::storage::log_sizes;
use crate::task::pace::Pace;
use control_api::cordon::is_cordoned;
use control_api::image::MetadataImage;
use std::collections::{BTreeMap, HashSet};
use wire::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use wire::{Array, ErrorCode};

/// The versions that are served.
pub(crate) const VERSIONS: Versions = 1..=5;

pub(crate) async fn handle<I: Io>(
    shard: &Shard<I>,
    context: &RequestContext<'_>,
    request: &DescribeLogDirsRequest<'_>,
    answer: &mut Gather,
) -> Result<(), RequestError> {
    if !context.access.allows_cluster() {
        let response = DescribeLogDirsResponse {
            error_code: ErrorCode::ClusterAuthorizationFailed as i16,
            ..Default::default()
        };
        return respond(answer, context.to, |writer, version| {
            response.encode(writer, version)
        });
    }
    let is_current = Staleness::of(&shard.services)
        .check_admin()
        .map_err(|it| it.code);
    let image = shard.image();
    let mut pace = Pace::default();
    let wanted = wanted(request, &mut pace).await;
    let sizes = is_current.and(log_sizes::on_every_shard(shard).await);
    let error = sizes.as_ref().err().copied().unwrap_or(ErrorCode::None);
    let sizes = sizes.unwrap_or_default();
    let by_topic = by_topic(&image, &sizes, wanted.as_ref(), &mut pace).await;
    let topics = by_topic
        .iter()
        .map(|(name, partitions)| DescribeLogDirsTopic {
            name,
            partitions: Array::from(partitions),
        });
    let topics: Vec<DescribeLogDirsTopic<'_>> = topics.collect();
    let path = std::path::absolute(&shard.data).unwrap_or_else(|_| shard.data.clone());
    let volume = shard.io.volume_bytes(&shard.data).await;
    let bytes = |of: fn(VolumeBytes) -> u64| volume.map_or(-1, |volume| size(of(volume)));
    let results = [DescribeLogDirsResult {
        error_code: error as i16,
        log_dir: &path.to_string_lossy(),
        topics: Array::from(&topics),
        total_bytes: bytes(|volume| volume.total),
        usable_bytes: bytes(|volume| volume.usable),
        is_cordoned: is_cordoned(&image, shard.broker),
    }];
    let response = DescribeLogDirsResponse {
        results: Array::from(&results),
        ..Default::default()
    };
    respond_in_turns(answer, context.to, async |writer, version| {
        response.encode_in_turns(writer, version).await
    })
    .await
}

/// The partitions that the request names; `None` asks for all.
async fn wanted<'a>(
    request: &DescribeLogDirsRequest<'a>,
    pace: &mut Pace,
) -> Option<HashSet<(&'a str, i32)>> {
    let mut wanted = HashSet::new();
    for topic in request.topics.as_ref()? {
        for partition in topic.partitions {
            pace.step().await;
            wanted.insert((topic.topic, partition));
        }
    }
    Some(wanted)
}

async fn by_topic<'a>(
    image: &'a MetadataImage,
    sizes: &[LogSize],
    wanted: Option<&HashSet<(&str, i32)>>,
    pace: &mut Pace,
) -> BTreeMap<&'a str, Vec<DescribeLogDirsPartition>> {
    let mut topics: BTreeMap<&str, Vec<_>> = BTreeMap::new();
    for log in sizes {
        pace.step().await;
        let number = log.key.partition;
        let Some(topic) = image.visible_topic(log.key.topic) else {
            continue;
        };
        if wanted.is_none_or(|wanted| wanted.contains(&(&*topic.name, number))) {
            let partitions = topics.entry(&topic.name).or_default();
            partitions.push(DescribeLogDirsPartition {
                partition_index: number,
                partition_size: size(log.bytes),
                offset_lag: log.lag,
                is_future_key: false,
            });
        }
    }
    topics
}

fn size(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
