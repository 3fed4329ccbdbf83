//! Fetch sessions and housekeeping beside many quiet partitions: they visit those that change, and miss no change.

use std::collections::{BTreeMap, BTreeSet};

use dataplane::io::Io;
use millrace_tests::sim::{FileFault, SimIo};
use wire::messages::AnyRequest;
use wire::messages::delete_records::*;
use wire::messages::fetch::*;
use wire::{ApiKey, Array, ErrorCode};

use super::broker::{PORT, Process};
use super::client::{Client, FETCH_VERSION, answer_reader};
use super::{TOPIC, World, control};

const PARTITIONS: i32 = 150;
const LONG_WAIT_MS: i32 = 30_000;

struct Rig {
    world: World,
    io: SimIo,
    process: Process,
}

/// Uses a session as the Java client does: it names the partitions that it has advanced, and forgets those that it pauses.
struct Consumer {
    client: Client,
    session: (i32, i32),
    positions: Vec<i64>,
    log_starts: Vec<i64>,
    named: BTreeSet<i32>,
    forgotten: Vec<i32>,
    bytes_max: i32,
    /// What every listed partition must report.
    error: ErrorCode,
}

impl Rig {
    /// Every log is open when this returns.
    fn new(seed: u64, shards: usize) -> Rig {
        let world = World::with(control::with_topic(TOPIC, PARTITIONS), seed, shards);
        let io = world.simulation.boot("clients");
        let (_, process) = world.boot_process("broker", PORT);
        world.pass(&io, 15_000);
        Rig { world, io, process }
    }

    fn produce(&self, partition: i32) -> i64 {
        let mut producer = Client::new(self.io.clone());
        (self.world).run(&self.io, producer.produce(TOPIC, partition, b"value"))
    }

    /// The sum of a counter or gauge over the series that have this label value.
    fn metric(&self, name: &str, label: &str) -> u64 {
        let shards = self.process.shards.borrow();
        shards.iter().for_each(|it| it.shard.metrics.flush());
        let families = shards[0].shard.metrics.families.registry.gather();
        let family = families.iter().find(|it| it.name() == name).unwrap();
        let series = (family.get_metric().iter())
            .filter(|it| it.get_label().iter().any(|pair| pair.value() == label));
        let values = series.map(|it| it.get_counter().get_value() + it.get_gauge().get_value());
        values.sum::<f64>() as u64
    }

    fn visits_during(&self, cause: &str, work: impl FnOnce()) -> u64 {
        let before = self.metric("millrace_partition_visits_total", cause);
        work();
        self.metric("millrace_partition_visits_total", cause) - before
    }

    fn consumer(&self) -> Consumer {
        let mut consumer = Consumer {
            client: Client::new(self.io.clone()),
            session: (0, 0),
            positions: vec![0; PARTITIONS as usize],
            log_starts: vec![0; PARTITIONS as usize],
            named: (0..PARTITIONS).collect(),
            forgotten: Vec::new(),
            bytes_max: i32::MAX,
            error: ErrorCode::None,
        };
        assert_eq!(self.fetch(&mut consumer, 0).len(), PARTITIONS as usize);
        consumer
    }

    fn fetch(&self, consumer: &mut Consumer, wait_ms: i32) -> Vec<i32> {
        self.world.run(&self.io, consumer.fetch(wait_ms))
    }

    fn delete_records(&self, partition_index: i32, offset: i64) {
        let partitions = [DeleteRecordsPartition {
            partition_index,
            offset,
        }];
        let topics = [DeleteRecordsTopic {
            name: TOPIC,
            partitions: Array::from(&partitions),
        }];
        let request = AnyRequest::DeleteRecords(DeleteRecordsRequest {
            topics: Array::from(&topics),
            timeout_ms: 5_000,
        });
        let mut admin = Client::new(self.io.clone());
        (self.world)
            .run(&self.io, admin.exchange(request, 2))
            .unwrap();
    }
}

