//! Empty files that have an offset in their name. They need no block, and cannot be corrupted.

use std::io;
use std::path::Path;

use crate::io::{Io, OpenMode};
use crate::log::types::Offset;

#[derive(Clone, Copy)]
pub(crate) struct OffsetMarker {
    suffix: &'static str,
}

impl OffsetMarker {
    /// See [`super::start_marker`].
    pub(crate) const START: Self = Self { suffix: ".start" };
    /// It shows that the cleaner's state was stored, and has the `forgotten_end` of that state.
    pub(crate) const CLEANER: Self = Self { suffix: ".cleaner" };
    /// See [`crate::log::Log::pending_compaction`].
    pub(crate) const PARTLY_LOADED: Self = Self {
        suffix: ".partly-loaded",
    };

    pub(crate) fn name(self, offset: Offset) -> String {
        format!("{:020}{}", offset.0, self.suffix)
    }

    /// What the files of a partition's directory record.
    pub(crate) fn offsets(self, names: &[String]) -> impl Iterator<Item = Offset> {
        let digits = (names.iter()).filter_map(move |name| name.strip_suffix(self.suffix));
        digits.filter_map(|digits| digits.parse().ok().map(Offset))
    }

    /// Renames the marker of `from`, or creates one. It is durable once the directory is synced.
    pub(crate) async fn set<I: Io>(
        self,
        io: &I,
        directory: &Path,
        from: Option<Offset>,
        to: Offset,
    ) -> io::Result<()> {
        let path = directory.join(self.name(to));
        if let Some(from) = from {
            match io.rename(&directory.join(self.name(from)), &path).await {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                renamed => return renamed,
            }
        }
        io.open(&path, OpenMode::DirectCreate).await.map(drop)
    }
}
