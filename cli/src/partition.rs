//! `millrace partition`: leader elections, and moves of single partitions.

use crate::client_options::ClientOptions;
use crate::confirm::Confirmation;
use crate::output::{self, Format, Table};
use crate::target::{Access, Identity, Sources};
use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand, value_parser};
use kafka_client::error::check;
use kafka_client::metadata::Reassignment;
use kafka_client::offsets::TopicPartition;
use kafka_client::{Client, REQUEST_TIMEOUT_MS, retry};
use process_support::printable::Printable;
use serde_json::json;
use std::time::Duration;
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use wire::messages::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use wire::{Array, ErrorCode};

const POLL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Make each partition's first replica its leader, or elect a leader that may lack records
    Elect(Elect),
    /// Move one partition to other brokers, and show the progress. The balancer then leaves its topic alone
    Move(Move),
    /// Cancel the move of one partition. The balancer then leaves its topic alone
    Cancel(Target),
    /// List the moves in progress
    Moves,
}

#[derive(Args)]
struct Elect {
    /// Only this topic [default: all]
    topic: Option<String>,
    /// Only these partitions, separated by commas [default: all]
    #[arg(short, long, requires = "topic", value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    partition: Vec<i32>,
    /// Give offline partitions a leader, even one that lacks acknowledged records
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
struct Target {
    /// The partition's topic
    topic: String,
    /// The partition's number
    #[arg(short, long, value_parser = value_parser!(i32).range(0..))]
    partition: i32,
}

#[derive(Args)]
struct Move {
    #[command(flatten)]
    target: Target,
    /// The new brokers. The first is the preferred leader
    #[arg(long, required = true, value_name = "ID,...", value_delimiter = ',', value_parser = value_parser!(i32).range(0..))]
    replicas: Vec<i32>,
    /// Return once the move has started. It also continues if you interrupt the command
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::Moves => Access::Read,
        Command::Elect(_) | Command::Move(_) | Command::Cancel(_) => Access::Change,
    };
    client.run(
        sources,
        access,
        async |client, cluster, format| match &command {
            Command::Elect(options) => elect(client, cluster, options, format).await,
            Command::Move(options) => move_partition(client, cluster, options, format).await,
            Command::Cancel(target) => {
                let cancelled = reassign(client, target, None).await;
                cancelled.with_context(|| format!("cannot cancel the move of {target}"))?;
                target.print("cancelled", format)
            }
            Command::Moves => list_moves(client, format).await,
        },
    )
}

impl std::fmt::Display for Target {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}-{}", self.topic, self.partition)
    }
}

impl Target {
    fn key(&self) -> TopicPartition {
        (self.topic.clone(), self.partition)
    }

    fn print(&self, status: &str, format: Format) -> Result<()> {
        let mut table = Table::new(&["topic", "partition", "status"]);
        table.row([json!(self.topic), json!(self.partition), json!(status)]);
        format.table(&table)
    }

    async fn replicas(&self, client: &mut Client) -> Result<Vec<i32>> {
        let metadata = client.metadata(Some(&[&self.topic])).await?;
        let found = metadata.topic(&self.topic)?.get(&self.partition);
        let found = found.with_context(|| format!("partition {self} does not exist"))?;
        Ok(found.replicas.clone())
    }

    async fn reassignment(&self, client: &mut Client) -> Result<Option<Reassignment>> {
        let all = retry(async || client.reassignments().await).await?;
        Ok(all.into_iter().find(|it| it.partition == self.key()))
    }
}

async fn elect(
    client: &mut Client,
    cluster: &Identity,
    options: &Elect,
    format: Format,
) -> Result<()> {
    let mut indexes = options.partition.clone();
    if let Some(topic) = &options.topic {
        let metadata = client.metadata(Some(&[topic])).await?;
        let known = metadata.topic(topic)?;
        if indexes.is_empty() {
            indexes.extend(known.keys());
        }
        if options.unclean {
            let effect = format!("may lose acknowledged records of topic {topic}");
            options.confirmation.ask(cluster, &effect)?;
        }
    } else if options.unclean {
        let effect = "may lose acknowledged records of every offline partition";
        options.confirmation.ask(cluster, effect)?;
    }
    indexes.sort_unstable();
    indexes.dedup();
    let topics = options.topic.iter().map(|topic| TopicPartitions {
        topic,
        partitions: Array::from(&indexes),
    });
    let topics: Vec<_> = topics.collect();
    let request = ElectLeadersRequest {
        election_type: i8::from(options.unclean),
        topic_partitions: options.topic.as_ref().map(|_| Array::from(&topics)),
        timeout_ms: REQUEST_TIMEOUT_MS,
    };
    let (mut table, mut failures) = (Table::new(&["topic", "partition", "status"]), Vec::new());
    let response = client.call_any(&request, |response| {
        check(response.error_code, None)?;
        for topic in response.replica_election_results.iter() {
            for it in topic.partition_result.iter() {
                let (name, index) = (topic.topic, it.partition_id);
                let mut row = |status| table.row([json!(name), json!(index), json!(status)]);
                match check(it.error_code, it.error_message) {
                    Ok(()) => row("elected"),
                    Err(_) if it.error_code == ErrorCode::ElectionNotNeeded.code() => {
                        row("unchanged")
                    }
                    Err(error) => failures
                        .push(error.context(format!("cannot elect a leader of {name}-{index}"))),
                }
            }
        }
        Ok(())
    });
    response.await.context("cannot elect leaders")?;
    if failures.is_empty() && table.json()[0].is_null() {
        output::warn(match options.unclean {
            true => "every partition has a leader",
            false => "every partition has its preferred leader",
        });
    }
    format.outcomes(&table, &failures)
}

