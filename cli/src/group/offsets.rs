//! `millrace group export`, `import` and `delete-offsets`, and what they share with a reset.

use super::offsets_file;
use crate::confirm::Confirmation;
use crate::input;
use crate::output::{self, Format, Table};
use crate::target::Identity;
use anyhow::{Context, Result, ensure};
use clap::{Args, value_parser};
use kafka_client::Client;
use kafka_client::offsets::Offsets;
use kafka_client::share_groups::SHARE;
use process_support::parse;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::PathBuf;

#[derive(Args)]
pub(super) struct Export {
    /// The group whose offsets are printed
    group: String,
    /// Only this topic; repeatable
    #[arg(long)]
    topic: Vec<String>,
}

#[derive(Args)]
pub(super) struct Import {
    /// The group to change, which need not exist yet
    group: String,
    /// The output of `group export`, rpk's `TOPIC PARTITION OFFSET` lines or Kafka's CSV; `-` is stdin
    #[arg(value_parser = parse::path())]
    file: PathBuf,
    /// If the group does not exist, create a share group instead of a consumer group
    #[arg(long)]
    share: bool,
    /// Commit the new offsets
    #[arg(long)]
    pub(super) execute: bool,
}

#[derive(Args)]
pub(super) struct DeleteOffsets {
    /// The group to change
    group: String,
    /// Delete the offsets in this topic; repeatable
    #[arg(long, required = true)]
    topic: Vec<String>,
    /// Only these partitions of each --topic, separated by commas. Not for share groups
    #[arg(short, long, value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Delete the offsets
    #[arg(long)]
    pub(super) execute: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// The committed offsets of a group, or the start offsets of a share group.
pub(super) struct GroupOffsets<'a> {
    group: &'a str,
    pub(super) is_share: bool,
    pub(super) offsets: Offsets,
}

impl<'a> GroupOffsets<'a> {
    /// The group must have offsets in each of `topics`. An empty list selects all.
    pub(super) async fn select(
        client: &mut Client,
        group: &'a str,
        topics: &[String],
        indexes: &[i32],
    ) -> Result<Self> {
        let described = client.describe_group(group).await?.with_context(|| {
            format!("group {group} does not exist; `millrace group list` shows the groups")
        })?;
        let mut found = Self::read(client, group, described.kind == SHARE).await?;
        let offsets = &mut found.offsets;
        offsets.retain(|(topic, _), _| topics.is_empty() || topics.contains(topic));
        offsets.retain(|(_, index), _| indexes.is_empty() || indexes.contains(index));
        for topic in topics {
            ensure!(
                offsets.keys().any(|it| it.0 == *topic),
                "group {group} has no such offsets in topic {topic}"
            );
            for index in indexes {
                ensure!(
                    offsets.contains_key(&(topic.clone(), *index)),
                    "group {group} has no offset in partition {topic}-{index}"
                );
            }
        }
        ensure!(!offsets.is_empty(), "group {group} has no offsets");
        Ok(found)
    }

    /// The group must have no members. If it does not exist, `is_share` chooses its type.
    pub(super) async fn of_empty_group(
        client: &mut Client,
        group: &'a str,
        is_share: bool,
    ) -> Result<Self> {
        match client.type_of_empty_group(group).await? {
            None if is_share => Ok(GroupOffsets {
                group,
                is_share,
                offsets: Offsets::new(),
            }),
            kind => Self::read(client, group, kind == Some(SHARE)).await,
        }
    }

    async fn read(client: &mut Client, group: &'a str, is_share: bool) -> Result<Self> {
        let offsets = match is_share {
            true => {
                let offsets = client.share_offsets(group).await?.into_iter();
                offsets.map(|(key, it)| (key, it.start)).collect()
            }
            false => client.committed(group).await?,
        };
        Ok(GroupOffsets {
            group,
            is_share,
            offsets,
        })
    }

