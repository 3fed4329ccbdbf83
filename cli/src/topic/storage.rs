//! `millrace topic describe-storage`: which records are on the brokers' disks and in the store.

use crate::model::size::{self, LocalSizes};
use crate::model::time_search::{EARLIEST_LOCAL, LATEST_TIERED};
use crate::output::{Format, Table};
use anyhow::{Result, anyhow};
use kafka_client::Client;
use serde_json::json;

/// A broker that does not respond fails the command, after the rest was shown.
pub(super) async fn describe(client: &mut Client, name: &str, format: Format) -> Result<()> {
    let metadata = client.metadata(Some(&[name])).await?;
    let partitions = metadata.topic(name)?;
    let keys = Vec::from_iter(partitions.keys().map(|it| (name.to_owned(), *it)));
    let logs = client.log_ranges(&keys).await?;
    let local_starts = client.offsets_at(&keys, EARLIEST_LOCAL).await?;
    let last_uploaded = client.offsets_at(&keys, LATEST_TIERED).await?;
    let remote = size::remote_by_partition(client, &metadata).await?;
    let mut gaps = Vec::new();
    let local = LocalSizes::read(client, &metadata, &mut gaps).await;
    let mut table = Table::new(&[
        "partition",
        "start_offset",
        "local_start_offset",
        "remote_end_offset",
        "end_offset",
        "local_bytes",
        "remote_bytes",
    ]);
    for (key, partition) in keys.iter().zip(partitions.values()) {
        let log = logs.get(key);
        table.row([
            json!(key.1),
            json!(log.map(|it| it.start)),
            json!(local_starts.get(key)),
            json!(last_uploaded.get(key).map(|it| it.saturating_add(1))),
            json!(log.map(|it| it.end)),
            json!(partition.leader.and_then(|id| local.of_replica(id, key))),
            json!(remote.get(key)),
        ]);
    }
    format.outcomes(
        &table,
        &Vec::from_iter(gaps.into_iter().map(|it| anyhow!(it))),
    )
}
