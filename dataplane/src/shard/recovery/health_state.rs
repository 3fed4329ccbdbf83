//! What the tasks of a shard share about the health of its replicas. `health/mod.rs` and `watermarks.rs` act on it.

use crate::partition::placement::routes::PartitionKey;
use crate::task::log_limit::LogLimit;
use control_api::replica_health::{LogPosition, ReplicaCondition, StoredWatermark};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// What the tasks that open logs share with the reporter.
#[derive(Default)]
pub(in crate::shard) struct Health {
    /// Incomplete replicas that the controllers do not know of yet, with their last high watermarks.
    pub(in crate::shard) incomplete: RefCell<BTreeMap<PartitionKey, LogPosition>>,
    /// The conditions that the controllers have, other than the default. `None` while the outcome
    /// of a report is unknown.
    pub(in crate::shard) reported: RefCell<BTreeMap<PartitionKey, Option<ReplicaCondition>>>,
    /// The metadata of this index shows the effects of all reports so far.
    pub(in crate::shard) reported_at: Cell<u64>,
    pub(in crate::shard) lines: LogLimit,
    pub(in crate::shard) isr_lines: LogLimit,
}

#[derive(Default)]
pub(in crate::shard) struct Watermarks {
    /// What the previous process stored, for replicas that have not been checked against it yet.
    pub(in crate::shard) unchecked: RefCell<BTreeMap<PartitionKey, LogPosition>>,
    /// What is to be stored for the open replicas.
    pub(in crate::shard) open: RefCell<BTreeMap<PartitionKey, LogPosition>>,
    /// The shard's routing generation at which `open` had only open replicas.
    pub(in crate::shard) pruned_at: Cell<u64>,
    /// What the control link has.
    pub(in crate::shard) sent: RefCell<Vec<StoredWatermark>>,
}

impl Watermarks {
    pub(in crate::shard) fn stored(&self, key: PartitionKey) -> Option<LogPosition> {
        self.unchecked.borrow().get(&key).copied()
    }

    /// The replica has what was stored, or the controllers know that it has not.
    pub(in crate::shard) fn checked(&self, key: PartitionKey) {
        self.unchecked.borrow_mut().remove(&key);
    }
}
