//! Restores a deleted topic from the object store, and shows the restore of a whole cluster.

use super::answers::{Answer, Answers, Form, TIME_MAX, newest};
use super::waiting::{ASK_TIME_MAX, metadata};
use anyhow::{Context, bail, ensure};
use config_tables::backup::BackupConfig;
use control_api::calls::RestoreTopic;
use control_api::client::ControlClient;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::inspection::{Inspected, Inspection, StoreState};
use control_api::level::Level;
use control_api::message::{ControlError, NodeStatus};
use control_api::tiering::TopicRestore;
use serde_json::{Value, json};

/// For `status`, until every partition of a restored cluster is loaded and has reached a new cut.
pub(super) fn restore_problem(image: &MetadataImage) -> Option<String> {
    let config = BackupConfig::resolve(image.broker_configs.get(&None));
    let text = "the restore has not ended: brokers are loading records from the backup";
    config.restore_sequence.map(|_| text.to_owned())
}

/// What the metadata says about the object store. Brokers report its failures separately.
pub(super) struct StoreSummary {
    state: StoreState,
    backup_interval_ms: Option<u64>,
}

impl StoreSummary {
    /// `None` for a cluster that has never had a store, and if no controller tells.
    pub(super) async fn read(client: &ControlClient, answers: &Answers) -> Option<StoreSummary> {
        let newest = newest(answers).filter(|it| it.levels.contain(Level::INSPECTIONS))?;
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
        })
    }

    pub(super) fn json(&self) -> Value {
        json!({
            "snapshot": self.state.snapshot,
            "tiered_partitions": self.state.tiered_partitions,
            "tiered_bytes": self.state.tiered_bytes,
            "backup_interval_ms": self.backup_interval_ms,
        })
    }

    pub(super) fn text(&self) -> String {
        let backup = match self.backup_interval_ms {
            Some(ms) => format!("every {} s", ms / 1_000),
            None => "off".to_owned(),
        };
        format!(
            "object store at snapshot {}: {} tiered partitions with {} MiB, continuous backup {backup}\n",
            self.state.snapshot,
            self.state.tiered_partitions,
            self.state.tiered_bytes.div_ceil(1 << 20)
        )
    }
}

pub async fn restore_topic(
    client: &ControlClient,
    name: &str,
    new_name: &str,
    form: Form,
) -> anyhow::Result<Answer> {
    let failed = format!("cannot restore topic {name}");
    let level = metadata(client).await?.feature_level;
    ensure!(level >= Level::TIERING, "{failed}: it was not tiered");
    let restore = TopicRestore {
        name: name.to_owned(),
        new_name: new_name.to_owned(),
        new_id: TopicId::random(rand::random),
    };
    let results = client.call(RestoreTopic(restore), ASK_TIME_MAX).await;
    let topic = match results.context(failed.clone())?.pop() {
        Some(Err(ControlError::TopicExists)) => {
            bail!("{failed}: topic {new_name} exists; choose another name with --as")
        }
        Some(Err(ControlError::InvalidRequest(reason))) => bail!("{failed}: {reason}"),
        result => result.context("the reply is empty")?.context(failed)?,
    };
    let partitions = topic.partitions.len();
    let text = match form {
        Form::Json => format!(
            "{:#}\n",
            json!({ "topic": new_name, "partitions": partitions })
        ),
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
