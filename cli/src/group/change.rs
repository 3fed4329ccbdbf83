//! `millrace group delete` and `reset-offsets`.

use super::offsets::{GroupOffsets, clamp};
use super::reset_target::{Target, TargetArgs};
use crate::confirm::Confirmation;
use crate::model::lag::Progress;
use crate::model::records::name_all;
use crate::output::{self, Format, Table, counted};
use crate::target::Identity;
use crate::time::format_time;
use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use kafka_client::Client;
use kafka_client::offsets::Offsets;
use serde_json::json;

#[derive(Args)]
pub(super) struct Delete {
    /// The groups to delete
    #[arg(required = true, value_name = "GROUP")]
    groups: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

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
    /// Reset to the offsets of this other group. Partitions in which it has none stay as they are
    #[arg(long, group = "TargetArgs", value_name = "GROUP")]
    to_group: Option<String>,
    /// Commit the new offsets
    #[arg(long)]
    pub(super) execute: bool,
}

pub(super) async fn delete(
    client: &mut Client,
    cluster: &Identity,
    options: &Delete,
    format: Format,
) -> Result<()> {
    let groups = &options.groups;
    let effect = describe_deletion(client, groups).await;
    options.confirmation.ask_on_terminal(cluster, &effect)?;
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

/// Completes the sentence "This ...".
async fn describe_deletion(client: &mut Client, groups: &[String]) -> String {
    let offsets = match count_offsets(client, groups).await {
        Ok(count) => counted(count, "offset"),
        Err(error) => format!("an unknown number of offsets ({error:#})"),
    };
    format!("deletes {} with {offsets}", name_all("group", groups))
}

async fn count_offsets(client: &mut Client, groups: &[String]) -> Result<u64> {
    let mut count = 0;
    for group in groups {
        if let Some(described) = client.describe_group(group).await? {
            let progress = Progress::read(client, group, described.kind).await?;
            count += progress.partitions().count() as u64;
        }
    }
    Ok(count)
}

pub(super) async fn reset(client: &mut Client, options: &Reset, format: Format) -> Result<()> {
    let group = &options.group;
    if let Some(source) = &options.to_group {
        let source =
            GroupOffsets::select(client, source, &options.topic, &options.partition).await?;
        let current = GroupOffsets::of_empty_group(client, group, source.is_share).await?;
        let new = clamp(client, source.offsets).await?;
        return current.replace(client, &new, options.execute, format).await;
    }
    let target = options.target.target();
    let current = GroupOffsets::of_empty_group(client, group, false).await?;
    let committed = &current.offsets;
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
    let mut offsets = Offsets::new();
    for key in partitions {
        let log = ranges.get(&key).cloned();
        let log = log.with_context(|| format!("partition {}-{} has no leader", key.0, key.1))?;
        let old = committed.get(&key).copied();
        let new = target.offset(log, old, at_time.get(&key).copied());
        offsets.insert(key, new);
    }
    current
        .replace(client, &offsets, options.execute, format)
        .await
}
