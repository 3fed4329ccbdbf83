//! Reads a replica's segment files from outside its broker, to see which batches the disk really holds intact.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use control_api::ids::BrokerId;
use dataplane::partition::Partition;
use wire::{Batch, Records};

use super::broker::DATA;
use super::by_id::Place;
use super::client::{Produced, records_of};
use super::{Cluster, Processes, host};
use crate::batches;
use crate::sim::SimIo;

pub use sim_io::segment_files::{live_segments, parse_name};

/// No simulated producer sends a larger batch.
const BATCH_BYTES_MAX: usize = 1 << 20;

pub struct StoredBatch {
    pub offsets: Range<i64>,
    pub file: PathBuf,
    pub position: u64,
    pub leader_epoch: i32,
    pub bytes: Vec<u8>,
}

/// The batches with a valid CRC in a replica's files, by base offset.
pub struct StoredLog(BTreeMap<i64, StoredBatch>);

impl StoredLog {
    pub fn read(cluster: &Cluster, broker: BrokerId, place: &Place) -> StoredLog {
        let mut batches = BTreeMap::new();
        for (base, file) in live_segments(files(cluster, broker, place, "log")) {
            let content = cluster.simulation.file_bytes(&host(broker), &file).unwrap();
            let (mut next, mut position): (i64, u64) = (base, 0);
            while let Some((found, batch)) = next_batch(&content, position as usize, next) {
                (next, position) = (batch.header.base_offset, found as u64);
                let stored = StoredBatch {
                    offsets: next..batch.header.last_offset() + 1,
                    file: file.clone(),
                    position,
                    leader_epoch: batch.header.partition_leader_epoch,
                    bytes: batch.bytes.to_vec(),
                };
                (next, position) = (stored.offsets.end, position + stored.bytes.len() as u64);
                batches.insert(stored.offsets.start, stored);
            }
        }
        StoredLog(batches)
    }

    /// The batches that hold any of these offsets.
    pub fn batches(&self, offsets: Range<i64>) -> impl Iterator<Item = &StoredBatch> {
        self.0.values().filter(move |batch| {
            batch.offsets.end.min(offsets.end) > batch.offsets.start.max(offsets.start)
        })
    }

    /// Whether every one of these offsets is there.
    pub fn covers(&self, offsets: Range<i64>) -> bool {
        self.covered_end(offsets.clone()) >= offsets.end
    }

    /// The first of these offsets that is not there, or their end.
    pub fn covered_end(&self, offsets: Range<i64>) -> i64 {
        let mut next = offsets.start;
        for batch in self.batches(offsets.clone()) {
            if batch.offsets.start <= next {
                next = batch.offsets.end;
            }
        }
        next.min(offsets.end)
    }

    /// The records among these offsets.
    pub fn records(&self, offsets: Range<i64>) -> Vec<Produced> {
        let decode = |it: &StoredBatch| records_of(Records::from_slice(&it.bytes), offsets.start);
        let records = self.batches(offsets.clone()).flat_map(decode);
        records.filter(|it| it.offset < offsets.end).collect()
    }

    /// As [`StoredLog::is_part_of`], unless the logs are compacted. Each replica cleans by itself, so then the other log must cover the
    /// same offsets with the same leader epochs, and the records that both have must be equal.
    pub fn agrees_with(&self, other: &StoredLog, offsets: Range<i64>, is_compacted: bool) -> bool {
        if !is_compacted {
            return self.is_part_of(other, offsets);
        }
        let decode = |it: &StoredBatch| batches::decode_all(&it.bytes);
        self.batches(offsets.clone()).all(|batch| {
            let common = batch.offsets.start.max(offsets.start)..batch.offsets.end.min(offsets.end);
            let agrees = |copy: &StoredBatch| {
                let has_same_records = || {
                    let (own, copies) = (decode(batch), decode(copy));
                    (own.iter())
                        .all(|own| copies.iter().all(|it| it.offset != own.offset || it == own))
                };
                copy.bytes == batch.bytes
                    || copy.leader_epoch == batch.leader_epoch && has_same_records()
            };
            other.covers(common.clone()) && other.batches(common).all(agrees)
        })
    }

    /// The offsets, the epoch and the number of records of the first batches that the other lacks.
    pub fn batches_beside(
        &self,
        other: &StoredLog,
        offsets: Range<i64>,
    ) -> Vec<(Range<i64>, i32, usize)> {
        let own = self.batches(offsets);
        let own = own.filter(|it| !self.is_part_of(other, it.offsets.clone()));
        let count = |it: &StoredBatch| batches::decode_all(&it.bytes).len();
        Vec::from_iter(
            own.take(10)
                .map(|it| (it.offsets.clone(), it.leader_epoch, count(it))),
        )
    }

    /// Whether the other log has an identical copy of each batch that this one has among these offsets.
    pub fn is_part_of(&self, other: &StoredLog, offsets: Range<i64>) -> bool {
        self.batches(offsets).all(|batch| {
            let copy = other.0.get(&batch.offsets.start);
            copy.is_some_and(|copy| copy.bytes == batch.bytes)
        })
    }
}

/// The batch at `position` if it is valid and starts at `offset`; otherwise the first valid one behind it with a later offset. A corrupt
/// batch that is deleted before anything reads it is never repaired.
fn next_batch(content: &[u8], position: usize, offset: i64) -> Option<(usize, Batch<'_>)> {
    const MAGIC_AT: usize = 16;
    let has_magic = |at: &usize| content[at + MAGIC_AT] == 2;
    let end = content.len().saturating_sub(MAGIC_AT);
    (position..end.min(position + BATCH_BYTES_MAX))
        .filter(has_magic)
        .find_map(|at| {
            let batch = Batch::first(&Records::from_slice(&content[at..])).ok()?;
            let base = batch.header.base_offset;
            let is_due = if at == position {
                base == offset
            } else {
                base > offset
            };
            (is_due && batch.check_crc().is_ok()).then_some((at, batch))
        })
}

pub fn directory(place: &Place) -> PathBuf {
    let topic = format!("{}-{}", place.topic, place.id);
    let topic = Path::new(DATA).join("topics").join(topic);
    topic.join(place.partition.to_string())
}

/// It goes by the topic's id, because a replacement keeps the directory of its hidden name.
fn is_directory_of(place: &Place, path: &Path) -> bool {
    let end = format!("-{}/{}", place.id, place.partition);
    path.starts_with(Path::new(DATA).join("topics")) && path.to_string_lossy().ends_with(&end)
}

/// A replica's files with this extension, oldest segment first.
pub fn files(cluster: &Cluster, broker: BrokerId, place: &Place, extension: &str) -> Vec<PathBuf> {
    let mut paths = cluster.simulation.paths(&host(broker));
    paths.retain(|path| {
        path.extension().is_some_and(|it| it == extension)
            && path.ancestors().any(|it| is_directory_of(place, it))
    });
    paths
}

/// The replica as the broker's latest process has it open, or had when it ended.
pub fn replica(cluster: &Cluster, broker: BrokerId, place: &Place) -> Option<Rc<Partition<SimIo>>> {
    replica_in(&cluster.processes, broker, place)
}

pub fn replica_in(
    processes: &Processes,
    broker: BrokerId,
    place: &Place,
) -> Option<Rc<Partition<SimIo>>> {
    let shards = processes.borrow()[&broker].shards.clone();
    let shards = shards.borrow();
    let mut open = shards.iter().flat_map(|one| one.shard.open_partitions());
    open.find(|partition| is_directory_of(place, partition.directory()))
}
