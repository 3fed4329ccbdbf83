//! Deletes the continuous backup, loads a topic from it, and finds what `status` says about it.

use super::replacement::{await_service, check_readers};
use crate::control::answers::{Answer, Form};
use crate::control::problems::{some, topic_name};
use crate::control::waiting::{ASK_TIME_MAX, metadata, whole_metadata};
use crate::health::partition_health::Findings;
use crate::time::format_time;
use anyhow::{Context, bail, ensure};
use config_tables::backup::{BackupConfig, INTERVAL_MS};
use config_tables::balancer::BYTES_PER_SECOND;
use control_api::backup::{
    BackupChange, BackupDeletion, BackupSummary, LoadPlan, REPLACEMENT_PREFIX,
};
use control_api::calls::{ChangeBackup, DeleteTopics, DescribeStorage};
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::NewTopic;
use control_api::storage_health::LossCause;
use serde_json::json;
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Each look fetches the whole metadata.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// The subjects under which the controllers show these reports.
const LATE: &str = "backup: was late";
const CATCHING_UP: &str = "backup: was catching up";

/// What `topic restore --lost` is asked for.
pub(crate) struct LostCopiesRequest<'a> {
    pub(crate) name: &'a str,
    pub(crate) new_name: &'a str,
    pub(crate) allows_new_readers: bool,
    /// `None` for all.
    pub(crate) partitions: Option<Vec<u32>>,
    pub(crate) wait: Duration,
}

/// A deletion that waits for the operator's confirmation.
pub(crate) struct PlannedDeletion {
    deletion: BackupDeletion,
    bytes: u64,
    description: String,
}

impl PlannedDeletion {
    /// Of the whole backup, or only of the lost copies: those of one topic, or of all.
    pub(crate) async fn new(
        client: &ControlClient,
        only_lost: bool,
        topic: Option<&str>,
    ) -> anyhow::Result<Self> {
        let image = metadata(client).await?;
        let summary = summary(&image)?;
        let mut lost = summary.lost.clone();
        if let Some(name) = topic {
            let topic = image.topic(name);
            let topic = topic.with_context(|| format!("topic {name} does not exist"))?;
            lost.retain(|id, _| *id == topic.id);
        }
        let lost_bytes: u64 = lost.values().map(|it| it.bytes).sum();
        let names = Vec::from_iter(lost.keys().map(|id| topic_name(&image, *id)));
        let copies = format!(
            "the only copies of records that {} lost ({})",
            some(&names),
            size(lost_bytes)
        );
        if only_lost {
            let index_max = lost.values().map(|it| it.index).max();
            let deletion = BackupDeletion::LostCopies {
                index_max: index_max.context("the backup has no such lost copies")?,
                topics: lost.into_keys().collect(),
            };
            return Ok(PlannedDeletion {
                deletion,
                bytes: lost_bytes,
                description: copies,
            });
        }
        ensure!(
            config(&image).interval_ms.is_none(),
            "the backup is in use; pause it first with `millrace cluster config --set {INTERVAL_MS}=0`"
        );
        let mut description = format!(
            "the backup of {} partitions ({}, {})",
            summary.partitions,
            size(summary.bytes),
            describe_point(summary.recovery_point_ms)
        );
        if !lost.is_empty() {
            description += &format!(", and {copies}");
        }
        Ok(PlannedDeletion {
            deletion: BackupDeletion::Everything,
            bytes: summary.bytes + lost_bytes,
            description,
        })
    }

    pub(crate) fn description(&self) -> &str {
        &self.description
    }

