//! `millrace topic list` and `describe`.

use crate::output::{Format, Table};
use anyhow::Result;
use clap::Args;
use kafka_client::Client;
use kafka_client::configs::Resource;
use monoio::time::timeout;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const MOVES_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(Args)]
pub(super) struct Describe {
    /// The topic to describe
    topic: String,
    /// Also show the configs that have their default value
    #[arg(long)]
    all_configs: bool,
}

pub(super) async fn list(client: &mut Client, format: Format) -> Result<()> {
    let mut table = Table::new(&["topic", "partitions", "replicas"]);
    let topics = client.metadata(None).await?.topics;
    // A new replica is out of sync. The list must work without the controllers, and for any user.
    let mut firsts = topics.values().filter_map(|it| it.values().next());
    let mut moves = Vec::new();
    if firsts.any(|it| it.isr.len() < it.replicas.len())
        && let Ok(Ok(found)) = timeout(MOVES_TIME_MAX, client.reassignments()).await
    {
        moves = found;
    }
    let moves = moves.into_iter();
    let adding = BTreeMap::from_iter(moves.map(|it| (it.partition, it.adding.len())));
    for (name, partitions) in topics {
        let replicas = partitions.iter().next().map(|(index, first)| {
            let adding = adding.get(&(name.clone(), *index)).unwrap_or(&0);
            first.replicas.len().saturating_sub(*adding)
        });
        table.row([json!(name), json!(partitions.len()), json!(replicas)]);
    }
    format.table(&table)
}

pub(super) async fn describe(
    client: &mut Client,
    options: &Describe,
    format: Format,
) -> Result<()> {
    let name = options.topic.as_str();
    let metadata = client.metadata(Some(&[name])).await?;
    let found = metadata.topic(name)?;
    let keys: Vec<_> = found.keys().map(|it| (name.to_owned(), *it)).collect();
    let ranges = client.log_ranges(&keys).await?;
    let mut partitions = Table::new(&[
        "partition",
        "leader",
        "replicas",
        "isr",
        "start_offset",
        "end_offset",
    ]);
    for (key, partition) in keys.iter().zip(found.values()) {
        let range = ranges.get(key);
        partitions.row([
            json!(key.1),
            json!(partition.leader),
            json!(partition.replicas),
            json!(partition.isr),
            json!(range.map(|range| range.start)),
            json!(range.map(|range| range.end)),
        ]);
    }
    let mut configs = Table::new(&["config", "value", "source"]);
    for config in client.configs(Resource::Topic(name)).await? {
        if options.all_configs || config.source != "default" {
            configs.row([
                json!(config.name),
                json!(config.value),
                json!(config.source),
            ]);
        }
    }
    format.print(
        &format!("{}\n{}", partitions.text(), configs.text()),
        &json!({"topic": name, "partitions": partitions.json(), "configs": configs.json()}),
    )
}
