//! Commits a new leader's epoch to the controllers' epoch chain, which it must do before it serves (`docs/internals/recovery.md`).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use control_api::calls::BeginEpochs;
use control_api::ids::{LeaderEpoch, RegisteredBroker};
use control_api::image::{MetadataImage, PartitionRecord};
use control_api::partitions::in_sync_needed;
use control_api::recovery::{EpochOutcome, NewEpoch};
use control_api::replica_health::REPORTS_MAX;

use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::partition::placement::routes::PartitionKey;
use crate::partition::{LeaderDeletion, Partition, UncommittedDeletions};
use crate::shard::calls::peers::Peers;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;

/// A request or a truncation that failed is tried again after this long.
const RETRY_MS: u64 = 50;

/// Produce requests wait this long after an election for its epoch to begin. A refusal would cost a client its retry backoff.
const PRODUCE_WAIT_MS_MAX: u64 = 200;

/// Whether the recovery rule compares this partition's logs before each election. With one holder it has nothing to compare.
pub(crate) fn is_verified_by_election(image: &MetadataImage, key: PartitionKey) -> bool {
    image.topics.get(&key.topic).is_some_and(|topic| {
        let record = topic.partitions.get(key.partition as usize);
        record.is_some_and(|it| in_sync_needed(image, topic, it.replicas.len()) > 1)
    })
}

/// The elected replicas of a shard whose leader epoch is not in the chain yet.
pub(crate) struct NewEpochs<I: Io> {
    io: I,
    queue: RefCell<BTreeMap<PartitionKey, Elected<I>>>,
    queued: Event,
    process: Cell<Option<RegisteredBroker>>,
    produce_deadline: Cell<Instant>,
    failure_lines: LogLimit,
    deletions: Rc<UncommittedDeletions>,
}

struct Elected<I: Io> {
    key: PartitionKey,
    partition: Rc<Partition<I>>,
    epoch: LeaderEpoch,
}

impl<I: Io> NewEpochs<I> {
    pub(in crate::shard) fn new(io: I, deletions: Rc<UncommittedDeletions>) -> Rc<Self> {
        Rc::new(NewEpochs {
            io,
            queue: RefCell::default(),
            queued: Event::default(),
            process: Cell::new(None),
            produce_deadline: Cell::default(),
            failure_lines: LogLimit::default(),
            deletions,
        })
    }

    /// Returns whether the elected replica may serve, and queues it if its epoch is not in the chain.
    ///
    /// The first epoch and a sole replica need no entry. A leader that serves goes on doing so, unless another may have led in between.
    pub(in crate::shard) fn may_serve(
        &self,
        key: PartitionKey,
        partition: &Rc<Partition<I>>,
        record: &PartitionRecord,
        process: Option<RegisteredBroker>,
    ) -> bool {
        let epoch = record.leader_epoch;
        if record.replicas.len() == 1
            || epoch == LeaderEpoch(0)
            || partition.completeness().has_begun(epoch)
        {
            return true;
        }
        self.process.set(process);
        (self.produce_deadline).set(self.io.now().after_ms(PRODUCE_WAIT_MS_MAX));
        let elected = Elected {
            key,
            partition: partition.clone(),
            epoch,
        };
        self.queue.borrow_mut().insert(key, elected);
        self.queued.notify();
        partition.leads() && (0..=1).contains(&(epoch.0 - partition.epoch().0))
    }

    /// Until when a produce request may wait for a partition that is not ready.
    pub(crate) fn produce_deadline(&self) -> Instant {
        self.produce_deadline.get()
    }

    /// `on_begun` lets a partition serve.
    pub(crate) async fn run(self: Rc<Self>, peers: Rc<Peers<I>>, on_begun: impl Fn(PartitionKey)) {
        loop {
            let seen = self.queued.generation();
            let mut queued = self.queue.take().into_values().peekable();
            while queued.peek().is_some() {
                let batch = queued.by_ref().take(REPORTS_MAX).collect();
                self.begin(&peers, batch, &on_begun).await;
            }
            self.queued.changed_since(seen).await;
        }
    }

