//! Damages the files of a broker: restores its disk from an earlier copy, flips bits and removes files.
//!
//! The invariant under test is that while any replica holds an acknowledged record intact, only an explicit unclean election may lose it.
//! So records are destroyed only where another replica's disk verifiably holds them, and not again before the replica is repaired. The
//! checks of `checks/records.rs` then accept no loss at all.

pub(super) mod journal;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use control_api::ids::{BrokerId, Incarnation};
use dataplane::control::CHECKPOINT_FILE;
use dataplane::control::disk_file::DISK_FILE;

use super::broker::DATA;
use super::by_id::Place;
use super::coverage::Effect;
use super::kinds::Kind;
use super::stored::{self, StoredLog};
use super::workload::Work;
use super::{Cluster, host};
use crate::sim::{CrashKind, DiskSnapshot};

/// The fields of a batch before its records. The CRC does not cover the first 21 bytes.
const BATCH_HEADER_BYTES: u64 = 61;
const UNCOVERED_BYTES: u64 = 21;

#[derive(Default)]
pub(super) struct Damage {
    /// An earlier copy of each broker's disk, and whether the broker was running when it was taken.
    copies: BTreeMap<BrokerId, (DiskSnapshot, bool)>,
    unrepaired: Vec<Unrepaired>,
}

/// A replica that has lost records.
#[derive(Debug)]
struct Unrepaired {
    broker: BrokerId,
    place: Place,
    /// What was committed when it was damaged.
    end: i64,
    /// The process that had ended by then. While it is the registered one, the controllers know nothing of the damage.
    ended: Option<Incarnation>,
}

impl Damage {
    /// Takes a backup of a broker's disk.
    pub(super) fn copy_disk(&mut self, cluster: &Cluster, broker: BrokerId) {
        // A copy from before the disk had its id is another disk, which `losses.rs` draws.
        let id = Path::new(DATA).join(DISK_FILE);
        if cluster.simulation.file_bytes(&host(broker), id).is_none() {
            return;
        }
        let snapshot = cluster.simulation.snapshot_disk(&host(broker));
        self.copies
            .insert(broker, (snapshot, cluster.is_alive(broker)));
    }

    pub(super) fn has_copy(&self, broker: BrokerId) -> bool {
        self.copies.contains_key(&broker)
    }

    /// Whether every replica that lost records holds them again and is in sync.
    pub(super) fn is_repaired(&mut self, cluster: &Cluster, work: &Work) -> bool {
        self.unrepaired.retain(|one| {
            let replicas = cluster.partition(&one.place).map(|record| record.replicas);
            let exists = replicas.is_some_and(|replicas| replicas.contains(&one.broker));
            let is_repaired = exists && one.is_repaired(cluster, work);
            if is_repaired {
                cluster.coverage.count(Effect::ReplicaRepaired);
            }
            exists && !is_repaired
        });
        self.unrepaired.is_empty()
    }

    /// Whether no replica was awaiting repair when [`Damage::is_repaired`] last looked, and none was damaged since.
    pub(super) fn is_absent(&self) -> bool {
        self.unrepaired.is_empty()
    }

    /// For the message of a failed check.
    pub(super) fn describe(&self) -> String {
        let replicas = self.unrepaired.iter();
        let names = replicas.map(|one| format!("{} on broker {}", one.place, one.broker));
        names.collect::<Vec<_>>().join(", ")
    }

    /// Destroys records of one replica, or of all replicas of the broker if its disk is restored or its journal is hit. The broker is started by the caller.
    /// False if nothing may be destroyed.
    pub(super) fn destroy(
        &mut self,
        cluster: &mut Cluster,
        work: &Work,
        kind: Kind,
        broker: BrokerId,
        place: &Place,
    ) -> bool {
        let is_alive = cluster.is_alive(broker);
        // Without its checkpoint, a broker cannot vouch for any of its replicas.
        let hits_checkpoint = !is_alive && cluster.draw(6) == 0;
        let places = match matches!(kind, Kind::Restore | Kind::Journal) || hits_checkpoint {
            true => cluster.places_on(broker),
            false => vec![place.clone()],
        };
        let ended = (!is_alive).then(|| cluster.processes.borrow()[&broker].incarnation);
        let mut damaged = Vec::new();
        for place in places {
            let end = committed_end(cluster, work, &place);
            if !may_destroy(cluster, work, broker, &place, end) {
                return false;
            }
            damaged.push(Unrepaired {
                broker,
                place,
                end,
                ended,
            });
        }
        let is_done = match kind {
            Kind::Restore => self.restore(cluster, broker, &damaged),
            Kind::Journal => journal::destroy_entries(cluster, broker),
            _ if hits_checkpoint => {
                let path = Path::new(DATA).join(CHECKPOINT_FILE);
                let effects = [
                    Effect::FlipInBrokerCheckpoint,
                    Effect::BrokerCheckpointRemoved,
                ];
                damage_file(cluster, kind, broker, &path, effects)
            }
            Kind::BitFlip => flip_in_segment(cluster, work, &damaged[0]),
            Kind::VanishingDirectory => {
                let directory = stored::directory(place);
                remove(
                    cluster,
                    broker,
                    &directory,
                    Effect::PartitionDirectoryVanished,
                )
            }
            _ => remove_records(cluster, broker, place),
        };
        if !is_done {
            return false;
        }
        for one in &damaged {
            tracing::debug!(?kind, %broker, place = %one.place, one.end, is_alive, "damaged");
            work.records.log_start_may_regress(&one.place);
            if kind == Kind::MissingFile && !hits_checkpoint {
                let left = stored::files(cluster, broker, place, "log");
                let start = left.first().map_or(0, |file| stored::parse_name(file)[0]);
                (work.records).log_start(place, |it| it.note_missing_file(start));
            }
            let record = cluster.partition(&one.place);
            if record.is_some_and(|record| record.in_sync == [broker]) {
                cluster.coverage.count(Effect::LastInSyncReplicaDamaged);
            }
        }
        self.unrepaired.extend(damaged);
        true
    }

