//! Backs up running controllers to a file, and forms a restored cluster on empty ones.

use crate::control::problems::some;
use crate::control::waiting::{metadata, read_state};
use crate::quorum::members::repeat_until_done;
use anyhow::{Context, ensure};
use config_tables::backup::BackupConfig;
use control_api::calls::RestoreQuorum;
use control_api::client::ControlClient;
use control_api::frame::{META_GROUP, OFFSETS_GROUP};
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::quorum_backup::{PART_BYTES_MAX, RestoreStep};
use controlplane::backup::backup_file::{self, QuorumStates};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// For installing the largest state, and for one part on a slow link.
const STEP_TIME_MAX: Duration = Duration::from_secs(120);
/// For controllers that are still starting.
const CHECK_TIME_MAX: Duration = Duration::from_secs(20);
/// Each look fetches the whole metadata.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// The file gets its name only once it is complete, durable and readable. Returns a line for the
/// operator.
pub(crate) async fn back_up_quorum(client: &ControlClient, to: &Path) -> anyhow::Result<String> {
    let shown = to.display();
    ensure!(!to.exists(), "{shown} exists already");
    let needed = Level::SAFE_DEFAULTS;
    ensure!(
        metadata(client).await?.feature_level >= needed,
        "a backup of running controllers needs feature level {needed}; run `millrace features --raise {needed}`, or stop a controller and use --data"
    );
    let meta = read_state(client, META_GROUP).await?;
    let offsets = read_state(client, OFFSETS_GROUP).await?;
    let bytes = backup_file::join(&meta, &offsets);
    let states = QuorumStates::decode(&bytes).context("cannot read the controllers' states")?;
    write_new(to, &bytes).with_context(|| format!("cannot write {shown}"))?;
    let image = states.meta.image();
    Ok(format!(
        "backed up {} topics and {} committed offsets of cluster {} to {shown} ({} bytes)",
        image.topics.len(),
        states.offsets.offset_count(),
        image.cluster_id,
        bytes.len()
    ))
}

/// Only its owner may read the file, because it holds SCRAM keys.
fn write_new(to: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    let to = std::path::absolute(to)?;
    let directory = to.parent().context("--to has no name")?;
    let partial = directory.join(format!("backup-{:08x}.partial", rand::random::<u32>()));
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&partial)?;
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    let written = written.and_then(|()| fs::rename(&partial, &to));
    if written.is_err() {
        // The first error matters more than one in cleaning up.
        let _ = fs::remove_file(&partial);
    }
    written?;
    Ok(File::open(directory)?.sync_all()?)
}

/// Fails unless every controller runs, and none is in a cluster.
pub(crate) async fn check_unformed(client: &ControlClient) -> anyhow::Result<()> {
    take_step(client, RestoreStep::Check, CHECK_TIME_MAX).await
}

/// Returns once the controllers serve these states.
pub(crate) async fn form_restored(
    client: &ControlClient,
    states: &QuorumStates,
) -> anyhow::Result<()> {
    let token = rand::random();
    let positions = (0..).step_by(PART_BYTES_MAX);
    for (position, part) in positions.zip(states.encode().chunks(PART_BYTES_MAX)) {
        let step = RestoreStep::Upload {
            token,
            position,
            bytes: part.to_vec(),
        };
        take_step(client, step, STEP_TIME_MAX).await?;
    }
    take_step(client, RestoreStep::Form { token }, STEP_TIME_MAX).await
}

async fn take_step(
    client: &ControlClient,
    step: RestoreStep,
    time: Duration,
) -> anyhow::Result<()> {
    let done = repeat_until_done(client, RestoreQuorum(step), Instant::now() + time).await;
    done.context("cannot restore the controllers")
}

/// Waits until every partition of a restored cluster has a leader, and the brokers have loaded the
/// backup. `progress` gets each new reason to wait.
pub(crate) async fn wait_for_restore(
    client: &ControlClient,
    wait: Duration,
    progress: impl Fn(&str),
) -> anyhow::Result<()> {
    let deadline = Instant::now() + wait;
    let mut shown = String::new();
    loop {
        // An election must not end a wait of hours.
        let reason = match metadata(client).await {
            Ok(image) => awaited(&image),
            Err(error) => Some(format!("the controllers ({error:#})")),
        };
        let Some(reason) = reason else {
            return Ok(());
        };
        ensure!(
            Instant::now() < deadline,
            "the restore continues, and waits for {reason}; `millrace status` shows when it has ended"
        );
        if reason != shown {
            progress(&format!("waiting for {reason}"));
            shown = reason;
        }
        sleep(LOOK_PAUSE).await;
    }
}

fn awaited(image: &MetadataImage) -> Option<String> {
    let partitions = || image.topics.values().flat_map(|it| &it.partitions);
    let mut absent = BTreeSet::from_iter(partitions().flat_map(|it| &it.replicas));
    absent.retain(|id| image.brokers.get(id).is_none_or(|it| it.fenced));
    let leaderless = partitions().filter(|it| it.leader.is_none()).count();
    let config = BackupConfig::resolve(image.broker_configs.get(&None));
    if leaderless > 0 && !absent.is_empty() {
        let ids = Vec::from_iter(absent.iter().map(ToString::to_string));
        Some(format!("the brokers {} to start", some(&ids)))
    } else if leaderless > 0 {
        Some(format!("the leaders of {leaderless} partitions"))
    } else {
        let reason = "the brokers to load their records";
        config.restore_sequence.map(|_| reason.to_owned())
    }
}
