//! The log ends that partition leaders report every few seconds, from which `/metrics` computes lag
//! in records and in time.

use control_api::groups::LogEnd;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// With more samples, ages are more exact. These keep a week's within about a third.
const SAMPLES_MAX: usize = 32;

pub(crate) type KnownEnds = HashMap<(TopicId, u32), KnownLog>;

#[derive(Clone, Default)]
pub(crate) struct KnownLog {
    /// From the log start offset to the high watermark.
    pub(crate) offsets: Range<i64>,
    pub(crate) expiring_end: i64,
    /// In the order of both fields.
    samples: Arc<Vec<Sample>>,
}

/// All records before this offset existed at this second of the controller's uptime.
#[derive(Clone, Copy)]
struct Sample {
    end: i64,
    second: u64,
}

impl KnownLog {
    /// A lower bound, because a record is older than the first report that includes it.
    pub(crate) fn age_seconds(&self, offset: i64, now: Duration) -> u64 {
        let index = self.samples.partition_point(|it| it.end <= offset);
        (self.samples.get(index)).map_or(0, |it| now.as_secs().saturating_sub(it.second))
    }

    fn update(&mut self, end: &LogEnd, now: Duration) {
        self.offsets = end.log_start..end.offset;
        self.expiring_end = end.expiring_end;
        if self.samples.last().is_some_and(|it| it.end == end.offset) {
            return;
        }
        let second = now.as_secs();
        let samples = Arc::make_mut(&mut self.samples);
        samples.retain(|it| end.log_start < it.end && it.end < end.offset);
        if samples.len() == SAMPLES_MAX {
            // Its records then count from the next sample. Drop the one for which that matters least.
            let error = |at: &usize| {
                let [before, after] = [samples[at - 1].second, samples[at + 1].second];
                1_000 * after.saturating_sub(before) / (second.saturating_sub(after) + 1)
            };
            let least = (1..SAMPLES_MAX - 1).min_by_key(error);
            samples.remove(least.expect("the range should not be empty"));
        }
        samples.push(Sample {
            end: end.offset,
            second,
        });
    }
}

/// As brokers have said last. Nothing of it is kept for the next leader, who is told within seconds.
#[derive(Default)]
pub struct LogEnds(Mutex<KnownEnds>);

impl LogEnds {
    pub fn hear(&self, ends: &[LogEnd], now: Duration) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for end in ends {
            known
                .entry((end.topic, end.partition))
                .or_default()
                .update(end, now);
        }
    }

    /// Forgets everything, so that this controller exports no outdated offsets if it leads again.
    pub(crate) fn clear(&self) {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clear();
    }

    /// Forgets deleted topics and returns a copy, so that a scrape does not hold the lock.
    pub(crate) fn known(&self, image: &MetadataImage) -> KnownEnds {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let ends = lock().clone();
        for key in ends
            .keys()
            .filter(|(topic, _)| !image.topics.contains_key(topic))
        {
            lock().remove(key);
        }
        ends
    }
}

/// How many records a group has yet to read. Records below the log start are deleted and do not count.
pub fn lag_of(committed: i64, log: Range<i64>) -> i64 {
    log.end.saturating_sub(committed.max(log.start)).max(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEEK: u64 = 7 * 86_400;

    #[test]
    fn an_age_is_never_too_high_and_not_much_too_low() {
        let mut log = KnownLog::default();
        let mut report = |offset: u64, second| {
            let end = LogEnd {
                topic: TopicId([1; 16]),
                partition: 0,
                log_start: 0,
                offset: offset as i64,
                expiring_end: 0,
            };
            log.update(&end, Duration::from_secs(second));
        };
        // One record a second.
        (5..=WEEK)
            .step_by(5)
            .for_each(|second| report(second, second));
        assert!(log.samples.len() <= SAMPLES_MAX);
        for age in [60, 600, 3_600, 86_400, WEEK / 2] {
            let found = log.age_seconds((WEEK - age) as i64, Duration::from_secs(WEEK));
            assert!((age / 2..=age).contains(&found), "{age}: {found}");
        }
        assert_eq!(
            log.age_seconds(WEEK as i64, Duration::from_secs(2 * WEEK)),
            0
        );
    }
}
