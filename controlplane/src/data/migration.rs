//! Migrates a data directory of release 475ee4b, before the controller opens it. The caller holds the directory's lock.
//!
//! ```text
//! 1. write meta.migrated, offsets.migrated and identity.new
//! 2. rename identity.new to identity                          the commit point
//! 3. for each group: rename GROUP to GROUP.475ee4b, then GROUP.migrated to GROUP
//! ```
//! Each step is flushed before the next. After an interruption before step 2 the old release still opens the directory, and the
//! migration starts over. After step 2, the next start finishes step 3. The old files are never deleted.

use super::{GROUPS, IDENTITY_FILE, IDENTITY_FORMAT, NEW_IDENTITY_FILE, sync, write_new_identity};
use crate::compat::format;
use crate::meta::MetaState;
use crate::offsets::OffsetsState;
use crate::raft::migration::{MIGRATED_DISK, convert};
use anyhow::{Context, bail};
use control_api::image::MetadataImage;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Does nothing in a directory of the current format. `id` is the node that must own the directory, if that matters.
pub(super) fn run(path: &Path, id: Option<u64>) -> anyhow::Result<()> {
    let shown = path.display();
    let identity = match fs::read(path.join(IDENTITY_FILE)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read.with_context(|| format!("cannot read the identity file in {shown}"))?,
    };
    let identity = String::from_utf8_lossy(&identity);
    let first_line = identity.lines().next();
    if first_line == Some(format::IDENTITY) {
        let Some((node, peers)) = parse_identity(&identity) else {
            bail!("data directory {shown} is corrupt: its identity file cannot be parsed");
        };
        if let Some(id) = id.filter(|id| *id != node) {
            bail!(
                "data directory {shown} belongs to node {node}, not to node {id}; check --id and --data"
            );
        }
        tracing::info!(directory = %shown, "migrating the data of release 475ee4b");
        prepare(path, node, peers).with_context(|| {
            format!("cannot migrate data directory {shown}; its data is unchanged")
        })?;
        fs::rename(path.join(NEW_IDENTITY_FILE), path.join(IDENTITY_FILE))
            .with_context(|| format!("cannot replace the identity file in {shown}"))?;
    } else if first_line != Some(IDENTITY_FORMAT) {
        return Ok(());
    }
    let swapped = GROUPS.iter().try_for_each(|group| swap(path, group));
    swapped.with_context(|| {
        format!("cannot finish the migration of data directory {shown}; the next start resumes it")
    })
}

fn parse_identity(text: &str) -> Option<(u64, &str)> {
    let mut lines = text.lines().skip(1);
    let node = lines.next()?.strip_prefix("node ")?.parse().ok()?;
    Some((node, lines.next()?.strip_prefix("peers ")?))
}

fn prepare(path: &Path, node: u64, peers: &str) -> anyhow::Result<()> {
    for group in GROUPS {
        let original = original(path, group);
        if original.try_exists()? {
            bail!(
                "{} already exists and the migration needs that name; move it out of the data directory",
                original.display()
            );
        }
        match fs::remove_dir_all(migrated(path, group)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
    }
    let [meta, offsets] = GROUPS;
    convert::<MetadataImage, _>(&path.join(meta), &migrated(path, meta), MetaState::of)
        .context("meta group")?;
    convert::<OffsetsState, _>(&path.join(offsets), &migrated(path, offsets), |it| it)
        .context("offsets group")?;
    Ok(write_new_identity(path, node, MIGRATED_DISK, peers)?)
}

fn swap(path: &Path, group: &str) -> io::Result<()> {
    let (current, migrated) = (path.join(group), migrated(path, group));
    if !migrated.try_exists()? {
        return Ok(());
    }
    // The new identity must be durable before the old files move.
    sync(path)?;
    if current.try_exists()? {
        fs::rename(&current, original(path, group))?;
        sync(path)?;
    }
    fs::rename(&migrated, &current)?;
    tracing::info!(group, "migrated");
    sync(path)
}

fn migrated(path: &Path, group: &str) -> PathBuf {
    path.join(format!("{group}.migrated"))
}

fn original(path: &Path, group: &str) -> PathBuf {
    path.join(format!("{group}.475ee4b"))
}
