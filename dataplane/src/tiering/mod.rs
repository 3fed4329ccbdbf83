//! The task that looks after a shard's tiered partitions (`docs/internals/tiering.md`).
//!
//! A leader commits its log start, uploads closed segments and expires objects. Every replica lets local retention remove what the
//! broker's stored metadata shows as uploaded. Without a store and tiered partitions, the task sleeps.

pub(crate) mod cleanup;
pub(crate) mod conditional_writes;
pub(crate) mod garbage;
pub(crate) mod job;
mod local_log;
pub(crate) mod ownership;
pub(crate) mod sweep;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use config_tables::topic_config::{
    REMOTE_COPY_BYTES_PER_SECOND, REMOTE_FETCH_BYTES_PER_SECOND, broker_value,
};
use control_api::calls::{ReportFailure, ResolveFailure};
use control_api::failures::FailureKind;
use control_api::ids::{BrokerEpoch, LeaderEpoch};
use control_api::level::Level;
use control_api::tiering::{CHANGES_MAX, RemoteLog, TierChange};

use self::garbage::Garbage;
use self::job::{Job, JobError, Uncommitted};
use self::ownership::Ownership;
use self::sweep::Sweeper;
use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::log::remote::upload::{roll_if_overdue, upload_end};
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::shard::metadata::slots::renew_slot;
use crate::task::backoff::Backoff;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use crate::task::select;

const REVIEW_MS: u64 = 1_000;
const JOBS_MAX: usize = 16;
/// The pause after a failed job.
const BACKOFF: Backoff = Backoff::new(REVIEW_MS, 8_000);
/// Uploads run at the rate that would end the shard's backlog in this time. At full speed they would delay the producers' flushes.
const BACKLOG_SECONDS: u64 = 4;
/// In bytes per second.
const UPLOAD_RATE_MIN: u64 = 32 << 20;

struct Task<I: Io> {
    shard: Rc<Shard<I>>,
    garbage: Rc<Garbage<I>>,
    ownership: Rc<Ownership<I>>,
    sweeper: Rc<Sweeper<I>>,
    tracked: RefCell<BTreeMap<PartitionKey, Rc<Tracked>>>,
    /// Partitions whose job is due.
    queue: RefCell<VecDeque<(PartitionKey, Rc<Tracked>)>>,
    running_jobs: Cell<usize>,
    /// This shard's part of the broker's gauges.
    shown: Cell<Totals>,
    failure_lines: LogLimit,
}

#[derive(Default)]
struct Tracked {
    has_job: Cell<bool>,
    /// [`local_log::update`] is running.
    is_changing: Cell<bool>,
    /// How often in a row its producer state was found missing or corrupt.
    failed_loads: Cell<u32>,
    backoff_ms: Cell<u64>,
    retry_at: Cell<Instant>,
    /// The epoch in which this broker led it at the last visit.
    led_in: Cell<Option<LeaderEpoch>>,
    /// The end that local retention was last given.
    released: Cell<(u64, Offset)>,
    unstored: Cell<Option<Unstored>>,
    /// What the last job has uploaded and could not commit.
    uncommitted: Cell<Option<Box<Uncommitted>>>,
}

/// A remote tier that counts for local retention once the broker has stored the metadata that showed it.
#[derive(Clone, Copy)]
struct Unstored {
    remote: RemoteLog,
    index: u64,
    /// After a restore of the controllers, later metadata may lack the upload. Brokers register again then.
    registration: Option<BrokerEpoch>,
}

#[derive(Clone, Copy, Default)]
struct Totals {
    remote_bytes: i64,
    pending_bytes: i64,
    failing: i64,
}

/// Runs until the shard stops. `start_snapshots` starts the task that claims the store.
pub(crate) async fn run<I: Io>(
    shard: Rc<Shard<I>>,
    start_snapshots: impl FnOnce(&Shard<I>, Rc<Ownership<I>>, Rc<Garbage<I>>),
) {
    let ownership = Ownership::new(shard.tiering.clone());
    let garbage = Garbage::new(shard.tiering.clone(), ownership.clone());
    let task = Rc::new(Task {
        sweeper: Sweeper::new(shard.clone(), garbage.clone()),
        shard: shard.clone(),
        garbage,
        ownership,
        tracked: RefCell::default(),
        queue: RefCell::default(),
        running_jobs: Cell::new(0),
        shown: Cell::default(),
        failure_lines: LogLimit::default(),
    });
    let (io, inbox) = (&shard.io, &shard.partitions.tier_inbox);
    let has_store = shard.partitions.remote.store.is_configured();
    if has_store {
        io.spawn(task.garbage.clone().run());
        io.spawn(task.sweeper.clone().run());
        io.spawn(task.ownership.clone().check_after_failures());
    }
    if has_store && shard.id.0 == 0 {
        start_snapshots(&shard, task.ownership.clone(), task.garbage.clone());
    }
    let mut next_review = io.now();
    while !shard.stopping.get() {
        let seen = inbox.changed.generation();
        let mut keys = inbox.take();
        let is_review = io.now() >= next_review;
        if is_review {
            next_review = io.now().after_ms(REVIEW_MS);
            keys.extend(task.tracked.borrow().keys());
            task.set_rates();
            shard.partitions.remote.free_idle_memory();
        }
        let (mut totals, mut starts, mut pace) = (Totals::default(), Vec::new(), Pace::default());
        for key in keys {
            starts.extend(task.visit(key, &mut totals));
            pace.steps(8).await;
        }
        if is_review {
            task.publish(totals);
        }
        task.start_jobs();
        if is_review {
            report_failure(&shard).await;
        }
        for changes in starts.chunks(CHANGES_MAX) {
            // The control link reports unreachable controllers, and the next review tries again.
            job::commit(&shard.tiering, changes.to_vec()).await;
        }
        let changed = inbox.changed.changed_since(seen);
        let is_idle = is_review && !has_store && task.tracked.borrow().is_empty();
        match is_idle {
            true => changed.await,
            false => drop(select::until(io, next_review, changed).await),
        }
    }
}

