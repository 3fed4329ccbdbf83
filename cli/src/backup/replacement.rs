//! Gives a loaded replacement its name, and checks beforehand what would refuse that.

use crate::control::broker_client::ask_brokers;
use crate::control::waiting::{ASK_TIME_MAX, LOOK_PAUSE, metadata};
use anyhow::{Context, anyhow, ensure};
use config_tables::deletion::DeletionConfig;
use control_api::backup::RestoredOffsets;
use control_api::calls::{AssignName, RestoreOffsets};
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::readers::{ALLOW_EVERYONE, ReaderPolicy};
use control_api::succession::{NameAssignment, RUNNING_GROUPS, RUNNING_GROUPS_WAIT};
use controlplane::meta::protection::check_unprotected;
use kafka_client::configs::Resource;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// For the name's release by its brokers, and then for the elections.
const STEP_TIME_MAX: Duration = Duration::from_secs(60);

/// The command checks the same when it is applied. This spares a load that would be in vain.
pub(crate) fn check_replaceable(image: &MetadataImage, name: &str) -> anyhow::Result<()> {
    let level = Level::GUARDED_RESTORES;
    ensure!(
        image.feature_level >= level,
        "this needs feature level {level}; use --as, or run `millrace features --raise {level}`"
    );
    let Some(topic) = image.topic(name) else {
        return Ok(());
    };
    let config = DeletionConfig::resolve(image.broker_configs.get(&None));
    ensure!(
        config.retention_ms > 0,
        "--replace needs deleted topics to be retained, but deleted.topic.retention.ms is 0; use --as"
    );
    let mirrored = image.mirrors.topics.get(&topic.id);
    ensure!(
        mirrored.is_none_or(|it| it.is_writable()),
        "a mirror is copying it; use --as"
    );
    Ok(check_unprotected(image, topic.id, "replace it")?)
}

/// Fails if a client could read the records of `source` under this name, and not before.
pub(crate) async fn check_readers(
    client: &ControlClient,
    image: &MetadataImage,
    source: TopicId,
    name: &str,
    allows_new_readers: bool,
) -> anyhow::Result<ReaderPolicy> {
    let policy = |is_open_without_acls| ReaderPolicy {
        allows_new_readers,
        is_open_without_acls,
    };
    let check = |is_open| policy(is_open).check(image, source, name);
    let mut is_open = false;
    // Only the brokers know that setting, so they are asked if it makes a difference.
    if check(true).is_ok() != check(false).is_ok() {
        let asking = ask_brokers(client, async |brokers| {
            let broker = brokers
                .metadata(Some(&[]))
                .await?
                .brokers
                .into_keys()
                .next();
            let configs = brokers.configs(Resource::Broker(broker)).await?;
            let mut configs = configs.iter();
            Ok(configs.any(|it| it.name == ALLOW_EVERYONE && it.value.as_deref() == Some("true")))
        });
        is_open = asking.await.with_context(|| {
            format!("cannot ask the brokers who may read a topic without ACLs; create an ACL for topic {name}, or add --allow-new-readers")
        })?;
    }
    check(is_open).map_err(|it| anyhow!(it))?;
    Ok(policy(is_open))
}

/// Returns once every partition of the restored topic serves under its new name. `offsets` are
/// those of the groups that began after the restored time.
pub(crate) async fn replace(
    client: &ControlClient,
    mut assignment: NameAssignment,
    may_replace: bool,
    offsets: RestoredOffsets,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + RUNNING_GROUPS_WAIT;
    loop {
        let holder = metadata(client)
            .await?
            .topic(&assignment.name)
            .map(|it| it.id);
        // Another command may have been first.
        if holder == Some(assignment.topic) {
            break;
        }
        assignment.replaced = holder.filter(|_| may_replace);
        client
            .call(RestoreOffsets(offsets.clone()), ASK_TIME_MAX)
            .await?;
        let assigned = client
            .call(AssignName(assignment.clone()), STEP_TIME_MAX)
            .await;
        match assigned {
            Err(error)
                if error.to_string().contains(RUNNING_GROUPS) && Instant::now() < deadline =>
            {
                sleep(Duration::from_secs(1)).await;
            }
            results => {
                results?.pop().context("the reply is empty")??;
                break;
            }
        }
    }
    await_service(client, assignment.topic, &assignment.name).await
}

pub(crate) async fn await_service(
    client: &ControlClient,
    topic: TopicId,
    name: &str,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + STEP_TIME_MAX;
    loop {
        let image = metadata(client).await?;
        let record = image
            .topics
            .get(&topic)
            .context("it has been deleted meanwhile")?;
        let has_leaders = record.partitions.iter().all(|it| it.leader.is_some());
        if record.name == name && has_leaders && !image.has_pending_succession(topic) {
            return Ok(());
        }
        ensure!(
            Instant::now() < deadline,
            "it is restored, but does not serve yet; see `millrace status`"
        );
        sleep(LOOK_PAUSE).await;
    }
}
