//! Keeps the broker's replica checkpoint: the generation of the data directory and the high watermark of every replica.
//!
//! ```text
//! DATA/replicas.checkpoint   | crc32c u32 | kind | version | archive of ReplicaCheckpoint |
//! ```
//! The watermarks let the next process show committed records at once, and notice a log that has lost some. The generation rises with
//! each write and is reported afterwards, so the controllers recognize a data directory that was restored from an older copy.

use super::door::{Door, Failure};
use crate::partition::placement::routes::ShardId;
use crate::task::event::Event;
use crate::task::lock::Lock;
use control_api::calls::ReportDiskGeneration;
use control_api::codec::{self, Format};
use control_api::ids::RegisteredBroker;
use control_api::level::Level;
use control_api::replica_health::{DiskGeneration, ReplicaCheckpoint, StoredWatermark};
use std::cell::{Cell, RefCell};

pub const CHECKPOINT_FILE: &str = "replicas.checkpoint";

/// Shards publish their watermarks every second, so the file is at most five seconds old, as Kafka's is.
const STORE_PAUSE_MS: u64 = 4_000;
const LOOK_MS: u64 = 250;

pub(super) struct Checkpointer {
    /// The generation that the process found at its start.
    found: DiskGeneration,
    stored: Cell<DiskGeneration>,
    reported: Cell<DiskGeneration>,
    /// By shard. Each shard lists a replica until it knows that another shard holds it.
    watermarks: RefCell<Vec<Vec<StoredWatermark>>>,
    is_dirty: Cell<bool>,
    is_failing: Cell<bool>,
    /// The registration under which the controllers have checked `found`. The generation must not rise before that.
    registration: Cell<Option<RegisteredBroker>>,
    changed: Event,
    storing: Lock,
}

impl Checkpointer {
    /// A file that is missing or unreadable has the lowest generation: the controllers then do not trust the directory.
    pub(super) async fn load<D: Door>(door: &D, shards: usize) -> Checkpointer {
        let bytes = door.load_checkpoint().await;
        let read = bytes.map_err(|error| error.to_string());
        let read = read.and_then(|bytes| bytes.as_deref().map(decode).transpose());
        let checkpoint = read.unwrap_or_else(|error| {
            tracing::error!(%error, "cannot read {CHECKPOINT_FILE}; the replicas are treated as incomplete");
            None
        });
        let checkpoint = checkpoint.unwrap_or_default();
        Checkpointer {
            found: checkpoint.generation,
            stored: Cell::new(checkpoint.generation),
            reported: Cell::new(checkpoint.generation),
            watermarks: RefCell::new(vec![checkpoint.watermarks; shards]),
            is_dirty: Cell::new(false),
            is_failing: Cell::new(false),
            registration: Cell::new(None),
            changed: Event::default(),
            storing: Lock::default(),
        }
    }

    pub(super) fn watermarks(&self, shard: ShardId) -> Vec<StoredWatermark> {
        self.watermarks.borrow()[shard.0].clone()
    }

    pub(super) fn set_watermarks(&self, shard: ShardId, watermarks: Vec<StoredWatermark>) {
        self.watermarks.borrow_mut()[shard.0] = watermarks;
        self.is_dirty.set(true);
        self.changed.notify();
    }

    /// A step of the registration: the controllers compare the directory's generation with theirs.
    pub(super) async fn check<D: Door>(
        &self,
        door: &D,
        broker: RegisteredBroker,
    ) -> Result<(), Failure> {
        let generation = self.found.max(self.stored.get());
        let request = ReportDiskGeneration { broker, generation };
        if door.invoke(request).await?.is_older {
            tracing::warn!(
                "the data directory is an older copy of the one this broker last used; its replicas must catch up before they can lead"
            );
        }
        if self.registration.replace(Some(broker)) != Some(broker) {
            self.is_dirty.set(true);
            self.changed.notify();
        }
        Ok(())
    }

    /// Stores and reports what changes, for as long as the link runs.
    pub(super) async fn run<D: Door>(&self, door: &D) {
        loop {
            let seen = self.changed.generation();
            if !self.is_dirty.get() && self.reported == self.stored {
                self.changed.changed_since(seen).await;
            }
            let registration = self.registration.get();
            self.store(door).await;
            self.report(door).await;
            // A new registration does not wait: until it is stored, a copy from before the restart would pass.
            let due = door.now().after_ms(STORE_PAUSE_MS);
            while door.now() < due && self.registration.get() == registration {
                door.sleep_ms(LOOK_MS).await;
            }
        }
    }

    pub(super) async fn store<D: Door>(&self, door: &D) {
        let _guard = self.storing.lock().await;
        if !self.is_dirty.replace(false) {
            return;
        }
        let stored = self.stored.get();
        let next = |broker: RegisteredBroker| DiskGeneration {
            broker_epoch: broker.epoch.max(stored.broker_epoch),
            sequence: stored.sequence + 1,
        };
        let mut watermarks = self.watermarks.borrow().concat();
        watermarks.sort_unstable_by_key(|it| (it.topic, it.partition, it.committed));
        watermarks.dedup_by_key(|it| (it.topic, it.partition));
        watermarks.retain(|it| it.committed.offset > 0);
        let checkpoint = ReplicaCheckpoint {
            generation: self.registration.get().map_or(stored, next),
            watermarks,
        };
        let result = door.store_checkpoint(encode(&checkpoint)).await;
        let was_failing = self.is_failing.replace(result.is_err());
        match result {
            Ok(()) => self.stored.set(checkpoint.generation),
            Err(error) => {
                self.is_dirty.set(true);
                if !was_failing {
                    tracing::error!(%error, "cannot write {CHECKPOINT_FILE}; retrying");
                }
            }
        }
    }

    pub(super) async fn report<D: Door>(&self, door: &D) {
        let generation = self.stored.get();
        let Some(broker) = self.registration.get() else {
            return;
        };
        let request = ReportDiskGeneration { broker, generation };
        if generation != self.reported.get() && door.invoke(request).await.is_ok() {
            self.reported.set(generation);
        }
    }
}

fn encode(checkpoint: &ReplicaCheckpoint) -> Vec<u8> {
    let mut bytes = checkpoint.write(Level::FIRST, vec![0; 4]);
    let (crc, archive) = bytes.split_at_mut(4);
    crc.copy_from_slice(&crc32c::crc32c(archive).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Result<ReplicaCheckpoint, String> {
    match bytes.split_first_chunk::<4>() {
        Some((crc, archive)) if crc32c::crc32c(archive) == u32::from_le_bytes(*crc) => {
            codec::decode(archive).map_err(|error| error.to_string())
        }
        Some(_) | None => Err("checksum mismatch".to_owned()),
    }
}
