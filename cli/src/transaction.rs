//! `millrace txn`: lists, describes and aborts transactions (KIP-664).

use crate::client_options::ClientOptions;
use crate::confirm::Confirmation;
use crate::output::{Format, Table};
use crate::target::{Access, Identity, Sources};
use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand, value_parser};
use kafka_client::clock::wall_clock_ms;
use kafka_client::error::check;
use kafka_client::{Client, Coordinator, retry};
use serde_json::json;
use std::collections::BTreeMap;
use wire::Array;
use wire::messages::describe_producers::{DescribeProducersRequest, ProducerState, TopicRequest};
use wire::messages::write_txn_markers::{
    WritableTxnMarker, WritableTxnMarkerTopic, WriteTxnMarkersRequest,
};
use wire::messages::{DescribeTransactionsRequest, InitProducerIdRequest, ListTransactionsRequest};

const OPEN_STATES: [&str; 4] = [
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "PrepareEpochFence",
];

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// List the open transactions, as their coordinators know them
    #[command(alias = "ls")]
    List {
        /// Also list the transactional ids that have no open transaction
        #[arg(long)]
        all: bool,
    },
    /// Show the state, the age and the partitions of a transaction
    Describe {
        /// The transactional id
        id: String,
    },
    /// Abort an open transaction in all its partitions, and fence its producer
    Abort {
        /// The transactional id
        id: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// List the transactions that hold back the read_committed consumers of a topic, as its leaders know them
    Open {
        /// The topic to inspect
        topic: String,
    },
    /// Abort a hanging transaction in one partition, without telling its coordinator
    AbortPartition(AbortPartition),
}

#[derive(Args)]
struct AbortPartition {
    /// The partition's topic
    topic: String,
    /// The partition's number
    #[arg(short, long, value_parser = value_parser!(i32).range(0..))]
    partition: i32,
    /// The transaction's first offset, as `txn open` shows it
    #[arg(long, value_name = "OFFSET", value_parser = value_parser!(i64).range(0..))]
    start_offset: i64,
    #[command(flatten)]
    confirmation: Confirmation,
}

struct Transaction {
    state: String,
    producer_id: i64,
    producer_epoch: i16,
    timeout_ms: i32,
    start_ms: i64,
    partitions: Vec<String>,
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List { .. } | Command::Describe { .. } | Command::Open { .. } => Access::Read,
        Command::Abort { .. } | Command::AbortPartition(_) => Access::Change,
    };
    client.run(sources, access, async |client, cluster, format| {
        let table = match &command {
            Command::List { all } => {
                let listed = retry(async || list(client, *all).await).await;
                listed.context("cannot list the transactions")?
            }
            Command::Describe { id } => return show(id, &describe(client, id).await?, format),
            Command::Abort { id, confirmation } => {
                abort(client, cluster, id, *confirmation).await?
            }
            Command::Open { topic } => return list_open(client, topic, format).await,
            Command::AbortPartition(options) => abort_partition(client, cluster, options).await?,
        };
        format.table(&table)
    })
}

async fn list(client: &mut Client, all: bool) -> Result<Table> {
    let states = if all { &[][..] } else { &OPEN_STATES };
    let request = ListTransactionsRequest {
        state_filters: Array::from(states),
        ..Default::default()
    };
    let mut rows = BTreeMap::new();
    for (broker, address) in client.metadata(Some(&[])).await?.brokers {
        let response = client.call(&address, &request, |response| {
            for it in response.transaction_states.iter() {
                let id = it.transactional_id;
                let row = [
                    json!(id),
                    json!(it.transaction_state),
                    json!(it.producer_id),
                    json!(broker),
                ];
                rows.insert(id.to_owned(), row);
            }
            check(response.error_code, None)
        });
        response.await?;
    }
    let mut table = Table::new(&["transactional_id", "state", "producer_id", "coordinator"]);
    rows.into_values().for_each(|row| table.row(row));
    Ok(table)
}

async fn describe(client: &mut Client, id: &str) -> Result<Transaction> {
    let ids = [id];
    let request = DescribeTransactionsRequest {
        transactional_ids: Array::from(&ids),
    };
    let response = client.call_coordinator(Coordinator::Transaction(id), &request, |response| {
        let found = response.transaction_states.iter().next();
        let found = found.context("the response has no transaction")?;
        check(found.error_code, None)?;
        let partitions = found.topics.iter().flat_map(|topic| {
            let indexes = topic.partitions.iter();
            indexes.map(move |index| format!("{}-{index}", topic.topic))
        });
        Ok(Transaction {
            state: found.transaction_state.to_owned(),
            producer_id: found.producer_id,
            producer_epoch: found.producer_epoch,
            timeout_ms: found.transaction_timeout_ms,
            start_ms: found.transaction_start_time_ms,
            partitions: partitions.collect(),
        })
    });
    (response.await).with_context(|| format!("cannot describe transaction {id}"))
}

fn show(id: &str, it: &Transaction, format: Format) -> Result<()> {
    let mut table = Table::new(&[
        "transactional_id",
        "state",
        "producer_id",
        "producer_epoch",
        "timeout_ms",
        "age_ms",
        "partitions",
    ]);
    let is_open = OPEN_STATES.contains(&it.state.as_str());
    table.row([
        json!(id),
        json!(it.state),
        json!(it.producer_id),
        json!(it.producer_epoch),
        json!(it.timeout_ms),
        json!(age_ms(it.start_ms).filter(|_| is_open)),
        json!(it.partitions),
    ]);
    format.print(&table.text(), &table.json()[0])
}

