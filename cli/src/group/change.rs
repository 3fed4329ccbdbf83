//! `millrace group delete` and `reset-offsets`.

use crate::output::{self, Format};
use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use controlplane::operator::{Table, Target, TargetArgs, format_time};
use kafka_client::Client;
use kafka_client::offsets::Offsets;
use kafka_client::share_groups::SHARE;
use serde_json::json;

#[derive(Args)]
pub(super) struct Reset {
    /// The group to change
    group: String,
    /// Reset all partitions of this topic; repeatable [default: the partitions with a committed offset]
    #[arg(long)]
    topic: Vec<String>,
    /// Reset only these partitions of each --topic, separated by commas
    #[arg(short, long, requires = "topic", value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    #[command(flatten)]
    target: TargetArgs,
    /// Commit the new offsets
    #[arg(long)]
    pub(super) execute: bool,
}

pub(super) async fn delete(client: &mut Client, groups: &[String], format: Format) -> Result<()> {
    let mut table = Table::new(&["group", "status"]);
    let mut failures = Vec::new();
    for group in groups {
        match client.delete_group(group).await {
            Ok(()) => table.row([json!(group), json!("deleted")]),
            Err(error) => failures.push(error.context(format!("cannot delete group {group}"))),
        }
    }
    format.outcomes(&table, &failures)
}

pub(super) async fn reset(client: &mut Client, options: &Reset, format: Format) -> Result<()> {
    let (group, target) = (&options.group, options.target.target());
    let is_share = client.type_of_empty_group(group).await? == Some(SHARE);
    let committed = match is_share {
        true => Offsets::from_iter(
            client
                .share_offsets(group)
                .await?
                .into_iter()
                .map(|(key, it)| (key, it.start)),
        ),
        false => client.committed(group).await?,
    };
    let topics: Vec<&str> = options.topic.iter().map(String::as_str).collect();
    let partitions = match topics.is_empty() {
        true => committed.keys().cloned().collect(),
        false => client.partitions(&topics, &options.partition).await?,
    };
    ensure!(
        !partitions.is_empty(),
        "group {group} has no committed offsets; name the topics with --topic"
    );
    let ranges = client.log_ranges(&partitions).await?;
    let at_time = match target {
        Target::Time(ms) => {
            output::note(&format!("--to-time is {}", format_time(ms)));
            client.offsets_at(&partitions, ms).await?
        }
        _ => Offsets::new(),
    };
    let mut table = Table::new(&["topic", "partition", "committed", "new"]);
    let mut offsets = Offsets::new();
    for key in partitions {
        let log = ranges.get(&key).cloned();
        let log = log.with_context(|| format!("partition {}-{} has no leader", key.0, key.1))?;
        let old = committed.get(&key).copied();
        let new = target.offset(log, old, at_time.get(&key).copied());
        table.row([json!(key.0), json!(key.1), json!(old), json!(new)]);
        offsets.insert(key, new);
    }
    if options.execute && is_share {
        client.reset_share_offsets(group, &offsets).await?;
    } else if options.execute {
        client.commit(group, None, &offsets).await?;
    }
    format.table(&table)?;
    if !options.execute {
        output::warn("dry run: add --execute to commit these offsets");
    }
    Ok(())
}
