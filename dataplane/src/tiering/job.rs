//! One step of a leader's remote tier: expires objects, uploads closed segments, and commits the manifest that results.

use std::cell::Cell;
use std::ops::Range;
use std::pin::pin;

use control_api::calls::ChangeTiers;
use control_api::ids::{LeaderEpoch, RegisteredBroker};
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use control_api::tiering::{ObjectId, RemoteLog, TierChange};
use futures::StreamExt;

use super::garbage::Garbage;
use super::ownership::{Ownership, StoreState};
use crate::io::Io;
use crate::io::objects::StoreError;
use crate::log::remote::editor::{ManifestEditor, StoredManifest};
use crate::log::remote::expiry::{Expiry, segment_bytes_from};
use crate::log::remote::format::{Directory, Entry};
use crate::log::remote::source::BatchSource;
use crate::log::remote::upload::{UploadError, due_end, upload};
use crate::log::{Offset, ReadError};
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::task_state::TieringContext;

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

/// The finished work of a job that has failed. The next job continues with it.
pub(super) struct Uncommitted {
    leader_epoch: LeaderEpoch,
    generation: u64,
    /// The committed manifest that it follows.
    parent: ObjectId,
    objects: Vec<Entry>,
    /// With the log start after its expiry.
    manifest: Option<(StoredManifest, Offset)>,
}