    /// Returns once the store's newest snapshot no longer has it.
    pub(crate) async fn run(
        self,
        client: &ControlClient,
        wait: Duration,
        form: Form,
    ) -> anyhow::Result<Answer> {
        let call = ChangeBackup(BackupChange::Delete(self.deletion));
        let requested = client.call(call, ASK_TIME_MAX).await;
        requested.context("cannot delete the backup")?;
        let is_done = |image: &MetadataImage| image.backup.deletions.is_empty();
        wait_for(client, wait, "the deletion", is_done).await?;
        let text = match form {
            Form::Json => format!("{:#}\n", json!({ "deleted_bytes": self.bytes })),
            Form::Table => format!(
                "deleted {}; the brokers remove the objects after their tiered_delete_delay\n",
                self.description
            ),
        };
        Ok(Answer {
            text,
            healthy: true,
        })
    }
}

/// Creates a topic with the backup's records of a topic that exists, and waits until it is loaded.
pub(crate) async fn load_lost_copies(
    client: &ControlClient,
    request: &LostCopiesRequest<'_>,
    form: Form,
) -> anyhow::Result<Answer> {
    let new_name = request.new_name;
    summary(&metadata(client).await?)?;
    let image = whole_metadata(client).await?;
    let source = image.topic(request.name).context("it does not exist")?;
    let is_loading =
        |id| (image.backup.unfinished_load(id)).is_some_and(|it| it.source == source.id);
    let id = match image.topic(new_name) {
        Some(topic) if is_loading(topic.id) => topic.id,
        Some(_) => bail!("topic {new_name} exists; choose another name with --as"),
        None => {
            check_readers(
                client,
                &image,
                source.id,
                new_name,
                request.allows_new_readers,
            )
            .await?;
            let from = LoadSource::Latest(request.partitions.clone());
            begin_load(client, source, new_name, from).await?
        }
    };
    let plan = await_load(client, id, request.wait, &|_| ()).await?;
    if plan.bytes == 0 {
        let deletion = DeleteTopics { topics: vec![id] };
        client.call(deletion, ASK_TIME_MAX).await?;
        bail!("the backup has no records of it");
    }
    await_service(client, id, new_name).await?;
    let gaps = count_gaps(client, id).await?;
    let partitions = source.partitions.len();
    let object = json!({
        "topic": new_name,
        "partitions": partitions,
        "bytes": plan.bytes,
        "lost_copies": plan.lost_copies,
        "incomplete_partitions": gaps,
    });
    Ok(Answer {
        text: match form {
            Form::Json => format!("{object:#}\n"),
            Form::Table => describe_load(new_name, partitions, &plan, gaps),
        },
        healthy: gaps == 0,
    })
}

/// Which copies a new topic gets.
pub(crate) enum LoadSource {
    /// The lost or current ones of these partitions. `None` for all.
    Latest(Option<Vec<u32>>),
    /// Those of the last cut before this time, for so many partitions.
    Earlier { at_ms: i64, partitions: usize },
}

/// For a loaded topic. Retention would delete old records before anybody has read them.
pub(crate) fn keeping_configs(mut configs: BTreeMap<String, String>) -> BTreeMap<String, String> {
    configs.retain(|name, _| !name.starts_with("remote.") && !name.starts_with("local.retention."));
    configs.remove("deletion.protection");
    for name in ["retention.ms", "retention.bytes"] {
        configs.insert(name.to_owned(), "-1".to_owned());
    }
    configs
}

pub(crate) async fn begin_load(
    client: &ControlClient,
    source: &TopicRecord,
    name: &str,
    from: LoadSource,
) -> anyhow::Result<TopicId> {
    let mut configs = keeping_configs(source.configs.clone());
    let mut count = source.partitions.len();
    let (partitions, at_ms) = match from {
        LoadSource::Latest(partitions) => (partitions, None),
        LoadSource::Earlier { at_ms, partitions } => {
            count = partitions;
            // Turning compaction on may have been the mistake.
            configs.insert("cleanup.policy".to_owned(), "delete".to_owned());
            (None, Some(at_ms))
        }
    };
    let mut numbers = partitions.iter().flatten();
    if let Some(number) = numbers.find(|it| **it as usize >= count) {
        bail!("it has no partition {number}");
    }
    // A reassignment adds replicas for a while.
    let replicas = source.partitions.iter().map(|it| it.replicas.len()).min();
    let topic = NewTopic {
        name: name.to_owned(),
        id: TopicId::random(rand::random),
        partitions: i32::try_from(count)?,
        replication_factor: i16::try_from(replicas.unwrap_or(1))?,
        assignment: Vec::new(),
        configs,
    };
    let id = topic.id;
    let change = BackupChange::BeginLoad {
        topic,
        source: source.id,
        partitions,
        at_ms,
    };
    client.call(ChangeBackup(change), ASK_TIME_MAX).await?;
    Ok(id)
}