impl Consumer {
    /// Returns the partitions that the response lists.
    async fn fetch(&mut self, max_wait_ms: i32) -> Vec<i32> {
        let named = std::mem::take(&mut self.named).into_iter();
        let named = Vec::from_iter(named.map(|partition| FetchPartition {
            partition,
            fetch_offset: self.positions[partition as usize],
            partition_max_bytes: 1 << 20,
            ..Default::default()
        }));
        let topics = [FetchTopic {
            topic: TOPIC,
            partitions: Array::from(&named[..]),
            ..Default::default()
        }];
        let forgotten = std::mem::take(&mut self.forgotten);
        let forgotten = [ForgottenTopic {
            topic: TOPIC,
            partitions: Array::from(&forgotten[..]),
            ..Default::default()
        }];
        let request = AnyRequest::Fetch(FetchRequest {
            session_id: self.session.0,
            session_epoch: self.session.1,
            max_wait_ms,
            min_bytes: 1,
            max_bytes: self.bytes_max,
            topics: Array::from(&topics),
            forgotten_topics_data: Array::from(&forgotten),
            ..Default::default()
        });
        let bytes = self.client.exchange(request, FETCH_VERSION).await.unwrap();
        let mut reader = answer_reader(&bytes, ApiKey::Fetch, FETCH_VERSION);
        let response = FetchResponse::decode(&mut reader, FETCH_VERSION).unwrap();
        assert!(response.error_code == 0 && response.session_id > 0);
        self.session = (response.session_id, self.session.1 + 1);
        let mut listed = Vec::new();
        for data in response.responses.iter().flat_map(|it| it.partitions) {
            let partition = data.partition_index;
            assert_eq!(data.error_code, self.error as i16);
            self.log_starts[partition as usize] = data.log_start_offset;
            for batch in data.records.unwrap_or_default().batches() {
                let (header, position) = (
                    batch.unwrap().header,
                    &mut self.positions[partition as usize],
                );
                assert_eq!(header.base_offset, *position);
                *position = header.last_offset() + 1;
                self.named.insert(partition);
            }
            listed.push(partition);
        }
        listed
    }
}

/// The body of the response to a fetch without a session.
fn fetch_sessionless(
    rig: &Rig,
    client: &mut Client,
    named: &[FetchPartition],
    request: &FetchRequest<'_>,
) -> Vec<u8> {
    let topics = [FetchTopic {
        topic: TOPIC,
        partitions: Array::from(named),
        ..Default::default()
    }];
    let request = AnyRequest::Fetch(FetchRequest {
        topics: Array::from(&topics),
        min_bytes: 1,
        ..request.clone()
    });
    let bytes = rig
        .world
        .run(&rig.io, client.exchange(request, FETCH_VERSION))
        .unwrap();
    let body = answer_reader(&bytes, ApiKey::Fetch, FETCH_VERSION).remaining();
    bytes[bytes.len() - body..].to_vec()
}

fn at(partition: i32, fetch_offset: i64) -> FetchPartition {
    FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    }
}

#[test]
fn a_connection_without_a_session_reads_only_the_partitions_that_change() {
    let rig = Rig::new(1, 2);
    let mut client = Client::new(rig.io.clone());
    let mut named = Vec::from_iter((0..PARTITIONS).map(|it| at(it, 0)));
    let empty = fetch_sessionless(&rig, &mut client, &named, &FetchRequest::default());
    let waiting = FetchRequest {
        max_wait_ms: LONG_WAIT_MS,
        ..Default::default()
    };
    for _ in 0..4 {
        named.rotate_left(1);
        let partition = named[9].partition;
        let io = rig.io.clone();
        let began = io.now();
        rig.io.spawn(async move {
            io.sleep_until(began.after_ms(200)).await;
            Client::new(io).produce(TOPIC, partition, b"value").await;
        });
        let visits = rig.visits_during("fetch", || {
            assert!(fetch_sessionless(&rig, &mut client, &named, &waiting).len() > empty.len());
        });
        assert_eq!(visits, 1);
        assert!(rig.io.now() < began.after_ms(LONG_WAIT_MS as u64));
        named[9].fetch_offset += 1;
    }
}

#[test]
fn a_connection_that_keeps_its_slots_gets_the_same_responses_as_a_new_one() {
    for seed in 0..4 {
        let rig = Rig::new(seed, 1 + seed as usize % 2);
        let draw = |below: usize| (rig.io.random_u64() % below as u64) as usize;
        let mut client = Client::new(rig.io.clone());
        let mut ends = [0; 20];
        let mut request = FetchRequest::default();
        for step in 0..200 {
            let changed = draw(ends.len());
            match draw(12) {
                0..=4 => ends[changed] = rig.produce(changed as i32) + 1,
                5 => rig.delete_records(changed as i32, ends[changed]),
                6 => request.isolation_level ^= 1,
                // With several shards, who gets the last bytes depends on which slots are read.
                7 if seed % 2 == 0 => request.max_bytes = [1, i32::MAX][draw(2)],
                _ => {}
            }
            let mut named = Vec::from_iter((0..).zip(ends).map(|(it, end)| at(it, end)));
            named.rotate_left(draw(ends.len()));
            for _ in 0..draw(4) {
                let index = draw(named.len());
                match draw(8) {
                    0 => named.truncate(index + 1),
                    1 => named.swap(0, index),
                    2 => named.push(at(named[index].partition, 0)),
                    3 => named.insert(0, at(named[index].partition, 0)),
                    4 => named[index].partition = PARTITIONS + draw(100) as i32,
                    5 => named[index].current_leader_epoch = draw(3) as i32,
                    6 => named[index].last_fetched_epoch = draw(2) as i32,
                    _ => named[index].fetch_offset += draw(3) as i64 - 1,
                }
            }
            let expected =
                fetch_sessionless(&rig, &mut Client::new(rig.io.clone()), &named, &request);
            for _ in 0..1 + draw(2) {
                let found = fetch_sessionless(&rig, &mut client, &named, &request);
                assert_eq!(found, expected, "seed {seed}, step {step}");
            }
        }
    }
}

