//! Fills the log of an elected replica from the backup, after a restore of its cluster or topic.
//!
//! Every replica that loads a partition appends the same batches, so the next leader continues an
//! interrupted load. Followers get the records by replication.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;

use anyhow::{Result, anyhow, bail, ensure};
use config_tables::balancer::BalancerConfig;
use control_api::backup::{BackupChange, LOAD_EPOCH_MARGIN, TopicLoad};
use control_api::calls::ChangeBackup;
use control_api::failures::FailureKind;
use control_api::ids::LeaderEpoch;
use control_api::image::MetadataImage;
use control_api::level::Level;
use control_api::share::PartitionId;
use control_api::tiering::RemoteLog;
use futures::{StreamExt, stream};
use wire::marker::{self, TransactionMarker};
use wire::{Batch, Records, stamp_offset_and_epoch};

use super::lost::{is_lost, read_patiently};
use super::monitor;
use crate::io::objects::StoreError;
use crate::io::{Io, Slice};
use crate::log::remote::format::Directory;
use crate::log::remote::reader::RemoteReader;
use crate::log::{Acknowledgement, AppendError, CleanError, Offset};
use crate::messages::backup::catalog::{BackupNames, Catalog, Piece};
use crate::partition::Partition;
use crate::partition::copier::{Attempt, Copier};
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::backup_port::{backup_config, has_served_since_load};
use crate::shard::metadata::slots::renew_slot;
use crate::shard::storage::cleaner;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use crate::task::select;

const LOADS_MAX: usize = 8;
const PIECES_IN_FLIGHT: usize = 2;
const RETRY_MS: u64 = 1_000;
/// A topic's plan arrives a round after the topic, and wakes nobody.
const PLAN_POLL_MS: u64 = 100;
/// The load of a topic leaves a twentieth of the disk to the others, and at most this much.
const FREE_BYTES_MAX: u64 = 32 << 30;
/// The markers that end open transactions have a leader epoch that no leader had. A restore raises
/// the epochs by twice this.
const MARKER_EPOCH_MARGIN: i32 = LOAD_EPOCH_MARGIN / 2;
/// In a marker that no coordinator has written.
const NO_TRANSACTION_NUMBER: i32 = -1;

struct Loader<I: Io> {
    shard: Rc<Shard<I>>,
    /// The catalogs that have been read, by the names of their objects.
    plans: RefCell<BTreeMap<String, Rc<Plan>>>,
    running: RefCell<BTreeSet<PartitionKey>>,
    failure_lines: LogLimit,
}

struct Plan {
    object: String,
    names: BackupNames,
    catalog: Catalog,
}

/// One partition in one leader epoch.
struct Load<'a, I: Io> {
    shard: &'a Shard<I>,
    plan: &'a Plan,
    id: PartitionId,
    partition: &'a Partition<I>,
    epoch: LeaderEpoch,
    /// Whether an object was found lost since the last append.
    follows_loss: Cell<bool>,
}

pub(super) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let loader = Rc::new(Loader {
        shard: shard.clone(),
        plans: RefCell::default(),
        running: RefCell::default(),
        failure_lines: LogLimit::default(),
    });
    let loads = &shard.tiering.backup.loads;
    while !shard.stopping.get() {
        let seen = loads.changed.generation();
        let image = shard.image();
        let topics = image.backup.unfinished_loads();
        let mut objects = Vec::from_iter(topics.filter_map(|(_, it)| topic_plan(&image, it)));
        // An object that cannot be read is retried at the longer interval.
        let lacks_plan = objects.is_empty() && image.backup.unfinished_loads().next().is_some();
        objects.extend(cluster_plan(&image));
        let is_idle = objects.is_empty() && loads.wanted.borrow().is_empty();
        // Here, so that a load which is waiting gets a new rate too.
        let config = BalancerConfig::resolve(image.broker_configs.get(&None));
        let rate = &shard.partitions.remote.store.load_rate;
        rate.set(shard.io.now(), config.bytes_per_second);
        loader.read_plans(objects).await;
        loader.start_loads();
        let changed = loads.changed.changed_since(seen);
        if is_idle {
            loads.complete.borrow_mut().clear();
            changed.await;
        } else {
            let pause_ms = if lacks_plan { PLAN_POLL_MS } else { RETRY_MS };
            select::until(&shard.io, shard.io.now().after_ms(pause_ms), changed).await;
        }
    }
}

