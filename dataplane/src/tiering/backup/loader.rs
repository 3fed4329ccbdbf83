//! Fills the log of an elected replica from the backup that its cluster was restored from.
//!
//! Every replica that loads a partition appends the same batches, so the next leader continues an
//! interrupted load. Followers get the records by replication.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::pin::pin;
use std::rc::Rc;

use anyhow::{Result, anyhow, bail, ensure};
use control_api::failures::BACKUP_PREFIX;
use control_api::ids::LeaderEpoch;
use control_api::share::PartitionId;
use control_api::tiering::RemoteLog;
use futures::{StreamExt, stream};
use wire::marker::{self, TransactionMarker};
use wire::{Batch, BatchHeader, Records, stamp_offset_and_epoch};

use super::lost::{is_lost, read_patiently};
use super::monitor;
use crate::io::objects::StoreError;
use crate::io::{Io, Slice};
use crate::log::remote::reader::RemoteReader;
use crate::log::{AppendError, Offset, filler_with_sequence, trim_filler};
use crate::messages::catalog::{BackupNames, Catalog, Piece};
use crate::partition::Partition;
use crate::partition::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::backup_port::backup_config;
use crate::shard::slots::renew_slot;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use crate::task::select;

const LOADS_MAX: usize = 8;
const PIECES_IN_FLIGHT: usize = 2;
const RETRY_MS: u64 = 1_000;
/// The markers that end open transactions have a leader epoch that no leader had. A restore raises
/// the epochs by twice this.
const MARKER_EPOCH_MARGIN: i32 = 5_000;
/// In a marker that no coordinator has written.
const NO_TRANSACTION_NUMBER: i32 = -1;

struct Loader<I: Io> {
    shard: Rc<Shard<I>>,
    running: RefCell<BTreeSet<PartitionKey>>,
    failure_lines: LogLimit,
}

struct Plan {
    sequence: u64,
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
        running: RefCell::default(),
        failure_lines: LogLimit::default(),
    });
    let loads = &shard.backup.loads;
    let mut plan: Option<Rc<Plan>> = None;
    while !shard.stopping.get() {
        let seen = loads.changed.generation();
        let sequence = shard.with_image(backup_config).restore_sequence;
        plan.take_if(|it| Some(it.sequence) != sequence);
        match (sequence, &plan) {
            (None, _) => (loads.wanted.take().into_iter()).for_each(|key| renew_slot(&shard, key)),
            (Some(_), Some(plan)) => loader.start_loads(plan),
            (Some(sequence), None) => match loader.read_plan(sequence).await {
                Ok(read) => {
                    plan = Some(Rc::new(read));
                    continue;
                }
                Err(error) => {
                    loader
                        .report(&error.context("cannot read the catalog"))
                        .await
                }
            },
        }
        let changed = loads.changed.changed_since(seen);
        match sequence {
            Some(_) => {
                select::until(&shard.io, shard.io.now().after_ms(RETRY_MS), changed).await;
            }
            None => changed.await,
        }
    }
}

impl<I: Io> Loader<I> {
    async fn read_plan(&self, sequence: u64) -> Result<Plan> {
        let names = self
            .shard
            .with_image(|image| BackupNames::new(&image.cluster_id));
        let store = &self.shard.partitions.remote.store;
        let catalog = store.get(names.restore(sequence), None, |it| Catalog::decode(&it));
        Ok(Plan {
            sequence,
            catalog: catalog.await?,
            names,
        })
    }

    fn start_loads(self: &Rc<Self>, plan: &Rc<Plan>) {
        let loads = &self.shard.backup.loads;
        let free = LOADS_MAX - self.running.borrow().len();
        let is_idle = |key: &PartitionKey| !self.running.borrow().contains(key);
        let keys = Vec::from_iter(
            loads
                .wanted
                .borrow()
                .iter()
                .copied()
                .filter(is_idle)
                .take(free),
        );
        for key in keys {
            loads.wanted.borrow_mut().remove(&key);
            self.running.borrow_mut().insert(key);
            let loader = self.clone();
            let plan = plan.clone();
            self.shard.io.spawn(async move {
                loader.load(&plan, key).await;
                loader.running.borrow_mut().remove(&key);
                loader.shard.backup.loads.changed.notify();
                // This requests a load again if it has failed.
                if !loader.shard.stopping.get() {
                    renew_slot(&loader.shard, key);
                }
            });
        }
    }

    async fn load(&self, plan: &Plan, key: PartitionKey) {
        let shard = &*self.shard;
        let Some(partition) = shard.open_partition(key) else {
            return;
        };
        let _pin = partition.mobility().pin();
        let load = Load {
            shard,
            plan,
            id: (key.topic, key.partition.unsigned_abs()),
            partition: &partition,
            epoch: partition.epoch(),
            follows_loss: Cell::new(false),
        };
        match Box::pin(load.run()).await {
            Ok(()) => drop(
                shard
                    .backup
                    .loads
                    .complete
                    .borrow_mut()
                    .insert(key, load.epoch),
            ),
            Err(_) if !load.is_elected() => {}
            Err(error) => {
                let error = error.context(format!("cannot load {}", partition.identity()));
                self.report(&error).await;
                shard
                    .io
                    .sleep_until(shard.io.now().after_ms(RETRY_MS))
                    .await;
            }
        }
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
        monitor::send(&self.shard, format!("{BACKUP_PREFIX}restore: {error}")).await;
    }
}

