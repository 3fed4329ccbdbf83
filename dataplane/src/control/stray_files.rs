//! Lists and deletes the partitions that `shard/storage/strays.rs` has moved to `stray/`. These calls block, so no shard makes them.

use crate::shard::storage::strays::{STRAY, topic_of};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

const DELETING_SUFFIX: &str = ".deleting";

pub struct StrayPartition {
    /// The first 200 characters of the topic's name.
    pub topic: String,
    pub directory: PathBuf,
    pub bytes: u64,
}

/// The stray partitions of a data directory, ordered by path.
pub fn list(data: &Path) -> io::Result<Vec<StrayPartition>> {
    let mut found = Vec::new();
    for (parent, metadata) in entries(&data.join(STRAY))? {
        let name = parent.file_name().and_then(|name| name.to_str());
        let name = name.filter(|name| metadata.is_dir() && topic_of(name).is_some());
        let Some((topic, _)) = name.and_then(|name| name.rsplit_once('-')) else {
            continue;
        };
        for (directory, metadata) in entries(&parent)? {
            if metadata.is_dir() {
                let bytes = entries(&directory)?
                    .iter()
                    .map(|(_, file)| file.len())
                    .sum();
                found.push(StrayPartition {
                    topic: topic.to_owned(),
                    directory,
                    bytes,
                });
            }
        }
    }
    found.sort_by(|one, other| one.directory.cmp(&other.directory));
    Ok(found)
}

impl StrayPartition {
    /// Renames the directory first, so that a broker never takes back a partly deleted partition.
    pub fn delete(&self) -> io::Result<()> {
        let parent = self.directory.parent().ok_or(ErrorKind::InvalidInput)?;
        let mut renamed = self.directory.clone();
        while renamed.try_exists()? {
            renamed.as_mut_os_string().push(DELETING_SUFFIX);
        }
        fs::rename(&self.directory, &renamed)?;
        fs::File::open(parent)?.sync_all()?;
        fs::remove_dir_all(renamed)?;
        // This fails while the topic has other stray partitions.
        let _ = fs::remove_dir(parent);
        Ok(())
    }
}

/// Skips what is removed meanwhile, and does not follow symbolic links in the directory.
fn entries(directory: &Path) -> io::Result<Vec<(PathBuf, fs::Metadata)>> {
    let is_missing = |error: &io::Error| error.kind() == ErrorKind::NotFound;
    match fs::read_dir(directory) {
        Err(error) if is_missing(&error) => Ok(Vec::new()),
        listed => listed?
            .map(|entry| entry.and_then(|entry| Ok((entry.path(), entry.metadata()?))))
            .filter(|entry| !entry.as_ref().is_err_and(is_missing))
            .collect(),
    }
}
