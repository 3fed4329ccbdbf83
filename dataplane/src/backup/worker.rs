//! Serves the coordinator's requests on one shard.

use std::cell::Cell;
use std::rc::Rc;

use control_api::ids::BrokerId;
use futures::StreamExt;
use futures::channel::mpsc::UnboundedReceiver;

use super::copier;
use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::messages::backup::{
    BackupRequest, BackupResponse, CopyRequest, Obstacle, OpenProducer, Sample,
};
use crate::partition::Partition;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use crate::shard::backup_port::{Announcement, Envelope, RetentionHold};
use crate::shard::deletion::missed_markers;
use crate::tiering::ownership::Ownership;

/// Whatever a coordinator asks for.
const HOLD_MS_MAX: u64 = 5_000;
/// After a cut and after each request to copy.
const RETENTION_HOLD_MS: u64 = 15_000;

struct Worker<I: Io> {
    shard: Rc<Shard<I>>,
    closure: Cell<Option<Closure>>,
    has_checked_store: Cell<bool>,
}

/// Who has closed the gate.
#[derive(Clone, Copy)]
struct Closure {
    token: u64,
    until: Instant,
}

pub(super) async fn run<I: Io>(shard: Rc<Shard<I>>, mut inbox: UnboundedReceiver<Envelope>) {
    let worker = Rc::new(Worker {
        shard,
        closure: Cell::new(None),
        has_checked_store: Cell::new(false),
    });
    while let Some(Envelope { request, reply }) = inbox.next().await {
        let response = match request {
            _ if worker.shard.stopping.get() => BackupResponse::refused("the broker is stopping"),
            BackupRequest::Announce {
                coordinator,
                recovery_point_ms,
                is_in_round,
            } => {
                worker
                    .shard
                    .tiering
                    .backup
                    .announcement
                    .set(Some(Announcement {
                        coordinator: BrokerId(coordinator),
                        recovery_point_ms,
                        is_in_round,
                        at: worker.shard.io.now(),
                    }));
                BackupResponse::default()
            }
            BackupRequest::Close { token, hold_ms } => worker.close(token, hold_ms),
            BackupRequest::Sample { token } => worker.sample(token),
            BackupRequest::Open { token } => worker.open(token),
            BackupRequest::Copy(request) => {
                let copying = worker.clone().copy(request);
                (worker.shard.io).spawn(async move { drop(reply.send(copying.await)) });
                continue;
            }
        };
        // The coordinator may have given up.
        let _ = reply.send(response);
    }
}

impl<I: Io> Worker<I> {
    fn current_closure(&self) -> Option<Closure> {
        self.closure
            .get()
            .filter(|it| self.shard.io.now() < it.until)
    }

    fn close(&self, token: u64, hold_ms: u64) -> BackupResponse {
        let shard = &self.shard;
        if self.current_closure().is_some() {
            return BackupResponse::refused("another cut is in progress");
        }
        let until = shard.io.now().after_ms(hold_ms.min(HOLD_MS_MAX));
        self.closure.set(Some(Closure { token, until }));
        shard.partitions.cut_gate.close_until(until);
        shard.tiering.backup.upload_rate.set(0);
        self.hold_retention(shard.with_image(|image| image.index));
        BackupResponse::default()
    }

    fn hold_retention(&self, index: u64) {
        let until = self.shard.io.now().after_ms(RETENTION_HOLD_MS);
        (self.shard.tiering.backup.retention_hold).set(Some(RetentionHold { index, until }));
    }

    fn open(&self, token: u64) -> BackupResponse {
        if self.closure.get().is_some_and(|it| it.token == token) {
            self.closure.set(None);
            self.shard.partitions.cut_gate.open();
        }
        BackupResponse::default()
    }

    fn sample(&self, token: u64) -> BackupResponse {
        if self.current_closure().is_none_or(|it| it.token != token) {
            return BackupResponse::refused("the cut took too long");
        }
        let shard = &self.shard;
        let samples = shard.held_keys().into_iter().filter_map(|key| {
            let partition = shard.open_partition(key)?;
            // The controllers no longer have the outcomes of the transactions that these end.
            let lacks_markers = shard.with_image(|it| !missed_markers::of(it, key).is_empty());
            let serves = partition.leads() && !partition.is_being_cut() && !lacks_markers;
            serves.then(|| sample(key, &partition))
        });
        BackupResponse {
            samples: samples.collect(),
            ..BackupResponse::default()
        }
    }

    async fn copy(self: Rc<Self>, request: CopyRequest) -> BackupResponse {
        if let Some(hold) = self.shard.tiering.backup.retention_hold.get() {
            self.hold_retention(hold.index);
        }
        let copied = match self.check_store().await {
            Ok(()) => copier::copy(&self.shard, &request).await,
            Err(obstacle) => {
                let tasks = request.tasks.iter();
                let own = tasks.filter(|it| copier::led(&self.shard, &it.sample).is_some());
                own.map(|it| it.unchanged(Some(obstacle.clone()))).collect()
            }
        };
        BackupResponse {
            copied,
            ..BackupResponse::default()
        }
    }

    /// A broker with wrong settings must put no records into another store.
    async fn check_store(&self) -> Result<(), Obstacle> {
        if self.has_checked_store.get() {
            return Ok(());
        }
        let broker = self.shard.broker;
        let checked = Ownership::new(self.shard.tiering.clone())
            .allows_backup()
            .await;
        let is_ours =
            checked.map_err(|error| Obstacle::Store(format!("broker {broker}: {error}")))?;
        self.has_checked_store.set(is_ours);
        is_ours.then_some(()).ok_or(Obstacle::Outdated)
    }
}

fn sample<I: Io>(key: PartitionKey, partition: &Partition<I>) -> Sample {
    let log = partition.log();
    let end = log.log_end();
    let producers = log.producer_table();
    let open = producers.open_transactions().into_iter().map(|it| {
        let last_marker = producers
            .transaction_of(it.producer_id)
            .and_then(|it| it.last_marker);
        OpenProducer {
            id: it.producer_id,
            last_number: last_marker.map(|(number, _)| number).filter(|it| *it >= 0),
        }
    });
    Sample {
        partition: (key.topic, key.partition.unsigned_abs()),
        leader_epoch: partition.leader_epoch(),
        start: log.log_start().0,
        end: end.0,
        last_epoch: log.epoch_at(Offset(end.0 - 1)).map(|it| it.0),
        stable_end: producers.last_stable_offset(end).0,
        open: open.collect(),
        cleaned: log.cleaner().compacted_end().map(|it| it.0),
        bytes: log.bytes(),
    }
}
