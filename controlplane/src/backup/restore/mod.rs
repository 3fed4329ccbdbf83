//! `millrace restore`: installs the brokers' newest metadata as the `meta` state of a stopped controller.
//!
//! The result depends on the image files alone, so every controller that is given the same files gets the same state at the same
//! log position. Backups of several controllers are from different times, and Raft cannot reconcile voters that have forgotten
//! different entries, so the `offsets` state comes from one surviving controller or backup for all.
//! The members of the quorum stay as they are.

mod image;
pub mod snapshot;

use crate::backup::backup_file::{self, QuorumStates};
use crate::data::DataDirectory;
use crate::meta::MetaState;
use crate::offsets::{OffsetsState, export};
use crate::raft::offline::StoppedGroup;
use anyhow::{Context, bail, ensure};
use control_api::compat::unversioned::decode_any_image;
use control_api::ids::Position;
use control_api::image::MetadataImage;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Restores the controller in `data` from brokers' `metadata.image` files. Returns a summary for the operator.
pub async fn restore(
    data: &Path,
    files: &[PathBuf],
    offsets_from: Option<&Path>,
) -> anyhow::Result<String> {
    let images = read_images(files)?;
    let (file, newest) = image::newest(&images)?;
    let restored = image::for_surviving_logs(newest)?;
    let at = restored.position();

    let shown = data.display();
    let directory = DataDirectory::open_for_restore(data)?;
    let meta = StoppedGroup::<MetaState>::open(&directory.group("meta"))
        .await
        .with_context(|| format!("cannot read the meta group in {shown}"))?;
    let own = meta.state().image();
    ensure!(
        fits_cluster(own, &newest.cluster_id),
        "{shown} belongs to cluster {}, and {} to cluster {}",
        own.cluster_id,
        file.display(),
        newest.cluster_id
    );
    let last = meta.last();
    if last.index > at.index || last.term > at.term {
        bail!(
            "{shown} was already restored and is ahead of {}: use the brokers' current files",
            file.display()
        );
    }

    let offsets = match offsets_from {
        Some(backup) => {
            let own = StoppedGroup::open(&directory.group("offsets")).await;
            let own: StoppedGroup<OffsetsState> =
                own.with_context(|| format!("cannot read the offsets group in {shown}"))?;
            ensure!(
                fs::canonicalize(backup).ok() != fs::canonicalize(data).ok(),
                "--offsets-from must name a copy, not the directory that is being restored"
            );
            let (at, state) = read_offsets(backup, &restored).await?;
            let last = own.last();
            ensure!(
                last.index <= at.index && last.term <= at.term,
                "{shown} was already restored and is ahead of {}: use a current backup",
                backup.display()
            );
            Some((own, at, state))
        }
        None if meta.voters() > 1 => {
            bail!("the quorum has several voters: pass the same backup to each with --offsets-from")
        }
        None => {
            let own = StoppedGroup::<OffsetsState>::open(&directory.group("offsets")).await;
            let own = own.with_context(|| format!("cannot read the offsets group in {shown}"))?;
            let (at, state) = (image::position_after(own.last()), own.state().clone());
            let has_transactions = state.transactions().next().is_some();
            has_transactions.then_some((own, at, state))
        }
    };

    directory.begin_restore()?;
    if let Some((own, at, mut state)) = offsets {
        state.retire_producers();
        let installed = own.install(at, state).await;
        installed.with_context(|| format!("cannot write in {shown}"))?;
    }
    meta.install(at, MetaState::restored(restored, &BTreeSet::new()))
        .await
        .with_context(|| format!("cannot write in {shown}"))?;
    directory.finish_restore()?;
    Ok(format!(
        "restored {} topics of cluster {} from {} (term {}, index {}); the controller continues at term {}, index {}",
        newest.topics.len(),
        newest.cluster_id,
        file.display(),
        newest.term,
        newest.index,
        at.term,
        at.index
    ))
}

