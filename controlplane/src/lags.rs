//! The log ends that partition leaders report every few seconds, from which `/metrics` computes lag.

use control_api::groups::LogEnd;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Mutex, PoisonError};

/// From log start offset to high watermark, by topic and partition.
pub(crate) type KnownEnds = HashMap<(TopicId, u32), Range<i64>>;

/// As brokers have said last. Nothing of it is kept for the next leader, who is told within seconds.
#[derive(Default)]
pub struct LogEnds(Mutex<KnownEnds>);

impl LogEnds {
    pub fn hear(&self, ends: &[LogEnd]) {
        let mut known = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for end in ends {
            known.insert((end.topic, end.partition), end.log_start..end.offset);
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
