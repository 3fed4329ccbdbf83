//! The topics as a table, and one of them with all that there is to say of it.

use super::answers::{Answer, Form, print};
use super::table::Table;
use super::{moves, waiting};
use anyhow::Context;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use process_support::printable::Printable;
use serde_json::{Value, json};

pub(super) fn list(image: &MetadataImage, form: Form) -> Answer {
    let table = table(image);
    let mut answer = print(&table, Form::Table);
    if let Form::Json = form {
        answer.text = format!("{:#}\n", rows_with_isr(&table));
    }
    answer
}

/// `in_sync` is the released name here, and `isr` the one in the other commands.
fn rows_with_isr(table: &Table) -> Value {
    let mut rows = table.json();
    for row in rows.as_array_mut().into_iter().flatten() {
        row["isr"] = row["in_sync"].clone();
    }
    rows
}

/// A row for each partition.
fn table(image: &MetadataImage) -> Table {
    let mut table = Table::new(&[
        "topic",
        "id",
        "partition",
        "leader",
        "leader_epoch",
        "replicas",
        "in_sync",
        "configs",
    ]);
    let topics = image.topic_ids.values();
    for topic in topics.filter_map(|id| image.topics.get(id)) {
        for (number, partition) in topic.partitions.iter().enumerate() {
            table.row([
                json!(topic.name),
                json!(topic.id.to_string()),
                json!(number),
                json!(partition.leader.map(|leader| leader.0)),
                json!(partition.leader_epoch.0),
                json!(numbers(&partition.replicas)),
                json!(numbers(&partition.in_sync)),
                json!(topic.configs),
            ]);
        }
    }
    table
}

/// One topic: its settings, and a row for each partition, with the replicas that are on their way. All is well with it if every partition
/// is led and in sync everywhere.
pub async fn describe_topic(
    client: &ControlClient,
    name: &str,
    form: Form,
) -> anyhow::Result<Answer> {
    let under_way = moves::under_way(client).await?;
    let image = waiting::metadata(client).await?;
    let topic = image.topic(name);
    let topic = topic.with_context(|| format!("topic {name} does not exist"))?;
    let mut table = Table::new(&[
        "partition",
        "leader",
        "leader_epoch",
        "replicas",
        "in_sync",
        "adding",
        "removing",
    ]);
    let mut healthy = true;
    for (number, partition) in (0..).zip(&topic.partitions) {
        let moving = under_way.get(&(topic.id, number));
        let in_sync = partition.in_sync.len() == partition.replicas.len();
        healthy &= partition.leader.is_some() && in_sync;
        table.row([
            json!(number),
            json!(partition.leader.map(|leader| leader.0)),
            json!(partition.leader_epoch.0),
            json!(numbers(&partition.replicas)),
            json!(numbers(&partition.in_sync)),
            json!(moving.map_or_else(Vec::new, |moving| numbers(&moving.adding))),
            json!(moving.map_or_else(Vec::new, |moving| numbers(&moving.removing))),
        ]);
    }
    let text = match form {
        Form::Json => {
            let described = json!({
                "topic": topic.name,
                "id": topic.id.to_string(),
                "configs": topic.configs,
                "healthy": healthy,
                "partitions": rows_with_isr(&table),
            });
            format!("{described:#}\n")
        }
        Form::Table => {
            let configs = topic.configs.iter();
            let configs = configs.map(|(name, value)| format!("  {name}={}\n", Printable(value)));
            let configs: String = configs.collect();
            let rows = print(&table, form).text;
            format!("{} {}\n{configs}\n{rows}", topic.name, topic.id)
        }
    };
    Ok(Answer { text, healthy })
}

fn numbers(brokers: &[BrokerId]) -> Vec<i32> {
    brokers.iter().map(|id| id.0).collect()
}
