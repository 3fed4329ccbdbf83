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
pub(in crate::shard) type Purges = BTreeMap<TopicId, String>;

/// By its marker, the shards that have done their part of a purge. All shards share it.
#[derive(Default)]
pub(in crate::shard) struct WipedShards(Mutex<BTreeMap<String, BTreeSet<ShardId>>>);

/// One shard's reviews.
#[derive(Default)]
pub(in crate::shard) struct PurgeReview {
    pub(in crate::shard) is_running: Cell<bool>,
    /// The metadata with which nothing was left to do.
    pub(in crate::shard) settled: RefCell<Map<TopicId, ErasedTopic>>,
    pub(in crate::shard) failure_lines: LogLimit,
}

impl WipedShards {
    pub(in crate::shard) fn shards(&self, marker: &str) -> BTreeSet<ShardId> {
        self.lock().get(marker).cloned().unwrap_or_default()
    }

    pub(in crate::shard) fn add(&self, marker: String, shard: ShardId) {
        self.lock().entry(marker).or_default().insert(shard);
    }

    /// A shard with newer metadata may have to wipe once more.
    pub(in crate::shard) fn keep_only(&self, pending: &Purges) {
        let markers = BTreeSet::from_iter(pending.values());
        self.lock().retain(|marker, _| markers.contains(marker));
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, BTreeSet<ShardId>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
