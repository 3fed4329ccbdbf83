//! `millrace group list` and `describe`.

use crate::output::Format;
use anyhow::{Context, Result};
use controlplane::operator::{Table, lag_of};
use kafka_client::groups::Member;
use kafka_client::offsets::TopicPartition;
use kafka_client::share_groups::SHARE;
use kafka_client::{Client, retry};
use serde_json::json;
use std::collections::BTreeMap;

pub(super) async fn list(client: &mut Client, format: Format) -> Result<()> {
    let groups = retry(async || client.list_groups().await).await;
    let mut table = Table::new(&["group", "state", "type", "coordinator"]);
    for (name, it) in groups.context("cannot list the groups")? {
        table.row([
            json!(name),
            json!(it.state),
            json!(it.kind),
            json!(it.coordinator),
        ]);
    }
    format.table(&table)
}

pub(super) async fn describe(client: &mut Client, name: &str, format: Format) -> Result<()> {
    let group = client.describe_group(name).await?.with_context(|| {
        format!("group {name} does not exist; `millrace group list` shows the groups")
    })?;
    let mut members = Table::new(&["member", "client_id", "host", "partitions"]);
    for member in &group.members {
        members.row([
            json!(member.id),
            json!(member.client_id),
            json!(member.host),
            json!(member.assignment.len()),
        ]);
    }
    let (partitions, total_lag) = match group.kind {
        SHARE => share_partitions(client, name, &group.members).await?,
        _ => committed_partitions(client, name, &group.members).await?,
    };
    let mut summary = Table::new(&["group", "state", "type", "assignor", "total_lag"]);
    summary.row([
        json!(name),
        json!(group.state),
        json!(group.kind),
        json!(Some(&group.assignor).filter(|name| !name.is_empty())),
        json!(total_lag),
    ]);
    let mut text = format!("{}\n{}", summary.text(), partitions.text());
    if !group.members.is_empty() {
        text += &format!("\n{}", members.text());
    }
    let mut object = summary.json()[0].take();
    object["partitions"] = partitions.json();
    object["members"] = members.json();
    format.print(&text, &object)
}

/// A row for each partition, and the total lag. That is unknown if the group has a position in a partition without a leader.
async fn committed_partitions(
    client: &mut Client,
    name: &str,
    members: &[Member],
) -> Result<(Table, Option<i64>)> {
    let committed = client.committed(name).await?;
    let mut owners: BTreeMap<TopicPartition, Option<&Member>> =
        committed.keys().map(|key| (key.clone(), None)).collect();
    for member in members {
        let assignment = member.assignment.iter();
        owners.extend(assignment.map(|key| (key.clone(), Some(member))));
    }
    let keys: Vec<TopicPartition> = owners.keys().cloned().collect();
    let ranges = client.log_ranges(&keys).await?;

    let mut partitions = Table::new(&["topic", "partition", "committed", "end", "lag", "member"]);
    let mut total_lag = Some(0_i64);
    for (key, owner) in &owners {
        let (offset, log) = (committed.get(key), ranges.get(key));
        let lag = offset.zip(log).map(|(at, log)| lag_of(*at, log.clone()));
        if offset.is_some() {
            total_lag = total_lag.zip(lag).map(|(sum, lag)| sum.saturating_add(lag));
        }
        partitions.row([
            json!(key.0),
            json!(key.1),
            json!(offset),
            json!(log.map(|log| log.end)),
            json!(lag),
            json!(owner.map(|member| &member.id)),
        ]);
    }
    Ok((partitions, total_lag))
}

/// The same for a share group, whose partitions have a start offset and any number of members.
async fn share_partitions(
    client: &mut Client,
    name: &str,
    members: &[Member],
) -> Result<(Table, Option<i64>)> {
    let offsets = client.share_offsets(name).await?;
    let mut counts = BTreeMap::from_iter(offsets.keys().map(|key| (key.clone(), 0)));
    for key in members.iter().flat_map(|member| &member.assignment) {
        *counts.entry(key.clone()).or_default() += 1;
    }
    let ranges = client
        .log_ranges(&Vec::from_iter(counts.keys().cloned()))
        .await?;
    let mut partitions = Table::new(&["topic", "partition", "start", "end", "lag", "members"]);
    for (key, count) in &counts {
        let offset = offsets.get(key);
        partitions.row([
            json!(key.0),
            json!(key.1),
            json!(offset.map(|it| it.start)),
            json!(ranges.get(key).map(|log| log.end)),
            json!(offset.and_then(|it| it.lag)),
            json!(count),
        ]);
    }
    Ok((
        partitions,
        offsets
            .values()
            .try_fold(0_i64, |sum, it| Some(sum.saturating_add(it.lag?))),
    ))
}
