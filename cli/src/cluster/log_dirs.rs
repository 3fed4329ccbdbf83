//! `millrace cluster log-dirs`: the sizes of disks and replicas.

use crate::model::size;
use crate::output::{Format, Table};
use anyhow::{Result, anyhow};
use clap::Args;
use kafka_client::Client;
use serde_json::json;
use std::collections::BTreeSet;

#[derive(Args)]
pub(super) struct Options {
    /// List each replica of this topic instead; repeatable
    #[arg(long)]
    topic: Vec<String>,
    /// List each replica of every topic instead
    #[arg(long, conflicts_with = "topic")]
    replicas: bool,
}

/// A broker that does not respond fails the command, after the others were shown.
pub(super) async fn run(client: &mut Client, options: &Options, format: Format) -> Result<()> {
    let names: Vec<&str> = options.topic.iter().map(String::as_str).collect();
    let metadata = client
        .metadata((!names.is_empty()).then_some(&names))
        .await?;
    names
        .iter()
        .try_for_each(|it| metadata.topic(it).map(drop))?;
    let mut dirs = Table::new(&[
        "broker",
        "directory",
        "replicas",
        "log_bytes",
        "usable_bytes",
        "total_bytes",
        "remote_bytes",
    ]);
    let mut replicas = Table::new(&["broker", "topic", "partition", "bytes", "remote_bytes"]);
    let remote = size::remote_by_partition(client, &metadata).await?;
    let partitions = metadata.topics.values().flat_map(|it| it.values());
    let holders: BTreeSet<_> = partitions.flat_map(|it| &it.replicas).collect();
    let down = (holders.into_iter()).filter(|id| !metadata.brokers.contains_key(id));
    let mut failures = Vec::from_iter(down.map(|id| anyhow!("broker {id} is down")));
    for (id, address) in &metadata.brokers {
        let described = client.log_dirs(address).await.unwrap_or_else(|error| {
            failures.push(error.context(format!("cannot describe the disk of broker {id}")));
            Vec::new()
        });
        for dir in described {
            // A partition has one copy in the store, which counts for its leader.
            let led = dir.sizes.keys().filter(|(topic, index)| {
                metadata.leader(topic, *index).is_ok_and(|it| it == address)
            });
            dirs.row([
                json!(id),
                json!(dir.path),
                json!(dir.sizes.len()),
                json!(size::sum(dir.sizes.values().copied())),
                json!(dir.usable_bytes),
                json!(dir.total_bytes),
                json!(size::sum(led.filter_map(|it| remote.get(it).copied()))),
            ]);
            for (key, bytes) in &dir.sizes {
                let (topic, partition) = key;
                if options.replicas || options.topic.contains(topic) {
                    replicas.row([
                        json!(id),
                        json!(topic),
                        json!(partition),
                        json!(bytes),
                        json!(remote.get(key)),
                    ]);
                }
            }
        }
    }
    match options.replicas || !names.is_empty() {
        true => format.outcomes(&replicas, &failures),
        false => format.outcomes(&dirs, &failures),
    }
}
