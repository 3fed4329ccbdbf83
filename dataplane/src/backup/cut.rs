//! Takes a cut: the metadata, the `offsets` state and the end of every log, as of one moment.
//!
//! ```text
//! close all gates --> pin `offsets`, read the metadata index --> sample the logs --> open the gates
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use control_api::calls::{BeginExport, MetadataIndex};
use control_api::clock::{ClockReading, SKEW_MS_MAX};
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use futures::future::{join, join_all};

use crate::io::{Instant, Io};
use crate::messages::backup::{BackupRequest, BackupResponse, Sample};
use crate::messages::broker::{BrokerRequest, BrokerResponse};
use crate::shard::calls::broker_calls::{APPEND_BYTES_MAX, CallError, Class};
use crate::shard::services::Services;
use crate::shard::task_state::TieringContext;
use crate::task::select;
use control_api::codec;

const METADATA_WAIT_MS_MAX: u64 = 5_000;
const CLOCK_POLL_MS: u64 = 100;
const RESPONSE_MS_MAX: u64 = 3_000;

pub(super) struct Cut {
    /// Names the export of the `offsets` state.
    pub(super) token: u64,
    pub(super) taken_ms: i64,
    /// The latest that the time of its last sample can be.
    pub(super) end_ms: i64,
    pub(super) image: Arc<MetadataImage>,
    /// Of the partitions that have a leader. A tiered one starts where its remote tier ends.
    pub(super) samples: BTreeMap<PartitionId, Sample>,
}

/// Asks all shards of one broker.
pub(super) async fn ask<I: Io>(
    context: &TieringContext<I>,
    broker: BrokerId,
    request: &BackupRequest,
    deadline: Instant,
) -> Result<BackupResponse> {
    let asking = async {
        match broker == context.broker {
            true => Ok(context.backup.ask_shards(request).await),
            false => call_for_backup(&context.services, broker, request).await,
        }
    };
    let response = select::until(&context.io, deadline, asking).await;
    let response = response.with_context(|| format!("broker {broker} did not respond in time"))?;
    let response = response.with_context(|| format!("cannot call broker {broker}"))?;
    match response.refusal {
        Some(reason) => bail!("broker {broker}: {reason}"),
        None => Ok(response),
    }
}