    /// Prints the old and the new offsets. With `execute`, it stores the new ones first.
    pub(super) async fn replace(
        &self,
        client: &mut Client,
        new: &Offsets,
        execute: bool,
        format: Format,
    ) -> Result<()> {
        let mut table = Table::new(&["topic", "partition", "committed", "new"]);
        for (key, offset) in new {
            table.row([
                json!(key.0),
                json!(key.1),
                json!(self.offsets.get(key)),
                json!(offset),
            ]);
        }
        if execute && self.is_share {
            client.reset_share_offsets(self.group, new).await?;
        } else if execute {
            client.commit(self.group, None, new).await?;
        }
        format.table(&table)?;
        if !execute {
            output::warn("dry run: add --execute to commit these offsets");
        }
        Ok(())
    }
}

/// Moves each offset into its partition's log, with a warning. Each partition must exist.
pub(super) async fn clamp(client: &mut Client, mut offsets: Offsets) -> Result<Offsets> {
    let partitions = Vec::from_iter(offsets.keys().cloned());
    let topics = BTreeSet::from_iter(partitions.iter().map(|it| it.0.as_str()));
    let metadata = client.metadata(Some(&Vec::from_iter(topics))).await?;
    let ranges = client.log_ranges(&partitions).await?;
    for (key, offset) in &mut offsets {
        let (topic, index) = key;
        metadata.leader(topic, *index)?;
        let log = ranges
            .get(key)
            .with_context(|| format!("partition {topic}-{index} has no leader"))?;
        let nearest = (*offset).max(log.start).min(log.end);
        if nearest != *offset {
            output::note(&format!(
                "warning: offset {offset} is outside partition {topic}-{index}; using {nearest}"
            ));
            *offset = nearest;
        }
    }
    Ok(offsets)
}

pub(super) async fn export(client: &mut Client, options: &Export, format: Format) -> Result<()> {
    let found = GroupOffsets::select(client, &options.group, &options.topic, &[]).await?;
    format.print(
        &offsets_file::to_text(&found.offsets),
        &offsets_file::to_json(&found.offsets),
    )
}

pub(super) async fn import(client: &mut Client, options: &Import, format: Format) -> Result<()> {
    let group = &options.group;
    let wanted = input::parse_file(&options.file, |text| offsets_file::parse(text, group))?;
    let current = GroupOffsets::of_empty_group(client, group, options.share).await?;
    ensure!(
        current.is_share || !options.share,
        "group {group} exists and is not a share group"
    );
    let new = clamp(client, wanted).await?;
    current.replace(client, &new, options.execute, format).await
}

pub(super) async fn delete(
    client: &mut Client,
    cluster: &Identity,
    options: &DeleteOffsets,
    format: Format,
) -> Result<()> {
    let group = &options.group;
    let found = GroupOffsets::select(client, group, &options.topic, &options.partition).await?;
    ensure!(
        !found.is_share || options.partition.is_empty(),
        "a share group's offsets can be deleted only for whole topics"
    );
    if options.execute {
        let offsets = output::counted(found.offsets.len() as u64, "offset");
        let effect = format!("deletes {offsets} of group {group}");
        options.confirmation.ask_on_terminal(cluster, &effect)?;
    }
    let mut table = Table::new(&["topic", "partition", "committed"]);
    let mut failures = Vec::new();
    for topic in BTreeSet::from_iter(&options.topic) {
        let offsets = found.offsets.iter().filter(|(key, _)| key.0 == *topic);
        let indexes = Vec::from_iter(offsets.clone().map(|(key, _)| key.1));
        let deleted = match (options.execute, found.is_share) {
            (false, _) => Ok(()),
            (true, true) => client.delete_share_offsets(group, topic).await,
            (true, false) => client.delete_offsets(group, topic, &indexes).await,
        };
        match deleted {
            Ok(()) => {
                offsets.for_each(|(key, it)| table.row([json!(topic), json!(key.1), json!(it)]))
            }
            Err(error) => {
                failures.push(error.context(format!("cannot delete the offsets in topic {topic}")))
            }
        }
    }
    format.outcomes(&table, &failures)?;
    if !options.execute {
        output::warn("dry run: add --execute to delete these offsets");
    }
    Ok(())
}
