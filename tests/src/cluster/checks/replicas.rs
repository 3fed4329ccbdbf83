//! Once all is calm, the replicas of a partition have the same high watermark and hold the same bytes, in memory and on disk. Retention
//! runs on each replica by itself, so each has its own log start, and that is checked like a leader's. So does compaction: the
//! replicas of a compacted partition need only agree where they have records, and `compaction.rs` checks the rest.

use dataplane::io::Io;
use dataplane::log::{Bound, Offset, ReadError};
use dataplane::partition::Partition;

use crate::cluster::Cluster;
use crate::cluster::by_id::Place;
use crate::cluster::coverage::Effect;
use crate::cluster::stored::{self, StoredLog};
use crate::cluster::workload::Work;
use crate::sim::SimIo;

const BYTES_AT_ONCE: usize = 100_000;

/// Looks at every partition on every broker that has it open.
pub fn check(cluster: &Cluster, work: &Work) {
    for place in cluster.places() {
        // Retention may move a log start during the comparison, but only so often.
        while !compare(cluster, work, &place) {}
    }
}

/// False if a log start moved meanwhile.
fn compare(cluster: &Cluster, work: &Work, place: &Place) -> bool {
    let open = |id| Some((id, stored::replica(cluster, id, place)?));
    let replicas: Vec<_> = cluster.brokers().filter_map(open).collect();
    let assigned = cluster.partition(place).unwrap().replicas;
    for id in assigned {
        let is_open = replicas.iter().any(|(open, _)| *open == id);
        assert!(is_open, "{place} is not open on broker {id}");
    }
    let starts = replicas.iter().map(|(_, replica)| replica.log_start());
    let start = starts.max().unwrap();
    let now_ms = cluster.clients.wall_clock_ms();
    let earliest = replicas.iter().map(|(_, it)| it.earliest_offset().0).max();
    (work.records).check_log_start(place, earliest.unwrap(), now_ms);
    let is_compacted = work.records.may_be_compacted(place);
    // A restored topic has the empty batches of its source, and a read may leave some of those out.
    let is_restored = (cluster.control.borrow().image().backup.loads).contains_key(&place.id);
    let has_same_reads = !is_compacted && !is_restored;
    let mut first = None;
    for (id, replica) in &replicas {
        let Some(bytes) = cluster.run(visible(replica, start)) else {
            return false;
        };
        let seen = (replica.high_watermark(), has_same_reads.then_some(bytes));
        let known = first.get_or_insert_with(|| seen.clone());
        assert!(*known == seen, "{place} differs on broker {id}");
    }
    let mut first = None;
    for (id, replica) in &replicas {
        // With `write.caching` the newest records may be in memory alone.
        let offsets =
            replica.log_start().0..replica.high_watermark().min(replica.stored().flushed).0;
        let log = StoredLog::read(cluster, *id, place);
        let is_whole = log.covers(offsets.clone());
        assert!(
            is_whole,
            "broker {id} lacks some of {place}@{offsets:?} on its disk"
        );
        let oldest = log.batches(offsets.clone()).next();
        if oldest.is_some_and(|batch| batch.offsets.start < offsets.start) {
            cluster.coverage.count(Effect::LogStartInsideBatch);
        }
        match &first {
            None => first = Some((log, offsets)),
            Some((known, stored)) => {
                let common = stored.start.max(offsets.start)..stored.end.min(offsets.end);
                assert!(
                    log.agrees_with(known, common.clone(), is_compacted),
                    "{place} differs on the disk of broker {id}: it has {:?}, and the first has {:?}",
                    log.batches_beside(known, common.clone()),
                    known.batches_beside(&log, common)
                );
            }
        }
    }
    true
}

/// What consumers may read from an offset on; `None` if the log starts later by now.
async fn visible(partition: &Partition<SimIo>, mut next: Offset) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    loop {
        let read = partition.read(next, BYTES_AT_ONCE, true, Bound::HighWatermark);
        let read = match read.await {
            Err(ReadError::OffsetOutOfRange { .. }) if next < partition.log_start() => return None,
            read => read.unwrap(),
        };
        if read.bytes == 0 {
            return Some(bytes);
        }
        read.slices
            .iter()
            .for_each(|slice| bytes.extend_from_slice(slice));
        next = read.next_offset;
    }
}