/// The object with the catalog that the whole cluster is being restored from.
fn cluster_plan(image: &MetadataImage) -> Option<String> {
    let sequence = backup_config(image).restore_sequence?;
    Some(BackupNames::new(&image.cluster_id).restore(sequence))
}

fn topic_plan(image: &MetadataImage, load: &TopicLoad) -> Option<String> {
    Some(BackupNames::new(&image.cluster_id).plan(load.plan.as_ref()?.object))
}

impl<I: Io> Loader<I> {
    /// Reads those that are new, and forgets all others.
    async fn read_plans(&self, objects: Vec<String>) {
        self.plans.borrow_mut().retain(|it, _| objects.contains(it));
        let store = &self.shard.partitions.remote.store;
        for object in objects {
            if self.plans.borrow().contains_key(&object) {
                continue;
            }
            let catalog = match store
                .get(object.clone(), None, |it| Catalog::decode(&it))
                .await
            {
                Ok(catalog) => catalog,
                Err(error) => {
                    self.report(&anyhow!(error).context("cannot read the catalog"))
                        .await;
                    continue;
                }
            };
            let plan = Plan {
                object: object.clone(),
                names: (self.shard).with_image(|image| BackupNames::new(&image.cluster_id)),
                catalog,
            };
            self.plans.borrow_mut().insert(object, Rc::new(plan));
        }
    }

    /// `None` until all are read, and empty once nothing is to be loaded.
    /// A cluster may be restored while one of its topics is being loaded.
    fn plans_of(&self, key: PartitionKey) -> Option<Vec<Rc<Plan>>> {
        let image = self.shard.image();
        let of_topic = image.backup.unfinished_load(key.topic);
        let of_topic = of_topic.map(|it| topic_plan(&image, it));
        let objects = of_topic.into_iter().chain(cluster_plan(&image).map(Some));
        let plans = self.plans.borrow();
        objects.map(|it| plans.get(&it?).cloned()).collect()
    }

    fn start_loads(self: &Rc<Self>) {
        let loads = &self.shard.tiering.backup.loads;
        let free = LOADS_MAX - self.running.borrow().len();
        let ready = |key: &PartitionKey| {
            let is_idle = !self.running.borrow().contains(key);
            Some((*key, self.plans_of(*key).filter(|_| is_idle)?))
        };
        let keys = Vec::from_iter(loads.wanted.borrow().iter().filter_map(ready).take(free));
        for (key, plans) in keys {
            loads.wanted.borrow_mut().remove(&key);
            self.running.borrow_mut().insert(key);
            let loader = self.clone();
            self.shard.io.spawn(async move {
                loader.load(&plans, key).await;
                loader.running.borrow_mut().remove(&key);
                loader.shard.tiering.backup.loads.changed.notify();
                // This requests a load again if it has failed.
                if !loader.shard.stopping.get() {
                    renew_slot(&loader.shard, key);
                }
            });
        }
    }

    async fn load(&self, plans: &[Rc<Plan>], key: PartitionKey) {
        let shard = &*self.shard;
        let Some(partition) = shard.open_partition(key) else {
            return;
        };
        let _pin = partition.mobility().pin();
        let epoch = partition.epoch();
        for plan in plans {
            let load = Load {
                shard,
                plan,
                id: (key.topic, key.partition.unsigned_abs()),
                partition: &partition,
                epoch,
                follows_loss: Cell::new(false),
            };
            let Err(error) = Box::pin(load.run()).await else {
                continue;
            };
            if load.is_elected() {
                self.pause_after(error, &partition).await;
            }
            return;
        }
        let leads_next = || {
            is_elected(
                shard,
                (key.topic, key.partition.unsigned_abs()),
                &partition,
                epoch,
            )
        };
        if let Err(error) = Box::pin(compact_partial_load(shard, &partition, leads_next)).await {
            if leads_next() {
                self.pause_after(error, &partition).await;
            }
            return;
        }
        shard
            .tiering
            .backup
            .loads
            .complete
            .borrow_mut()
            .insert(key, epoch);
    }

