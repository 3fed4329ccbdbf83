//! `millrace replicas` and `millrace reassign`: where the replicas of topics are, and should be.

use crate::brokers::moves::{self, Move};
use crate::confirm::Confirmed;
use crate::control::answers::{Answer, Form, print};
use crate::control::args::{AskArgs, MoveArgs};
use crate::control::polling::{all_statuses, required_newest};
use crate::control::{check_target, client, form, on_runtime, show, waiting};
use crate::output::Table;
use crate::target::{Access, Sources};
use anyhow::{Context, Result};
use clap::Args;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use process_support::parse::{self, Addresses};
use process_support::printable::Printable;
use serde_json::{Value, json};
use std::process::ExitCode;

fn list(image: &MetadataImage, form: Form) -> Answer {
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
async fn describe_topic(client: &ControlClient, name: &str, form: Form) -> anyhow::Result<Answer> {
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

/// A row for each partition.
async fn list_partitions(
    client: &ControlClient,
    controllers: &[String],
    form: Form,
) -> anyhow::Result<Answer> {
    let answers = all_statuses(client, controllers).await;
    Ok(list(&required_newest(&answers)?.image, form))
}

#[derive(Args)]
pub(crate) struct ReplicasArgs {
    /// Show only this topic, with its configs and moves. Exits with 0 only if all its replicas are in sync
    topic: Option<String>,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct ReassignArgs {
    /// Name of the topic
    name: String,
    /// Ids of the brokers that may hold the replicas
    #[arg(long, value_name = "ID,...", value_delimiter = ',', required = true)]
    #[arg(value_parser = parse::number(0..=i32::MAX))]
    brokers: Vec<i32>,
    /// New replication factor [default: unchanged]
    #[arg(long, value_name = "N", value_parser = parse::number(1..=u16::MAX))]
    replicas: Option<u16>,
    #[command(flatten)]
    wait: MoveArgs,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) fn run(mut args: ReplicasArgs, sources: &Sources) -> Result<ExitCode> {
    check_target(&mut args.ask, sources, Access::Read)?;
    on_runtime(show_replicas(args))
}

pub(crate) fn reassign(
    mut command: Confirmed<ReassignArgs>,
    sources: &Sources,
) -> Result<ExitCode> {
    let cluster = check_target(&mut command.args.ask, sources, Access::Change)?;
    let args = command.confirm(&cluster, |it| {
        let (name, count) = (&it.name, it.replicas?);
        Some(format!(
            "gives topic {name} {count} replicas, and deletes any further ones"
        ))
    })?;
    on_runtime(reassign_topic(args))
}

async fn show_replicas(args: ReplicasArgs) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.ask.controllers);
    let form = form(args.ask.json);
    let client = client(args.ask)?;
    Ok(show(match args.topic {
        Some(topic) => describe_topic(&client, &topic, form).await?,
        None => list_partitions(&client, &controllers, form).await?,
    }))
}

async fn reassign_topic(args: ReassignArgs) -> anyhow::Result<ExitCode> {
    let wanted = Move::Topic {
        name: args.name.clone(),
        brokers: args.brokers.into_iter().map(BrokerId).collect(),
        replicas: args.replicas.map(usize::from),
    };
    let (form, client) = (form(args.ask.json), client(args.ask)?);
    moves::move_and_wait(&client, &wanted, &args.wait).await?;
    show(describe_topic(&client, &args.name, form).await?);
    Ok(ExitCode::SUCCESS)
}
