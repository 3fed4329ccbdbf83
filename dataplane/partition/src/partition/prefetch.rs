//! Loads the state of a request's partitions into the CPU's cache before their batches are appended, acknowledged or read. See `log/prefetch.rs`.

use std::rc::Rc;

use smallvec::SmallVec;
use wire::{BatchHeader, Records};

use super::Partition;
use super::leadership::Leadership;
use super::placement::routes::{PartitionSlot, TopicRoute};
use crate::io::{Io, prefetch};
pub use crate::log::prefetch::WINDOW;
use crate::log::prefetch::{Stage, WINDOW_MIN};

/// For one batch of this producer to each of these partitions of a topic. Those that this shard does not lead are skipped.
pub fn in_topic<I: Io>(
    route: &TopicRoute<I>,
    numbers: impl ExactSizeIterator<Item = i32>,
    producer_id: impl FnOnce() -> i64,
) {
    if numbers.len() < WINDOW_MIN {
        return;
    }
    let slots = route.slots.borrow();
    let open = numbers.filter_map(|number| {
        let number = usize::try_from(number).ok()?;
        prefetch::value(route.record.partitions.get(number)?);
        match slots.get(number)? {
            PartitionSlot::Open(partition) => Some(partition),
            PartitionSlot::Elsewhere
            | PartitionSlot::Follower(_)
            | PartitionSlot::OnShard(_)
            | PartitionSlot::NotReady
            | PartitionSlot::Failed => None,
        }
    });
    let producer_id = producer_id();
    let appends: SmallVec<[_; WINDOW]> = open.map(|it| (it, producer_id)).collect();
    for_appends(&appends);
}

/// Takes the partition and the producer id of each batch.
pub(crate) fn for_appends<I: Io>(appends: &[(&Rc<Partition<I>>, i64)]) {
    if appends.len() < WINDOW_MIN {
        return;
    }
    for (partition, _) in appends {
        prefetch::shared(partition, Partition::<I>::HOT_BYTES);
    }
    for (partition, producer_id) in appends {
        prefetch::shared(&partition.leadership, Leadership::HOT_BYTES);
        partition.log.prefetch(Stage::Handle, *producer_id);
    }
    for (partition, producer_id) in appends {
        partition.leadership.prefetch_listeners();
        partition.log.prefetch(Stage::Parts, *producer_id);
    }
    for (partition, producer_id) in appends {
        partition.log.prefetch(Stage::Active, *producer_id);
    }
    for (partition, producer_id) in appends {
        partition.log.prefetch(Stage::Segment, *producer_id);
    }
    for (partition, producer_id) in appends {
        partition.log.prefetch(Stage::Index, *producer_id);
    }
}

/// As [`for_appends`], on a follower.
pub fn for_follower_appends<I: Io>(appends: &[(&Rc<Partition<I>>, i64)]) {
    for_appends(appends);
    for (partition, _) in appends {
        partition.log.prefetch(Stage::Follower, -1);
    }
}

/// For reading or advancing the offsets of these partitions. While a batch waits for the disk, its partition's state leaves the cache.
#[inline]
pub fn for_acks<'a, I: Io>(partitions: impl Iterator<Item = &'a Rc<Partition<I>>> + Clone) {
    for partition in partitions.clone() {
        prefetch::shared(partition, std::mem::offset_of!(Partition<I>, verification));
    }
    for partition in partitions.clone() {
        prefetch::shared(&partition.leadership, Leadership::HOT_BYTES);
        partition.log.prefetch(Stage::Handle, -1);
    }
    for partition in partitions {
        partition.log.prefetch(Stage::State, -1);
    }
}

/// For a replication stream that sends or reports what is new in these partitions. Takes the stream's state of each.
#[inline]
pub fn for_stream<'a, I: Io, T: 'a>(
    entries: impl Iterator<Item = &'a Rc<T>>,
    partition_of: impl Fn(&T) -> &Rc<Partition<I>>,
) {
    let entries: SmallVec<[_; WINDOW]> = entries.collect();
    for entry in &entries {
        prefetch::shared(entry, size_of::<T>());
    }
    for entry in &entries {
        prefetch::shared(partition_of(entry), Partition::<I>::HOT_BYTES);
    }
    for entry in &entries {
        partition_of(entry).log.prefetch(Stage::Replica, -1);
    }
}

/// As [`for_stream`], on a leader. While a batch waits for its send, it leaves the cache.
#[inline]
pub fn for_sends<'a, I: Io, T: 'a>(
    entries: impl Iterator<Item = &'a Rc<T>>,
    partition_of: impl Fn(&T) -> &Rc<Partition<I>>,
) {
    let entries: SmallVec<[_; WINDOW]> = entries.collect();
    for_stream(entries.iter().copied(), &partition_of);
    let partitions = || entries.iter().map(|entry| partition_of(entry));
    for partition in partitions() {
        prefetch::shared(&partition.leadership, Leadership::HOT_BYTES);
        partition.log.prefetch(Stage::Parts, -1);
    }
    partitions().for_each(|it| it.log.prefetch(Stage::NewestStaged, -1));
    partitions().for_each(|it| it.log.prefetch(Stage::NewestHeader, -1));
}

/// For reading the newest batches of these partitions.
pub(crate) fn for_reads<I: Io>(
    partitions: impl ExactSizeIterator<Item = Option<Rc<Partition<I>>>>,
) {
    if partitions.len() < WINDOW_MIN {
        return;
    }
    let partitions: SmallVec<[_; WINDOW]> = partitions.flatten().collect();
    for partition in &partitions {
        prefetch::shared(&partition.leadership, Leadership::HOT_BYTES);
        partition.log.prefetch(Stage::Handle, -1);
    }
    for partition in &partitions {
        partition.leadership.watches.prefetch();
        partition.log.prefetch(Stage::Parts, -1);
    }
    for partition in &partitions {
        partition.log.prefetch(Stage::NewestStaged, -1);
    }
    for partition in &partitions {
        partition.log.prefetch(Stage::NewestHeader, -1);
    }
}

/// The producer id in the first batch, or -1 if its header does not lie in one piece.
#[inline]
pub fn producer_of(records: Option<Records<'_>>) -> i64 {
    let header = records.and_then(|records| records.pieces().next()?.first_chunk());
    header.map_or(-1, |header| BatchHeader::parse(header).producer_id)
}