    async fn pause_after(&self, error: anyhow::Error, partition: &Partition<I>) {
        let error = error.context(format!("cannot load {}", partition.identity()));
        self.report(&error).await;
        let io = &self.shard.io;
        io.sleep_until(io.now().after_ms(RETRY_MS)).await;
    }

    async fn report(&self, error: &anyhow::Error) {
        let Some(suppressed) = self.failure_lines.allow(self.shard.io.now()) else {
            return;
        };
        let error = format!("{error:#}");
        tracing::warn!(
            error,
            suppressed,
            "the restore from the backup waits; retrying"
        );
        monitor::report(&self.shard.tiering, FailureKind::BackupLoadFailed, &error).await;
    }
}

/// For a replica whose load was interrupted, and that is elected after another one has finished it.
async fn compact_partial_load<I: Io>(
    shard: &Shard<I>,
    partition: &Partition<I>,
    is_elected: impl Fn() -> bool,
) -> Result<()> {
    let log = partition.log();
    let Some(end) = log.pending_compaction() else {
        return Ok(());
    };
    log.truncation().cut_has_ended().await;
    log.flush().await?;
    ensure!(is_elected(), "another replica was elected");
    if !has_served_since_load(partition) {
        // These records are from the backup, so they were committed.
        (partition.follower()).hear_high_watermark(end.min(log.log_end()));
        let end = end.min(partition.last_stable_offset());
        if let Err(error) = cleaner::clean_until(shard, partition, end).await {
            // Only a leader or a follower can repair its log, so waiting would not help.
            let is_corrupt = log.truncation().needs_rescan()
                || matches!(error, CleanError::Corrupt(_) | CleanError::Batch(..));
            ensure!(is_corrupt, error);
            tracing::error!(
                partition = %partition.identity(), %error,
                "the log is corrupt, so it keeps the superseded values of an interrupted load"
            );
        }
    }
    // A follower needs the marker to discard its log.
    ensure!(is_elected(), "another replica was elected");
    Ok(log.set_pending_compaction(None).await?)
}

/// Whether this replica is to lead in this epoch, and does not yet.
fn is_elected<I: Io>(
    shard: &Shard<I>,
    (topic, number): PartitionId,
    partition: &Partition<I>,
    epoch: LeaderEpoch,
) -> bool {
    let is_leader = shard.with_image(|image| {
        let topic = image.topics.get(&topic);
        let record = topic.and_then(|it| it.partitions.get(number as usize));
        record.is_some_and(|it| it.leader == Some(shard.broker) && it.leader_epoch == epoch)
    });
    is_leader && partition.epoch() == epoch && !partition.leads()
}

