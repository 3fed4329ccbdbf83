//! The topics that were deleted while this broker gets no metadata, as other brokers report them.
//! A topic may exist again under the same name, so records that were accepted here would be lost.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use control_api::ids::TopicId;

/// All shards share it, without a lock.
#[derive(Default)]
pub struct DeletedTopics {
    /// Spares produce requests the load of `ids`.
    has_any: AtomicBool,
    /// Sorted.
    ids: ArcSwap<Vec<TopicId>>,
}

impl DeletedTopics {
    #[inline]
    pub fn contains(&self, topic: TopicId) -> bool {
        self.has_any.load(Ordering::Acquire) && self.search(topic)
    }

    #[cold]
    fn search(&self, topic: TopicId) -> bool {
        self.ids.load().binary_search(&topic).is_ok()
    }

    /// Only one thread may call this.
    pub fn replace(&self, mut ids: Vec<TopicId>) {
        let has_any = !ids.is_empty();
        if has_any || self.has_any.load(Ordering::Relaxed) {
            ids.sort_unstable();
            self.ids.store(Arc::new(ids));
            self.has_any.store(has_any, Ordering::Release);
        }
    }
}
