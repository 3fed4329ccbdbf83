//! Tells the loader which segments the replay has just synced, and where it has written to them.

use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashMap;

use crate::log::types::Offset;

/// The last segment of a log that the replay has written to. The loader need not sync it again.
#[derive(Debug)]
pub(crate) struct SyncedSegment {
    pub(crate) base: Offset,
    /// The positions of the replayed batches that a torn write may precede, because neither they
    /// nor later ones say that everything before them was durable.
    pub(crate) after_tears: Vec<u64>,
}

/// One synced segment for each log's directory. Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct SyncedSegments(Arc<Mutex<HashMap<OsString, SyncedSegment>>>);

impl SyncedSegments {
    pub(super) fn insert(&self, directory: &Path, segment: SyncedSegment) {
        self.entries().insert(directory.into(), segment);
    }

    /// Removes the entry, because it no longer holds once the log has been opened.
    pub(crate) fn take(&self, directory: &Path) -> Option<SyncedSegment> {
        let mut entries = self.entries();
        let segment = entries.remove(directory.as_os_str());
        if entries.is_empty() {
            entries.shrink_to_fit();
        }
        segment
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<OsString, SyncedSegment>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
