//! `restore --from-bucket`: restores the controllers from the object store, and reports what the
//! cluster gets back and what it does not.

use super::args::RestoreArgs;
use super::quorum_backup;
use super::store_owner::open_as_owner;
use crate::confirm::Confirmation;
use crate::control::answers::Answer;
use crate::{output, time};
use anyhow::Context;
use chrono::{DateTime, SecondsFormat, Utc};
use control_api::backup::HistoryGap;
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::readers::ReaderPolicy;
use control_api::secret::Secret;
use controlplane::backup::restore::snapshot::{Restored, Target};
use dataplane::broker::restore::{BeforeHistory, Snapshot};
use dataplane::io::objects::client::{StoreClient, StoreThreads};
use process_support::printable::printable_lines;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// A real restore reads no larger backup in advance, because the brokers verify what they load.
const VERIFIED_BYTES_MAX: u64 = 1 << 30;

/// Controllers that are known to be new.
enum Destination {
    Running(Box<ControlClient>),
    Stopped(Box<Target>),
}

impl Destination {
    async fn open(restore: &RestoreArgs, image: &MetadataImage) -> anyhow::Result<Destination> {
        let Some(data) = &restore.data else {
            let client = restore.running.client()?;
            quorum_backup::check_unformed(&client).await?;
            return Ok(Destination::Running(Box::new(client)));
        };
        let target = Target::open(data).await?;
        target.check(image)?;
        Ok(Destination::Stopped(Box::new(target)))
    }
}

pub(crate) async fn run(
    restore: &RestoreArgs,
    confirmation: Confirmation,
) -> anyhow::Result<Answer> {
    let args = &restore.bucket;
    let config = args
        .store
        .resolve()?
        .context("--from-bucket needs --tiered-store, or a profile with tiered_store")?;
    let failed = || format!("cannot restore from {config}");
    let secret_file = restore.running.credentials.secret_file.as_deref();
    let secret = match args.without_users {
        true => None,
        false => Some(Secret::load(secret_file).map_err(anyhow::Error::msg)?),
    };
    let options = args.store.upload_options()?;
    let store =
        StoreClient::open_with(&config, &options, StoreThreads::FEW).with_context(failed)?;
    let bytes_max = if args.dry_run {
        u64::MAX
    } else {
        VERIFIED_BYTES_MAX
    };
    let earlier_secret = secret.as_ref().filter(|_| args.earlier_access);
    let reading = Snapshot::read_verified(&store, earlier_secret, args.at, bytes_max);
    let mut snapshot = reading.await.map_err(with_range).with_context(failed)?;
    let access_ms = if args.earlier_access {
        snapshot.taken_ms()
    } else {
        let policy = ReaderPolicy {
            allows_new_readers: args.allow_new_readers,
            ..ReaderPolicy::default()
        };
        let adopted = snapshot.adopt_newest_access(&store, secret.as_ref(), policy);
        adopted.await.with_context(failed)?
    };
    let incomplete = snapshot.incomplete_partitions();
    let target = match args.dry_run {
        true => None,
        false => Some(Destination::open(restore, &snapshot.image).await?),
    };
    if !args.dry_run {
        let place = match &restore.data {
            Some(data) => format!("in {}", data.display()),
            None => format!("of {}", restore.running.describe()),
        };
        let mut effect =
            format!("takes {config} from the old brokers, and replaces the metadata {place}");
        if args.at.is_some() {
            effect += &format!(", giving up everything after {}", time(snapshot.taken_ms()));
        }
        if !incomplete.is_empty() {
            effect += &format!(
                ", although {} partitions may lack records",
                incomplete.len()
            );
        }
        confirmation.ask(&format!("cluster {}", snapshot.image.cluster_id), &effect)?;
    }
    let mut restored_ms = Utc::now().timestamp_millis();
    if target.is_some() {
        let as_owner = open_as_owner(&config, &snapshot.image.cluster_id).with_context(failed)?;
        let store = as_owner.unwrap_or(store);
        let wait = Duration::from_millis(snapshot.wait_ms());
        if !wait.is_zero() && !args.no_wait {
            let seconds = wait.as_secs();
            eprintln!(
                "waiting {seconds} s to be sure that the old cluster has stopped; --no-wait skips this"
            );
            tokio::time::sleep(wait).await;
        }
        let taken = snapshot
            .take_over(&store, rand::random(), restored_ms)
            .await;
        restored_ms = taken.with_context(failed)?;
    }
    let restored = Restored::new(
        &snapshot.image,
        &snapshot.offsets,
        &snapshot.backup_ends(),
        &incomplete,
        restored_ms,
    )?;
    let mut lines = describe_kept(&snapshot, &restored, access_ms);
    lines.extend(describe_lost(&snapshot, &restored));
    lines.extend(
        snapshot
            .corrupt_objects
            .iter()
            .map(|it| format!("corrupt object: {it}")),
    );
    if !snapshot.is_verified {
        lines.push("not verified: the contents of the objects, which only --dry-run reads in a store of this size".to_owned());
    }
    if !incomplete.is_empty() {
        lines.push(format!(
            "data loss: {} partitions may lack records; the restored cluster reports that until you run `millrace losses --acknowledge`",
            incomplete.len()
        ));
    }
    let mut is_healthy = !args.dry_run || snapshot.is_complete();
    let mut shown = 0;
    let last_line = match target {
        Some(Destination::Running(client)) => {
            quorum_backup::form_restored(&client, &restored.into()).await?;
            // The wait may take hours, and may be interrupted.
            if !restore.json {
                output::write(printable_lines(&(lines.join("\n") + "\n")).as_bytes())?;
                output::flush();
                shown = lines.len();
            }
            output::note("the controllers are restored; the brokers go on without this command");
            let wait = Duration::from_secs(args.wait_seconds);
            let waited = quorum_backup::wait_for_restore(&client, wait, output::note).await;
            is_healthy = waited.is_ok();
            waited.map_or_else(
                |it| it.to_string(),
                |()| "the cluster is restored".to_owned(),
            )
        }
        Some(Destination::Stopped(target)) => {
            target.install(restored).await?;
            let brokers = broker_ids(&snapshot.image);
            format!(
                "next: restore the other controllers, start all of them, and start the brokers {brokers} with empty directories"
            )
        }
        None => "this was a dry run: nothing was changed".to_owned(),
    };
    lines.push(last_line);
    let object = json!({
        "cluster_id": snapshot.image.cluster_id,
        "recovery_point": snapshot.recovery_point_ms().map(time),
        "snapshot_time": time(snapshot.taken_ms()),
        "access_time": time(access_ms),
        "incomplete_partitions": incomplete.len(),
        "dry_run": args.dry_run,
        "topics": snapshot.image.topics.len(),
        "missing_objects": snapshot.missing_objects.values().sum::<usize>(),
        "report": lines,
    });
    Ok(Answer {
        text: match restore.json {
            true => format!("{object:#}\n"),
            false => lines[shown..].join("\n") + "\n",
        },
        healthy: is_healthy,
    })
}

