//! Shows the size of `stray/` in the broker's metrics, and reports it to the controllers for `status`.

use super::stray_files;
use control_api::calls::ChangeStorage;
use control_api::client::ControlClient;
use control_api::ids::BrokerId;
use control_api::level::{ClusterLevel, Level};
use control_api::storage_health::{StorageChange, StrayTotals};
use prometheus::{IntGauge, Registry};
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

const PAUSE_MS_MIN: u64 = 3_000;
/// A large directory is scanned less often.
const PAUSE_MS_PER_PARTITION: u64 = 20;
const REPORT_DEADLINE: Duration = Duration::from_secs(2);

pub(crate) struct StrayReporter {
    broker: BrokerId,
    data: PathBuf,
    partitions: IntGauge,
    bytes: IntGauge,
}

impl StrayReporter {
    pub(crate) fn new(
        broker: BrokerId,
        data: PathBuf,
        registry: &Registry,
    ) -> prometheus::Result<Self> {
        let partitions = IntGauge::new(
            "millrace_stray_partitions",
            "Partitions in stray/, which the metadata does not assign to this broker.",
        )?;
        let bytes = IntGauge::new("millrace_stray_bytes", "Size of the partitions in stray/.")?;
        registry.register(Box::new(partitions.clone()))?;
        registry.register(Box::new(bytes.clone()))?;
        Ok(StrayReporter {
            broker,
            data,
            partitions,
            bytes,
        })
    }

    pub(super) async fn run(self, client: Rc<ControlClient>, level: ClusterLevel) {
        let (mut reported, mut is_failing) = (None, false);
        loop {
            let measured = self.measure().await;
            let was_failing = std::mem::replace(&mut is_failing, measured.is_err());
            match measured {
                Ok(totals) if reported != Some(totals) && level.get() >= Level::SERVING_MIN => {
                    let broker = self.broker;
                    let request = ChangeStorage(StorageChange::ReportStrays { broker, totals });
                    let response = client.call(request, REPORT_DEADLINE).await;
                    reported = response.is_ok().then_some(totals);
                }
                Err(error) if !was_failing => {
                    tracing::warn!(%error, "cannot list stray/; retrying")
                }
                Ok(_) | Err(_) => {}
            }
            let pause_ms = self.partitions.get() as u64 * PAUSE_MS_PER_PARTITION;
            tokio::time::sleep(Duration::from_millis(pause_ms.max(PAUSE_MS_MIN))).await;
        }
    }

    async fn measure(&self) -> io::Result<StrayTotals> {
        let data = self.data.clone();
        let strays = tokio::task::spawn_blocking(move || stray_files::list(&data)).await??;
        let totals = StrayTotals {
            partitions: strays.len() as u64,
            bytes: strays.iter().map(|stray| stray.bytes).sum(),
        };
        self.partitions.set(totals.partitions as i64);
        self.bytes.set(totals.bytes as i64);
        Ok(totals)
    }
}
