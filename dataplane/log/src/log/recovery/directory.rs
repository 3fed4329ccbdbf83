//! A partition's directory as recovery finds it: which segment files count, which files are leftovers, and the small files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use crate::io::Io;
use crate::log::format::checkpoint::{CHECKPOINT_FILE, Checkpoint};
use crate::log::format::cleaner_state::{CLEANER_FILE, CLEANER_FILE_BYTES_MAX, CleanerState};
use crate::log::format::offset_marker::OffsetMarker;
use crate::log::limits::CHECKPOINT_BYTES_MAX;
use crate::log::recovery::loss::unless_shortage;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::segment::{base_of, ignore_missing, segment_path};
use crate::log::types::Offset;

/// The segment files that no cleaned file supersedes, by base offset.
#[derive(Default)]
pub(super) struct SegmentFiles {
    current: BTreeMap<Offset, Option<CleanedName>>,
    superseded: Vec<String>,
}

impl SegmentFiles {
    pub(super) fn of(names: &[String]) -> SegmentFiles {
        let parse = |name| match CleanedName::parse(name) {
            Some(cleaned) => Some((cleaned.base, Some(cleaned), name)),
            None => Some((base_of(name)?, None, name)),
        };
        let mut found: Vec<_> = names.iter().map(String::as_str).filter_map(parse).collect();
        // A later generation spans whole earlier files, so it sorts before all that it supersedes.
        found.sort_by_key(|(base, cleaned, _)| {
            (*base, std::cmp::Reverse(cleaned.map(|it| it.generation)))
        });
        let (mut files, mut covered_end) = (SegmentFiles::default(), Offset(0));
        for (base, cleaned, name) in found {
            if base < covered_end {
                files.superseded.push(name.to_owned());
                continue;
            }
            covered_end = cleaned.map_or(base, |it| it.next);
            files.current.insert(base, cleaned);
        }
        files
    }

    pub(super) fn bases(&self) -> Vec<Offset> {
        self.current.keys().copied().collect()
    }

    pub(super) fn has(&self, base: Offset) -> bool {
        self.current.contains_key(&base)
    }

    pub(super) fn cleaned(&self, base: Offset) -> Option<CleanedName> {
        *self.current.get(&base)?
    }

    pub(super) fn path(&self, directory: &Path, base: Offset) -> PathBuf {
        match self.cleaned(base) {
            Some(cleaned) => directory.join(cleaned.file_name()),
            None => segment_path(directory, base),
        }
    }

    /// Segments that do not follow: kept under another name, for an operator to look at.
    pub(super) async fn set_aside<I: Io>(
        &self,
        io: &I,
        directory: &Path,
        bases: &[Offset],
    ) -> io::Result<()> {
        for base in bases {
            let path = self.path(directory, *base);
            tracing::error!(
                segment = %path.display(),
                "the segment is not contiguous with the previous one; renaming it to *.log.set-aside"
            );
            io.rename(&path, &path.with_extension("log.set-aside"))
                .await?;
            ignore_missing(io.remove_file(&path.with_extension("index")).await)?;
        }
        if !bases.is_empty() {
            // One that came back would follow once the log is that long again.
            io.sync_directory(directory).await?;
        }
        Ok(())
    }

    /// A deletion that a crash interrupted, or undid.
    pub(super) async fn remove_deleted<I: Io>(
        &self,
        io: &I,
        directory: &Path,
        bases: &[Offset],
    ) -> io::Result<()> {
        for base in bases {
            let path = self.path(directory, *base);
            ignore_missing(io.remove_file(&path.with_extension("index")).await)?;
            ignore_missing(io.remove_file(&path).await)?;
        }
        Ok(())
    }

    /// Finishes a swap that a crash interrupted.
    pub(super) async fn remove_superseded<I: Io>(
        &self,
        io: &I,
        directory: &Path,
    ) -> io::Result<()> {
        if self.superseded.is_empty() {
            return Ok(());
        }
        // The new file's name may not be durable yet.
        io.sync_directory(directory).await?;
        for path in self.superseded.iter().map(|name| directory.join(name)) {
            ignore_missing(io.remove_file(&path.with_extension("index")).await)?;
            ignore_missing(io.remove_file(&path).await)?;
        }
        // They must not come back after the new file is deleted.
        io.sync_directory(directory).await
    }
}