fn with_range(error: anyhow::Error) -> anyhow::Error {
    if let Some(gap) = error.downcast_ref::<HistoryGap>() {
        return anyhow::anyhow!(time::describe_gap(*gap));
    }
    match error.downcast_ref::<BeforeHistory>() {
        Some(range) => anyhow::anyhow!(
            "{error}, which reaches from {} to {}",
            time::format_time(range.start_ms),
            time::format_time(range.end_ms)
        ),
        None => error,
    }
}

fn describe_kept(snapshot: &Snapshot, restored: &Restored, access_ms: i64) -> Vec<String> {
    let (image, offsets) = (&snapshot.image, &restored.offsets);
    let mut lines = vec![
        format!("cluster: {}", image.cluster_id),
        format!("recovery point: {}", describe_recovery_point(snapshot)),
        format!(
            "snapshot: {} (metadata index {})",
            time(snapshot.taken_ms()),
            image.index
        ),
        format!("users and ACLs: as of {}", time(access_ms)),
        format!(
            "restored: {} topics with their configs, {} ACLs, {} SCRAM users, {} quotas, and {} committed offsets of {} groups",
            image.topics.len(),
            image.security.all_acls().count(),
            image.security.users.len(),
            image.security.quotas.len(),
            offsets.offset_count(),
            offsets.group_count()
        ),
    ];
    let backup = snapshot.backup().unwrap_or_default();
    for topic in image
        .topic_ids
        .values()
        .filter_map(|id| image.topics.get(id))
    {
        for number in 0..topic.partitions.len() as u32 {
            let remote = image
                .replica_state(topic.id, number)
                .and_then(|it| it.remote);
            let backed_up = backup.get(&(topic.id, number)).map(|it| &it.offsets);
            let start = remote.map(|it| it.start).or(backed_up.map(|it| it.start));
            let end = remote.map(|it| it.end()).max(backed_up.map(|it| it.end));
            lines.extend(start.zip(end).map(|(start, end)| {
                format!(
                    "  {}-{number}: log start {start}, log end {end}",
                    topic.name
                )
            }));
        }
    }
    lines
}

