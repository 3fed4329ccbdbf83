//! Fetches and searches of many partitions whose records are only on a slow disk.

use std::ops::Range;

use dataplane::io::Io;
use millrace_tests::sim::{CrashKind, SimIo};
use wire::messages::AnyRequest;
use wire::messages::fetch::*;
use wire::messages::list_offsets::*;
use wire::{ApiKey, Array};

use super::client::{Client, FETCH_VERSION, answer_reader};
use super::{TOPIC, World, control};

const PARTITIONS: i32 = 64;
const RECORD_BYTES: usize = 10_000;
const LIST_VERSION: i16 = 7;

struct Rig {
    world: World,
    io: SimIo,
}

impl Rig {
    fn new() -> Rig {
        Rig::with_records(|_| RECORD_BYTES)
    }

    /// Each partition has one record.
    fn with_records(bytes_of: impl Fn(i32) -> usize) -> Rig {
        let mut world = World::with_tails(control::with_topic(TOPIC, PARTITIONS), 1, 1, 512);
        world.is_busy = false;
        let io = world.simulation.boot("clients");
        world.boot();
        world.pass(&io, 15_000);
        let mut producer = Client::new(io.clone());
        for partition in 0..PARTITIONS {
            let value = vec![7; bytes_of(partition)];
            world.run(&io, producer.produce(TOPIC, partition, &value));
        }
        world.simulation.crash("broker", CrashKind::PowerLost);
        world.boot();
        world.pass(&io, 15_000);
        // One rare stall would take as long as all overlapping reads, and say nothing about them.
        world.simulation.steady_disk("broker");
        world.simulation.slow_disk("broker", 200);
        Rig { world, io }
    }

    /// The record bytes of each partition.
    fn fetch(&self, partitions: Range<i32>, max_bytes: i32) -> Vec<usize> {
        let named = Vec::from_iter(partitions.clone().map(|partition| FetchPartition {
            partition,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }));
        let topics = [FetchTopic {
            topic: TOPIC,
            partitions: Array::from(&named[..]),
            ..Default::default()
        }];
        let request = AnyRequest::Fetch(FetchRequest {
            max_bytes,
            topics: Array::from(&topics),
            ..Default::default()
        });
        let bytes = self.exchange(request, FETCH_VERSION);
        let mut reader = answer_reader(&bytes, ApiKey::Fetch, FETCH_VERSION);
        let response = FetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
        let listed = response.responses.iter().flat_map(|it| it.partitions);
        let sizes = partitions.zip(listed).map(|(partition, data)| {
            assert_eq!((data.partition_index, data.error_code), (partition, 0));
            data.records.unwrap_or_default().len()
        });
        sizes.collect()
    }

    /// The first offset of each partition, found by time.
    fn search(&self, partitions: Range<i32>) -> Vec<i64> {
        let named = Vec::from_iter(partitions.map(|partition_index| ListOffsetsPartition {
            partition_index,
            timestamp: 1,
            ..Default::default()
        }));
        let topics = [ListOffsetsTopic {
            name: TOPIC,
            partitions: Array::from(&named[..]),
        }];
        let request = AnyRequest::ListOffsets(ListOffsetsRequest {
            replica_id: -1,
            topics: Array::from(&topics),
            ..Default::default()
        });
        let bytes = self.exchange(request, LIST_VERSION);
        let mut reader = answer_reader(&bytes, ApiKey::ListOffsets, LIST_VERSION);
        let response = ListOffsetsResponse::decode(&mut reader, LIST_VERSION).unwrap();
        let listed = response.topics.iter().flat_map(|it| it.partitions);
        listed.map(|it| it.offset).collect()
    }

    fn exchange(&self, request: AnyRequest<'_>, version: i16) -> Vec<u8> {
        let mut client = Client::new(self.io.clone());
        self.world
            .run(&self.io, client.exchange(request, version))
            .unwrap()
    }

    fn disk_reads(&self) -> u64 {
        self.world.simulation.disk_counters("broker").reads
    }
}

/// Compares the simulated time of one request for all partitions with that of one for each.
fn assert_overlaps(request: impl Fn(&Rig, Range<i32>)) {
    let [serial, together] = [1, PARTITIONS].map(|step| {
        let rig = Rig::new();
        let start = rig.io.now();
        for first in (0..PARTITIONS).step_by(step as usize) {
            request(&rig, first..first + step);
        }
        rig.io.now().nanos_since(start)
    });
    assert!(4 * together < serial, "{together} against {serial}");
}

#[test]
fn a_fetch_reads_its_partitions_at_once() {
    assert_overlaps(|rig, partitions| {
        let sizes = rig.fetch(partitions.clone(), i32::MAX);
        assert_eq!(sizes.len(), partitions.len());
        assert!(sizes.iter().all(|it| *it > RECORD_BYTES), "{sizes:?}");
    });
}

#[test]
fn a_search_by_time_reads_its_partitions_at_once() {
    assert_overlaps(|rig, partitions| {
        assert_eq!(rig.search(partitions.clone()), vec![0; partitions.len()])
    });
}

#[test]
fn a_full_response_keeps_its_limit_and_reads_no_further_partition() {
    let rig = Rig::new();
    let before = rig.disk_reads();
    let sizes = rig.fetch(0..PARTITIONS, 35_000);
    let with_records = sizes.iter().take_while(|it| **it > 0).count();
    assert_eq!((with_records, sizes.len()), (3, PARTITIONS as usize));
    assert!(sizes.iter().sum::<usize>() <= 35_000);
    assert_eq!(rig.disk_reads() - before, 4);
}

#[test]
fn what_small_partitions_leave_of_their_shares_goes_to_a_large_batch() {
    for large in 1..8 {
        let rig = Rig::with_records(|it| if it == large { 300_000 } else { 100 });
        let sizes = rig.fetch(0..PARTITIONS, 1 << 20);
        assert!(sizes.iter().all(|it| *it > 0), "{sizes:?}");
    }
}