impl<I: Io> Load<'_, I> {
    fn is_elected(&self) -> bool {
        let (topic, number) = self.id;
        let is_leader = self.shard.with_image(|image| {
            let record = image
                .topics
                .get(&topic)
                .and_then(|it| it.partitions.get(number as usize));
            record.is_some_and(|it| {
                it.leader == Some(self.shard.broker) && it.leader_epoch == self.epoch
            })
        });
        is_leader && self.partition.epoch() == self.epoch && !self.partition.leads()
    }

    async fn run(&self) -> Result<()> {
        let log = self.partition.log();
        let Some(entry) = self.plan.catalog.partitions.get(&self.id) else {
            return Ok(());
        };
        log.truncation().cut_has_ended().await;
        let copy = &entry.copy;
        let marker_epoch = copy
            .last_epoch
            .unwrap_or(0)
            .saturating_add(MARKER_EPOCH_MARGIN);
        // A leader has served since the restore, so the records came from a complete log.
        if log.latest_epoch() > Some(LeaderEpoch(marker_epoch)) {
            return Ok(());
        }
        ensure!(self.is_elected(), "another replica was elected");
        if let Some(base) = &copy.base {
            self.load_base(base, entry.start).await?;
        }
        let pieces = copy.pieces.iter().filter(|it| it.end > log.log_end().0);
        let pieces =
            stream::iter(pieces).map(|it| read_patiently(&self.shard.io, || self.read_piece(it)));
        let mut pieces = pin!(pieces.buffered(PIECES_IN_FLIGHT));
        while let Some(batches) = pieces.next().await {
            if let Some(batches) = self.unless_lost(batches).await? {
                self.append_all(&batches, entry.start).await?;
            }
        }
        self.reach(copy.end, copy.last_epoch.unwrap_or(0), entry.start)
            .await?;
        self.end_transactions(&entry.commits, marker_epoch).await?;
        log.flush().await?;
        ensure!(self.is_elected(), "another replica was elected");
        // Every later leader loads the same batches, so consumers need not wait for the followers.
        (self.partition.follower()).hear_high_watermark(log.log_end());
        if log.log_start().0 < entry.start {
            self.partition
                .follower()
                .follow_deletion(Offset(entry.start))
                .await?;
        }
        Ok(())
    }

    async fn load_base(&self, base: &RemoteLog, start: i64) -> Result<()> {
        let reader = RemoteReader {
            tier: &self.shard.partitions.remote,
            directory: self.plan.names.base(base.generation, self.id),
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
        let name = self.plan.names.restore(self.plan.sequence);
        store.get(name, Some(0..1), |_| anyhow::Ok(())).await?;
        self.report_loss(&error.to_string()).await;
        Ok(None)
    }

    async fn report_loss(&self, error: &str) {
        let partition = self.partition.identity();
        let from = self.partition.log_end();
        self.follows_loss.set(true);
        self.shard.partitions.remote.store.metrics.gaps.inc();
        tracing::error!(
            %partition, %from, error,
            "an object of the backup is lost; consumers skip its offsets, and open transactions are aborted"
        );
        let text = format!("{BACKUP_PREFIX}lost: {partition} has a gap at offset {from}: {error}");
        monitor::send(self.shard, text).await;
    }

    async fn append_all(&self, bytes: &[u8], start: i64) -> Result<()> {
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
            let end = self.partition.log_end().0;
            if header.base_offset == end {
                self.append(&batch).await?;
            } else if header.last_offset() >= end
                && let Some(rest) = trim_filler(header, end)
            {
                self.append_bytes(&rest).await?;
            } else {
                self.report_loss("abort markers took the offsets of the batch after a gap")
                    .await;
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
        while partition.log_end().0 < offset {
            let from = partition.log_end().0;
            let end = offset.min(from + i64::from(i32::MAX));
            let filler: BatchHeader = filler_with_sequence(from..end, epoch, -1);
            self.append_bytes(&filler.to_bytes()).await?;
        }
        Ok(())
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
            self.append_bytes(&bytes).await?;
        }
        Ok(())
    }

    async fn append_bytes(&self, bytes: &[u8]) -> Result<()> {
        self.append(&Batch::first(&Records::from_slice(bytes))?)
            .await
    }

    async fn append(&self, batch: &Batch<'_>) -> Result<()> {
        loop {
            if !self.is_elected() || self.shard.stopping.get() {
                bail!("another replica was elected, or the broker is stopping");
            }
            match self.partition.follower().append_as_follower(batch) {
                Err(AppendError::Busy) => self.partition.room(batch.bytes.len()).await,
                appended => return appended.map(drop).map_err(|error| anyhow!("{error}")),
            }
        }
    }
}