    fn restore(&mut self, cluster: &mut Cluster, broker: BrokerId, all: &[Unrepaired]) -> bool {
        let Some((snapshot, was_running)) = self.copies.remove(&broker) else {
            return false;
        };
        cluster.crash(broker, CrashKind::ProcessKilled);
        cluster.simulation.restore_disk(&host(broker), &snapshot);
        let lacks = |one: &Unrepaired| {
            let log = StoredLog::read(cluster, broker, &one.place);
            one.end > 0 && !log.covers(one.end - 1..one.end)
        };
        if all.iter().any(lacks) {
            cluster.coverage.count(match was_running {
                true => Effect::RestoredCopyOfRunningBroker,
                false => Effect::RestoredCopyOfStoppedBroker,
            });
        }
        true
    }
}

impl Unrepaired {
    fn is_repaired(&self, cluster: &Cluster, work: &Work) -> bool {
        let Unrepaired { broker, place, .. } = self;
        let control = cluster.control.borrow();
        let registered = control.image().brokers.get(broker);
        let latest = cluster.processes.borrow()[broker].incarnation;
        let is_known =
            self.ended != Some(latest) && registered.is_some_and(|it| it.incarnation == latest);
        let record = cluster.partition(place);
        let is_in_sync = record.is_some_and(|record| record.in_sync.contains(broker));
        // An unclean election may have shortened the log since.
        let end = self.end.min(committed_end(cluster, work, place));
        is_known
            && is_in_sync
            && intact_log(cluster, *broker, place, end).is_some()
            && has_intact_copy(cluster, work, *broker, place, end)
    }
}

/// Flips a bit in an index, a checkpoint or the cleaner's file, or removes the file. That destroys no record.
pub(super) fn damage_metadata(
    cluster: &Cluster,
    work: &Work,
    kind: Kind,
    broker: BrokerId,
    place: &Place,
) {
    if work.records.may_be_compacted(place) && cluster.draw(3) == 0 {
        let path = stored::directory(place).join("cleaner");
        let effects = [Effect::FlipInCleanerFile, Effect::CleanerFileRemoved];
        damage_file(cluster, kind, broker, &path, effects);
        return;
    }
    let indexes = stored::files(cluster, broker, place, "index");
    let (path, flipped, removed) = match cluster.pick(indexes).filter(|_| cluster.draw(2) == 0) {
        Some(index) => (index, Effect::FlipInIndex, Effect::IndexRemoved),
        None => {
            work.records.log_start_may_regress(place);
            let interim = stored::files(cluster, broker, place, "interim");
            let interim = cluster.pick(interim).filter(|_| cluster.draw(2) == 0);
            let path = interim.unwrap_or_else(|| stored::directory(place).join("checkpoint"));
            (path, Effect::FlipInCheckpoint, Effect::CheckpointRemoved)
        }
    };
    damage_file(cluster, kind, broker, &path, [flipped, removed]);
}

/// Flips any bit of a file or removes it, and counts the matching effect. False if there is no such file.
fn damage_file(
    cluster: &Cluster,
    kind: Kind,
    broker: BrokerId,
    path: &Path,
    [flipped, removed]: [Effect; 2],
) -> bool {
    if kind != Kind::BitFlip {
        return remove(cluster, broker, path, removed);
    }
    let bytes = cluster.simulation.file_bytes(&host(broker), path);
    let Some(bytes) = bytes.filter(|bytes| !bytes.is_empty()) else {
        return false;
    };
    flip(cluster, broker, path, cluster.draw(bytes.len() as u64));
    cluster.coverage.count(flipped);
    true
}

/// The offset below which records may have been acknowledged: an acknowledgement may still be on its way to the client.
fn committed_end(cluster: &Cluster, work: &Work, place: &Place) -> i64 {
    let counts_from = work.records.counts_from(place);
    let replicas = cluster.brokers();
    let replicas = replicas.filter_map(|id| stored::replica(cluster, id, place));
    let current = replicas.filter(|replica| replica.leader_epoch() >= counts_from);
    let high_watermarks = current.map(|replica| replica.high_watermark().0);
    high_watermarks.fold(work.records.end(place), i64::max)
}