/// The states for a new quorum, from the same files as [`restore`], and a summary for the operator.
pub async fn read_states(
    files: &[PathBuf],
    offsets_from: Option<&Path>,
) -> anyhow::Result<(QuorumStates, String)> {
    let images = read_images(files)?;
    let (file, newest) = image::newest(&images)?;
    let has_brokers = images.iter().any(|(file, _)| !is_backup_file(file));
    ensure!(
        has_brokers || offsets_from.is_none(),
        "without any broker's image the records are lost, and groups would skip new ones; leave out --offsets-from"
    );
    let offsets = match offsets_from {
        Some(backup) => Some(read_offsets(backup, newest).await?.1),
        None => None,
    };
    let states = restored_states(&images, offsets, has_brokers)?;
    let summary = format!(
        "{} topics of cluster {} from {}, with {} committed offsets",
        newest.topics.len(),
        newest.cluster_id,
        file.display(),
        states.offsets.offset_count()
    );
    Ok((states, summary))
}

/// The part of [`read_states`] that needs no files. Without `has_brokers`, all records are lost.
pub fn restored_states(
    images: &[(&Path, MetadataImage)],
    offsets: Option<OffsetsState>,
    has_brokers: bool,
) -> anyhow::Result<QuorumStates> {
    let (_, newest) = image::newest(images)?;
    let restored = if has_brokers {
        image::for_surviving_logs(newest)?
    } else {
        image::with_margins(newest)?
    };
    let empty = || export::import(restored.feature_level, std::iter::empty());
    let mut offsets = offsets.unwrap_or_else(empty);
    offsets.retire_producers();
    let topics = newest.topics.values().filter(|_| !has_brokers);
    let lost = topics.flat_map(|it| (0..).zip(&it.partitions).map(|(number, _)| (it.id, number)));
    let meta = MetaState::restored(restored, &lost.collect());
    Ok(QuorumStates { meta, offsets })
}

fn is_backup_file(file: &Path) -> bool {
    fs::read(file).is_ok_and(|it| backup_file::has_magic(&it))
}

fn read_images(files: &[PathBuf]) -> anyhow::Result<Vec<(&Path, MetadataImage)>> {
    let images = files.iter().map(|file| {
        let image = read_image(file).with_context(|| format!("cannot read {}", file.display()))?;
        Ok((file.as_path(), image))
    });
    images.collect()
}

/// A quorum that no broker has joined replaces controllers of which there is no backup.
fn fits_cluster(image: &MetadataImage, cluster_id: &str) -> bool {
    image.cluster_id == cluster_id || (image.brokers.is_empty() && image.topics.is_empty())
}

/// The `offsets` state of a backup, and a position that is ahead of every voter's log.
///
/// The state includes every entry of the log, because a surviving follower may not know that its
/// last entries were committed.
async fn read_offsets(
    backup: &Path,
    restored: &MetadataImage,
) -> anyhow::Result<(Position, OffsetsState)> {
    let shown = backup.display();
    let check_cluster = |image: &MetadataImage| {
        ensure!(
            fits_cluster(image, &restored.cluster_id),
            "{shown} belongs to cluster {}, and the images to cluster {}",
            image.cluster_id,
            restored.cluster_id
        );
        Ok(())
    };
    if !backup.is_dir() {
        let read = || QuorumStates::decode(&fs::read(backup)?);
        let states = read().with_context(|| format!("cannot read {shown}"))?;
        check_cluster(states.meta.image())?;
        return Ok((restored.position(), states.offsets));
    }
    let directory = DataDirectory::open_for_restore(backup)?;
    // The offsets are worth restoring even if the metadata beside them is corrupt.
    if let Ok(meta) = StoppedGroup::<MetaState>::open(&directory.group("meta")).await {
        check_cluster(meta.state().image())?;
    }
    let group = StoppedGroup::<OffsetsState>::open(&directory.group("offsets")).await;
    let group = group.with_context(|| format!("cannot read the offsets group in {shown}"))?;
    Ok((image::position_after(group.last()), group.into_state()))
}

/// A broker stores the CRC-32C of the encoded image, then the image. A backup file has one too.
fn read_image(file: &Path) -> anyhow::Result<MetadataImage> {
    let bytes = fs::read(file)?;
    if backup_file::has_magic(&bytes) {
        return Ok(QuorumStates::decode(&bytes)?.meta.image().clone());
    }
    let encoded = bytes.split_first_chunk::<4>();
    let encoded = encoded.filter(|(crc, encoded)| crc32c::crc32c(encoded).to_le_bytes() == **crc);
    let (_, encoded) =
        encoded.context("the file is corrupt, or is not a broker's metadata.image")?;
    let image = decode_any_image(encoded)?;
    image.check_level()?;
    ensure!(
        !image.cluster_id.is_empty(),
        "the broker that wrote the file has never joined a cluster"
    );
    Ok(image)
}
