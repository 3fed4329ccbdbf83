//! Shows how far the backup is, in metrics and in `status`. Every broker does, so that a missing
//! coordinator is noticed too.

use std::rc::Rc;

use control_api::calls::{ReportFailure, ResolveFailure};
use control_api::failures::FailureKind;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::share::PartitionId;
use prometheus::{IntGauge, Registry};

use crate::io::Io;
use crate::messages::backup::Obstacle;
use crate::shard::backup_port::backup_config;
use crate::shard::task_state::TieringContext;

const REVIEW_MS: u64 = 1_000;
const REPORT_MS: u64 = 20_000;
/// `status` fails once the age exceeds this many intervals, and a minute.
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
                "Upper bound of the age of the oldest record that cannot be restored, or 0 if the backup is paused or off. Until the first backup is complete, it counts from its start.",
            )?,
            recovery_point: gauge(
                "millrace_backup_recovery_point_timestamp_seconds",
                "Unix time before which every committed record can be restored, or 0 if this broker knows of none.",
            )?,
            interval: gauge(
                "millrace_backup_interval_seconds",
                "The config backup.interval.ms, or 0 if the backup is paused or off.",
            )?,
        })
    }
}

pub(super) async fn run<I: Io>(context: Rc<TieringContext<I>>) {
    let gauges = Gauges::register(&context.metrics.families.registry);
    let gauges = gauges.expect("the metrics should be registered only once");
    while !context.stopping.get() {
        let seen = context.metadata.changed.generation();
        if context.with_image(backup_config).interval_ms.is_some() {
            watch(&context, &gauges).await;
            context.backup.announcement.set(None);
            gauges.age.set(0);
            gauges.interval.set(0);
            resolve(&context, FailureKind::BackupLate).await;
        } else {
            let point_ms = context.with_image(stored_point_ms);
            gauges.recovery_point.set(point_ms / 1_000);
            context.metadata.changed.changed_since(seen).await;
        }
    }
}

/// Returns when the backup is paused.
async fn watch<I: Io>(context: &TieringContext<I>, gauges: &Gauges) {
    let io = &context.io;
    let started = io.now();
    let mut next_report = started;
    // An earlier process may have reported it.
    (context.backup.reported.borrow_mut()).insert(FailureKind::BackupLate);
    while let Some(interval_ms) = context.with_image(backup_config).interval_ms
        && !context.stopping.get()
    {
        let point_ms = recovery_point_ms(context);
        let watched_ms = io.now().nanos_since(started) / 1_000_000;
        let age_ms = match point_ms {
            0 => watched_ms,
            _ => (io.wall_clock_ms() - point_ms).max(0).unsigned_abs(),
        };
        gauges.age.set(age_ms.div_ceil(1_000) as i64);
        gauges.recovery_point.set(point_ms / 1_000);
        gauges.interval.set(interval_ms.div_ceil(1_000) as i64);
        let late_ms = interval_ms.saturating_mul(LATE_INTERVALS).max(LATE_MS_MIN);
        // After a start or a pause, the first round gets as much time as any other.
        if age_ms.min(watched_ms) > late_ms && io.now() >= next_report {
            next_report = io.now().after_ms(REPORT_MS);
            let text = match point_ms {
                0 => "no backup is known to be complete".to_owned(),
                _ => format!(
                    "records of the last {} s cannot be restored",
                    age_ms / 1_000
                ),
            };
            report(context, FailureKind::BackupLate, &text).await;
        } else if point_ms > 0 && age_ms <= late_ms {
            resolve(context, FailureKind::BackupLate).await;
        }
        io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
    }
}

/// 0 if there is none. A broker that no coordinator has reached knows it from the metadata.
fn recovery_point_ms<I: Io>(context: &TieringContext<I>) -> i64 {
    match context
        .backup
        .announcement
        .get()
        .map(|it| it.recovery_point_ms)
    {
        Some(0) => 0,
        announced => context
            .with_image(stored_point_ms)
            .max(announced.unwrap_or(0)),
    }
}

fn stored_point_ms(image: &MetadataImage) -> i64 {
    let summary = image.backup.restorable();
    summary.map_or(0, |it| it.recovery_point_ms)
}

/// If the report is lost, the next one is shown.
pub(crate) async fn report<I: Io>(context: &TieringContext<I>, kind: FailureKind, text: &str) {
    context.backup.reported.borrow_mut().insert(kind);
    let report = ReportFailure {
        broker: context.broker,
        kind,
        text: text.to_owned(),
    };
    let _ = context.peers.call_controller(report).await;
}

/// Withdraws this shard's report, if it has made one. Below feature level 12 that has to expire.
pub(crate) async fn resolve<I: Io>(context: &TieringContext<I>, kind: FailureKind) {
    let is_reported = context.backup.reported.borrow().contains(&kind);
    if !is_reported || context.with_image(|it| it.feature_level) < Level::SAFE_DEFAULTS {
        return;
    }
    let call = ResolveFailure {
        broker: context.broker,
        kind,
    };
    if context.peers.call_controller(call).await.is_ok() {
        context.backup.reported.borrow_mut().remove(&kind);
    }
}

pub(super) fn partition_name(image: &MetadataImage, (topic, number): PartitionId) -> String {
    let name = image.topics.get(&topic).map_or("", |it| &it.name);
    format!("{name}-{number}")
}

/// Why a partition is behind a cut.
pub(super) fn describe(
    image: &MetadataImage,
    key: PartitionId,
    obstacle: Option<&Obstacle>,
) -> String {
    let name = partition_name(image, key);
    match obstacle {
        Some(obstacle) => format!("{name}: {obstacle}"),
        None => format!("{name} is still being copied, or has no leader that responds"),
    }
}