impl<I: Io> Load<'_, I> {
    fn is_elected(&self) -> bool {
        is_elected(self.shard, self.id, self.partition, self.epoch)
    }

    async fn run(&self) -> Result<()> {
        let log = self.partition.log();
        let Some(entry) = self.plan.catalog.partitions.get(&self.id) else {
            return Ok(());
        };
        log.truncation().cut_has_ended().await;
        let copy = &entry.copy;
        let tier = self.earlier_tier();
        let start = tier.map_or(entry.start, |it| it.start);
        let last_epoch = copy.last_epoch.max(tier.map(|it| it.manifest.last_epoch.0));
        let last_epoch = last_epoch.unwrap_or(0);
        let marker_epoch = last_epoch.saturating_add(MARKER_EPOCH_MARGIN);
        // A leader has served since the restore, so the records came from a complete log.
        if log.latest_epoch() > Some(LeaderEpoch(marker_epoch)) {
            return Ok(());
        }
        // The remote tier has overtaken a copy that was paused or behind.
        if (self.partition.tiering().remote()).is_some_and(|it| it.end() > copy.end) {
            return Ok(());
        }
        ensure!(self.is_elected(), "another replica was elected");
        let compacted_end = Offset(copy.superseding_end.min(copy.end));
        if log.cleaner().cleaned().max(Offset(start)) < compacted_end {
            log.set_pending_compaction(Some(compacted_end)).await?;
        }
        if let Some(tier) = &tier {
            let directory =
                (self.shard).with_image(|it| Directory::of(&it.cluster_id, tier, self.id.1));
            self.load_objects(directory, tier, start).await?;
        }
        if let Some(base) = &copy.base {
            let directory = self.plan.names.base(base, self.id.1);
            self.load_objects(directory, base, start).await?;
        }
        let pieces = copy.pieces.iter().filter(|it| it.end > log.log_end().0);
        let pieces =
            stream::iter(pieces).map(|it| read_patiently(&self.shard.io, || self.read_piece(it)));
        let mut pieces = pin!(pieces.buffered(PIECES_IN_FLIGHT));
        while let Some(batches) = pieces.next().await {
            if let Some(batches) = self.unless_lost(batches).await? {
                self.append_all(&batches, start).await?;
            }
        }
        self.reach(copy.end, last_epoch, start).await?;
        self.end_transactions(&entry.commits, marker_epoch).await?;
        log.flush().await?;
        ensure!(self.is_elected(), "another replica was elected");
        // Every later leader loads the same batches, so consumers need not wait for the followers.
        (self.partition.follower()).hear_high_watermark(log.log_end());
        if log.log_start().0 < start {
            self.partition
                .follower()
                .follow_deletion(Offset(start))
                .await?;
        }
        // The copy still has the values that compaction had removed from its source.
        cleaner::clean_until(self.shard, self.partition, compacted_end).await?;
        Ok(log.set_pending_compaction(None).await?)
    }

    /// Whether the plan is that of one topic, in a cluster that serves others meanwhile.
    fn is_of_topic(&self) -> bool {
        self.shard.with_image(cluster_plan).as_ref() != Some(&self.plan.object)
    }

    /// The remote tier that the source had at the time to which a topic is restored.
    fn earlier_tier(&self) -> Option<RemoteLog> {
        let load = self.plan.catalog.loads.get(&self.id.0);
        let load = load.filter(|_| self.is_of_topic())?;
        load.tiers.get(&self.id.1).copied()
    }

    /// Limits a topic's load as the balancer limits a move: by a rate, and by the free space.
    async fn admit(&self, bytes: usize) -> Result<()> {
        let shard = self.shard;
        let rate = &shard.partitions.remote.store.load_rate;
        rate.admit(&shard.io, bytes).await;
        let volume = shard.io.volume_bytes(&shard.data).await;
        let has_space = volume.is_none_or(|it| {
            it.usable >= (it.used.saturating_add(it.usable) / 20).min(FREE_BYTES_MAX)
        });
        ensure!(
            has_space,
            "the disk is nearly full; add space, or delete the new topic"
        );
        Ok(())
    }

    async fn load_objects(&self, directory: Directory, base: &RemoteLog, start: i64) -> Result<()> {
        let reader = RemoteReader {
            tier: &self.shard.partitions.remote,
            directory,
            manifest: base.manifest.id,
        };
        let end = Offset(base.manifest.all.end);
        let mut from = self.partition.log_end().max(Offset(start));
        while from < end {
            let loaded = read_patiently(&self.shard.io, || reader.load(from, end)).await;
            from = match self.unless_lost(loaded).await? {
                Some(Some(batches)) => {
                    self.append_all(&batches, start).await?;
                    self.partition.log_end()
                }
                Some(None) => end,
                None => self
                    .unless_lost(read_patiently(&self.shard.io, || reader.object_end(from)).await)
                    .await?
                    .unwrap_or(end),
            };
        }
        Ok(())
    }

    async fn read_piece(&self, piece: &Piece) -> Result<Slice, StoreError> {
        let name = self.plan.names.shared(piece.object);
        let position = u64::from(piece.position);
        let range = position..position + u64::from(piece.bytes);
        let check = |bytes: Slice| {
            (crc32c::crc32c(&bytes) == piece.crc)
                .then_some(bytes)
                .ok_or("checksum mismatch")
        };
        self.shard
            .partitions
            .remote
            .store
            .get(name, Some(range), check)
            .await
    }

    /// `None` for an object that is missing or corrupt. The partition then gets a gap.
    async fn unless_lost<T>(&self, read: Result<T, StoreError>) -> Result<Option<T>> {
        let error = match read {
            Err(error) if is_lost(&error) => error,
            read => return Ok(Some(read?)),
        };
        // An unmounted directory lacks every object.
        let store = &self.shard.partitions.remote.store;
        let name = self.plan.object.clone();
        store.get(name, Some(0..1), |_| anyhow::Ok(())).await?;
        self.report_loss(&error.to_string()).await?;
        Ok(None)
    }

    /// The gap is not appended before the controllers have recorded the loss.
    async fn report_loss(&self, error: &str) -> Result<()> {
        if self.shard.with_image(|it| it.feature_level) >= Level::SAFE_DEFAULTS {
            let loss = BackupChange::RecordLoss {
                broker: self.shard.broker,
                topic: self.id.0,
                partition: self.id.1,
            };
            self.shard.peers.call_controller(ChangeBackup(loss)).await?;
        }
        let partition = self.partition.identity();
        let from = self.partition.log_end();
        self.follows_loss.set(true);
        self.shard.partitions.remote.store.metrics.gaps.inc();
        tracing::error!(
            %partition, %from, error,
            "an object of the backup is lost; consumers skip its offsets, and open transactions are aborted"
        );
        let text = format!("{partition} has a gap at offset {from}: {error}");
        monitor::report(
            &self.shard.tiering,
            FailureKind::BackupLoadLostRecords,
            &text,
        )
        .await;
        Ok(())
    }

    async fn append_all(&self, bytes: &[u8], start: i64) -> Result<()> {
        if self.is_of_topic() {
            self.admit(bytes.len()).await?;
        }
        let mut pace = Pace::default();
        for batch in Records::from_slice(bytes).batches() {
            let batch = batch?;
            let header = &batch.header;
            pace.steps(1 + batch.bytes.len() / 1_024).await;
            if header.last_offset() < self.partition.log_end().0.max(start) {
                continue;
            }
            self.reach(header.base_offset, header.partition_leader_epoch, start)
                .await?;
            if header.base_offset == self.partition.log_end().0 {
                self.copier().append(&batch).await?;
            } else if !self.copier().append_rest_of_filler(header).await? {
                self.report_loss("abort markers took the offsets of the batch after a gap")
                    .await?;
            }
        }
        Ok(())
    }

    /// Moves the log end up to `offset`, without records. The markers of a short gap go beyond it.
    async fn reach(&self, offset: i64, epoch: i32, start: i64) -> Result<()> {
        let partition = self.partition;
        let first = Offset(offset.min(start));
        if partition.log_end() < first {
            ensure!(self.is_elected(), "another replica was elected");
            // The remote tier has the producers of the earlier batches.
            if partition.tiering().remote().is_some() {
                (partition.log().tiered_producers().mark_lacking_producers()).await?;
            }
            partition.follower().begin_at(first).await?;
        }
        // Lost batches may include an abort marker, and a later commit would include its records.
        // Other gaps are those of compaction.
        if self.follows_loss.take() && partition.log_end().0 < offset {
            self.end_transactions(&[], epoch).await?;
        }
        self.copier()
            .fill(partition.log_end().0..offset, epoch, -1)
            .await
    }

    /// Commits the open transactions of these producers, and aborts the others.
    async fn end_transactions(&self, commits: &[i64], leader_epoch: i32) -> Result<()> {
        for open in self.partition.log().producer_table().open_transactions() {
            let content = TransactionMarker {
                commit: commits.contains(&open.producer_id),
                coordinator_epoch: NO_TRANSACTION_NUMBER,
            };
            let taken_ms = self.plan.catalog.cut.taken_ms;
            let mut bytes = marker::encode(open.producer_id, open.epoch, content, taken_ms);
            stamp_offset_and_epoch(&mut bytes, self.partition.log_end().0, leader_epoch);
            self.copier().append_encoded(&bytes).await?;
        }
        Ok(())
    }

    fn copier(&self) -> Copier<'_, I, impl Fn(&Batch<'_>) -> Result<Attempt>> {
        Copier::new(self.partition, |batch: &Batch<'_>| {
            if !self.is_elected() || self.shard.stopping.get() {
                bail!("another replica was elected, or the broker is stopping");
            }
            let follower = self.partition.follower();
            match follower.append_as_follower(batch, Acknowledgement::AfterFlush) {
                Ok(_) => Ok(Attempt::Appended),
                Err(AppendError::Busy) => Ok(Attempt::NoRoom),
                Err(error) => bail!("{error}"),
            }
        })
    }
}
