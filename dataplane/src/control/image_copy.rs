//! The broker's copy of the metadata: it follows the controllers' changes and notices when it is no copy any more.
//!
//! Each update names its place in the controllers' log, and a keep-alive the digest of what led there. A copy whose own digest differs
//! is doubted: a snapshot is wanted in its place.

use crate::io::Instant;
use crate::shard::calls::message::Changed;
use control_api::ids::{Position, TopicId};
use control_api::image::{MetadataEvent, MetadataImage};
use std::collections::BTreeSet;
use std::sync::Arc;

/// An image that differed again so soon after it was replaced differs for a reason that another snapshot does not mend.
pub(super) const DOUBT_PAUSE_MS: u64 = 10_000;

#[derive(Clone)]
pub(super) struct ImageCopy {
    image: Arc<MetadataImage>,
    /// Of the image.
    digest: u64,
    /// What changed since it was last asked for.
    changed: Changed,
    /// Topics whose deletion was seen committed since then.
    deleted: Vec<TopicId>,
    /// A controller has gone on from the image or replaced it, so it is one of this quorum's log.
    is_followed: bool,
    /// The image is not what the controllers have: a snapshot is wanted.
    is_doubted: bool,
    /// Until then, no other snapshot is asked for.
    doubt_after: Instant,
    divergences: u64,
}

impl ImageCopy {
    /// `stored` is what was on disk at the start.
    pub(super) fn new(stored: MetadataImage, now: Instant) -> ImageCopy {
        ImageCopy {
            digest: stored.digest(),
            image: Arc::new(stored),
            changed: Changed::Everything,
            deleted: Vec::new(),
            is_followed: false,
            is_doubted: false,
            doubt_after: now,
            divergences: 0,
        }
    }

    pub(super) fn image(&self) -> &Arc<MetadataImage> {
        &self.image
    }

    pub(super) fn digest(&self) -> u64 {
        self.digest
    }

    pub(super) fn is_followed(&self) -> bool {
        self.is_followed
    }

    /// How often the image was found not to be the controllers'.
    pub(super) fn divergences(&self) -> u64 {
        self.divergences
    }

    /// What changed and which topics were deleted for good since the last call.
    pub(super) fn take_changes(&mut self) -> (Changed, Vec<TopicId>) {
        let changed = std::mem::replace(&mut self.changed, Changed::Topics(BTreeSet::new()));
        let mut deleted = std::mem::take(&mut self.deleted);
        let mut seen = BTreeSet::new();
        deleted.retain(|id| !self.image.is_live_or_retained(*id) && seen.insert(*id));
        (changed, deleted)
    }

    /// The place to go on from; the very beginning asks for a snapshot.
    pub(super) fn watched_from(&self) -> Position {
        // An image of release 475ee4b has no term, so no controller can confirm its position.
        match self.is_doubted || self.image.term == 0 {
            true => Position::default(),
            false => self.image.position(),
        }
    }

    /// Applies the events of one log entry. Returns false if the image has that entry, which may come again from another controller.
    pub(super) fn advance(&mut self, at: Position, events: &[MetadataEvent]) -> bool {
        if at.index <= self.image.index {
            return false;
        }
        self.deleted.extend(events.iter().filter_map(deleted_topic));
        self.apply(at, events);
        self.is_followed = true;
        true
    }

    /// Whether what led to this place led to another image here, for which another stream is wanted now.
    pub(super) fn comes_to_differ(&mut self, now: Instant, at: Position, digest: u64) -> bool {
        let differs = at == self.image.position() && digest != self.digest;
        if !differs || now < self.doubt_after {
            return false;
        }
        self.diverged("its digest differs from the controllers'");
        self.is_doubted = true;
        self.doubt_after = now.after_ms(DOUBT_PAUSE_MS);
        true
    }

    fn apply(&mut self, at: Position, events: &[MetadataEvent]) {
        events.iter().for_each(|event| self.changed.note(event));
        let growth = Arc::make_mut(&mut self.image).apply(at, events);
        self.digest = self.digest.wrapping_add(growth);
    }

    pub(super) fn replace(&mut self, snapshot: MetadataImage) {
        self.digest = snapshot.digest();
        self.image = Arc::new(snapshot);
        self.changed = Changed::Everything;
        self.is_doubted = false;
        self.is_followed = true;
    }

    fn diverged(&mut self, how: &str) {
        let Position { term, index } = self.image.position();
        tracing::error!(
            term,
            index,
            "this broker's metadata has diverged ({how}); fetching a snapshot"
        );
        self.divergences += 1;
    }
}

fn deleted_topic(event: &MetadataEvent) -> Option<TopicId> {
    if let MetadataEvent::TopicDeleted(topic)
    | MetadataEvent::RetainedTopicChanged {
        topic,
        record: None,
    } = event
    {
        return Some(*topic);
    }
    None
}