/// Returns the live brokers that respond. Only their consumers wait for a cut.
pub(super) async fn announce<I: Io>(
    context: &TieringContext<I>,
    recovery_point_ms: i64,
    is_in_round: bool,
) -> Vec<BrokerId> {
    let request = BackupRequest::Announce {
        coordinator: context.broker.0,
        recovery_point_ms,
        is_in_round,
    };
    let deadline = context.io.now().after_ms(RESPONSE_MS_MAX);
    let brokers = context.with_image(|image| Vec::from_iter(image.live_brokers().map(|it| it.id)));
    let asked = brokers.into_iter().map(async |broker| {
        ask(context, broker, &request, deadline)
            .await
            .ok()
            .map(|_| broker)
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// The recovery point must not be later than the cut, so it is the earliest that the time can be.
/// While that is uncertain or unknown, it stays at the previous cut's, unless clocks went back.
fn time_of_cut(clock: ClockReading, previous_ms: i64) -> Option<i64> {
    let previous_ms = Some(previous_ms).filter(|it| *it < clock.wall_ms + SKEW_MS_MAX);
    Some(clock.earliest_ms.max(previous_ms.unwrap_or(0))).filter(|it| *it > 0)
}

/// A broker learns the cluster's time soon after its start.
async fn await_time_of_cut<I: Io>(io: &I, previous_ms: i64) -> Result<i64> {
    let deadline = io.now().after_ms(METADATA_WAIT_MS_MAX);
    loop {
        if let Some(time_ms) = time_of_cut(io.clock(), previous_ms) {
            return Ok(time_ms);
        }
        ensure!(
            io.now() < deadline,
            "too few servers have reported their clocks"
        );
        io.sleep_until(io.now().after_ms(CLOCK_POLL_MS)).await;
    }
}

/// Consumers on these brokers wait for at most `hold_ms`. `previous_ms` is the time of the last cut.
pub(super) async fn take<I: Io>(
    context: &TieringContext<I>,
    brokers: &[BrokerId],
    hold_ms: u64,
    previous_ms: i64,
) -> Result<Cut> {
    let token = context.io.random_u64();
    // Without the controllers, no consumer should wait.
    context.peers.call_controller(MetadataIndex).await?;
    let taken_ms = await_time_of_cut(&context.io, previous_ms).await?;
    // Each gate stays closed for longer than this, because it closes later.
    let deadline = context.io.now().after_ms(hold_ms);
    let ask_all = async |request: BackupRequest, deadline| {
        let asked = brokers
            .iter()
            .map(|it| ask(context, *it, &request, deadline));
        let responses = join_all(asked).await.into_iter();
        responses.collect::<Result<Vec<_>>>()
    };
    let sampling = async {
        ask_all(BackupRequest::Close { token, hold_ms }, deadline).await?;
        let pinning = context.peers.call_controller(BeginExport { token });
        let (pinned, index) = join(pinning, context.peers.call_controller(MetadataIndex)).await;
        pinned?;
        let index = index?;
        Ok((
            index,
            ask_all(BackupRequest::Sample { token }, deadline).await?,
        ))
    };
    let sampled = select::until(&context.io, deadline, sampling).await;
    let sampled = sampled.filter(|_| context.io.now() < deadline);
    // A gate that misses this request opens by itself.
    let open_deadline = context.io.now().after_ms(RESPONSE_MS_MAX);
    let _ = ask_all(BackupRequest::Open { token }, open_deadline).await;
    let late = || Err(anyhow!("the cut took longer than {hold_ms} ms"));
    let (index, responses) = sampled.unwrap_or_else(late)?;

    let is_current = |image: &MetadataImage| image.index >= index;
    let has_image = (context
        .metadata
        .wait_for_image(METADATA_WAIT_MS_MAX, is_current))
    .await;
    ensure!(has_image, "this broker's metadata is behind");
    let image = context.image();
    let samples = responses.into_iter().flat_map(|it| it.samples);
    let samples = samples.filter_map(|it| Some((it.partition, against_image(&image, it)?)));
    Ok(Cut {
        token,
        taken_ms,
        // The image may be later than the samples.
        end_ms: context.io.clock().latest_ms,
        samples: samples.collect(),
        image,
    })
}

/// `None` if the sample is from a deposed leader, or does not continue the remote tier.
fn against_image(image: &MetadataImage, mut sample: Sample) -> Option<Sample> {
    let (topic, number) = sample.partition;
    let record = image.topics.get(&topic)?.partitions.get(number as usize)?;
    if let Some(remote) = image.replica_state(topic, number).and_then(|it| it.remote) {
        let continues = remote.is_empty() || sample.start <= remote.end();
        if !continues || remote.end() > sample.stable_end {
            return None;
        }
        sample.start = sample.start.max(remote.end());
    }
    (record.leader_epoch.0 == sample.leader_epoch).then_some(sample)
}

/// Sends the request to all shards of another broker.
async fn call_for_backup<I: Io>(
    services: &Services<I>,
    broker: BrokerId,
    request: &BackupRequest,
) -> Result<BackupResponse, CallError> {
    let level = services.image().feature_level;
    let body = codec::encode_at(level, &BrokerRequest::Backup(request.clone()));
    if body.len() > APPEND_BYTES_MAX {
        return Err(CallError::TooLarge);
    }
    let calls = &services.transaction_router.broker_calls;
    let mut call = calls.enqueue(broker, Class::ShareGroups, body)?;
    match call.response().await? {
        BrokerResponse::Backup(response) => Ok(response),
        _ => Err(CallError::Unreachable),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_has_not_learned_the_time_does_not_advance_the_recovery_point() {
        let unknown = ClockReading {
            earliest_ms: 0,
            ..ClockReading::exact(900_000)
        };
        assert_eq!(time_of_cut(unknown, 0), None);
        assert_eq!(time_of_cut(unknown, 300_000), Some(300_000));
        assert_eq!(
            time_of_cut(ClockReading::exact(900_000), 300_000),
            Some(900_000)
        );
    }

    #[test]
    fn a_host_clock_that_may_be_ahead_does_not_advance_the_recovery_point() {
        let uncertain = ClockReading {
            earliest_ms: 400_000,
            ..ClockReading::exact(900_000)
        };
        assert_eq!(time_of_cut(uncertain, 300_000), Some(400_000));
        assert_eq!(time_of_cut(uncertain, 500_000), Some(500_000));
        assert_eq!(time_of_cut(uncertain, 990_000), Some(400_000));
    }
}