pub(crate) async fn await_plan(
    client: &ControlClient,
    id: TopicId,
    wait: Duration,
) -> anyhow::Result<LoadPlan> {
    let plan = Cell::new(None);
    let is_done = |image: &MetadataImage| {
        let load = image.backup.loads.get(&id);
        plan.set(load.and_then(|it| it.plan.clone()));
        load.is_none_or(|it| it.plan.is_some() || it.is_finished)
    };
    wait_for(client, wait, "the load", is_done).await?;
    plan.take().context("the new topic was deleted")
}

/// `progress` gets a line whenever the load has advanced.
pub(crate) async fn await_load(
    client: &ControlClient,
    id: TopicId,
    wait: Duration,
    progress: &impl Fn(&str),
) -> anyhow::Result<LoadPlan> {
    let shown = Cell::new(None);
    let is_done = |image: &MetadataImage| {
        let known = image.backup.unfinished_load(id).zip(image.topics.get(&id));
        if let Some((load, topic)) = known
            && let Some(plan) = &load.plan
            && shown.replace(Some(load.loaded_partitions)) != Some(load.loaded_partitions)
        {
            progress(&format!(
                "loading {} into {} at the rate of {BYTES_PER_SECOND}: {} of {} partitions done",
                size(plan.bytes),
                topic.name,
                load.loaded_partitions,
                topic.partitions.len()
            ));
        }
        known.is_none()
    };
    wait_for(client, wait, "the load", is_done).await?;
    let image = whole_metadata(client).await?;
    ensure!(image.is_live_or_retained(id), "the new topic was deleted");
    let plan = image.backup.loads.get(&id).and_then(|it| it.plan.clone());
    plan.context("the load has ended, but its result is no longer known")
}

/// How many partitions of a loaded topic have found an object missing or corrupt.
async fn count_gaps(client: &ControlClient, id: TopicId) -> anyhow::Result<usize> {
    let mut losses = client.call(DescribeStorage, ASK_TIME_MAX).await?.losses;
    losses.retain(|(topic, _, loss)| *topic == id && loss.cause == LossCause::IncompleteBackup);
    Ok(losses.len())
}

fn describe_load(name: &str, partitions: usize, plan: &LoadPlan, gaps: usize) -> String {
    let mut text = format!(
        "restored topic {name} with {partitions} partitions from the backup ({}, {}); its retention is unlimited\n",
        size(plan.bytes),
        describe_point(plan.recovery_point_ms)
    );
    if plan.lost_copies > 0 {
        let count = plan.lost_copies;
        text += &format!("{count} partitions are as they were before they lost records\n");
    }
    text += "not restored: the records that are only in tiered storage, and the groups' committed offsets\n";
    if gaps > 0 {
        text += &format!(
            "data loss: {gaps} partitions have gaps, because objects of the backup are missing or corrupt\n"
        );
    }
    text
}

async fn wait_for(
    client: &ControlClient,
    wait: Duration,
    what: &str,
    is_done: impl Fn(&MetadataImage) -> bool,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + wait;
    loop {
        if is_done(&metadata(client).await?) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "{what} has not ended yet, and continues; `millrace status` shows what it waits for"
        );
        sleep(LOOK_PAUSE).await;
    }
}