#[test]
fn a_session_reads_only_the_partitions_that_change() {
    for shards in [1, 2] {
        let rig = Rig::new(1, shards);
        let mut consumer = rig.consumer();
        let idle = rig.visits_during("fetch", || {
            assert!(rig.fetch(&mut consumer, 500).is_empty())
        });
        assert_eq!(idle, 0);
        for partition in [3, 4, 3, 140] {
            let (io, began) = (rig.io.clone(), rig.io.now());
            rig.io.spawn(async move {
                io.sleep_until(io.now().after_ms(200)).await;
                Client::new(io).produce(TOPIC, partition, b"value").await;
            });
            let visits = rig.visits_during("fetch", || {
                assert_eq!(rig.fetch(&mut consumer, LONG_WAIT_MS), [partition]);
            });
            assert_eq!(visits, 1, "with {shards} shards");
            assert!(rig.io.now() < began.after_ms(LONG_WAIT_MS as u64));
        }
    }
}

#[test]
fn a_session_hears_of_a_log_start_that_moves_without_an_append() {
    let rig = Rig::new(2, 2);
    let mut consumer = rig.consumer();
    for partition in [0, 1] {
        rig.produce(partition);
        while !rig.fetch(&mut consumer, 0).is_empty() {}
        rig.delete_records(partition, 1);
        assert_eq!(rig.fetch(&mut consumer, 0), [partition]);
        assert_eq!(consumer.log_starts[partition as usize], 1);
    }
}

#[test]
fn a_session_that_catches_up_with_a_failed_log_hears_of_the_failure() {
    let rig = Rig::new(3, 1);
    let mut consumer = rig.consumer();
    rig.produce(0);
    rig.world.pass(&rig.io, 100);
    let log = "/0/00000000000000000000.log";
    (rig.world.simulation).fail_once(FileFault::WriteError, log, 0);
    let mut producer = Client::new(rig.io.clone());
    (rig.world).run(&rig.io, producer.try_produce(TOPIC, 0, b"lost"));
    assert_eq!(rig.fetch(&mut consumer, 0), [0]);
    consumer.error = ErrorCode::KafkaStorageError;
    assert_eq!(rig.fetch(&mut consumer, 0), [0]);
}

/// Pausing most partitions at once makes the session compact its slots.
#[test]
fn a_session_delivers_every_record_whatever_it_pauses_and_however_little_it_takes() {
    for seed in 0..4 {
        let rig = Rig::new(seed, 1 + seed as usize % 2);
        let draw = |below: i32| (rig.io.random_u64() % below as u64) as i32;
        let (mut consumer, mut ends) = (rig.consumer(), BTreeMap::new());
        let mut paused = BTreeSet::new();
        for _ in 0..30 {
            for _ in 0..draw(5) {
                let partition = draw(12) * 12;
                ends.insert(partition, rig.produce(partition) + 1);
            }
            let share = [0, 0, 10, 80][draw(4) as usize];
            let next = BTreeSet::from_iter((0..PARTITIONS).filter(|_| draw(100) < share));
            consumer.named.extend(paused.difference(&next));
            consumer.named.retain(|it| !next.contains(it));
            consumer.forgotten.extend(next.difference(&paused));
            paused = next;
            consumer.bytes_max = [1, i32::MAX][draw(2) as usize];
            let is_behind = |consumer: &Consumer| {
                let mut wanted = ends.iter().filter(|(it, _)| !paused.contains(*it));
                wanted.any(|(partition, end)| consumer.positions[*partition as usize] < *end)
            };
            loop {
                let was_behind = is_behind(&consumer);
                let listed = rig.fetch(&mut consumer, 0);
                assert!(listed.iter().all(|it| !paused.contains(it)), "seed {seed}");
                assert_eq!(!consumer.named.is_empty(), was_behind, "seed {seed}");
                if !is_behind(&consumer) || draw(3) == 0 {
                    break;
                }
            }
        }
    }
}

