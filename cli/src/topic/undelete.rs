//! `millrace topic undelete`. It takes the records from the brokers' disks, the remote tier or the
//! backup, whichever has the most.

use super::deleted::{Listed, read_all, summarize};
use crate::backup::time_restore::{RestoreTarget, TimeRestoreRequest, restore_topic_at};
use crate::confirm::Confirmation;
use crate::control::answers::Form;
use crate::output::{self, Format, Table, counted};
use crate::status::optional::OptionalControllers;
use crate::target::Identity;
use anyhow::{Context, Result, ensure};
use clap::Args;
use control_api::ids::TopicId;
use control_api::succession::{RUNNING_GROUPS, RUNNING_GROUPS_WAIT};
use kafka_client::Client;
use kafka_client::clock::now;
use kafka_client::deleted_topics::Undeletion;
use kafka_client::metadata::Partition;
use kafka_client::offsets::LATEST;
use serde_json::json;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(50);
/// Brokers learn of a deletion at slightly different times.
const LISTING_WAIT: Duration = Duration::from_secs(2);
const FOLLOWER_WAIT: Duration = Duration::from_secs(5);
const LEADER_WAIT: Duration = Duration::from_secs(60);
const LOAD_WAIT: Duration = Duration::from_secs(86_400);

#[derive(Args)]
pub(super) struct Undelete {
    /// The deleted topic's name, or its id if several have that name
    topic: String,
    /// The name that it gets [default: the one that it had]
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// If a topic has that name, delete it in the same step. It can be undeleted in turn
    #[arg(long)]
    replace: bool,
    /// Undelete it although the ACLs of its name let clients read it that could not at its deletion. This needs Alter on the cluster
    #[arg(long)]
    allow_new_readers: bool,
    /// Take only what the brokers' disks still have, even if the backup has more
    #[arg(long)]
    without_backup: bool,
    #[command(flatten)]
    controllers: OptionalControllers,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn run(
    client: &mut Client,
    cluster: &Identity,
    options: &Undelete,
    format: Format,
) -> Result<()> {
    let undeleted = undelete(client, cluster, options).await;
    let name = undeleted.with_context(|| format!("cannot undelete topic {}", options.topic))?;
    let mut table = Table::new(&["topic", "status"]);
    table.row([json!(name), json!("undeleted")]);
    format.table(&table)
}

/// Returns the topic's name.
async fn undelete(client: &mut Client, cluster: &Identity, options: &Undelete) -> Result<String> {
    let listed = find(client, &options.topic).await?;
    let topic = &listed.topic;
    let name = options.new_name.as_ref().unwrap_or(&topic.name);
    let metadata = client.metadata(Some(&[name])).await?;
    let replaced = metadata
        .topic_ids
        .get(name)
        .map(|it| TopicId(it.0).to_string());
    ensure!(
        replaced.is_none() || options.replace,
        "topic {name} exists, which a client may have created again; add --replace, or choose another name with --as"
    );
    // Otherwise, repeating a command that has succeeded would undo it.
    ensure!(
        replaced.is_none()
            || !topic.is_replaced
            || *name != topic.name
            || options.topic == topic.id,
        "the live topic has replaced the deleted one of this name; to go back to that, use its id {}",
        topic.id
    );
    if listed.erased_partitions() > 0 && topic.is_in_backup && !options.without_backup {
        load_from_backup(cluster, options, &listed, name)?;
    } else {
        let replacement = replaced
            .as_ref()
            .map(|_| format!("deletes the live topic {name}"));
        let effects = Vec::from_iter(replacement.into_iter().chain(describe_loss(&listed)));
        if !effects.is_empty() {
            options.confirmation.ask(cluster, &effects.join(", and "))?;
        }
        let undeletion = Undeletion {
            id: &topic.id,
            name,
            replaced: replaced.as_deref(),
            allows_new_readers: options.allow_new_readers,
        };
        request(client, &listed.address, &undeletion).await?;
        wait_until_served(client, name, topic.partitions).await?;
    }
    wait_for_followers(client, name).await?;
    Ok(name.clone())
}

async fn request(client: &mut Client, address: &str, undeletion: &Undeletion<'_>) -> Result<()> {
    let deadline = now() + RUNNING_GROUPS_WAIT;
    loop {
        match client.undelete_topic(address, undeletion).await {
            Err(error) if format!("{error:#}").contains(RUNNING_GROUPS) && now() < deadline => {
                monoio::time::sleep(Duration::from_secs(1)).await;
            }
            result => return result,
        }
    }
}

/// Restores the last backup before the deletion.
fn load_from_backup(
    cluster: &Identity,
    options: &Undelete,
    listed: &Listed,
    name: &str,
) -> Result<()> {
    let erased = counted(listed.erased_partitions() as u64, "partition");
    let reason = format!("no broker has {erased} any more");
    let controllers = options.controllers.load()?.with_context(|| {
        format!("{reason}, and loading the backup needs --controllers; to do without, add --without-backup")
    })?;
    if !listed.complete_partitions.is_empty() {
        let effect = format!(
            "takes all partitions from the last backup before the deletion, because {reason}. The others may have later records, which --without-backup keeps"
        );
        options.confirmation.ask(cluster, &effect)?;
    }
    output::note(&format!("{reason}, so the records come from the backup"));
    let controllers = controllers.of_cluster(cluster);
    let request = TimeRestoreRequest {
        name: &listed.topic.name,
        source: Some(&listed.topic.id),
        at_ms: listed
            .topic
            .deleted_ms
            .context("its deletion has no time")?,
        target: RestoreTarget::Name {
            name,
            may_replace: options.replace,
        },
        allows_new_readers: options.allow_new_readers,
        wait: LOAD_WAIT,
    };
    let confirm = |effect: &str| options.confirmation.ask(cluster, effect);
    let client = &controllers.client;
    let restoring = restore_topic_at(client, &request, confirm, output::note, Form::Table);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let answer = builder.enable_all().build()?.block_on(restoring);
    let answer =
        answer.context("its backup was not loaded; --without-backup takes what the disks have")?;
    output::note(answer.text.trim_end());
    ensure!(answer.healthy, "the restored topic is incomplete");
    Ok(())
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
    let deadline = now() + LEADER_WAIT;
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
            "it is undeleted as {name}, but does not serve {} yet ({cause}); see `millrace status`",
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
