//! Decommissions a broker and watches the controllers empty it. They go on if this command ends.

use super::balancer::blocked_summary;
use super::cordon::change_broker;
use crate::control::waiting::{ASK_TIME_MAX, LOOK_PAUSE, how_far, metadata};
use anyhow::{Context, ensure};
use control_api::balancing::{BROKER_STATE, BrokerState};
use control_api::calls::DescribeBalancer;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::ConfigOperation;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Returns how many partitions had to be moved.
pub(crate) async fn run(
    client: &ControlClient,
    broker: BrokerId,
    time: Duration,
    progress: impl Fn(&str),
) -> anyhow::Result<usize> {
    let (begun, mut reported) = (Instant::now(), (usize::MAX, String::new()));
    let total = replica_count(&metadata(client).await?, broker);
    let state = BrokerState::Decommission.name().to_owned();
    let operation = ConfigOperation::Set(BROKER_STATE.to_owned(), state);
    let changed = change_broker(client, broker, operation).await;
    changed.with_context(|| format!("cannot decommission broker {broker}"))?;
    loop {
        let (left, obstacles) = match look(client, broker).await {
            Ok((0, _)) => return Ok(total),
            Ok(seen) => seen,
            Err(error) if error.is::<Cancelled>() => return Err(error),
            Err(error) => (reported.0.min(total), format!("; {error:#}")),
        };
        ensure!(
            begun.elapsed() < time,
            "timed out: {left} of {total} partitions are not moved yet{obstacles}; the controllers go on, and you can run the command again to watch"
        );
        if (left, &obstacles) != (reported.0, &reported.1) {
            let line = how_far(total.saturating_sub(left), total.max(left), begun.elapsed());
            progress(&format!("{line}{obstacles}"));
            reported = (left, obstacles);
        }
        sleep(LOOK_PAUSE).await;
    }
}

#[derive(Debug)]
struct Cancelled;

impl std::fmt::Display for Cancelled {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("the decommission was cancelled")
    }
}

/// How many replicas the broker still has, and what holds them up.
async fn look(client: &ControlClient, broker: BrokerId) -> anyhow::Result<(usize, String)> {
    let image = metadata(client).await?;
    let left = replica_count(&image, broker);
    if left == 0 {
        return Ok((0, String::new()));
    }
    let state = BrokerState::of(&image, broker);
    ensure!(
        matches!(state, BrokerState::Decommission | BrokerState::Removed),
        Cancelled
    );
    let status = client.call(DescribeBalancer, ASK_TIME_MAX).await;
    let mut blocked = status
        .context("cannot fetch the balancer's status")?
        .blocked;
    blocked.retain(|it| it.broker == broker);
    Ok(match blocked.is_empty() {
        true => (left, String::new()),
        false => (
            left,
            format!("; blocked: {}", blocked_summary(&image, &blocked)),
        ),
    })
}

fn replica_count(image: &MetadataImage, broker: BrokerId) -> usize {
    let records = image.topics.values().flat_map(|topic| &topic.partitions);
    records.filter(|it| it.replicas.contains(&broker)).count()
}
