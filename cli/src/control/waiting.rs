//! What commands share that wait for the cluster: current metadata, and a line of progress.

use anyhow::{Context, bail};
use control_api::calls::{MetadataIndex, ReadState, Status};
use control_api::client::ControlClient;
use control_api::frame::META_GROUP;
use control_api::image::MetadataImage;
use controlplane::meta::MetaState;
use controlplane::raft::Machine;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A leader is there by then if there is to be one.
pub(crate) const ASK_TIME_MAX: Duration = Duration::from_secs(5);
/// For encoding the largest state, and for one part of it on a slow link.
const PART_TIME_MAX: Duration = Duration::from_secs(120);
/// Between two looks at how far it has come.
pub(crate) const LOOK_PAUSE: Duration = Duration::from_millis(250);

/// All that was committed until now. Any controller says what it knows, which may be less.
pub(crate) async fn metadata(client: &ControlClient) -> anyhow::Result<MetadataImage> {
    const UNKNOWN: &str = "cannot fetch the cluster metadata";
    let index = client
        .call(MetadataIndex, ASK_TIME_MAX)
        .await
        .context(UNKNOWN)?;
    let deadline = Instant::now() + ASK_TIME_MAX;
    while Instant::now() < deadline {
        let status = client.call(Status, ASK_TIME_MAX).await.context(UNKNOWN)?;
        let meta = status.groups.iter().find(|group| group.name == "meta");
        if meta.is_some_and(|meta| meta.applied_index >= index) {
            return Ok(status.image);
        }
        sleep(LOOK_PAUSE).await;
    }
    bail!("the controller that responded has stale metadata: try again");
}

/// Unlike [`metadata`], it has the deleted topics and the mirrors. It needs feature level 12.
pub(crate) async fn whole_metadata(client: &ControlClient) -> anyhow::Result<MetadataImage> {
    let state = MetaState::from_bytes(&read_state(client, META_GROUP).await?)?;
    Ok(state.image().clone())
}

/// The encoded state of a Raft group, with all that was committed until now.
pub(crate) async fn read_state(client: &ControlClient, group: u8) -> anyhow::Result<Vec<u8>> {
    let token = rand::random();
    let mut bytes = Vec::new();
    loop {
        let call = ReadState {
            group,
            token,
            position: bytes.len() as u64,
        };
        let part = client.call(call, PART_TIME_MAX).await;
        let part = part.context("cannot read the controllers' state")?;
        bytes.extend(&part.bytes);
        if part.bytes.is_empty() || bytes.len() as u64 >= part.total_bytes {
            return Ok(bytes);
        }
    }
}

pub(crate) fn how_far(done: usize, total: usize, took: Duration) -> String {
    let mut text = format!("{done} of {total} partitions moved");
    if done > 0 {
        let left = took.as_secs_f64() * (total - done) as f64 / done as f64;
        text.push_str(&format!(", about {left:.0} s left"));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_is_left_follows_from_what_was_done() {
        let minute = Duration::from_secs(60);
        assert_eq!(how_far(0, 9, minute), "0 of 9 partitions moved");
        assert_eq!(
            how_far(3, 9, minute),
            "3 of 9 partitions moved, about 120 s left"
        );
    }
}
