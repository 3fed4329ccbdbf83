//! Counters for what goes wrong with replicas, and for what the broker does about it.

use prometheus::{IntCounterVec, Opts, Registry};

/// Values of the `event` label.
#[derive(Clone, Copy, Debug)]
pub enum ReplicaEvent {
    Incomplete,
    Stalled,
    Corrupt,
    Diverged,
    /// A follower refused what this leader sent, or this leader could not read what a follower needs.
    ReplicationFailed,
    /// This leader asked to hand its partition to a follower with a longer log.
    HandOver,
    RepairFailed,
    /// A compacted log was emptied because it may have missed tombstones.
    Discarded,
}

const EVENTS: [&str; 8] = [
    "incomplete",
    "stalled",
    "corrupt",
    "diverged",
    "replication_failed",
    "hand_over",
    "repair_failed",
    "discarded",
];

/// Values of the `cause` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsrRemoval {
    Fenced,
    Shutdown,
    Reassigned,
    Lagging,
    /// The replica's own broker reported it as stalled, failed or incomplete.
    Unhealthy,
}

const CAUSES: [&str; 5] = ["fenced", "shutdown", "reassigned", "lagging", "unhealthy"];

impl IsrRemoval {
    pub fn label(self) -> &'static str {
        CAUSES[self as usize]
    }
}

/// Clones share the counters.
#[derive(Clone)]
pub struct HealthFamilies {
    events: IntCounterVec,
    isr_removals: IntCounterVec,
}

impl HealthFamilies {
    pub fn new(registry: &Registry) -> prometheus::Result<HealthFamilies> {
        let family = |name: &str, help: &str, label: &str, values: &[&str]| {
            let family = IntCounterVec::new(Opts::new(name, help), &[label])?;
            registry.register(Box::new(family.clone()))?;
            // A series that starts at zero lets `increase` see the first event.
            for value in values {
                family.with_label_values(&[value]);
            }
            prometheus::Result::Ok(family)
        };
        Ok(HealthFamilies {
            events: family(
                "millrace_replica_events_total",
                "Problems that this broker found with its replicas or their followers: incomplete, stalled, corrupt, diverged, replication_failed, repair_failed, hand_over or discarded.",
                "event",
                &EVENTS,
            )?,
            isr_removals: family(
                "millrace_isr_removals_total",
                "Replicas removed from the ISR of a partition that this broker leads, by cause: fenced, shutdown, reassigned, lagging or unhealthy.",
                "cause",
                &CAUSES,
            )?,
        })
    }

    pub fn count(&self, event: ReplicaEvent) {
        let label = EVENTS[event as usize];
        self.events.with_label_values(&[label]).inc();
    }

    pub fn count_removal(&self, cause: IsrRemoval) {
        self.isr_removals.with_label_values(&[cause.label()]).inc();
    }
}
