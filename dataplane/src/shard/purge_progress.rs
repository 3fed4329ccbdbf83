//! How far the shards have come with the purges that `purge.rs` carries out.

use crate::partition::placement::routes::ShardId;
use crate::task::log_limit::LogLimit;
use control_api::erased::ErasedTopic;
use control_api::ids::TopicId;
use control_api::map::Map;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Each topic with the name of its marker. Restored controllers may lack a purge, and the topic may
/// then get records and another purge, so the name also has the purge's index.
pub(super) type Purges = BTreeMap<TopicId, String>;

/// By its marker, the shards that have done their part of a purge. All shards share it.
#[derive(Default)]
pub(super) struct WipedShards(Mutex<BTreeMap<String, BTreeSet<ShardId>>>);

/// One shard's reviews.
#[derive(Default)]
pub(super) struct PurgeReview {
    pub(super) is_running: Cell<bool>,
    /// The metadata with which nothing was left to do.
    pub(super) settled: RefCell<Map<TopicId, ErasedTopic>>,
    pub(super) failure_lines: LogLimit,
}

impl WipedShards {
    pub(super) fn shards(&self, marker: &str) -> BTreeSet<ShardId> {
        self.lock().get(marker).cloned().unwrap_or_default()
    }

    pub(super) fn add(&self, marker: String, shard: ShardId) {
        self.lock().entry(marker).or_default().insert(shard);
    }

    /// A shard with newer metadata may have to wipe once more.
    pub(super) fn keep_only(&self, pending: &Purges) {
        let markers = BTreeSet::from_iter(pending.values());
        self.lock().retain(|marker, _| markers.contains(marker));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<ShardId>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