/// Sorts the failures that brokers have reported, and adds what the metadata says.
pub(crate) fn find(image: &MetadataImage, reported: Vec<String>) -> Findings {
    // A first copy may take long. It is a problem only if it does not advance.
    let is_catching_up = reported.iter().any(|it| it.starts_with(CATCHING_UP));
    let is_stalled = |line: &String| line.starts_with(LATE) && !is_catching_up;
    let (mut problems, mut warnings): (Vec<_>, Vec<_>) = reported.into_iter().partition(is_stalled);
    let config = config(image);
    if config.restore_sequence.is_some() {
        let text = "the restore has not ended: brokers are loading records from the backup";
        problems.push(text.to_owned());
    }
    for (topic, _) in image.backup.unfinished_loads() {
        let name = topic_name(image, *topic);
        warnings.push(format!(
            "loading: topic {name} waits for records from the backup"
        ));
    }
    for topic in image
        .backup
        .loads
        .keys()
        .filter_map(|it| image.topics.get(it))
    {
        if let Some(name) = topic.name.strip_prefix(REPLACEMENT_PREFIX)
            && image.backup.unfinished_load(topic.id).is_none()
        {
            warnings.push(format!(
                "loading: the replacement of topic {name} is loaded; repeat its command, or run `millrace topic restore --cancel -- {name}`"
            ));
        }
    }
    for (topic, succession) in image.pending_successions() {
        let holders = succession
            .unknown_ends
            .iter()
            .flat_map(|it| it.holders.last());
        let holders = BTreeSet::from_iter(holders.map(|id| format!("broker {id}")));
        let awaited = if holders.is_empty() {
            "its groups have rejoined".to_owned()
        } else {
            let brokers = some(&Vec::from_iter(holders));
            format!(
                "the end of its name's former topic is reported by {brokers}, or that topic is purged"
            )
        };
        let name = topic_name(image, topic);
        problems.push(format!(
            "restored topic {name} serves no client until {awaited}"
        ));
    }
    let Some(summary) = image.backup.restorable() else {
        return Findings { problems, warnings };
    };
    if config.interval_ms.is_none() {
        warnings.push(format!(
            "backup paused: it gets no new records ({}); set {INTERVAL_MS} to resume it, or run `millrace delete-backup`",
            describe_point(summary.recovery_point_ms)
        ));
    }
    if !summary.lost.is_empty() {
        let names = Vec::from_iter(summary.lost.keys().map(|id| topic_name(image, *id)));
        warnings.push(format!(
            "lost copies: the backup keeps records that {} lost; load them with `millrace topic restore TOPIC --lost --as NAME`, or run `millrace delete-backup --lost`",
            some(&names)
        ));
    }
    Findings { problems, warnings }
}

fn config(image: &MetadataImage) -> BackupConfig {
    BackupConfig::resolve(image.broker_configs.get(&None))
}

pub(crate) fn summary(image: &MetadataImage) -> anyhow::Result<&BackupSummary> {
    let needed = Level::SAFE_DEFAULTS;
    ensure!(
        image.feature_level >= needed,
        "this needs feature level {needed}; run `millrace features --raise {needed}`"
    );
    let summary = image.backup.summary.as_ref();
    summary.context("the brokers have reported no backup")
}

pub(crate) fn describe_point(recovery_point_ms: i64) -> String {
    match recovery_point_ms {
        0 => "first copy incomplete".to_owned(),
        ms => format!("recovery point {}", format_time(ms - ms % 1_000)),
    }
}

pub(crate) fn size(bytes: u64) -> String {
    format!("{} MiB", bytes.div_ceil(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_backup_is_a_problem_unless_its_first_copy_advances() {
        let image = MetadataImage::default();
        let late = format!("{LATE} 1 s ago: no backup is known to be complete");
        assert_eq!(find(&image, vec![late.clone()]).problems, [late.as_str()]);
        let advancing = find(&image, vec![late, format!("{CATCHING_UP} 2 s ago")]);
        assert_eq!((advancing.problems.len(), advancing.warnings.len()), (0, 2));
    }
}
