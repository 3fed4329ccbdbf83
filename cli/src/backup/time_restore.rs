//! Restores a topic to an earlier time, from the history of the backup.
//!
//! A replacement is loaded under a hidden name, so the live topic stays until that has succeeded. The
//! metadata shows how far a command has come, so a repetition continues it.

use super::continuous::{self, LoadSource, size};
use super::replacement::{await_service, check_readers, check_replaceable, replace};
use crate::control::answers::{Answer, Form};
use crate::control::waiting::{ASK_TIME_MAX, metadata, whole_metadata};
use crate::time::{describe_gap, format_time};
use anyhow::{Context, anyhow, bail, ensure};
use config_tables::backup::{BackupConfig, HISTORY_MS};
use control_api::backup::{
    BackupChange, EarlierTopic, LoadPlan, RestoredOffsets, is_hidden, replacement_name,
};
use control_api::calls::{AlterConfigs, ChangeBackup, DeleteTopics, DescribeStorage, PurgeTopics};
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::{MetadataImage, TopicRecord};
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use control_api::retained::Purge;
use control_api::succession::NameAssignment;
use kafka_client::clock::wall_clock_ms;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Each look fetches the whole metadata.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
/// A time after the last cut waits this long for the next one, which may have begun before it.
const CUT_WAIT: Duration = Duration::from_secs(60);
/// Each topic that is tried takes a round of the backup.
const SOURCES_MAX: usize = 8;

/// What `topic restore` is asked for.
pub(crate) struct TimeRestoreRequest<'a> {
    pub(crate) name: &'a str,
    /// The id of the deleted topic. `None` for the topic that had the name at that time.
    pub(crate) source: Option<&'a str>,
    pub(crate) at_ms: i64,
    pub(crate) target: RestoreTarget<'a>,
    pub(crate) allows_new_readers: bool,
    pub(crate) wait: Duration,
}

