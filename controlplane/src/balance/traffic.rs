//! Estimates each partition's write rate from the growth of its leader's log.
//!
//! Only sustained traffic counts. A move for a burst would finish after the burst has.

use control_api::balancing::ShardReport;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::MetadataImage;
use std::collections::HashMap;
use std::time::Duration;

const SAMPLES_MIN: u32 = 3;
const BYTES_PER_SECOND_MIN: f64 = 100.0;
/// A partition becomes busy when it grows in this share of the reports, and idle below the second.
const BUSY_SHARE: f64 = 0.7;
const IDLE_SHARE: f64 = 0.3;
/// Retention makes a busy log shrink and grow by whole segments. Its peak size fades over this time.
const PEAK_SECONDS: f64 = 7.0 * 86_400.0;

#[derive(Clone, Default)]
pub(super) struct Traffic(HashMap<(TopicId, u32), Estimate>);

#[derive(Clone, Default)]
struct Estimate {
    last: Option<Size>,
    samples: u32,
    bytes_per_second: f64,
    /// Of the samples, and the standard error of `bytes_per_second` that follows from it.
    variance: f64,
    error: f64,
    peak_bytes: f64,
    growing_share: f64,
    is_busy: bool,
}

#[derive(Clone, Copy)]
struct Size {
    leader: BrokerId,
    bytes: u64,
    at: Duration,
}

impl Traffic {
    /// The estimates are moving averages over about `window`.
    pub(super) fn record(
        &mut self,
        report: &ShardReport,
        image: &MetadataImage,
        at: Duration,
        window: Duration,
    ) {
        let leader = report.broker.id;
        for &(topic, number, bytes) in &report.sizes {
            let record = image.topics.get(&topic);
            let record = record.and_then(|it| it.partitions.get(number as usize));
            if record.is_some_and(|it| it.leader == Some(leader)) {
                let estimate = self.0.entry((topic, number)).or_default();
                estimate.update(Size { leader, bytes, at }, window);
            }
        }
    }

    pub(super) fn forget_deleted(&mut self, image: &MetadataImage) {
        self.0
            .retain(|(topic, _), _| image.topics.contains_key(topic));
    }

    /// The standard error of the rates, as a share of them.
    pub(super) fn relative_error(&self) -> f64 {
        let sum = |of: fn(&Estimate) -> f64| {
            let busy = self.0.values().filter(|it| it.is_busy);
            busy.map(|it| of(it) as u128).sum::<u128>() as f64
        };
        sum(|it| it.error) / sum(|it| it.bytes_per_second).max(1.0)
    }

    /// 0 unless the partition is busy.
    pub(super) fn peak_bytes(&self, key: (TopicId, u32)) -> u64 {
        let busy = self.0.get(&key).filter(|it| it.is_busy);
        busy.map_or(0, |it| it.peak_bytes as u64)
    }

    /// 0 unless the partition is busy.
    pub(super) fn bytes_per_second(&self, key: (TopicId, u32)) -> u64 {
        let busy = self.0.get(&key).filter(|it| it.is_busy);
        busy.map_or(0, |it| it.bytes_per_second as u64)
    }
}

impl Estimate {
    fn update(&mut self, size: Size, window: Duration) {
        let Some(last) = self.last.replace(size) else {
            return;
        };
        let seconds = size.at.saturating_sub(last.at).as_secs_f64();
        // Replicas differ in size, retention hides the growth, and a report may come twice.
        if size.leader != last.leader || size.bytes < last.bytes || seconds < 1.0 {
            return;
        }
        let rate = (size.bytes - last.bytes) as f64 / seconds;
        self.samples = self.samples.saturating_add(1);
        let weight = (seconds / window.as_secs_f64()).clamp(1.0 / f64::from(self.samples), 1.0);
        let is_growing = rate >= BYTES_PER_SECOND_MIN;
        let difference = rate - self.bytes_per_second;
        self.bytes_per_second += weight * difference;
        self.variance = (1.0 - weight) * (self.variance + weight * difference * difference);
        self.error = (self.variance * weight / (2.0 - weight)).sqrt();
        self.peak_bytes = (self.peak_bytes * (1.0 - seconds / PEAK_SECONDS)).max(size.bytes as f64);
        self.growing_share += weight * (f64::from(u8::from(is_growing)) - self.growing_share);
        let share_min = if self.is_busy { IDLE_SHARE } else { BUSY_SHARE };
        self.is_busy = self.samples >= SAMPLES_MIN && self.growing_share >= share_min;
    }
}