fn age_ms(timestamp_ms: i64) -> Option<i64> {
    (timestamp_ms >= 0).then(|| (wall_clock_ms() - timestamp_ms).max(0))
}

/// Takes over the transactional id, as a new instance of its producer would.
async fn abort(
    client: &mut Client,
    cluster: &Identity,
    id: &str,
    confirmation: Confirmation,
) -> Result<Table> {
    let found = describe(client, id).await?;
    ensure!(
        found.state == "Ongoing",
        "transaction {id} cannot be aborted: its state is {}",
        found.state
    );
    confirmation.ask(
        cluster,
        &format!("discards the uncommitted records of transaction {id} and fences its producer"),
    )?;
    let request = InitProducerIdRequest {
        transactional_id: Some(id),
        transaction_timeout_ms: found.timeout_ms,
        ..Default::default()
    };
    let response = client.call_coordinator(Coordinator::Transaction(id), &request, |response| {
        check(response.error_code, None)
    });
    (response.await).with_context(|| format!("cannot abort transaction {id}"))?;
    // The producer may have committed first, so the only certain result is that it is fenced.
    let mut table = Table::new(&["transactional_id", "status"]);
    table.row([json!(id), json!("fenced")]);
    Ok(table)
}

async fn list_open(client: &mut Client, topic: &str, format: Format) -> Result<()> {
    let metadata = client.metadata(Some(&[topic])).await?;
    let mut table = Table::new(&[
        "partition",
        "producer_id",
        "producer_epoch",
        "start_offset",
        "idle_ms",
    ]);
    let mut failures = Vec::new();
    for &index in metadata.topic(topic)?.keys() {
        let open = match metadata.leader(topic, index) {
            Ok(leader) => open_transactions(client, leader, topic, index).await,
            Err(error) => Err(error),
        };
        for it in open
            .map_err(|error| failures.push(error))
            .unwrap_or_default()
        {
            table.row([
                json!(index),
                json!(it.producer_id),
                json!(it.producer_epoch),
                json!(it.current_txn_start_offset),
                json!(age_ms(it.last_timestamp)),
            ]);
        }
    }
    format.outcomes(&table, &failures)
}

async fn open_transactions(
    client: &mut Client,
    leader: &str,
    name: &str,
    index: i32,
) -> Result<Vec<ProducerState>> {
    let indexes = [index];
    let topics = [TopicRequest {
        name,
        partition_indexes: Array::from(&indexes),
    }];
    let request = DescribeProducersRequest {
        topics: Array::from(&topics),
    };
    let response = client.call(leader, &request, |response| {
        let partition = response
            .topics
            .iter()
            .flat_map(|it| it.partitions.iter())
            .next();
        let partition = partition.context("the response has no partition")?;
        check(partition.error_code, partition.error_message)?;
        let producers = partition.active_producers.iter();
        Ok(producers
            .filter(|it| it.current_txn_start_offset >= 0)
            .collect())
    });
    (response.await).with_context(|| format!("cannot list the producers of {name}-{index}"))
}

async fn abort_partition(
    client: &mut Client,
    cluster: &Identity,
    options: &AbortPartition,
) -> Result<Table> {
    let (name, index, start) = (
        options.topic.as_str(),
        options.partition,
        options.start_offset,
    );
    // Before the lookup, so that the marker cannot hit a transaction that began during the question.
    options.confirmation.ask(cluster, &format!(
        "aborts a transaction in {name}-{index} alone; if its producer commits it later, only a part of it is committed"
    ))?;
    let metadata = client.metadata(Some(&[name])).await?;
    let leader = metadata.leader(name, index)?;
    let open = open_transactions(client, leader, name, index).await?;
    let found = open.iter().find(|it| it.current_txn_start_offset == start);
    let found = found.with_context(|| {
        format!("no open transaction starts at offset {start} of {name}-{index}")
    })?;
    let indexes = [index];
    let topics = [WritableTxnMarkerTopic {
        name,
        partition_indexes: Array::from(&indexes),
    }];
    let markers = [WritableTxnMarker {
        producer_id: found.producer_id,
        producer_epoch: i16::try_from(found.producer_epoch)?,
        transaction_result: false,
        topics: Array::from(&topics),
        coordinator_epoch: found.coordinator_epoch.max(0),
        ..Default::default()
    }];
    let request = WriteTxnMarkersRequest {
        markers: Array::from(&markers),
    };
    let response = client.call(leader, &request, |response| {
        let topics = response.markers.iter().flat_map(|it| it.topics.iter());
        let mut results = topics.flat_map(|it| it.partitions.iter());
        results.try_for_each(|it| check(it.error_code, None))
    });
    response.await.context("cannot abort the transaction")?;
    let mut table = Table::new(&["topic", "partition", "producer_id", "status"]);
    table.row([
        json!(name),
        json!(index),
        json!(found.producer_id),
        json!("aborted"),
    ]);
    Ok(table)
}
