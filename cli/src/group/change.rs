//! `millrace group delete` and `reset-offsets`.

use crate::client::Client;
use crate::client::error::check;
use crate::client::offsets::{Offsets, TopicPartition};
use crate::output::{self, Format};
use anyhow::{Context, Result, ensure};
use clap::Args;
use controlplane::operator::{Table, Target, TargetArgs};
use serde_json::json;
use wire::messages::delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
use wire::{ApiKey, Array};

#[derive(Args)]
pub(super) struct Reset {
    /// The group to change
    group: String,
    /// Reset all partitions of this topic; repeatable [default: the partitions with a committed offset]
    #[arg(long)]
    topic: Vec<String>,
    #[command(flatten)]
    target: TargetArgs,
    /// Commit the new offsets
    #[arg(long)]
    execute: bool,
}

pub(super) async fn delete(client: &mut Client, groups: &[String], format: Format) -> Result<()> {
    let mut table = Table::new(&["group", "status"]);
    let mut failures = Vec::new();
    for group in groups {
        match delete_one(client, group).await {
            Ok(()) => table.row([json!(group), json!("deleted")]),
            Err(error) => failures.push(error.context(format!("cannot delete group {group}"))),
        }
    }
    format.outcomes(&table, &failures)
}

async fn delete_one(client: &mut Client, group: &str) -> Result<()> {
    let names = [group];
    let request = DeleteGroupsRequest {
        groups_names: Array::from(&names),
    };
    let response = client.call_coordinator(
        group,
        (ApiKey::DeleteGroups, 2),
        |out, version| request.encode(out, version),
        |reader, version| {
            let response = DeleteGroupsResponse::decode(reader, version)?;
            let mut results = response.results.iter();
            results.try_for_each(|result| check(result.error_code, None))
        },
    );
    response.await
}

pub(super) async fn reset(client: &mut Client, options: &Reset, format: Format) -> Result<()> {
    let (group, target) = (&options.group, options.target.target());
    client.require_no_members(group).await?;
    let committed = client.committed(group).await?;
    let partitions = match options.topic.is_empty() {
        true => committed.keys().cloned().collect(),
        false => partitions_of(client, &options.topic).await?,
    };
    ensure!(
        !partitions.is_empty(),
        "group {group} has no committed offsets; name the topics with --topic"
    );
    let ranges = client.log_ranges(&partitions).await?;
    let at_time = match target {
        // ListOffsets gives negative timestamps other meanings.
        Target::Time(ms) => client.offsets_at(&partitions, ms.max(0)).await?,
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
    if options.execute {
        client.commit(group, None, &offsets).await?;
    }
    format.table(&table)?;
    if !options.execute {
        output::warn("dry run: add --execute to commit these offsets");
    }
    Ok(())
}

async fn partitions_of(client: &mut Client, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut names: Vec<&str> = topics.iter().map(String::as_str).collect();
    names.sort_unstable();
    names.dedup();
    let metadata = client.metadata(Some(names.as_slice())).await?;
    let mut partitions = Vec::new();
    for name in names {
        let indexes = metadata.topic(name)?.keys();
        partitions.extend(indexes.map(|index| (name.to_owned(), *index)));
    }
    Ok(partitions)
}
