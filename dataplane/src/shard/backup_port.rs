//! What a shard's other tasks share with its backup tasks (`backup/`).

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use config_tables::backup::BackupConfig;
use control_api::backup::LOAD_EPOCH_MARGIN;
use control_api::failures::FailureKind;
use control_api::ids::{BrokerId, LeaderEpoch};
use control_api::image::MetadataImage;
use control_api::level::Level;
use futures::channel::{mpsc, oneshot};
use futures::future::join_all;

use crate::io::{Instant, Io};
use crate::messages::backup::{BackupRequest, BackupResponse};
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::settings::ShardSettings;
use crate::task::event::Event;

/// Time for the uploads that were in flight at a purge to arrive.
pub(crate) const PURGE_DELAY_MS_MIN: u64 = 10_000;

/// A request for one shard. Each caller waits for its reply, which bounds the queues.
pub(crate) struct Envelope {
    pub(crate) request: BackupRequest,
    pub(crate) reply: oneshot::Sender<BackupResponse>,
}

#[derive(Default)]
pub(crate) struct BackupPort {
    /// One for each shard of the broker.
    pub(crate) shards: OnceCell<Vec<mpsc::UnboundedSender<Envelope>>>,
    pub(crate) announcement: Cell<Option<Announcement>>,
    /// Local retention keeps what a recent cut may still have to copy.
    pub(crate) retention_hold: Cell<Option<RetentionHold>>,
    /// In bytes per second, on top of the rate of the remote tiers.
    pub(crate) upload_rate: Cell<u64>,
    pub(crate) loads: RestoreLoads,
    /// The findings that `status` may still show.
    pub(crate) reported: RefCell<BTreeSet<FailureKind>>,
}

/// The last word from a coordinator.
#[derive(Clone, Copy)]
pub(crate) struct Announcement {
    pub(crate) coordinator: BrokerId,
    pub(crate) recovery_point_ms: i64,
    pub(crate) is_in_round: bool,
    pub(crate) at: Instant,
}

#[derive(Clone, Copy)]
pub(crate) struct RetentionHold {
    /// Uploads that later metadata shows stay in the local log.
    pub(crate) index: u64,
    pub(crate) until: Instant,
}

/// The elected replicas that wait for their records from a backup.
#[derive(Default)]
pub(crate) struct RestoreLoads {
    pub(crate) wanted: RefCell<BTreeSet<PartitionKey>>,
    pub(crate) changed: Event,
    /// The leader epoch in which each log was last found complete.
    pub(crate) complete: RefCell<BTreeMap<PartitionKey, LeaderEpoch>>,
}

pub(crate) fn backup_config(image: &MetadataImage) -> BackupConfig {
    BackupConfig::resolve(image.broker_configs.get(&None))
}

/// From the first snapshot with a purge until the topic's objects are erased.
pub(crate) fn purge_delay_ms(settings: &ShardSettings) -> u64 {
    settings.tiered_delete_delay.max(PURGE_DELAY_MS_MIN)
}

/// Whether new cuts become points of the backup's history.
pub(crate) fn extends_history(image: &MetadataImage) -> bool {
    let config = backup_config(image);
    image.feature_level >= Level::SAFE_DEFAULTS
        && config.interval_ms.is_some()
        && config.history_ms > 0
}

/// Whether the backup's coordinator deletes the dead objects of remote tiers, and not their leaders.
pub(crate) fn has_history(image: &MetadataImage) -> bool {
    let summary = image.backup.summary.as_ref();
    extends_history(image) || summary.is_some_and(|it| it.history.is_some())
}

/// Whether a new leader of the partition must first load it from the backup.
fn is_loading(image: &MetadataImage, key: PartitionKey) -> bool {
    backup_config(image).restore_sequence.is_some()
        || image.backup.unfinished_load(key.topic).is_some()
}

impl BackupPort {
    /// Asks every shard of this broker.
    pub(crate) async fn ask_shards(&self, request: &BackupRequest) -> BackupResponse {
        let ask = |shard: &mpsc::UnboundedSender<Envelope>| {
            let (reply, response) = oneshot::channel();
            let request = request.clone();
            // A shard that has stopped drops the reply.
            let _ = shard.unbounded_send(Envelope { request, reply });
            response
        };
        let responses = join_all(self.shards.get().into_iter().flatten().map(ask)).await;
        let stopped = || BackupResponse::refused("a shard has stopped");
        let responses = responses
            .into_iter()
            .map(|it| it.unwrap_or_else(|_| stopped()));
        responses
            .reduce(BackupResponse::join)
            .unwrap_or_else(stopped)
    }

    /// The newest metadata whose uploads local retention may act on.
    pub(crate) fn releasable_index(&self, now: Instant) -> u64 {
        let hold = self.retention_hold.get().filter(|it| now < it.until);
        hold.map_or(u64::MAX, |it| it.index)
    }
}

/// A restore raises the epoch far above those of the loaded batches and markers. A log with a
/// nearer one has served since, and may have records that the backup lacks.
pub(crate) fn has_served_since_load<I: Io>(partition: &Partition<I>) -> bool {
    let served_from = partition.epoch().0.saturating_sub(LOAD_EPOCH_MARGIN / 2);
    (partition.log().latest_epoch()).is_some_and(|it| it.0 > served_from)
}

impl RestoreLoads {
    /// Whether an elected replica has to wait. If so, its load is requested.
    pub(super) fn must_wait(
        &self,
        image: &MetadataImage,
        key: PartitionKey,
        epoch: LeaderEpoch,
        is_partly_loaded: bool,
    ) -> bool {
        if !is_loading(image, key) && !is_partly_loaded {
            self.complete.borrow_mut().remove(&key);
            return false;
        }
        if self.complete.borrow().get(&key) == Some(&epoch) {
            return false;
        }
        self.wanted.borrow_mut().insert(key);
        self.changed.notify();
        true
    }
}
