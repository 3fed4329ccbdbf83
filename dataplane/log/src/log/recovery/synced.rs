//! Tells the loader which segments the replay has just synced, so that it need not sync them again.

use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use foldhash::HashMap;

use crate::log::types::Offset;

/// The base offset of one synced segment for each log's directory. Clones share their entries.
#[derive(Clone, Debug, Default)]
pub struct SyncedSegments(Arc<Mutex<HashMap<OsString, Offset>>>);

impl SyncedSegments {
    pub(super) fn insert(&self, directory: &Path, segment: Offset) {
        self.entries().insert(directory.into(), segment);
    }

    /// Removes the entry, because it no longer holds once the log has been opened.
    pub(crate) fn take(&self, directory: &Path) -> Option<Offset> {
        let mut entries = self.entries();
        let segment = entries.remove(directory.as_os_str());
        if entries.is_empty() {
            entries.shrink_to_fit();
        }
        segment
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<OsString, Offset>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