#[derive(Clone, Copy)]
pub(crate) enum RestoreTarget<'a> {
    /// A new topic with unlimited retention.
    Copy(&'a str),
    /// The topic as it was, with its configs and its groups' offsets.
    Name { name: &'a str, may_replace: bool },
}

/// `confirm` gets the effect of a replacement, and `progress` a line whenever the load advances.
pub(crate) async fn restore_topic_at(
    client: &ControlClient,
    request: &TimeRestoreRequest<'_>,
    confirm: impl FnOnce(&str) -> anyhow::Result<()>,
    progress: impl Fn(&str),
    form: Form,
) -> anyhow::Result<Answer> {
    continuous::summary(&metadata(client).await?)?;
    let image = whole_metadata(client).await?;
    let sources = find_sources(&image, request)?;
    let (name, may_replace) = match request.target {
        RestoreTarget::Copy(name) => (name, false),
        RestoreTarget::Name { name, may_replace } => (name, may_replace),
    };
    let is_copy = matches!(request.target, RestoreTarget::Copy(_));
    // The groups of a deleted topic read a copy that has its name, so they need their offsets.
    let is_replacement =
        !is_copy || name == request.name && image.feature_level >= Level::GUARDED_RESTORES;
    let loading_name = if is_replacement {
        replacement_name(name)
    } else {
        name.to_owned()
    };
    let is_own = |id: TopicId| {
        let load = image.backup.loads.get(&id).filter(|it| !it.is_completed);
        load.is_some_and(|it| {
            it.at_ms == Some(request.at_ms) && sources.iter().any(|source| source.id == it.source)
        })
    };
    // The command was interrupted after its last change. Later, a repetition is a new restore.
    if let Some(topic) = image.topic(name).filter(|_| is_replacement)
        && image.has_pending_succession(topic.id)
        && (image.backup.loads.get(&topic.id)).is_some_and(|it| it.at_ms == Some(request.at_ms))
    {
        bail!("it is restored already, but does not serve yet; see `millrace status`");
    }
    let begun = image.topic(&loading_name).filter(|it| is_own(it.id));
    let time = format_time(request.at_ms);
    if is_replacement {
        ensure!(
            may_replace || image.topic(name).is_none(),
            "topic {name} exists"
        );
        check_replaceable(&image, name)?;
    }
    if begun.is_none() {
        check_unused(&image, &loading_name)?;
        await_history(client, request.at_ms, &progress).await?;
    }
    if is_replacement && image.topic(name).is_some() {
        confirm(&format!(
            "replaces topic {name} with its records, configs and groups' offsets of {time}. The present topic can be undeleted, unless a broker is short of space"
        ))?;
    }
    progress(&format!("restoring the last backup before {time}"));
    let id = match begun {
        Some(topic) => topic.id,
        None => begin(client, &image, &sources, (name, &loading_name), request).await?,
    };
    let plan = continuous::await_load(client, id, request.wait, &progress).await?;
    let earlier = plan.earlier.as_ref().filter(|it| it.partitions > 0);
    let Some(earlier) = earlier else {
        discard(client, id).await?;
        if let Some(gap) = plan.earlier.as_ref().and_then(EarlierTopic::gap) {
            bail!(describe_gap(gap));
        }
        bail!("the backup has no copy of it from that time; check when it was created");
    };
    let mut faults = find_faults(client, id, earlier).await?;
    let mut configs = earlier.configs.clone();
    if is_copy {
        configs = continuous::keeping_configs(configs);
    }
    if is_replacement {
        ensure!(
            faults.is_empty(),
            "it was not replaced, because {}. Discard the replacement with --cancel, and try another time or --as",
            faults.join(", and ")
        );
        let offsets = later_offsets(client, id, earlier).await?;
        let image = whole_metadata(client).await?;
        let allows = request.allows_new_readers;
        let assignment = NameAssignment {
            topic: id,
            name: name.to_owned(),
            token: TopicId::random(rand::random),
            replaced: None,
            configs: Some(configs),
            readers: check_readers(client, &image, offsets.source, name, allows).await?,
        };
        let replaced = replace(client, assignment, may_replace, offsets).await;
        if replaced.is_err() && metadata(client).await?.visible_topic(id).is_none() {
            replaced.map_err(|it| {
                anyhow!("{it:#}. The replacement stays loaded: repeat the command with --at {time}, or discard it with --cancel")
            })?;
        } else {
            replaced?;
        }
        faults = find_faults(client, id, earlier).await?;
    } else {
        complete(client, id, configs).await?;
        await_service(client, id, name).await?;
    }
    let text = match form {
        Form::Json => {
            let object = json!({
                "topic": name,
                "time": format_time(plan.recovery_point_ms),
                "snapshot": earlier.snapshot,
                "bytes": plan.bytes,
                "replaced": !is_copy,
                "problems": faults,
            });
            format!("{object:#}\n")
        }
        Form::Table if !is_copy => describe(name, &plan, None, &faults),
        Form::Table => {
            let image = metadata(client).await?;
            let partitions = image
                .topics
                .get(&id)
                .into_iter()
                .flat_map(|it| &it.partitions);
            let replicas = partitions.map(|it| it.replicas.len()).min();
            describe(name, &plan, replicas, &faults)
        }
    };
    Ok(Answer {
        text,
        healthy: faults.is_empty(),
    })
}

/// The topics that may have had the name at that time, the likeliest first. Only the backup knows
/// which of them existed then.
fn find_sources<'a>(
    image: &'a MetadataImage,
    request: &TimeRestoreRequest<'_>,
) -> anyhow::Result<Vec<&'a TopicRecord>> {
    let mut deleted = Vec::from_iter(image.deleted_topics.all_retained());
    if let Some(id) = request.source {
        let source = deleted.iter().find(|it| it.record.id.to_string() == id);
        return Ok(vec![
            &source.context("it can no longer be undeleted")?.record,
        ]);
    }
    deleted.retain(|it| it.record.name == request.name && it.deleted_ms > request.at_ms);
    deleted.sort_by_key(|it| it.index);
    let mut deleted = deleted.into_iter().map(|it| &it.record);
    let undeletions = image.undeletions.iter();
    let undeleted = undeletions.filter(|(_, it)| it.directory_name == request.name);
    let undeleted = undeleted.filter_map(|(id, _)| image.topics.get(id));
    let mut sources = Vec::from_iter(deleted.next());
    sources.extend(image.topic(request.name));
    sources.extend(undeleted.filter(|it| it.name != request.name));
    sources.extend(deleted);
    sources.truncate(SOURCES_MAX);
    ensure!(
        !sources.is_empty(),
        "no topic that exists or can be undeleted had this name at that time"
    );
    Ok(sources)
}

