//! What `status` says about the object store.

use crate::backup::continuous;
use crate::control::answers::{Answers, TIME_MAX, newest};
use crate::time::format_time;
use config_tables::backup::BackupConfig;
use control_api::backup::BackupSummary;
use control_api::client::ControlClient;
use control_api::inspection::{Inspected, Inspection, StoreState};
use control_api::message::NodeStatus;
use serde_json::{Value, json};

/// What the metadata says about the object store. Brokers report its failures separately.
pub(crate) struct StoreSummary {
    state: StoreState,
    backup_interval_ms: Option<u64>,
    backup: Option<BackupSummary>,
}

impl StoreSummary {
    /// `None` for a cluster that has never had a store, and if no controller tells.
    pub(crate) async fn read(client: &ControlClient, answers: &Answers) -> Option<StoreSummary> {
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

    pub(crate) fn json(&self) -> Value {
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

    pub(crate) fn text(&self) -> String {
        let mut backup = match self.backup_interval_ms {
            Some(ms) => format!("every {} s", ms / 1_000),
            None if self.backup.is_some() => "paused".to_owned(),
            None => "off".to_owned(),
        };
        if let Some(summary) = &self.backup {
            backup += &format!(
                ", {}",
                continuous::describe_point(summary.recovery_point_ms)
            );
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
