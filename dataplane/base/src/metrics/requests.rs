//! Produce and fetch requests by topic. A shard counts them in plain cells and publishes them once a second.
//!
//! A topic's series appear with its first request, so idle topics add nothing to a scrape.

use prometheus::{IntCounterVec, Opts, Registry};
use std::cell::Cell;

/// One topic's requests of one API on one shard, since the last flush.
#[derive(Default)]
pub struct RequestCounts {
    total: Cell<u64>,
    failed: Cell<u64>,
}

impl RequestCounts {
    #[inline]
    pub fn count(&self) {
        self.total.set(self.total.get() + 1);
    }

    /// Marks a request that was counted as failed.
    pub fn count_failure(&self) {
        self.failed.set(self.failed.get() + 1);
    }
}

/// The families of one API. Clones share them.
#[derive(Clone)]
pub(super) struct RequestFamilies {
    total: IntCounterVec,
    failed: IntCounterVec,
}

impl RequestFamilies {
    pub(super) fn produce(registry: &Registry) -> prometheus::Result<RequestFamilies> {
        Ok(RequestFamilies {
            total: register(
                registry,
                "kafka_server_brokertopicmetrics_totalproducerequests_total",
                "Produce requests, counted once for each partition in a request.",
            )?,
            failed: register(
                registry,
                "kafka_server_brokertopicmetrics_failedproducerequests_total",
                "Partitions in produce requests that got an error, except for a change of leader.",
            )?,
        })
    }

    pub(super) fn fetch(registry: &Registry) -> prometheus::Result<RequestFamilies> {
        Ok(RequestFamilies {
            total: register(
                registry,
                "kafka_server_brokertopicmetrics_totalfetchrequests_total",
                "Fetch requests, counted once for each partition that returned records or failed.",
            )?,
            failed: register(
                registry,
                "kafka_server_brokertopicmetrics_failedfetchrequests_total",
                "Partitions in fetch requests that got an error, except for a change of leader.",
            )?,
        })
    }

    pub(super) fn flush(&self, topic: &str, counts: &RequestCounts) {
        let (total, failed) = (counts.total.take(), counts.failed.take());
        if total > 0 || failed > 0 {
            self.total.with_label_values(&[topic]).inc_by(total);
            self.failed.with_label_values(&[topic]).inc_by(failed);
        }
    }

    pub(super) fn forget(&self, topic: &str) {
        // The topic may have had no request, or another shard was first.
        let _ = self.total.remove_label_values(&[topic]);
        let _ = self.failed.remove_label_values(&[topic]);
    }
}

fn register(registry: &Registry, name: &str, help: &str) -> prometheus::Result<IntCounterVec> {
    let family = IntCounterVec::new(Opts::new(name, help), &["topic"])?;
    registry.register(Box::new(family.clone()))?;
    Ok(family)
}