/// For `status`. If the report is lost, the next failure is reported.
async fn report_failure<I: Io>(shard: &Shard<I>) {
    if let Some(error) = shard.partitions.remote.store.take_failure() {
        let (broker, text) = (shard.broker, format!("{}: {error}", error.cause.name()));
        let kind = FailureKind::ObjectStore;
        let report = ReportFailure { broker, kind, text };
        let _ = shard.peers.call_controller(report).await;
    }
    if shard.partitions.remote.store.take_repair()
        && shard.image().feature_level >= Level::SAFE_DEFAULTS
    {
        let repair = ResolveFailure {
            broker: shard.broker,
            kind: FailureKind::ObjectStore,
        };
        // Otherwise the report expires.
        let _ = shard.peers.call_controller(repair).await;
    }
}

impl<I: Io> Task<I> {
    /// Returns a log start to commit.
    fn visit(self: &Rc<Self>, key: PartitionKey, totals: &mut Totals) -> Option<TierChange> {
        let partition = self.shard.open_partition(key);
        let Some(partition) = partition.filter(|it| it.log().config().is_tiered) else {
            self.tracked.borrow_mut().remove(&key);
            return None;
        };
        let tracked = self.tracked.borrow_mut().entry(key).or_default().clone();
        let (tiering, log) = (partition.tiering(), partition.log());
        if tiering.needs_alignment()
            || tiering.can_load_producers()
            || local_log::repairable_offset(&partition).is_some()
        {
            self.change_log(key, &partition, &tracked);
        }
        if let Some(remote) = tiering.remote() {
            self.release_uploaded(&partition, &tracked, remote);
        }
        let leads = partition.leads();
        // The sweep needs the remote tier.
        let epoch = Some(partition.epoch()).filter(|_| leads && tiering.remote().is_some());
        if tracked.led_in.replace(epoch) != epoch && epoch.is_some() {
            // An earlier leader may have left orphans.
            self.sweeper.schedule(key);
        }
        if !leads || partition.is_being_cut() {
            return None;
        }
        roll_if_overdue(log);
        let change = |start: Offset| TierChange {
            topic: key.topic,
            partition: key.partition as u32,
            leader_epoch: partition.epoch(),
            start: start.0,
            manifest: None,
        };
        let Some(job) = Job::plan(&self.shard.tiering, key, &partition) else {
            return Some(change(log.log_start()));
        };
        let remote = job.remote;
        if log.log_start().0 < remote.start {
            self.change_log(key, &partition, &tracked);
        }
        let pending = log.bytes_from(Offset(remote.end()));
        totals.pending_bytes += pending.saturating_sub(log.bytes_from(upload_end(log))) as i64;
        totals.remote_bytes += remote.manifest.all.bytes as i64;
        if !job.has_work() {
            tracked.backoff_ms.set(0);
        } else if self.shard.io.now() >= tracked.retry_at.get() && !tracked.has_job.replace(true) {
            self.queue.borrow_mut().push_back((key, tracked.clone()));
        }
        totals.failing += i64::from(tracked.backoff_ms.get() > 0);
        let start = job.start_without_store();
        (start.0 > remote.start).then(|| change(start))
    }

