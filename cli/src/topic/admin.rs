//! `millrace topic create`, `alter` and `delete`. These requests are not idempotent, so they are never retried.

use crate::configs::{self, Consent, Doubts, Setting, parse_config, which_are_set};
use crate::confirm::Confirmation;
use crate::model::records::{RecordCount, name_all};
use crate::output::{self, Format, Table};
use crate::target::Identity;
use anyhow::{Context, Result};
use clap::{ArgGroup, Args, value_parser};
use config_tables::advice::topic_warning;
use kafka_client::configs::Resource;
use kafka_client::error::{check, code_of};
use kafka_client::{Client, REQUEST_TIMEOUT_MS};
use serde_json::json;
use wire::messages::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use wire::{Array, ErrorCode};

#[derive(Args)]
pub(super) struct Create {
    /// The topics to create
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// The number of partitions [default: the cluster's num.partitions]
    #[arg(short, long, value_name = "N", value_parser = value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// The replication factor [default: the cluster's default.replication.factor]
    #[arg(short, long, alias = "replication-factor", value_name = "N", value_parser = value_parser!(i16).range(1..))]
    replicas: Option<i16>,
    /// A topic config, such as retention.ms=7d or segment.bytes=10MiB; repeatable
    #[arg(short, long, alias = "topic-config", value_name = "KEY=VALUE", value_parser = parse_config)]
    config: Vec<Setting>,
    /// Succeed if a topic already exists, and leave it unchanged
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct Alter {
    /// The topic to change
    topic: String,
    /// Increase the number of partitions to N. Keys then map to different partitions
    #[arg(short, long, group = "change", value_name = "N", value_parser = value_parser!(i32).range(1..))]
    partitions: Option<i32>,
    /// Set a topic config, such as retention.ms=7d; repeatable
    #[arg(long, group = "change", value_name = "KEY=VALUE", value_parser = parse_config)]
    set: Vec<Setting>,
    /// Restore the default of a topic config; repeatable
    #[arg(long, alias = "delete", group = "change", value_name = "KEY")]
    unset: Vec<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
pub(super) struct Delete {
    /// The topics to delete
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Erase the records on all brokers and in the object store. If no topic has the name, erase the deleted ones with that name or id
    #[arg(long)]
    purge: bool,
    /// Wait until no record remains, also on stopped brokers and in the object store
    #[arg(long, requires = "purge")]
    wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn create(
    client: &mut Client,
    cluster: &Identity,
    options: &Create,
    format: Format,
) -> Result<()> {
    let consent = Consent {
        confirmation: options.confirmation,
        cluster,
    };
    consent.ask(Doubts::of(&options.config), None)?;
    let mut table = Table::new(&["topic", "status"]);
    let mut failures = Vec::new();
    for name in &options.topics {
        match create_one(client, name, options).await {
            Ok(()) => table.row([json!(name), json!("created")]),
            Err(error)
                if options.if_not_exists
                    && code_of(&error) == Some(ErrorCode::TopicAlreadyExists) =>
            {
                table.row([json!(name), json!("exists")]);
            }
            Err(error) => failures.push(error.context(format!("cannot create topic {name}"))),
        }
    }
    if failures.len() < options.topics.len() {
        warn_about(&options.config);
    }
    format.outcomes(&table, &failures)
}

fn warn_about(configs: &[Setting]) {
    for Setting { key, value, .. } in configs {
        if let Some(warning) = topic_warning(key, value) {
            output::warn(format!("millrace: warning: {warning}"));
        }
    }
}

async fn create_one(client: &mut Client, name: &str, options: &Create) -> Result<()> {
    let configs = Vec::from_iter(options.config.iter().map(|it| (&*it.key, &*it.value)));
    let partitions = options.partitions.unwrap_or(-1);
    let replicas = options.replicas.unwrap_or(-1);
    client
        .create_topic(name, partitions, replicas, &configs)
        .await
}

pub(super) async fn alter(
    client: &mut Client,
    cluster: &Identity,
    options: &Alter,
    format: Format,
) -> Result<()> {
    let name = options.topic.as_str();
    let changes = configs::changes(&options.set, &options.unset);
    let were_set = which_are_set(client, Resource::Topic(name), &options.unset).await?;
    // Configs first: they can be changed back, and added partitions cannot be removed.
    if !changes.is_empty() {
        let consent = Consent {
            confirmation: options.confirmation,
            cluster,
        };
        let doubts = Doubts::of(&options.set);
        configs::alter(client, Resource::Topic(name), &changes, consent, doubts).await?;
    }
    if let Some(count) = options.partitions {
        let added = add_partitions(client, name, count).await;
        added.with_context(|| match changes.is_empty() {
            true => format!("cannot add partitions to topic {name}"),
            false => format!("changed the configs of topic {name}, but cannot add partitions"),
        })?;
    }
    for key in options
        .unset
        .iter()
        .filter(|it| !were_set.contains(&it.as_str()))
    {
        output::note(&format!("`{key}` was not set on topic {name}"));
    }
    let is_altered =
        !were_set.is_empty() || !options.set.is_empty() || options.partitions.is_some();
    let status = if is_altered { "altered" } else { "unchanged" };
    let mut table = Table::new(&["topic", "status"]);
    table.row([json!(name), json!(status)]);
    format.table(&table)
}

async fn add_partitions(client: &mut Client, name: &str, count: i32) -> Result<()> {
    let topics = [CreatePartitionsTopic {
        name,
        count,
        assignments: None,
    }];
    let request = CreatePartitionsRequest {
        topics: Array::from(&topics),
        timeout_ms: REQUEST_TIMEOUT_MS,
        validate_only: false,
    };
    let response = client.call_any(&request, |response| {
        let mut results = response.results.iter();
        results.try_for_each(|added| check(added.error_code, added.error_message))
    });
    response.await
}

pub(super) async fn delete(
    client: &mut Client,
    cluster: &Identity,
    options: &Delete,
    format: Format,
) -> Result<()> {
    let topics = &options.topics;
    let effect = describe_deletion(client, topics).await;
    if options.purge {
        let names = Vec::from_iter(topics.iter().map(String::as_str));
        let effect =
            effect.unwrap_or_else(|| format!("erases the deleted {}", name_all("topic", &names)));
        (options.confirmation).ask(cluster, &format!("{effect}, for good"))?;
        return super::purge::run(client, topics, options.wait, format).await;
    }
    if let Some(effect) = effect {
        options.confirmation.ask_on_terminal(cluster, &effect)?;
    }
    let mut table = Table::new(&["topic", "status"]);
    let mut failures = Vec::new();
    for name in topics {
        match client.delete_topic(name).await {
            Ok(()) => table.row([json!(name), json!("deleted")]),
            Err(error) => failures.push(error.context(format!("cannot delete topic {name}"))),
        }
    }
    format.outcomes(&table, &failures)
}

/// `None` if none of the topics exists.
async fn describe_deletion(client: &mut Client, topics: &[String]) -> Option<String> {
    let mut names = Vec::from_iter(topics.iter().map(String::as_str));
    let count = async {
        let metadata = client.metadata(Some(&names)).await?;
        names.retain(|it| metadata.topics.contains_key(*it));
        RecordCount::of_topics(client, &names).await
    };
    let records = RecordCount::describe(count.await);
    (!names.is_empty()).then(|| {
        format!(
            "deletes {} with {records}, and any lost copies in the backup",
            name_all("topic", &names)
        )
    })
}
