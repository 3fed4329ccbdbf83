//! One step of a leader's remote tier: expires objects, uploads closed segments, and commits the manifest that results.

use std::ops::Range;
use std::pin::pin;

use control_api::calls::ChangeTiers;
use control_api::ids::{LeaderEpoch, RegisteredBroker};
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::tiering::{RemoteLog, TierChange};
use futures::StreamExt;

use super::garbage::Garbage;
use super::ownership::{Ownership, StoreState};
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::editor::ManifestEditor;
use crate::log::remote::expiry::{Expiry, segment_bytes_from};
use crate::log::remote::format::Directory;
use crate::log::remote::upload::{UploadError, due_end, upload};
use crate::log::{Offset, ReadError};
use crate::partition::Partition;
use crate::partition::routes::PartitionKey;
use crate::shard::Shard;

/// A job commits after this many bytes, so that the disk is freed and other partitions get their turn.
const UPLOAD_BYTES_MAX: u64 = 128 << 20;
/// How long a job waits until the metadata shows its commit.
const COMMIT_SEEN_MS_MAX: u64 = 5_000;

#[derive(Debug, thiserror::Error)]
pub(super) enum JobError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Read(ReadError),
    #[error("cannot commit the manifest: {0}")]
    Commit(ControlError),
    /// No failure: the leader or the log has changed meanwhile, or the store is not claimed yet.
    #[error("the partition has changed")]
    Outdated,
}

impl From<UploadError> for JobError {
    fn from(error: UploadError) -> Self {
        match error {
            UploadError::Store(error) => JobError::Store(error),
            UploadError::Read(ReadError::OffsetOutOfRange { .. } | ReadError::NotKnownYet) => {
                JobError::Outdated
            }
            UploadError::Read(error) => JobError::Read(error),
        }
    }
}

pub(super) struct Job<'a, I: Io> {
    shard: &'a Shard<I>,
    key: PartitionKey,
    partition: &'a Partition<I>,
    /// The controllers refuse the commit in any other.
    leader_epoch: LeaderEpoch,
    pub(super) remote: RemoteLog,
    directory: Directory,
    expiry: Expiry,
    to_upload: Range<Offset>,
}

impl<'a, I: Io> Job<'a, I> {
    /// For a leader. `None` until the partition has a remote tier.
    pub(super) fn plan(
        shard: &'a Shard<I>,
        key: PartitionKey,
        partition: &'a Partition<I>,
    ) -> Option<Self> {
        let (tiering, log) = (partition.tiering(), partition.log());
        let remote = tiering.remote()?;
        let config = &shard.partitions.topic_with_id(key.topic)?.config;
        let end = Offset(remote.end());
        let limits = (config.retention_bytes, config.retention_ms);
        let now_ms = shard.io.wall_clock_ms();
        let from = end.max(log.log_start());
        Some(Job {
            shard,
            key,
            partition,
            leader_epoch: partition.epoch(),
            remote,
            directory: tiering.directory()?,
            expiry: Expiry::new(&remote, segment_bytes_from(log, end), limits, now_ms),
            to_upload: from..if config.tiering.uploads {
                due_end(log, from, &config.tiering)
            } else {
                from
            },
        })
    }

    pub(super) fn has_work(&self) -> bool {
        let (oldest, mut expiry) = (self.remote.manifest.oldest, self.expiry);
        !self.to_upload.is_empty() || oldest.bytes > 0 && expiry.take(oldest)
    }

    /// The log start as far as it is known without the manifest.
    pub(super) fn start_without_store(&self) -> Offset {
        let (log, mut expiry) = (self.partition.log(), self.expiry);
        expiry.take_both_tiers(&self.remote, log);
        let start = expiry.start.max(self.partition.tiering().requested_start());
        // This replica's retention may have been ahead of the first leader's when the topic became tiered.
        match start.0 >= self.remote.manifest.all.end {
            true => start.max(log.log_start()),
            false => start,
        }
    }