#[test]
fn an_idle_shard_visits_its_partitions_only_for_retention() {
    let rig = Rig::new(3, 1);
    let idle = || rig.visits_during("periodic", || rig.world.pass(&rig.io, 20_000));
    assert_eq!(idle(), 2 * PARTITIONS as u64);
    let busy = rig.visits_during("periodic", || {
        rig.produce(77);
        rig.world.pass(&rig.io, 10_000);
    });
    assert!(busy < PARTITIONS as u64 + 30, "{busy}");
    assert_eq!(rig.metric("kafka_log_log_logendoffset", "77"), 1);
    assert_eq!(rig.metric("millrace_partition_high_watermark", "77"), 1);
}

#[test]
fn segments_that_expire_together_are_deleted_over_several_seconds() {
    let rig = Rig::new(1, 1);
    let mut client = Client::new(rig.io.clone());
    let configs = [("retention.ms", "60000")];
    let expiring = async {
        client
            .create_topic_with("expiring", PARTITIONS, &configs)
            .await;
        let now_ms = rig.io.wall_clock_ms();
        let mut batch = wire::BatchBuilder::new(now_ms);
        batch.record(now_ms, None, Some(b"value"), &[]);
        let batch = batch.build();
        for partition in 0..PARTITIONS {
            while !matches!(
                client
                    .try_produce_batch("expiring", partition, &batch, 5_000)
                    .await,
                Some((ErrorCode::None, _))
            ) {}
        }
    };
    rig.world.run(&rig.io, expiring);
    let partitions = rig.process.shards.borrow()[0].shard.open_partitions();
    let expired = || partitions.iter().filter(|it| it.log_start().0 > 0).count();
    for _ in 0..80 {
        let before = expired();
        rig.world.pass(&rig.io, 1_000);
        assert!(
            expired() - before <= 25,
            "{} in a second",
            expired() - before
        );
    }
    assert_eq!(expired(), PARTITIONS as usize);
}

#[test]
fn busy_partitions_on_a_slow_disk_do_not_starve_the_retention_of_others() {
    const BUSY: i32 = 20;
    let rig = Rig::new(1, 1);
    let mut client = Client::new(rig.io.clone());
    let quiet = [("retention.ms", "40000")];
    let busy = [("retention.ms", "1"), ("segment.bytes", "1048576")];
    (rig.world).run(&rig.io, async {
        client.create_topic_with("quiet", PARTITIONS, &quiet).await;
        client.create_topic_with("busy", BUSY, &busy).await;
    });
    let mut fill = |topic, partitions, value: &[u8]| {
        let now_ms = rig.io.wall_clock_ms();
        let mut batch = wire::BatchBuilder::new(now_ms);
        batch.record(now_ms, None, Some(value), &[]);
        let batch = batch.build();
        rig.world.run(&rig.io, async {
            for partition in 0..partitions {
                while !matches!(
                    client
                        .try_produce_batch(topic, partition, &batch, 5_000)
                        .await,
                    Some((ErrorCode::None, _))
                ) {}
            }
        });
    };
    let end = rig.io.now().after_ms(150_000);
    fill("quiet", PARTITIONS, b"value");
    for _ in 0..3 {
        fill("busy", BUSY, &vec![0; 540_000]);
    }
    rig.world.simulation.slow_disk("broker", 30);
    while rig.io.now() < end {
        fill("busy", BUSY, b"value");
    }
    let partitions = rig.process.shards.borrow()[0].shard.open_partitions();
    let expired = partitions.iter().filter(|it| it.log_start().0 > 0);
    assert_eq!(expired.count(), (PARTITIONS + BUSY) as usize);
}

#[test]
fn a_stop_finishes_the_deletion_of_a_topic() {
    let rig = Rig::new(1, 1);
    for partition in 0..PARTITIONS {
        rig.produce(partition);
    }
    let files = || {
        let paths = rig.world.simulation.paths("broker").into_iter();
        paths
            .filter(|path| path.extension().is_some_and(|it| it == "log"))
            .count()
    };
    rig.world.pass(&rig.io, 40_000);
    let before = files();
    rig.world.simulation.slow_disk("broker", 100);
    let topic = rig.world.control.borrow().image().topic_ids[TOPIC];
    let deletion = controlplane::command::MetaCommand::DeleteTopics(vec![topic]);
    rig.world.control.borrow_mut().propose(&deletion);
    while files() == before {
        rig.world.pass(&rig.io, 10);
    }
    assert!(files() > before / 2);
    rig.process.stop_shards();
    while rig.process.stopped.get() == 0 {
        rig.world.pass(&rig.io, 10);
    }
    assert_eq!(files(), 0);
}
