//! Has the leader of an undeleted partition write the markers of the transactions that ended while
//! its topic was deleted. It serves no client until then, because a producer's next transaction
//! would join the one that is still open in the log.

use crate::io::Io;
use crate::partition::leader::transactions::write_missed_markers;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::metadata::slots::renew_slot;
use anyhow::{Context, Result, anyhow};
use control_api::calls::ClearMarkers;
use control_api::image::MetadataImage;
use control_api::retained::ITEMS_MAX;
use control_api::transactions::Marker;
use std::rc::Rc;

const ATTEMPT_MS_MAX: u64 = 10_000;
const RETRY_MS: u64 = 200;

pub(crate) fn of(image: &MetadataImage, key: PartitionKey) -> &[Marker] {
    let state = image.replica_state(key.topic, key.partition.unsigned_abs());
    state.map_or(&[], |it| &it.missed_markers)
}

/// Runs for as long as the shard does.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    loop {
        let seen = shard.metadata.changed.generation();
        for key in shard.missed_markers.take_wanted() {
            shard.io.spawn(attempt(shard.clone(), key));
        }
        shard.metadata.changed.changed_since(seen).await;
    }
}

/// The renewal of the slot asks for the next attempt, if markers are left.
async fn attempt<I: Io>(shard: Rc<Shard<I>>, key: PartitionKey) {
    if let Err(error) = write(&shard, key).await {
        if let Some(suppressed) = shard.missed_marker_log.allow(shard.io.now()) {
            tracing::info!(
                topic = %key.topic,
                partition = key.partition,
                suppressed,
                "an undeleted partition cannot end its transactions yet: {error:#}"
            );
        }
        (shard.io.sleep_until(shard.io.now().after_ms(RETRY_MS))).await;
    }
    shard.missed_markers.finish(key);
    if !shard.stopping.get() {
        renew_slot(&shard, key);
    }
}

async fn write<I: Io>(shard: &Shard<I>, key: PartitionKey) -> Result<()> {
    let markers: Vec<Marker> =
        shard.with_image(|image| of(image, key).iter().take(ITEMS_MAX).copied().collect());
    let Some(&first) = markers.first() else {
        return Ok(());
    };
    let partition = shard.open_partition(key).context("its log is closed")?;
    let deadline = shard.io.now().after_ms(ATTEMPT_MS_MAX);
    let written = write_missed_markers(&shard.partitions, key, &partition, &markers, deadline);
    written.await.map_err(|code| anyhow!(code.name()))?;
    drop(partition);
    let call = ClearMarkers {
        partition: (key.topic, key.partition.unsigned_abs()),
        markers,
    };
    shard.peers.call_controller(call).await?;
    let is_cleared = |image: &MetadataImage| of(image, key).first() != Some(&first);
    (shard.metadata.wait_for_image(ATTEMPT_MS_MAX, is_cleared)).await;
    Ok(())
}