fn describe_recovery_point(snapshot: &Snapshot) -> String {
    let reason = match snapshot.recovery_point_ms() {
        Some(ms) => return time(ms),
        None if snapshot.backup().is_none() => "the store has no continuous backup",
        None if snapshot.missing_objects.is_empty() => "the first copy was not complete",
        None => "objects are missing or corrupt",
    };
    format!("none, because {reason}")
}

fn time(ms: i64) -> String {
    let time = DateTime::from_timestamp_millis(ms).unwrap_or_default();
    time.to_rfc3339_opts(SecondsFormat::Secs, true)
}

fn partition_name(image: &MetadataImage, (topic, number): (TopicId, u32)) -> String {
    format!(
        "{}-{number}",
        image.topics.get(&topic).map_or("", |it| &it.name)
    )
}

fn describe_lost_without_backup(image: &MetadataImage) -> Vec<String> {
    let tiered = image
        .replica_states
        .iter()
        .filter(|(_, state)| state.remote.is_some());
    let tiered = BTreeSet::from_iter(tiered.map(|((topic, _), _)| *topic));
    let mut lost = vec![
        "the state of transactions; one may be restored in only some of its partitions".to_owned(),
    ];
    let untiered = image
        .topic_ids
        .iter()
        .filter(|(_, id)| !tiered.contains(id));
    lost.extend(untiered.map(|(name, _)| {
        format!("the records of topic {name}, which was not tiered; it is empty")
    }));
    lost
}

fn describe_lost(snapshot: &Snapshot, restored: &Restored) -> Vec<String> {
    let image = &snapshot.image;
    let mut lost =
        vec!["records from those log ends on, and all changes after the recovery point".to_owned()];
    match snapshot.backup() {
        None => lost.extend(describe_lost_without_backup(image)),
        Some(_) if snapshot.is_paused() => {
            lost.push("the records that were written since the backup was paused".to_owned());
        }
        Some(backup) => lost.extend(backup.iter().filter_map(|(key, it)| {
            let since = match it.behind_since_ms? {
                0 => "its first copy was not complete".to_owned(),
                ms => format!("it is complete only up to {}", time(ms)),
            };
            let name = partition_name(image, *key);
            Some(format!(
                "the newest records of {name}: {since}, so it may not match the others"
            ))
        })),
    }
    lost.extend(snapshot.missing_objects.iter().map(|(key, count)| {
        let name = partition_name(image, *key);
        format!("records of {name}, of which {count} objects are missing or corrupt")
    }));
    lost.extend(snapshot.partitions_with_lost_copies().iter().map(|key| {
        let name = partition_name(image, *key);
        format!(
            "the records that {name} had lost before; `millrace topic restore --lost` loads them"
        )
    }));
    let erased = snapshot.erased_topics.iter();
    lost.extend(erased.map(|name| format!("topic {name}, which has been erased since")));
    if restored.lowered_offsets > 0 {
        let count = restored.lowered_offsets;
        lost.push(format!(
            "{count} committed offsets lay beyond their log end, and were set to it"
        ));
    }
    if snapshot.missing_users > 0 {
        let count = snapshot.missing_users;
        lost.push(format!(
            "{count} SCRAM users, which need the cluster's secret file; create them again"
        ));
    }
    lost.extend(
        snapshot
            .skipped
            .iter()
            .map(|error| format!("a newer snapshot: {error}")),
    );
    let items = lost.into_iter().map(|line| format!("  {line}"));
    ["not restored:".to_owned()]
        .into_iter()
        .chain(items)
        .collect()
}

/// The brokers that have replicas. Each partition waits for all of its own.
fn broker_ids(image: &MetadataImage) -> String {
    let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
    let replicas = partitions.flat_map(|it| &it.replicas);
    let ids = BTreeSet::from_iter(replicas.chain(image.brokers.keys()));
    Vec::from_iter(ids.iter().map(ToString::to_string)).join(", ")
}