/// The request that gives the groups which began after that time their current positions.
async fn later_offsets(
    client: &ControlClient,
    topic: TopicId,
    earlier: &EarlierTopic,
) -> anyhow::Result<RestoredOffsets> {
    let loads = metadata(client).await?.backup.loads;
    let load = loads.get(&topic).context("the new topic was deleted")?;
    Ok(RestoredOffsets {
        source: load.source,
        topic,
        ends: earlier.ends.clone(),
        earlier: None,
        now_ms: wall_clock_ms(),
    })
}

fn check_unused(image: &MetadataImage, name: &str) -> anyhow::Result<()> {
    let Some(topic) = image.topic(name) else {
        return Ok(());
    };
    let load = image.backup.loads.get(&topic.id);
    match load.filter(|it| !it.is_completed).and_then(|it| it.at_ms) {
        Some(ms) => bail!(
            "topic {name} is a restore to another time; continue that with --at {}, or {}",
            format_time(ms),
            if is_hidden(name) {
                "discard it with --cancel"
            } else {
                "delete it"
            }
        ),
        None => bail!("topic {name} exists"),
    }
}

/// Fails unless the history has this time.
async fn await_history(
    client: &ControlClient,
    at_ms: i64,
    progress: &impl Fn(&str),
) -> anyhow::Result<()> {
    let started = Instant::now();
    let mut has_waited = false;
    loop {
        let image = metadata(client).await?;
        let history = continuous::summary(&image)?.history.with_context(|| {
            format!("the backup has no history, because its first copy is incomplete, it has been paused for long, or {HISTORY_MS} is 0")
        })?;
        let config = BackupConfig::resolve(image.broker_configs.get(&None));
        // A round that is late is no reason to restore an older state without saying so.
        let next_cut_ms = config.interval_ms.map_or(0, u64::cast_signed);
        let is_before_next_cut = at_ms - history.end_ms <= next_cut_ms;
        let is_late = started.elapsed() >= CUT_WAIT;
        if at_ms >= history.start_ms && (at_ms <= history.end_ms || is_late && is_before_next_cut) {
            return Ok(());
        }
        ensure!(
            at_ms > history.end_ms && config.interval_ms.is_some() && !is_late,
            "{} is outside the backup's history, which reaches from {} to {}",
            format_time(at_ms),
            format_time(history.start_ms),
            format_time(history.end_ms)
        );
        if !std::mem::replace(&mut has_waited, true) {
            progress("waiting for the next backup");
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// Begins the load, and returns once its plan is known. Only the plan says whether a source existed
/// and how many partitions it had, so the topic may be created more than once.
async fn begin(
    client: &ControlClient,
    image: &MetadataImage,
    mut sources: &[&TopicRecord],
    (name, loading_name): (&str, &str),
    request: &TimeRestoreRequest<'_>,
) -> anyhow::Result<TopicId> {
    let mut partitions = sources[0].partitions.len();
    loop {
        let at_ms = request.at_ms;
        let from = LoadSource::Earlier { at_ms, partitions };
        check_readers(
            client,
            image,
            sources[0].id,
            name,
            request.allows_new_readers,
        )
        .await?;
        let id = continuous::begin_load(client, sources[0], loading_name, from).await?;
        let plan = continuous::await_plan(client, id, request.wait).await?;
        if let Some(gap) = plan.earlier.as_ref().and_then(EarlierTopic::gap) {
            discard(client, id).await?;
            bail!(describe_gap(gap));
        }
        let earlier = plan.earlier.map_or(0, |it| it.partitions as usize);
        if earlier == 0 && sources.len() > 1 {
            sources = &sources[1..];
            partitions = sources[0].partitions.len();
        } else if (1..partitions).contains(&earlier) {
            partitions = earlier;
        } else {
            return Ok(id);
        }
        discard(client, id).await?;
    }
}

/// Deletes the replacement that is loaded, or being loaded, for this name.
pub(crate) async fn cancel_replacement(
    client: &ControlClient,
    name: &str,
    form: Form,
) -> anyhow::Result<Answer> {
    let image = metadata(client).await?;
    let topic = image.topic(&replacement_name(name));
    let topic = topic.context("no replacement is being loaded")?.id;
    let cancellation = ChangeBackup(BackupChange::CancelReplacement(topic));
    client.call(cancellation, ASK_TIME_MAX).await?;
    let text = match form {
        Form::Json => format!("{:#}\n", json!({ "topic": name, "status": "cancelled" })),
        Form::Table => format!("discarded the replacement of topic {name}\n"),
    };
    Ok(Answer {
        text,
        healthy: true,
    })
}

async fn discard(client: &ControlClient, topic: TopicId) -> anyhow::Result<()> {
    let topics = vec![topic];
    let purge = Purge {
        topics: topics.clone(),
        index_max: u64::MAX,
        // Otherwise every broker would overwrite its journal, for a topic without records.
        includes_tiers: false,
    };
    client.call(DeleteTopics { topics }, ASK_TIME_MAX).await?;
    Ok(client.call(PurgeTopics(purge), ASK_TIME_MAX).await?)
}

/// Sets the configs, unless another command has completed the restore.
async fn complete(
    client: &ControlClient,
    topic: TopicId,
    configs: BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let loads = metadata(client).await?.backup.loads;
    if loads.get(&topic).is_none_or(|it| it.is_completed) {
        return Ok(());
    }
    let set = |(name, value)| ConfigOperation::Set(name, value);
    let change = ConfigChange {
        resource: ConfigResource::Topic(topic),
        operations: configs.into_iter().map(set).collect(),
        replace_all: true,
    };
    let call = AlterConfigs {
        changes: vec![change],
        validate_only: false,
    };
    let failed = "its records are restored, but not its configs, so it keeps every record";
    for result in client.call(call, ASK_TIME_MAX).await.context(failed)? {
        result.context(failed)?;
    }
    let completion = ChangeBackup(BackupChange::CompleteRestore(topic));
    Ok(client.call(completion, ASK_TIME_MAX).await?)
}

async fn find_faults(
    client: &ControlClient,
    topic: TopicId,
    earlier: &EarlierTopic,
) -> anyhow::Result<Vec<String>> {
    let losses = client.call(DescribeStorage, ASK_TIME_MAX).await?.losses;
    let lost = losses.iter().filter(|(id, ..)| *id == topic).count();
    let behind = earlier.behind_partitions;
    let faults = [
        (lost > 0).then(|| format!("{lost} partitions lack records; see `millrace losses`")),
        (behind > 0).then(|| format!("the backup of {behind} partitions was behind at that time")),
        (earlier.lacks_offsets).then(|| "some groups' offsets could not be restored".to_owned()),
    ];
    Ok(faults.into_iter().flatten().collect())
}

/// A copy has fewer replicas than its source if brokers were down.
fn describe(
    name: &str,
    plan: &LoadPlan,
    copy_replicas: Option<usize>,
    faults: &[String],
) -> String {
    let offsets = copy_replicas.map_or(" and its groups' offsets", |_| "");
    let mut text = format!(
        "restored topic {name} with its configs{offsets} ({}, {})\n",
        size(plan.bytes),
        continuous::describe_point(plan.recovery_point_ms)
    );
    if let Some(replicas) = copy_replicas {
        text += &format!("its retention is unlimited, and its replication factor is {replicas}\n");
    }
    for fault in faults {
        text += &format!("incomplete: {fault}\n");
    }
    text
}