pub(super) struct Job<'a, I: Io> {
    context: &'a TieringContext<I>,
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
        context: &'a TieringContext<I>,
        key: PartitionKey,
        partition: &'a Partition<I>,
    ) -> Option<Self> {
        let (tiering, log) = (partition.tiering(), partition.log());
        let remote = tiering.remote()?;
        let config = &context.partitions.topic_with_id(key.topic)?.config;
        let end = Offset(remote.end());
        let limits = (config.retention_bytes, config.retention_ms);
        let now_ms = context.io.clock().earliest_ms;
        let from = end.max(log.log_start());
        Some(Job {
            context,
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
        kept: &Cell<Option<Box<Uncommitted>>>,
    ) -> Result<(), JobError> {
        let earlier = kept.take().filter(|it| {
            it.leader_epoch == self.leader_epoch
                && it.generation == self.remote.generation
                && it.parent == self.remote.manifest.id
        });
        let mut work = earlier.unwrap_or_else(|| {
            Box::new(Uncommitted {
                leader_epoch: self.leader_epoch,
                generation: self.remote.generation,
                parent: self.remote.manifest.id,
                objects: Vec::new(),
                manifest: None,
            })
        });
        let result = self.advance(ownership, garbage, &mut work).await;
        kept.set(result.is_err().then_some(work));
        result
    }

    async fn advance(
        &mut self,
        ownership: &Ownership<I>,
        garbage: &Garbage<I>,
        work: &mut Uncommitted,
    ) -> Result<(), JobError> {
        check_store(ownership).await?;
        let mut failure = None;
        if work.manifest.is_none() {
            failure = self.store_manifest(work).await?;
            check_store(ownership).await?;
        }
        if let Some((stored, start)) = &work.manifest {
            self.commit_manifest(stored, *start).await?;
            garbage.add_unless_in_history(stored.garbage.clone());
        }
        failure.map_or(Ok(()), Err)
    }

    /// What was uploaded or expired before a failure gets a manifest too. Returns that failure.
    async fn store_manifest(
        &mut self,
        work: &mut Uncommitted,
    ) -> Result<Option<JobError>, JobError> {
        let log = self.partition.log();
        let tier = &self.context.partitions.remote;
        let directory = self.directory.clone();
        let mut editor = ManifestEditor::open(tier, &directory, &self.remote).await?;
        editor.expire(&mut self.expiry).await?;
        let epochs = log.epochs();
        let mut failure = None;
        if work.objects.is_empty() {
            failure = self
                .upload(editor.sequence(), &mut work.objects)
                .await
                .err();
        }
        if let Some(error) =
            failure.take_if(|_| work.objects.is_empty() && self.expiry.start.0 == self.remote.start)
        {
            return Err(error);
        }
        work.objects
            .iter()
            .for_each(|it| editor.append(*it, &epochs));
        if !work.objects.is_empty() {
            let producers = log.tiered_producers().encode_producers(editor.end());
            editor.replace_producers(producers).await?;
        }
        work.manifest = Some((editor.store().await?, self.expiry.start));
        Ok(failure)
    }

    /// Returns once this shard's metadata shows it.
    async fn commit_manifest(
        &self,
        stored: &StoredManifest,
        start: Offset,
    ) -> Result<(), JobError> {
        let context = self.context;
        let change = TierChange {
            topic: self.key.topic,
            partition: self.key.partition as u32,
            leader_epoch: self.leader_epoch,
            start: start.0,
            manifest: Some((self.remote.generation, stored.summary)),
        };
        match commit(context, vec![change]).await.pop() {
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
        if !(context
            .metadata
            .wait_for_image(COMMIT_SEEN_MS_MAX, shows_commit))
        .await
        {
            return Err(JobError::Outdated);
        }
        Ok(())
    }

    /// Adds each object that it has stored. If it can, it ends outside all transactions, so that a
    /// restore has no half of one.
    async fn upload(&self, sequence: u64, objects: &mut Vec<Entry>) -> Result<(), JobError> {
        let (tier, log) = (&self.context.partitions.remote, self.partition.log());
        let Range { start, mut end } = self.to_upload;
        if start >= end {
            return Ok(());
        }
        let bytes = log.bytes_from(start).saturating_sub(log.bytes_from(end));
        if bytes > UPLOAD_BYTES_MAX {
            let offsets = (end.0 - start.0) as u128 * u128::from(UPLOAD_BYTES_MAX);
            end = Offset(start.0 + offsets.div_ceil(u128::from(bytes)) as i64);
        }
        let source = BatchSource::new(log, is_sole_replica(self.context, self.key));
        let mut offsets = start..end;
        while !offsets.is_empty() {
            let mut uploads = pin!(upload(tier, &source, &self.directory, sequence, offsets));
            while let Some(object) = uploads.next().await {
                tier.store.metrics.gaps.inc_by(source.take_skipped_ranges());
                let object = object?;
                if object.start == start && start.0 > self.remote.end() && !self.remote.is_empty() {
                    tier.store.metrics.gaps.inc();
                    tracing::error!(
                        partition = %self.partition.identity(), from = self.remote.end(), to = %start,
                        "the leader lacks records that were never uploaded; consumers skip these offsets"
                    );
                }
                objects.push(object);
            }
            let reached = objects.last().map_or(start, Entry::end);
            let boundary = source.transaction_boundary(reached).await;
            offsets = reached..boundary.map_err(UploadError::Read)?;
        }
        Ok(())
    }
}

/// Whether no other broker can repair the partition's log.
pub(crate) fn is_sole_replica<I: Io>(context: &TieringContext<I>, key: PartitionKey) -> bool {
    context.with_image(|image| {
        let topic = image.topics.get(&key.topic);
        let record = topic.and_then(|it| it.partitions.get(key.partition as usize));
        record.is_some_and(|it| it.replicas.len() == 1)
    })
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
    context: &TieringContext<I>,
    changes: Vec<TierChange>,
) -> Vec<Result<(), ControlError>> {
    let Some(epoch) = context.metadata.registration() else {
        return Vec::new();
    };
    let id = context.broker;
    let broker = RegisteredBroker { id, epoch };
    let before = context.image();
    let call = ChangeTiers {
        broker,
        changes: changes.clone(),
    };
    let results = context.peers.call_controller_batch(call).await;
    for (change, result) in changes.iter().zip(&results) {
        if result.is_ok() {
            log_deletion(&before, change);
        }
    }
    results
}

fn log_deletion(before: &MetadataImage, change: &TierChange) {
    let state = before.replica_state(change.topic, change.partition);
    if let Some(remote) = state.and_then(|it| it.remote)
        && let Some(topic) = before.topics.get(&change.topic)
        && change.start > remote.start
    {
        tracing::info!(
            partition = %format_args!("{}-{}", topic.name, change.partition),
            from = remote.start,
            to = change.start,
            "deleted the oldest records of a tiered partition"
        );
    }
}