async fn move_partition(
    client: &mut Client,
    cluster: &Identity,
    options: &Move,
    format: Format,
) -> Result<()> {
    let (target, wanted) = (&options.target, &options.replicas);
    let removing = target
        .reassignment(client)
        .await?
        .map_or(0, |it| it.removing.len());
    let factor = target
        .replicas(client)
        .await?
        .len()
        .saturating_sub(removing);
    if wanted.len() < factor {
        let effect = format!(
            "lowers the replication factor of {target} from {factor} to {}",
            wanted.len()
        );
        options.confirmation.ask(cluster, &effect)?;
    }
    let started = reassign(client, target, Some(wanted)).await;
    started.with_context(|| format!("cannot move {target}"))?;
    if options.no_wait {
        return target.print("moving", format);
    }
    let mut shown = String::new();
    while let Some(moving) = target.reassignment(client).await? {
        let line = progress(client, &moving)
            .await
            .unwrap_or_else(|error| format!("{error:#}"));
        if line != shown {
            output::warn(Printable(&format!("{target}: {line}")));
            shown = line;
        }
        monoio::time::sleep(POLL_PAUSE).await;
    }
    // A broker's metadata may be a moment behind the controllers.
    let mut replicas = target.replicas(client).await?;
    for _ in 0..10 {
        if replicas != *wanted {
            monoio::time::sleep(POLL_PAUSE).await;
            replicas = target.replicas(client).await?;
        }
    }
    ensure!(
        replicas == *wanted,
        "the move was cancelled or replaced: {target} is on brokers {replicas:?}"
    );
    target.print("moved", format)
}

async fn progress(client: &mut Client, moving: &Reassignment) -> Result<String> {
    let (topic, index) = &moving.partition;
    let metadata = client.metadata(Some(&[topic])).await?;
    let mut size_on = async |address: &str| {
        let dirs = client.log_dirs(address).await?;
        let size = dirs.iter().find_map(|it| it.sizes.get(&moving.partition));
        anyhow::Ok(size.copied().unwrap_or(0))
    };
    let total = size_on(metadata.leader(topic, *index)?).await?;
    let mut parts = Vec::new();
    for id in &moving.adding {
        parts.push(match metadata.brokers.get(id) {
            Some(address) => format!(
                "broker {id} has {} of {total} bytes",
                size_on(address).await?
            ),
            None => format!("broker {id} is down"),
        });
    }
    if parts.is_empty() {
        parts.push("waiting for all remaining replicas to be in sync".to_owned());
    }
    Ok(parts.join(", "))
}

/// Without replicas, cancels the move.
async fn reassign(client: &mut Client, target: &Target, replicas: Option<&[i32]>) -> Result<()> {
    let partitions = [ReassignablePartition {
        partition_index: target.partition,
        replicas: replicas.map(Array::from),
    }];
    let topics = [ReassignableTopic {
        name: &target.topic,
        partitions: Array::from(&partitions),
    }];
    let request = AlterPartitionReassignmentsRequest {
        timeout_ms: REQUEST_TIMEOUT_MS,
        topics: Array::from(&topics),
        ..Default::default()
    };
    let response = client.call_any(&request, |response| {
        check(response.error_code, response.error_message)?;
        let mut results = response
            .responses
            .iter()
            .flat_map(|it| it.partitions.iter());
        results.try_for_each(|it| check(it.error_code, it.error_message))
    });
    response.await
}

async fn list_moves(client: &mut Client, format: Format) -> Result<()> {
    let mut table = Table::new(&["topic", "partition", "replicas", "adding", "removing"]);
    for it in client.reassignments().await? {
        let (topic, partition) = it.partition;
        table.row([
            json!(topic),
            json!(partition),
            json!(it.replicas),
            json!(it.adding),
            json!(it.removing),
        ]);
    }
    format.table(&table)
}