    /// Lets local retention remove what was uploaded. A broker that restarts, and controllers that are restored, begin with the stored
    /// metadata, which must lead to every record.
    fn release_uploaded(&self, partition: &Rc<Partition<I>>, tracked: &Tracked, now: RemoteLog) {
        let registration = self.shard.metadata.registration();
        let is_current = |it: &Unstored| {
            it.registration == registration && it.remote.generation == now.generation
        };
        if let Some(unstored) = tracked.unstored.take().filter(is_current) {
            let releasable = self
                .shard
                .tiering
                .backup
                .releasable_index(self.shard.io.now());
            if self.shard.metadata.stored_index().min(releasable) < unstored.index {
                return tracked.unstored.set(Some(unstored));
            }
            if partition.tiering().continues(&unstored.remote) {
                let end = Offset(unstored.remote.end());
                tracked.released.set((now.generation, end));
                (self.shard.tiering.retention_due.borrow_mut()).push(Rc::downgrade(partition));
            }
        }
        // The log may have been opened again since.
        let (generation, end) = tracked.released.get();
        if generation == now.generation {
            partition.log().retention().set_uploaded_end(end);
        }
        if (generation, end.0) != (now.generation, now.end()) {
            tracked.unstored.set(Some(Unstored {
                remote: now,
                index: self.shard.with_image(|image| image.index),
                registration,
            }));
        }
    }

    /// Runs the step that the local log needs, unless one is running.
    fn change_log(
        self: &Rc<Self>,
        key: PartitionKey,
        partition: &Rc<Partition<I>>,
        tracked: &Rc<Tracked>,
    ) {
        if tracked.is_changing.replace(true) {
            return;
        }
        let (task, partition, tracked) = (self.clone(), partition.clone(), tracked.clone());
        let pin = partition.mobility().pin();
        self.shard.io.spawn(async move {
            let _pin = pin;
            let (shard, io) = (&task.shard, &task.shard.io);
            let changed = local_log::update(
                &shard.tiering,
                &task.ownership,
                &partition,
                &tracked.failed_loads,
            )
            .await;
            if let Err(error) = changed {
                task.report(
                    &partition,
                    "cannot match the log to its remote tier",
                    &error,
                );
                io.sleep_until(io.now().after_ms(REVIEW_MS)).await;
            }
            tracked.is_changing.set(false);
            if partition.tiering().needs_alignment() && !shard.stopping.get() {
                renew_slot(shard, key);
            }
        });
    }

    fn start_jobs(self: &Rc<Self>) {
        while self.running_jobs.get() < JOBS_MAX {
            let Some((key, tracked)) = self.queue.borrow_mut().pop_front() else {
                return;
            };
            self.running_jobs.update(|it| it + 1);
            let task = self.clone();
            self.shard.io.spawn(async move {
                task.run_job(key, &tracked).await;
                tracked.has_job.set(false);
                task.running_jobs.update(|it| it - 1);
                task.shard.partitions.tier_inbox.push(key);
            });
        }
    }

    async fn run_job(&self, key: PartitionKey, tracked: &Tracked) {
        let Some(partition) = self.shard.open_partition(key).filter(|it| it.leads()) else {
            return;
        };
        let Some(job) = Job::plan(&self.shard.tiering, key, &partition).filter(Job::has_work)
        else {
            return;
        };
        let _pin = partition.mobility().pin();
        let running = job.run(&self.ownership, &self.garbage, &tracked.uncommitted);
        let Err(error) = Box::pin(running).await else {
            return tracked.backoff_ms.set(0);
        };
        self.sweeper.schedule(key);
        let mut pause_ms = REVIEW_MS;
        if !matches!(error, JobError::Outdated) {
            self.report(&partition, "cannot update the remote tier", &error);
            pause_ms = BACKOFF.next_ms(tracked.backoff_ms.get());
            tracked.backoff_ms.set(pause_ms);
        }
        tracked.retry_at.set(self.shard.io.now().after_ms(pause_ms));
    }

    fn report(&self, partition: &Partition<I>, what: &str, error: &dyn std::fmt::Display) {
        if let Some(suppressed) = self.failure_lines.allow(self.shard.io.now()) {
            tracing::warn!(partition = %partition.identity(), %error, suppressed, "{what}; retrying");
        }
    }

    fn set_rates(&self) {
        let configs = configs_of_broker(&self.shard.image(), self.shard.broker);
        let limit = |name| broker_value(&configs, name).parse().unwrap_or(u64::MAX);
        let store = &self.shard.partitions.remote.store;
        let paced = match self.shard.log_shared.disk.is_full() {
            true => u64::MAX,
            false => (self.shown.get().pending_bytes as u64 / BACKLOG_SECONDS).max(UPLOAD_RATE_MIN),
        };
        let paced = paced.max(self.shard.tiering.backup.upload_rate.get());
        let now = self.shard.io.now();
        store.upload_pace.set(now, paced);
        (store.upload_rate).set(now, limit(REMOTE_COPY_BYTES_PER_SECOND));
        (store.read_rate).set(now, limit(REMOTE_FETCH_BYTES_PER_SECOND));
    }

    fn publish(&self, totals: Totals) {
        let (before, metrics) = (
            self.shown.replace(totals),
            &self.shard.metrics.families.tiering,
        );
        (metrics.remote_bytes).add(totals.remote_bytes - before.remote_bytes);
        (metrics.pending_bytes).add(totals.pending_bytes - before.pending_bytes);
        (metrics.failing_partitions).add(totals.failing - before.failing);
    }
}
