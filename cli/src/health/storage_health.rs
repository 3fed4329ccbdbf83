//! Shows lost data and stray partitions, and acknowledges losses.

use super::partition_health::Findings;
use super::recovery::{self, Recoveries};
use crate::control::answers::{Answer, Form, TIME_MAX, print};
use crate::control::problems::{some, topic_name};
use crate::output::Table;
use anyhow::Context;
use control_api::calls::{ChangeStorage, DescribeStorage, Status};
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::storage_health::{LossCause, StorageChange, StorageHealth};
use serde_json::json;
use std::time::Duration;

/// Long enough for an election among the controllers.
const COMMAND_TIME_MAX: Duration = Duration::from_secs(5);

/// Lists the unacknowledged losses of one topic or of all, and acknowledges those if asked to.
pub(crate) async fn losses(
    client: &ControlClient,
    topic: Option<&str>,
    acknowledge: bool,
    form: Form,
) -> anyhow::Result<Answer> {
    let image = client.call(Status, COMMAND_TIME_MAX).await?.image;
    let id_of = |name: &str| {
        let found = image.topics.values().find(|it| it.name == name);
        found
            .map(|it| it.id)
            .with_context(|| format!("topic {name} does not exist"))
    };
    let topic = topic.map(id_of).transpose()?;
    let mut losses = describe(client, COMMAND_TIME_MAX).await?.losses;
    losses.retain(|(id, ..)| topic.is_none_or(|topic| topic == *id));
    let recoveries = recovery::describe(client).await.unwrap_or_default();
    if acknowledge && let Some(index_max) = losses.iter().map(|(.., loss)| loss.index).max() {
        let request = ChangeStorage(StorageChange::AcknowledgeLosses { topic, index_max });
        let response = client.call(request, COMMAND_TIME_MAX).await;
        response.context("cannot acknowledge the losses")?;
    }
    let mut table = Table::new(&[
        "topic",
        "partition",
        "broker",
        "cause",
        "acknowledged",
        "from_offset",
    ]);
    for (topic, partition, loss) in losses {
        let cause = match loss.cause {
            LossCause::DamagedFiles => "damaged-files",
            LossCause::OlderCopy => "older-copy",
            LossCause::OtherDisk => "other-disk",
            LossCause::DamagedLeader => "damaged-leader",
            LossCause::UncleanElection => "unclean-election",
            LossCause::DamagedHolders => "damaged-holders",
            LossCause::IncompleteBackup => "incomplete-backup",
            LossCause::UnflushedRecords => "unflushed-records",
            LossCause::UnknownTransaction => "unknown-transaction",
        };
        table.row([
            json!(topic_name(&image, topic)),
            json!(partition),
            json!(loss.broker.0),
            json!(cause),
            json!(acknowledge),
            json!(lost_from(&recoveries, topic, partition)),
        ]);
    }
    Ok(print(&table, form))
}

/// For `status`: a loss is a problem, and stray partitions are a warning.
pub(crate) async fn find(client: &ControlClient, image: &MetadataImage) -> Findings {
    let mut findings = Findings::default();
    let Ok(health) = describe(client, TIME_MAX).await else {
        let text = "unknown: the active controller did not report whether records were lost";
        findings.warnings.push(text.to_owned());
        return findings;
    };
    let recoveries = match health.losses.is_empty() {
        true => Recoveries::new(),
        false => recovery::describe(client).await.unwrap_or_default(),
    };
    let names = Vec::from_iter(health.losses.iter().map(|(topic, partition, loss)| {
        let from = lost_from(&recoveries, *topic, *partition);
        let from = from.map_or_else(String::new, |offset| format!(", from offset {offset} on"));
        format!(
            "{}-{partition} (broker {}{from})",
            topic_name(image, *topic),
            loss.broker
        )
    }));
    if !names.is_empty() {
        findings.problems.push(format!(
            "data loss: {} partitions may have lost acknowledged records: {}; list them with `millrace losses`, and clear this with `millrace losses --acknowledge`",
            names.len(),
            some(&names)
        ));
    }
    if health.refuses_new_groups {
        let text = "new consumer groups are refused: delete unused groups, or give the controllers more memory";
        findings.problems.push(text.to_owned());
    }
    for (broker, totals) in health.strays {
        findings.warnings.push(format!(
            "stray: broker {broker} holds {} unassigned partitions ({} MiB) in stray/; list or delete them with `millrace-broker strays` on its host",
            totals.partitions,
            totals.bytes.div_ceil(1 << 20)
        ));
    }
    findings
}

async fn describe(client: &ControlClient, time: Duration) -> anyhow::Result<StorageHealth> {
    Ok(client.call(DescribeStorage, time).await?)
}

fn lost_from(recoveries: &Recoveries, topic: TopicId, partition: u32) -> Option<i64> {
    recoveries.get(&(topic, partition))?.lost_from
}
