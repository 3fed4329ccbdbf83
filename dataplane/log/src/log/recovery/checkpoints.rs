//! Chooses between a log's durable checkpoint and its interim one.
//!
//! An interim checkpoint stays true until the log loses batches. It is therefore removed, durably, before any take their place.

use std::io;
use std::path::Path;

use crate::io::Io;
use crate::log::format::checkpoint::{CHECKPOINT_FILE, Checkpoint, RecoveryPoint};
use crate::log::format::interim::{INTERIM_FILE, InterimCheckpoint};
use crate::log::format::start_marker;
use crate::log::limits::INTERIM_FILE_BYTES_MAX;
use crate::log::recovery::directory::read_checkpoint;
use crate::log::recovery::recovered::Checkpointed;
use crate::log::segments::cleaned::CleanedName;
use crate::log::segments::segment::ignore_missing;
use crate::log::types::{Offset, is_shortage};

pub(super) struct Checkpoints {
    durable: Option<Checkpoint>,
    /// Only one that continues the durable checkpoint.
    pub(super) interim: Option<InterimCheckpoint>,
    /// The durable recovery point. A log that has never had a checkpoint has it at offset 0.
    base: Option<RecoveryPoint>,
    interim_file: InterimFile,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum InterimFile {
    Absent,
    /// It describes no more than the checkpoint that the loader uses.
    Covered,
    Unusable,
}

impl Checkpoints {
    pub(super) async fn read<I: Io>(
        io: &I,
        directory: &Path,
        names: &[String],
    ) -> io::Result<Checkpoints> {
        let has = |file: &str| names.iter().any(|name| name == file);
        let durable = match has(CHECKPOINT_FILE) {
            true => read_checkpoint(io, directory).await?,
            false => None,
        };
        // Deletion and compaction both store a durable checkpoint first.
        let is_new = !has(CHECKPOINT_FILE)
            && start_marker::offsets(names).next().is_none()
            && names.iter().all(|name| CleanedName::parse(name).is_none());
        let origin = is_new.then(|| Checkpoint::of_start(Offset(0), Offset(0)));
        let base = durable.as_ref().or(origin.as_ref());
        let found = match has(INTERIM_FILE) {
            true => read_interim(io, directory).await?,
            false => None,
        };
        let (interim_file, interim) = match found.zip(base) {
            Some((found, base)) if found.checkpoint.recovery.offset <= base.recovery.offset => {
                (InterimFile::Covered, None)
            }
            Some((found, base)) if continues(&found.checkpoint, base) => {
                (InterimFile::Covered, Some(found))
            }
            _ if has(INTERIM_FILE) => (InterimFile::Unusable, None),
            _ => (InterimFile::Absent, None),
        };
        Ok(Checkpoints {
            base: base.map(|it| it.recovery),
            durable,
            interim,
            interim_file,
        })
    }

    pub(super) fn newest(&self) -> Option<&Checkpoint> {
        let interim = self.interim.as_ref().map(|it| &it.checkpoint);
        interim.or(self.durable.as_ref())
    }

    /// Says what is stored once the loader is done. `is_confirmed`: the segments agree with [`Checkpoints::newest`].
    pub(super) async fn finish<I: Io>(
        &self,
        io: &I,
        directory: &Path,
        is_confirmed: bool,
        has_rewritten: bool,
    ) -> io::Result<Checkpointed> {
        let holds = !has_rewritten && (is_confirmed || self.newest().is_none());
        let must_remove = match self.interim_file {
            InterimFile::Absent => false,
            InterimFile::Covered => !holds,
            InterimFile::Unusable => true,
        };
        if must_remove {
            remove_interim(io, directory).await?;
        }
        let durable = self.durable.as_ref().filter(|_| is_confirmed);
        let interim = self.interim.as_ref().zip(self.base).filter(|_| holds);
        Ok(Checkpointed {
            log_start: durable.map_or(Offset(-1), |it| it.log_start),
            log_end: durable.map_or(Offset(-1), |it| it.recovery.offset),
            base: self.base.filter(|_| holds),
            interim_bytes: interim.map_or(0, |(interim, base)| {
                interim.checkpoint.recovery.position - base.position
            }),
        })
    }
}

fn continues(interim: &Checkpoint, base: &Checkpoint) -> bool {
    interim.log_start == base.log_start
        && interim.recovery.segment == base.recovery.segment
        && interim.recovery.position > base.recovery.position
}

async fn read_interim<I: Io>(io: &I, directory: &Path) -> io::Result<Option<InterimCheckpoint>> {
    let path = directory.join(INTERIM_FILE);
    // A power loss may leave any bytes in a file that was never synced, also those of another kind of file.
    let read = io.read_file(&path, INTERIM_FILE_BYTES_MAX).await;
    let decoded = match read {
        Err(error) if is_shortage(&error) => return Err(error),
        read => read.and_then(|bytes| InterimCheckpoint::decode(&bytes).map_err(io::Error::other)),
    };
    if let Err(error) = &decoded {
        tracing::info!(file = %path.display(), %error, "cannot use the interim checkpoint; recovering from the durable one");
    }
    Ok(decoded.ok())
}

pub(crate) async fn remove_interim<I: Io>(io: &I, directory: &Path) -> io::Result<()> {
    ignore_missing(io.remove_file(&directory.join(INTERIM_FILE)).await)?;
    io.sync_directory(directory).await
}
