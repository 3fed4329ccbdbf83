//! Derives the partitions' sizes and the brokers' future disk use from the reports.
//!
//! A report also says which replicas its disk use includes. So one that predates a move does not make the planner count the move twice.

use super::monitor::Observations;
use super::plan::Disk;
use control_api::ids::{BrokerId, TopicId};
use control_api::image::{MetadataImage, PartitionRecord};
use std::collections::{BTreeMap, HashMap};

pub(super) type Key = (TopicId, u32);

pub(super) struct PartitionView<'a> {
    pub(super) key: Key,
    pub(super) record: &'a PartitionRecord,
    pub(super) adding: &'a [BrokerId],
    pub(super) removing: &'a [BrokerId],
    /// The largest reported size of an in-sync replica, or of one that has just moved to a broker whose report is older.
    pub(super) bytes: Option<u64>,
    /// What the adding replicas have together.
    pub(super) copied_bytes: u64,
}

impl PartitionView<'_> {
    pub(super) fn is_moving(&self) -> bool {
        !self.adding.is_empty() || !self.removing.is_empty()
    }

    pub(super) fn without(&self, brokers: &[BrokerId]) -> Vec<BrokerId> {
        let replicas = self.record.replicas.iter().copied();
        replicas.filter(|id| !brokers.contains(id)).collect()
    }
}

/// Sums of replica sizes on one broker.
#[derive(Default)]
struct Sums {
    reported: u64,
    /// The part of `reported` that is no longer assigned to it.
    unassigned: u64,
    assigned: u64,
    /// The part of `assigned` that moves away.
    removing: u64,
}

/// All partitions in the image's order, and the disks that have a current report.
pub(super) fn measure<'a>(
    image: &'a MetadataImage,
    seen: &Observations,
) -> (Vec<PartitionView<'a>>, BTreeMap<BrokerId, Disk>) {
    let (mut partitions, mut ranges) = (Vec::new(), HashMap::new());
    for topic in image.topics.values() {
        ranges.insert(topic.id, (partitions.len(), topic.partitions.len()));
        for (number, record) in (0..).zip(&topic.partitions) {
            let state = image.replica_state(topic.id, number);
            partitions.push(PartitionView {
                key: (topic.id, number),
                record,
                adding: state.map_or(&[], |it| &it.adding),
                removing: state.map_or(&[], |it| &it.removing),
                bytes: None,
                copied_bytes: 0,
            });
        }
    }
    let mut sums: BTreeMap<BrokerId, Sums> = BTreeMap::new();
    for (id, broker) in &seen.brokers {
        let sums = sums.entry(*id).or_default();
        for &(topic, number, bytes) in broker.reports.iter().flat_map(|it| &it.sizes) {
            add(&mut sums.reported, bytes);
            let range = ranges.get(&topic).filter(|it| (number as usize) < it.1);
            let partition = range.map(|(first, _)| &mut partitions[first + number as usize]);
            let is_assigned =
                (partition.as_ref()).is_some_and(|it| it.record.replicas.contains(id));
            add(&mut sums.unassigned, bytes * u64::from(!is_assigned));
            let Some(partition) = partition else {
                continue;
            };
            if partition.record.in_sync.contains(id) || !is_assigned {
                partition.bytes = partition.bytes.max(Some(bytes));
            }
            if partition.adding.contains(id) {
                add(&mut partition.copied_bytes, bytes);
            }
        }
    }
    for partition in &partitions {
        for id in &partition.record.replicas {
            let (sums, bytes) = (sums.entry(*id).or_default(), partition.bytes.unwrap_or(0));
            add(&mut sums.assigned, bytes);
            add(
                &mut sums.removing,
                bytes * u64::from(partition.removing.contains(id)),
            );
        }
    }
    let disks = seen.brokers.iter().filter_map(|(id, broker)| {
        let (disk, sums) = (broker.reports.last()?.disk?, sums.get(id)?);
        let arriving = (sums.assigned).saturating_sub(sums.reported - sums.unassigned);
        let peak = disk.used.saturating_add(arriving);
        let disk = Disk {
            capacity: disk.capacity,
            peak,
            settled: peak.saturating_sub(sums.removing.saturating_add(sums.unassigned)),
        };
        Some((*id, disk))
    });
    (partitions, disks.collect())
}

fn add(sum: &mut u64, bytes: u64) {
    *sum = sum.saturating_add(bytes);
}