fn may_destroy(cluster: &Cluster, work: &Work, broker: BrokerId, place: &Place, end: i64) -> bool {
    let Some(record) = cluster.partition(place) else {
        return false;
    };
    // With `min.insync.replicas=1`, a sole leader commits new records at once, so nobody can notice in time that it lost its newest ones.
    let control = cluster.control.borrow();
    let complete = control.complete(place.id, place.partition as u32);
    let may_lead_alone = cluster.is_alive(broker) || complete.contains(&broker);
    record.replicas.contains(&broker)
        && (work.habits.in_sync_min > 1 || !may_lead_alone)
        && has_intact_copy(cluster, work, broker, place, end)
}

/// Whether another replica's disk holds everything below `end`, in agreement with this broker's disk.
fn has_intact_copy(
    cluster: &Cluster,
    work: &Work,
    broker: BrokerId,
    place: &Place,
    end: i64,
) -> bool {
    let own = StoredLog::read(cluster, broker, place);
    let own_start = stored::replica(cluster, broker, place).map_or(0, |it| it.log_start().0);
    let is_compacted = work.records.may_be_compacted(place);
    // A log that was compacted in favour of records that an unclean election gave up is no copy of the leader's.
    let needs_isr = is_compacted && work.records.counts_from(place) > 0;
    let record = cluster.partition(place);
    let replicas = record.map(|it| if needs_isr { it.in_sync } else { it.replicas });
    let others = replicas.into_iter().flatten().filter(|id| *id != broker);
    let mut logs = others.filter_map(|other| intact_log(cluster, other, place, end));
    logs.any(|(start, log)| own.agrees_with(&log, start.max(own_start)..end, is_compacted))
}

/// A replica's log start and stored log, if that has no hole up to `end`.
fn intact_log(
    cluster: &Cluster,
    broker: BrokerId,
    place: &Place,
    end: i64,
) -> Option<(i64, StoredLog)> {
    let start = stored::replica(cluster, broker, place)?.log_start().0;
    let log = StoredLog::read(cluster, broker, place);
    log.covers(start..end).then_some((start, log))
}

/// Flips a bit in a committed batch.
fn flip_in_segment(cluster: &Cluster, work: &Work, target: &Unrepaired) -> bool {
    let Unrepaired { broker, place, .. } = target;
    // Two automatic unclean elections in a row may leave the corrupt copy as the only one.
    if work.records.may_lose(place) {
        return false;
    }
    let log = StoredLog::read(cluster, *broker, place);
    let replicas = cluster.brokers();
    let replicas = replicas.filter_map(|id| stored::replica(cluster, id, place));
    let start = replicas.map(|replica| replica.log_start().0).max();
    let batches = log.batches(start.unwrap_or(0)..target.end).collect();
    let Some(batch) = cluster.pick(batches) else {
        return false;
    };
    let ranges = [
        UNCOVERED_BYTES,
        BATCH_HEADER_BYTES,
        batch.bytes.len() as u64,
    ];
    let at = cluster.draw(ranges[cluster.draw(3) as usize]);
    flip(cluster, *broker, &batch.file, batch.position + at);
    let segments = stored::files(cluster, *broker, place, "log");
    let coverage = &cluster.coverage;
    coverage.count(match segments.last() == Some(&batch.file) {
        true => Effect::FlipInActiveSegment,
        false => Effect::FlipInClosedSegment,
    });
    coverage.add(Effect::FlipInBatchHeader, (at < BATCH_HEADER_BYTES).into());
    coverage.add(Effect::FlipWhileRunning, target.ended.is_none().into());
    true
}

/// Removes one segment, or the partition's directory.
fn remove_records(cluster: &Cluster, broker: BrokerId, place: &Place) -> bool {
    let segments: Vec<PathBuf> = stored::files(cluster, broker, place, "log");
    let (path, effect) = match cluster.pick(segments).filter(|_| cluster.draw(3) > 0) {
        Some(segment) => (segment, Effect::SegmentRemoved),
        None => (stored::directory(place), Effect::DirectoryRemoved),
    };
    remove(cluster, broker, &path, effect)
}

fn flip(cluster: &Cluster, broker: BrokerId, path: &Path, at: u64) {
    let bit = cluster.draw(8) as u8;
    tracing::debug!(%broker, path = %path.display(), at, bit, "flipping a bit");
    assert!(cluster.simulation.flip_bit(&host(broker), path, at, bit));
}

fn remove(cluster: &Cluster, broker: BrokerId, path: &Path, effect: Effect) -> bool {
    tracing::debug!(%broker, path = %path.display(), "removing");
    let existed = cluster.simulation.remove_path(&host(broker), path);
    cluster.coverage.add(effect, existed.into());
    existed
}