    pub(super) async fn run(
        mut self,
        ownership: &Ownership<I>,
        garbage: &Garbage<I>,
    ) -> Result<(), JobError> {
        let (shard, directory) = (self.shard, self.directory.clone());
        check_store(ownership).await?;
        let mut editor =
            ManifestEditor::open(&shard.partitions.remote, &directory, &self.remote).await?;
        editor.expire(&mut self.expiry).await?;
        let failure = self.upload(&mut editor).await.err();
        // What was uploaded or expired before a failure is committed.
        let is_unchanged = editor.end().0 == self.remote.manifest.all.end
            && self.expiry.start.0 == self.remote.start;
        let failure = match failure {
            Some(error) if is_unchanged => return Err(error),
            failure => failure,
        };
        if editor.end().0 > self.remote.manifest.all.end {
            let producers = self
                .partition
                .log()
                .tiered_producers()
                .encode_producers(editor.end());
            editor.replace_producers(producers).await?;
        }
        let stored = editor.store().await?;
        check_store(ownership).await?;
        let change = TierChange {
            topic: self.key.topic,
            partition: self.key.partition as u32,
            leader_epoch: self.leader_epoch,
            start: self.expiry.start.0,
            manifest: Some((self.remote.generation, stored.summary)),
        };
        match commit(shard, vec![change]).await.pop() {
            Some(Ok(())) => {}
            Some(Err(ControlError::InvalidRequest(_) | ControlError::UnknownTopic)) | None => {
                return Err(JobError::Outdated);
            }
            Some(Err(error)) => return Err(JobError::Commit(error)),
        }
        let shows_commit = |image: &MetadataImage| {
            let state = image.replica_state(change.topic, change.partition);
            let remote = state.and_then(|it| it.remote);
            remote.is_some_and(|it| it.manifest.id == stored.summary.id)
        };
        if !(shard
            .metadata
            .wait_for_image(COMMIT_SEEN_MS_MAX, shows_commit))
        .await
        {
            return Err(JobError::Outdated);
        }
        garbage.add(stored.garbage);
        failure.map_or(Ok(()), Err)
    }

    async fn upload(&self, editor: &mut ManifestEditor<'_, I>) -> Result<(), JobError> {
        let (tier, log) = (&self.shard.partitions.remote, self.partition.log());
        let Range { start, mut end } = self.to_upload;
        if start >= end {
            return Ok(());
        }
        let bytes = log.bytes_from(start).saturating_sub(log.bytes_from(end));
        if bytes > UPLOAD_BYTES_MAX {
            let offsets = (end.0 - start.0) as u128 * u128::from(UPLOAD_BYTES_MAX);
            end = Offset(start.0 + offsets.div_ceil(u128::from(bytes)) as i64);
        }
        let epochs = log.epochs();
        let mut objects = pin!(upload(
            tier,
            log,
            &self.directory,
            editor.sequence(),
            start..end
        ));
        while let Some(object) = objects.next().await {
            let object = object?;
            if object.start == start && start.0 > self.remote.end() && !self.remote.is_empty() {
                tier.store.metrics.gaps.inc();
                tracing::error!(
                    partition = %self.partition.identity(), from = self.remote.end(), to = %start,
                    "the leader lacks records that were never uploaded; consumers skip these offsets"
                );
            }
            editor.append(object, &epochs);
        }
        Ok(())
    }
}

/// An empty mount point, or the store of another cluster, would accept uploads too.
async fn check_store<I: Io>(ownership: &Ownership<I>) -> Result<(), JobError> {
    match ownership.check().await? {
        StoreState::Owned(_) => Ok(()),
        StoreState::Unclaimed | StoreState::Unknown => Err(JobError::Outdated),
    }
}

/// One result for each change, or none if the broker is not registered.
pub(super) async fn commit<I: Io>(
    shard: &Shard<I>,
    changes: Vec<TierChange>,
) -> Vec<Result<(), ControlError>> {
    let Some(epoch) = shard.registration() else {
        return Vec::new();
    };
    let id = shard.broker;
    let broker = RegisteredBroker { id, epoch };
    (shard
        .peers
        .call_controller_batch(ChangeTiers { broker, changes }))
    .await
}
