//! `millrace restore --from-bucket`: makes both states of the controllers from a snapshot in the object store.
//!
//! The result depends on the snapshot alone, so every controller gets the same states at the same log position.

use super::image::with_margins;
use crate::backup::backup_file::QuorumStates;
use crate::data::DataDirectory;
use crate::meta::MetaState;
use crate::offsets::{OffsetsState, export};
use crate::raft::offline::StoppedGroup;
use anyhow::{Context, ensure};
use control_api::image::MetadataImage;
use control_api::message::CommittedOffset;
use control_api::offsets_export::{ExportPage, ShareStart};
use control_api::share::PartitionId;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The states that the controllers start with.
pub struct Restored {
    pub meta: MetaState,
    pub offsets: OffsetsState,
    /// How many committed offsets lay beyond the restored records, and were moved back to their end.
    pub lowered_offsets: usize,
}

impl Restored {
    /// The retention of the offsets starts again at `restored_ms`, because their groups have no members.
    ///
    /// `backup_ends` are the log ends that a backup restores. The cluster reports a data loss in
    /// the `incomplete` partitions.
    pub fn new(
        image: &MetadataImage,
        pages: &[ExportPage],
        backup_ends: &BTreeMap<PartitionId, i64>,
        incomplete: &BTreeSet<PartitionId>,
        restored_ms: i64,
    ) -> anyhow::Result<Restored> {
        let end_of = |(topic, number): PartitionId| {
            // The offsets may have been read after the image.
            image.topics.get(&topic)?.partitions.get(number as usize)?;
            let remote = image.replica_state(topic, number).and_then(|it| it.remote);
            let backup_end = backup_ends.get(&(topic, number)).copied();
            Some(remote.map(|it| it.end()).max(backup_end).unwrap_or(0))
        };
        let mut lowered_offsets = 0;
        let groups = pages.iter().flat_map(|page| &page.offsets.0);
        let all = groups.flat_map(|(group, all)| all.iter().map(move |it| (group.as_str(), it)));
        let kept = all.filter_map(|(group, committed)| {
            let end = end_of((committed.topic, committed.partition))?;
            let mut restored = CommittedOffset {
                timestamp_ms: restored_ms,
                ..committed.clone()
            };
            if committed.offset >= end {
                lowered_offsets += usize::from(committed.offset > end);
                (restored.offset, restored.leader_epoch) = (end, -1);
            }
            Some((group, restored))
        });
        let mut offsets = export::import(image.feature_level, kept);
        let groups = pages.iter().flat_map(|page| &page.share_starts);
        let all = groups.flat_map(|(group, all)| all.iter().map(move |it| (group.as_str(), it)));
        let kept = all.filter_map(|(group, exported)| {
            let start = exported.start.min(end_of(exported.partition)?);
            Some((group, ShareStart { start, ..*exported }))
        });
        export::import_share_starts(&mut offsets, kept);
        Ok(Restored {
            offsets,
            meta: MetaState::restored(with_margins(image)?, incomplete),
            lowered_offsets,
        })
    }
}

impl From<Restored> for QuorumStates {
    fn from(restored: Restored) -> Self {
        QuorumStates {
            meta: restored.meta,
            offsets: restored.offsets,
        }
    }
}

/// A stopped controller that may be restored. Its directory stays locked.
pub struct Target {
    directory: DataDirectory,
    meta: StoppedGroup<MetaState>,
    offsets: StoppedGroup<OffsetsState>,
}

impl Target {
    pub async fn open(data: &Path) -> anyhow::Result<Target> {
        let directory = DataDirectory::open_for_restore(data).context(
            "start the controllers with empty directories, wait until they are ready, and stop them",
        )?;
        let unreadable = |group| format!("cannot read the {group} group in {}", data.display());
        let meta = StoppedGroup::open(&directory.group("meta")).await;
        let offsets = StoppedGroup::open(&directory.group("offsets")).await;
        Ok(Target {
            meta: meta.with_context(|| unreadable("meta"))?,
            offsets: offsets.with_context(|| unreadable("offsets"))?,
            directory,
        })
    }

    /// Fails unless the controller is new, or was restored from this image and has not run since.
    pub fn check(&self, image: &MetadataImage) -> anyhow::Result<()> {
        let (own, at) = (self.meta.state().image(), with_margins(image)?.position());
        let is_new = own.brokers.is_empty() && own.topics.is_empty();
        let is_behind = [self.meta.last(), self.offsets.last()]
            .iter()
            .all(|last| last.index <= at.index && last.term <= at.term);
        ensure!(
            is_behind && (is_new || own.cluster_id == image.cluster_id && self.meta.last() == at),
            "this controller has been in use; a restore from the bucket needs new controllers that no broker has joined"
        );
        Ok(())
    }

    /// It may be repeated, and the controller does not start until it has succeeded.
    pub async fn install(self, restored: Restored) -> anyhow::Result<()> {
        let (at, failed) = (
            restored.meta.image().position(),
            "cannot write the restored state",
        );
        self.directory.begin_restore()?;
        (self.offsets.install(at, restored.offsets).await).context(failed)?;
        self.meta.install(at, restored.meta).await.context(failed)?;
        self.directory.finish_restore()
    }
}
