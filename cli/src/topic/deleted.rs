//! `millrace topic list --deleted` and `undelete`.

use crate::confirm::Confirmation;
use crate::output::{Format, counted};
use crate::target::Identity;
use anyhow::{Context, Result, ensure};
use clap::Args;
use controlplane::operator::{Table, format_time};
use kafka_client::clock::now;
use kafka_client::deleted_topics::DeletedTopic;
use kafka_client::metadata::Partition;
use kafka_client::offsets::LATEST;
use kafka_client::{Client, retry};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const POLL: Duration = Duration::from_millis(50);
/// Brokers learn of a deletion at slightly different times.
const LISTING_WAIT: Duration = Duration::from_secs(2);
const FOLLOWER_WAIT: Duration = Duration::from_secs(5);
/// For leaders to be elected.
const RESULT_WAIT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(super) struct Undelete {
    /// The deleted topic's name, or its id if several have that name
    topic: String,
    /// The name that it gets [default: the one that it had]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    #[command(flatten)]
    confirmation: Confirmation,
}

/// A deleted topic, over all running brokers.
struct Listed {
    /// As the broker at `address` has listed it.
    topic: DeletedTopic,
    address: String,
    bytes: u64,
    complete_partitions: BTreeSet<i32>,
}

impl Listed {
    fn is_named(&self, name_or_id: &str) -> bool {
        self.topic.name == name_or_id || self.topic.id == name_or_id
    }

    fn incomplete_partitions(&self) -> usize {
        (self.topic.partitions).saturating_sub(self.complete_partitions.len())
    }
}

/// In the order of their deletion.
async fn read_all(client: &mut Client) -> Result<Vec<Listed>> {
    let all = retry(async || {
        let mut all: BTreeMap<(u64, String), Listed> = BTreeMap::new();
        for (id, address) in client.metadata(Some(&[])).await?.brokers {
            let topics = client.deleted_topics(&address).await;
            for topic in topics.with_context(|| format!("broker {id}"))? {
                let key = (topic.index, topic.id.clone());
                let listed = all.entry(key).or_insert_with(|| Listed {
                    topic: topic.clone(),
                    address: address.clone(),
                    bytes: 0,
                    complete_partitions: BTreeSet::new(),
                });
                listed.bytes = listed.bytes.saturating_add(topic.bytes);
                listed.complete_partitions.extend(topic.complete_partitions);
            }
        }
        Ok(all.into_values().collect())
    });
    all.await.context("cannot list the deleted topics")
}

pub(super) async fn list(client: &mut Client, format: Format) -> Result<()> {
    let mut table = Table::new(&[
        "topic",
        "id",
        "partitions",
        "complete",
        "bytes",
        "deleted",
        "expires",
    ]);
    for listed in read_all(client).await? {
        let topic = &listed.topic;
        table.row([
            json!(topic.name),
            json!(topic.id),
            json!(topic.partitions),
            json!(listed.complete_partitions.len()),
            json!(listed.bytes),
            json!(topic.deleted_ms.map(format_time)),
            json!(topic.expires_ms.map(format_time)),
        ]);
    }
    format.table(&table)
}

pub(super) async fn undelete(
    client: &mut Client,
    cluster: &Identity,
    options: &Undelete,
    format: Format,
) -> Result<()> {
    let failed = || format!("cannot undelete topic {}", options.topic);
    let listed = find(client, &options.topic).await.with_context(failed)?;
    let topic = &listed.topic;
    let name = options.new_name.as_ref().unwrap_or(&topic.name);
    let metadata = client.metadata(Some(&[name])).await?;
    ensure!(
        !metadata.topics.contains_key(name),
        "{}: topic {name} exists, which a client may have created again; delete it, or choose another name with --as",
        failed()
    );
    if let Some(effect) = describe_loss(&listed) {
        options.confirmation.ask(cluster, &effect)?;
    }
    let undeleted = client.undelete_topic(&listed.address, &topic.id, name);
    undeleted.await.with_context(failed)?;
    wait_until_served(client, name, topic.partitions).await?;
    wait_for_followers(client, name).await?;
    let mut table = Table::new(&["topic", "status"]);
    table.row([json!(name), json!("undeleted")]);
    format.table(&table)
}

async fn find(client: &mut Client, name_or_id: &str) -> Result<Listed> {
    let deadline = now() + LISTING_WAIT;
    loop {
        let mut named = read_all(client).await?;
        named.retain(|it| it.is_named(name_or_id));
        // The last one may be what a running producer has created after the deletion.
        ensure!(
            named.len() < 2,
            "several deleted topics have this name; choose one by its id: {}",
            summarize(&named)
        );
        let found = named.pop();
        if now() >= deadline || (found.as_ref()).is_some_and(|it| it.incomplete_partitions() == 0) {
            return found.context(
                "it was not deleted, or its retention has ended; see `millrace topic list --deleted`",
            );
        }
        monoio::time::sleep(POLL).await;
    }
}

fn summarize(topics: &[Listed]) -> String {
    let summaries = topics.iter().map(|it| {
        let partitions = counted(it.topic.partitions as u64, "partition");
        format!("{} ({partitions}, {} bytes)", it.topic.id, it.bytes)
    });
    Vec::from_iter(summaries).join(", ")
}

fn describe_loss(listed: &Listed) -> Option<String> {
    let name = &listed.topic.name;
    if listed.topic.expires_ms.is_none() {
        return Some(format!(
            "restores only the records of topic {name} that are in tiered storage, and no offsets of groups"
        ));
    }
    let incomplete = listed.incomplete_partitions();
    (incomplete > 0).then(|| {
        format!(
            "undeletes topic {name}, although no running broker has all records of {}",
            counted(incomplete as u64, "partition")
        )
    })
}

async fn wait_until_served(client: &mut Client, name: &str, count: usize) -> Result<()> {
    let deadline = now() + RESULT_WAIT;
    let mut awaited = Vec::from_iter((0..).take(count).map(|index| (name.to_owned(), index)));
    loop {
        let cause = match client.offsets_at(&awaited, LATEST).await {
            Ok(ends) => {
                awaited.retain(|it| !ends.contains_key(it));
                "no leader".to_owned()
            }
            // The records may be those of another team.
            Err(error) if kafka_client::error::is_denied(&error) => return Ok(()),
            Err(error) => format!("{error:#}"),
        };
        if awaited.is_empty() {
            return Ok(());
        }
        ensure!(
            now() < deadline,
            "undeleted topic {name}, but it does not serve {} yet ({cause}); see `millrace status`",
            counted(awaited.len() as u64, "partition")
        );
        monoio::time::sleep(POLL).await;
    }
}

/// Writes need them, and they join the ISR within moments, unless they have lost their records.
async fn wait_for_followers(client: &mut Client, name: &str) -> Result<()> {
    let deadline = now() + FOLLOWER_WAIT;
    while now() < deadline {
        let metadata = client.metadata(Some(&[name])).await?;
        let is_awaited = |partition: &Partition| {
            let mut replicas = partition.replicas.iter();
            replicas.any(|id| metadata.brokers.contains_key(id) && !partition.isr.contains(id))
        };
        if !(metadata.topics.values()).any(|partitions| partitions.values().any(is_awaited)) {
            break;
        }
        monoio::time::sleep(POLL).await;
    }
    Ok(())
}
