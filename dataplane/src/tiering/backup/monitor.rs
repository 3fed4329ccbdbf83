//! Shows how far the backup is, in metrics and in `status`. Every broker does, so that a missing
//! coordinator is noticed too.

use std::rc::Rc;

use control_api::calls::ReportFailure;
use control_api::failures::{BACKUP_PREFIX, FailureKind};
use control_api::image::MetadataImage;
use control_api::share::PartitionId;
use prometheus::{IntGauge, Registry};

use crate::io::Io;
use crate::messages::backup::Obstacle;
use crate::shard::Shard;
use crate::shard::backup_port::backup_config;

const REVIEW_MS: u64 = 1_000;
const REPORT_MS: u64 = 20_000;
/// `status` warns once the age exceeds this many intervals, and a minute.
const LATE_INTERVALS: u64 = 3;
const LATE_MS_MIN: u64 = 60_000;

struct Gauges {
    age: IntGauge,
    recovery_point: IntGauge,
    interval: IntGauge,
}

impl Gauges {
    fn register(registry: &Registry) -> prometheus::Result<Gauges> {
        let gauge = |name: &str, help: &str| {
            let gauge = IntGauge::new(name, help)?;
            registry.register(Box::new(gauge.clone())).map(|()| gauge)
        };
        Ok(Gauges {
            age: gauge(
                "millrace_backup_age_seconds",
                "Upper bound of the age of the oldest record that cannot be restored, or 0 without a backup. Until the first backup is complete, it counts from its start.",
            )?,
            recovery_point: gauge(
                "millrace_backup_recovery_point_timestamp_seconds",
                "Unix time before which every committed record can be restored, or 0 if this broker knows of none.",
            )?,
            interval: gauge(
                "millrace_backup_interval_seconds",
                "The config backup.interval.ms, or 0 without a backup.",
            )?,
        })
    }
}

pub(super) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let gauges = Gauges::register(&shard.metrics.families.registry);
    let gauges = gauges.expect("the metrics should be registered only once");
    let io = &shard.io;
    while !shard.stopping.get() {
        let seen = shard.metadata.changed.generation();
        if shard.with_image(backup_config).interval_ms.is_none() {
            shard.metadata.changed.changed_since(seen).await;
            continue;
        }
        let enabled_ms = io.wall_clock_ms();
        let mut next_report = io.now();
        while let Some(interval_ms) = shard.with_image(backup_config).interval_ms
            && !shard.stopping.get()
        {
            let announced = shard
                .backup
                .announcement
                .get()
                .map(|it| it.recovery_point_ms);
            let point_ms = announced.filter(|ms| *ms > 0);
            let age_ms = (io.wall_clock_ms() - point_ms.unwrap_or(enabled_ms)).max(0);
            gauges.age.set(age_ms.unsigned_abs().div_ceil(1_000) as i64);
            gauges.recovery_point.set(point_ms.unwrap_or(0) / 1_000);
            gauges.interval.set(interval_ms.div_ceil(1_000) as i64);
            let late_ms = interval_ms.saturating_mul(LATE_INTERVALS).max(LATE_MS_MIN);
            if age_ms.unsigned_abs() > late_ms && io.now() >= next_report {
                next_report = io.now().after_ms(REPORT_MS);
                let text = match point_ms {
                    Some(_) => format!(
                        "records of the last {} s cannot be restored",
                        age_ms / 1_000
                    ),
                    None => "no backup is known to be complete".to_owned(),
                };
                send(&shard, format!("{BACKUP_PREFIX}late: {text}")).await;
            }
            io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
        }
        shard.backup.announcement.set(None);
        for gauge in [&gauges.age, &gauges.recovery_point, &gauges.interval] {
            gauge.set(0);
        }
    }
}

/// Logs that a stored cut is incomplete, and shows it in `status`.
pub(super) async fn report<I: Io>(shard: &Shard<I>, text: &str) {
    tracing::warn!(reason = text, "the backup is incomplete");
    send(shard, format!("{BACKUP_PREFIX}incomplete: {text}")).await;
}

/// For `status`, after several rounds in a row have failed.
pub(crate) async fn report_failure<I: Io>(shard: &Shard<I>, error: &str) {
    send(shard, format!("{BACKUP_PREFIX}failed: {error}")).await;
}

/// If the report is lost, the next one is shown.
pub(super) async fn send<I: Io>(shard: &Shard<I>, text: String) {
    let report = ReportFailure {
        broker: shard.broker,
        kind: FailureKind::ObjectStore,
        text,
    };
    let _ = shard.peers.call_controller(report).await;
}

/// Why a partition is behind a cut.
pub(super) fn describe(
    image: &MetadataImage,
    (topic, number): PartitionId,
    obstacle: Option<&Obstacle>,
) -> String {
    let name = image.topics.get(&topic).map_or("", |it| &it.name);
    match obstacle {
        Some(obstacle) => format!("{name}-{number}: {obstacle}"),
        None => format!("{name}-{number} is still being copied, or has no leader that responds"),
    }
}
