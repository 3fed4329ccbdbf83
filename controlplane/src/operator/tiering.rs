//! Restores a topic from the object store, and shows what the store has.

use super::answers::{Answer, Answers, Form, TIME_MAX, newest};
use super::backup::{self, TopicRestoreRequest};
use super::time::format_time;
use super::waiting::{ASK_TIME_MAX, metadata};
use anyhow::{Context, bail};
use config_tables::backup::BackupConfig;
use control_api::backup::BackupSummary;
use control_api::calls::RestoreTopic;
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::inspection::{Inspected, Inspection, StoreState};
use control_api::message::{ControlError, NodeStatus};
use control_api::tiering::TopicRestore;
use serde_json::{Value, json};

/// What the metadata says about the object store. Brokers report its failures separately.
pub(super) struct StoreSummary {
    state: StoreState,
    backup_interval_ms: Option<u64>,
    backup: Option<BackupSummary>,
}

impl StoreSummary {
    /// `None` for a cluster that has never had a store, and if no controller tells.
    pub(super) async fn read(client: &ControlClient, answers: &Answers) -> Option<StoreSummary> {
        let newest = newest(answers)?;
        let is_newest = |it: &NodeStatus| it.node == newest.node;
        let (address, _) = answers
            .iter()
            .find(|(_, it)| it.as_ref().is_ok_and(is_newest))?;
        let inspected = client.inspect(address, Inspection::Store, TIME_MAX).await;
        let Ok(Inspected::Store(state)) = inspected else {
            return None;
        };
        let backup = BackupConfig::resolve(newest.image.broker_configs.get(&None));
        (state.snapshot > 0).then_some(StoreSummary {
            state,
            backup_interval_ms: backup.interval_ms,
            backup: newest.image.backup.restorable().cloned(),
        })
    }

    fn history_start_ms(&self) -> Option<i64> {
        Some(self.backup.as_ref()?.history?.start_ms)
    }

    pub(super) fn json(&self) -> Value {
        let point_ms = self.backup.as_ref().map(|it| it.recovery_point_ms);
        json!({
            "snapshot": self.state.snapshot,
            "tiered_partitions": self.state.tiered_partitions,
            "tiered_bytes": self.state.tiered_bytes,
            "backup_interval_ms": self.backup_interval_ms,
            "backup_recovery_point_ms": point_ms.filter(|ms| *ms > 0),
            "backup_history_start_ms": self.history_start_ms(),
            "backup_bytes": self.backup.as_ref().map(|it| it.bytes),
        })
    }

    pub(super) fn text(&self) -> String {
        let mut backup = match self.backup_interval_ms {
            Some(ms) => format!("every {} s", ms / 1_000),
            None if self.backup.is_some() => "paused".to_owned(),
            None => "off".to_owned(),
        };
        if let Some(summary) = &self.backup {
            backup += &format!(", {}", backup::describe_point(summary.recovery_point_ms));
        }
        if let Some(ms) = self.history_start_ms() {
            backup += &format!(", history from {}", format_time(ms));
        }
        format!(
            "object store at snapshot {}: {} tiered partitions with {} MiB, continuous backup {backup}\n",
            self.state.snapshot,
            self.state.tiered_partitions,
            self.state.tiered_bytes.div_ceil(1 << 20)
        )
    }
}

/// Loads the backup's copy of a topic that has lost records, or else brings back a deleted topic.
pub async fn restore_topic(
    client: &ControlClient,
    request: &TopicRestoreRequest<'_>,
    form: Form,
) -> anyhow::Result<Answer> {
    let TopicRestoreRequest { name, new_name, .. } = *request;
    let failed = format!("cannot restore topic {name}");
    let image = metadata(client).await?;
    let existing = image.topic(name);
    let load = async || {
        let loaded = backup::load_topic(client, &image, request, form).await;
        loaded.with_context(|| failed.clone())
    };
    if request.from_backup || request.partitions.is_some() {
        return load().await;
    }
    // A topic that has lost records may have the name of one that was deleted before it.
    if let Some(topic) = existing
        && backup::needs_backup(client, &image, topic.id).await?
    {
        return load().await;
    }
    let new_id = TopicId::random(rand::random);
    let restore = TopicRestore {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
        new_id,
    };
    let results = client.call(RestoreTopic(restore), ASK_TIME_MAX).await;
    let topic = match results.context(failed.clone())?.pop() {
        Some(Err(ControlError::TopicExists)) => {
            bail!("{failed}: topic {new_name} exists; choose another name with --as")
        }
        Some(Err(ControlError::InvalidRequest(reason))) => match existing {
            Some(_) if image.backup.restorable().is_some() => {
                bail!("{failed}: {reason}; --from-backup loads the backup's copy of the live topic")
            }
            Some(_) | None => bail!("{failed}: {reason}"),
        },
        result => result.context("the reply is empty")?.context(failed)?,
    };
    let partitions = topic.partitions.len();
    let text = match form {
        Form::Json => format!(
            "{:#}\n",
            json!({ "topic": new_name, "partitions": partitions })
        ),
        // A retained topic keeps its id.
        Form::Table if topic.id != new_id => {
            format!(
                "restored topic {new_name} with {partitions} partitions, its configs and its groups' offsets\n"
            )
        }
        Form::Table => format!(
            "restored topic {new_name} with {partitions} partitions and its configs\n\
             not restored: the records that had not been uploaded, and the groups' committed offsets\n"
        ),
    };
    Ok(Answer {
        text,
        healthy: true,
    })
}
