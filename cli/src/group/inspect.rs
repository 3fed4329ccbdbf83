//! `millrace group list` and `describe`.

use crate::model::age::{AgeReader, largest_backlogs};
use crate::model::lag::{Logs, Progress};
use crate::output::{Format, Table};
use anyhow::{Context, Result};
use kafka_client::groups::{Group, Member};
use kafka_client::offsets::TopicPartition;
use kafka_client::share_groups::SHARE;
use kafka_client::{Client, retry};
use serde_json::json;
use std::collections::BTreeMap;

const AGED_PARTITIONS_MAX: usize = 64;

/// The members that are assigned each partition.
type Owners<'a> = BTreeMap<TopicPartition, Vec<&'a Member>>;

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
    let progress = Progress::read(client, name, group.kind).await?;
    let mut owners = Owners::from_iter(progress.partitions().map(|key| (key.clone(), Vec::new())));
    for member in &group.members {
        for key in &member.assignment {
            owners.entry(key.clone()).or_default().push(member);
        }
    }
    let keys = Vec::from_iter(owners.keys().cloned());
    let logs = client.log_ranges(&keys).await?;
    let backlogs = largest_backlogs(&progress, &logs, AGED_PARTITIONS_MAX);
    let ages = AgeReader::default().read(client, &backlogs).await;
    let partitions = partitions_table(&group, &progress, &owners, &logs, &ages);
    let total_lag = progress.total_lag(&logs);
    let mut summary = Table::new(&[
        "group",
        "state",
        "type",
        "assignor",
        "total_lag",
        "lag_seconds",
    ]);
    summary.row([
        json!(name),
        json!(group.state),
        json!(group.kind),
        json!(Some(&group.assignor).filter(|name| !name.is_empty())),
        json!(total_lag),
        json!(
            ages.values()
                .max()
                .copied()
                .or(total_lag.filter(|it| *it == 0))
        ),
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

fn partitions_table(
    group: &Group,
    progress: &Progress,
    owners: &Owners<'_>,
    logs: &Logs,
    ages: &BTreeMap<TopicPartition, i64>,
) -> Table {
    let mut table = Table::new(match group.kind {
        SHARE => &[
            "topic",
            "partition",
            "start",
            "end",
            "lag",
            "members",
            "lag_seconds",
        ],
        _ => &[
            "topic",
            "partition",
            "committed",
            "end",
            "lag",
            "member",
            "lag_seconds",
        ],
    });
    for (key, members) in owners {
        table.row([
            json!(key.0),
            json!(key.1),
            json!(progress.offset(key)),
            json!(logs.get(key).map(|log| log.end)),
            json!(progress.lag(key, logs)),
            match group.kind {
                SHARE => json!(members.len()),
                _ => json!(members.last().map(|member| &member.id)),
            },
            json!(
                ages.get(key)
                    .copied()
                    .or(progress.lag(key, logs).filter(|it| *it == 0))
            ),
        ]);
    }
    table
}