    async fn begin(
        self: &Rc<Self>,
        peers: &Peers<I>,
        mut batch: Vec<Elected<I>>,
        on_begun: &impl Fn(PartitionKey),
    ) {
        batch.retain(Elected::is_waiting);
        for elected in batch.extract_if(.., |it| it.partition.is_being_cut()) {
            self.io.spawn(self.clone().truncate(elected, None));
        }
        let Some(broker) = self.process.get().filter(|_| !batch.is_empty()) else {
            return;
        };
        let epochs = batch.iter().map(Elected::request).collect();
        let outcomes = match peers.call_controller(BeginEpochs { broker, epochs }).await {
            Ok(outcomes) => outcomes,
            Err(error) => {
                if let Some(suppressed) = self.failure_lines.allow(self.io.now()) {
                    tracing::warn!(partitions = batch.len(), %error, suppressed, "cannot commit new leader epochs; those partitions wait");
                }
                self.io.sleep_until(self.io.now().after_ms(RETRY_MS)).await;
                return batch.into_iter().for_each(|elected| self.requeue(elected));
            }
        };
        for (elected, outcome) in batch.into_iter().zip(outcomes) {
            match outcome {
                _ if !elected.is_waiting() => {}
                EpochOutcome::Begun => {
                    elected.partition.completeness().note_begun(elected.epoch);
                    on_begun(elected.key);
                }
                EpochOutcome::BegunWithLogStart(start) => {
                    let before = Offset(start).min(elected.partition.log_end());
                    if elected.partition.log().log_start() < before {
                        self.io.spawn(self.clone().delete(elected, before));
                    } else {
                        let epoch = elected.epoch;
                        // A reassignment to one replica waits for this confirmation.
                        let deletion = LeaderDeletion { epoch, before };
                        self.deletions.add(elected.key, deletion);
                        elected.partition.completeness().note_begun(epoch);
                        on_begun(elected.key);
                    }
                }
                EpochOutcome::Truncate(to) => self
                    .io
                    .spawn(self.clone().truncate(elected, Some(Offset(to)))),
                // Newer metadata is on its way.
                EpochOutcome::Stale => {}
            }
        }
    }

    /// Waits for a truncation that is under way, removes the superseded records from `to` on, and asks again.
    async fn truncate(self: Rc<Self>, elected: Elected<I>, to: Option<Offset>) {
        let partition = &elected.partition;
        partition.log().truncation().cut_has_ended().await;
        if let Some(to) = to.filter(|_| elected.is_waiting()) {
            tracing::info!(partition = %partition.identity(), %to, log_end = %partition.log_end(), "the new leader truncates uncommitted records of an earlier epoch");
            // The log reports its own failure.
            let log = partition.log();
            // A high watermark at the log start may lie inside a batch.
            let expected = if to > log.log_start() { to } else { Offset(0) };
            let truncated = partition.follower().truncate(to).await;
            if truncated
                .and_then(|_| log.truncation().check_reaches(expected))
                .is_err()
            {
                self.io.sleep_until(self.io.now().after_ms(RETRY_MS)).await;
            }
        }
        self.requeue(elected);
    }

    /// Applies a DeleteRecords that this replica has missed, and asks again.
    async fn delete(self: Rc<Self>, elected: Elected<I>, before: Offset) {
        let partition = &elected.partition;
        if elected.is_waiting() {
            tracing::info!(partition = %partition.identity(), %before, "the new leader deletes records that DeleteRecords removed from other replicas");
            // The log reports its own failure.
            let deleted = partition.follower().follow_deletion(before).await;
            if !deleted.is_ok_and(|log_start| log_start >= before) {
                self.io.sleep_until(self.io.now().after_ms(RETRY_MS)).await;
            }
        }
        self.requeue(elected);
    }

    fn requeue(&self, elected: Elected<I>) {
        self.queue
            .borrow_mut()
            .entry(elected.key)
            .or_insert(elected);
        self.queued.notify();
    }
}

impl<I: Io> Elected<I> {
    fn is_waiting(&self) -> bool {
        let partition = &self.partition;
        partition.epoch() == self.epoch
            && !partition.is_poisoned()
            && !partition.completeness().has_begun(self.epoch)
    }

    fn request(&self) -> NewEpoch {
        let partition = &self.partition;
        // A leader that already serves keeps all its records.
        let kept = if partition.leads() {
            partition.log_end()
        } else {
            partition.high_watermark()
        };
        NewEpoch {
            topic: self.key.topic,
            partition: self.key.partition as u32,
            leader_epoch: self.epoch,
            log: partition.completeness().summary(),
            high_watermark: kept.0,
        }
    }
}