/// Reads the cleaner's state and fits it to a log with these offsets, whose last cleaned file ends at `cleaned_files_end`.
pub(super) async fn load_cleaner_state<I: Io>(
    io: &I,
    directory: &Path,
    names: &[String],
    offsets: std::ops::Range<Offset>,
    cleaned_files_end: Offset,
) -> io::Result<CleanerState> {
    let path = directory.join(CLEANER_FILE);
    let mut state = CleanerState::default();
    let marked_end = OffsetMarker::CLEANER.offsets(names).max();
    // In data of 0.5.0 and earlier, only a cleaned file shows that a state was stored.
    let mut is_lost = marked_end.is_some() || cleaned_files_end > Offset(0);
    let has_file = names.iter().any(|name| name == CLEANER_FILE);
    if has_file {
        match CleanerState::decode(&io.read_file(&path, CLEANER_FILE_BYTES_MAX).await?) {
            Ok(stored) => (state, is_lost) = (stored, false),
            Err(error) => {
                let error = error.damage_of(&path)?;
                tracing::warn!(file = %path.display(), %error, "the cleaner's state is corrupt; the whole log will be cleaned again");
                is_lost = true;
            }
        }
    } else if is_lost {
        tracing::warn!(file = %path.display(), "the cleaner's state is missing; the whole log will be cleaned again");
    }
    let is_beyond_log = state.planned_end > offsets.end;
    if is_beyond_log {
        state.truncate(offsets.end);
        if offsets.is_empty() {
            state = CleanerState::default();
        }
    }
    state.planned_end = state.planned_end.max(cleaned_files_end);
    state.marked_end = marked_end;
    state.forgotten_end = marked_end.unwrap_or_default();
    if is_lost {
        state.forgotten_end = state.forgotten_end.max(offsets.end);
        // The next start would otherwise raise the marker again.
        unless_shortage(state.store(io, directory).await)?;
    } else if has_file {
        unless_shortage(state.store_marker(io, directory).await)?;
    }
    // The records that arrive at these offsets must not count as cleaned. A full disk still lets the file be removed.
    if is_beyond_log && state.store(io, directory).await.is_err() {
        ignore_missing(io.remove_file(&path).await)?;
        io.sync_directory(directory).await?;
    }
    Ok(state)
}

/// Small files that were being replaced, those that waited to be recycled, and indexes whose segments are gone.
pub(super) async fn remove_leftovers<I: Io>(
    io: &I,
    directory: &Path,
    names: &[String],
) -> io::Result<()> {
    let is_leftover = |name: &&String| {
        let index = name.strip_suffix(".index");
        let segment = index.map(|base| format!("{base}.log"));
        name.ends_with(".tmp") || segment.is_some_and(|segment| !names.contains(&segment))
    };
    for name in names.iter().filter(is_leftover) {
        ignore_missing(io.remove_file(&directory.join(name)).await)?;
    }
    Ok(())
}

/// A new directory's name, and those of the directories around it, survive the loss of power from here on.
pub(super) async fn make_directory_last<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    for parent in directory
        .ancestors()
        .skip(1)
        .filter(|parent| !parent.as_os_str().is_empty())
    {
        match io.sync_directory(parent).await {
            // One that we may not open is not one that we made a name in.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => break,
            result => result?,
        }
    }
    Ok(())
}

pub(super) async fn read_checkpoint<I: Io>(
    io: &I,
    directory: &Path,
) -> io::Result<Option<Checkpoint>> {
    let path = directory.join(CHECKPOINT_FILE);
    let bytes = match io.read_file(&path, CHECKPOINT_BYTES_MAX).await {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    match Checkpoint::decode(&bytes) {
        Ok(checkpoint) => Ok(Some(checkpoint)),
        Err(error) => {
            let error = error.damage_of(&path)?;
            tracing::warn!(directory = %directory.display(), %error, "the checkpoint is corrupt; recovering all segments");
            Ok(None)
        }
    }
}
