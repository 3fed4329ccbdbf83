//! Log compaction on one log. This file has the model and the helpers.

mod concurrency;
mod crashes;
mod passes;
mod planning;
mod repair;
mod transactions;

use std::collections::BTreeMap;
use std::path::PathBuf;

use config_tables::topic_config::CompactionConfig;
use dataplane_log::log::{CleanError, CleanerLimits, PassStats};
use sim_io::batches::{self, CODECS, Record};
use sim_io::segment_files::live_segments;
use sim_io::sim::CrashKind;
use sim_io::sweep::for_each_seed;
use wire::Compression;

use super::replicas::{follow, stored};
use super::*;

const DELETE_RETENTION_MS: i64 = 10_000;
const SEGMENT_BYTES: u64 = 3_000;
const FOLLOWER: &str = "/data/topic-1";

const COMPACTION: CompactionConfig = CompactionConfig {
    delete_retention_ms: DELETE_RETENTION_MS as u64,
    min_lag_ms: 0,
    max_lag_ms: i64::MAX as u64,
    min_dirty_ppm: 500_000,
};

const LIMITS: CleanerLimits = CleanerLimits {
    map_bytes: 1 << 20,
    bytes_per_second: u64::MAX,
};

fn compacted() -> LogConfig {
    compacted_with(COMPACTION)
}

fn compacted_with(compaction: CompactionConfig) -> LogConfig {
    LogConfig {
        segment_bytes: SEGMENT_BYTES,
        index_interval_bytes: 400,
        retention_ms: -1,
        compaction: Some(compaction),
        ..LogConfig::default()
    }
}

/// Every record that was appended to a log. A record's index is its offset.
#[derive(Clone, Default)]
struct History(Vec<Record>);

impl History {
    async fn append(&mut self, log: &Log<SimIo>, mut batch: Vec<u8>) {
        let appended = append(log, &batch).await;
        wire::stamp_offset_and_epoch(&mut batch, appended.base_offset.0, appended.leader_epoch.0);
        self.0.extend(batches::decode_all(&batch));
    }

    /// Appends random batches, and waits until the closed segments can be cleaned. New keys keep coming, and old ones keep changing.
    async fn write(&mut self, io: &SimIo, log: &Log<SimIo>, count: usize, codec: Compression) {
        let draw = |end: u64| io.random_u64() % end;
        for _ in 0..count {
            if draw(15) == 0 {
                log.begin_epoch(LeaderEpoch(log.latest_epoch().unwrap().0 + 1));
            }
            let time = || io.wall_clock_ms() + self.0.len() as i64 - draw(20) as i64;
            let mut batch = BatchBuilder::new(time() - 20);
            for _ in 0..1 + draw(4) {
                let newest = self.0.len() as u64 / 5;
                let key = match draw(4) {
                    0 => draw(newest + 1),
                    _ => newest + draw(3),
                };
                // Key 0 is the empty key.
                let key = "k".repeat(key.min(1) as usize) + &"e".repeat(key as usize);
                let value = value(io.random_u64(), draw(200) as usize);
                let value = [None, None, Some(&[][..])]
                    .get(draw(8) as usize)
                    .map_or(Some(&value[..]), |it| *it);
                let headers = [("one", Some(&b"1"[..])), ("none", None)];
                batch.record(
                    time(),
                    Some(key.as_bytes()),
                    value,
                    &headers[..draw(3) as usize],
                );
            }
            self.append(log, batches::build(&batch, codec)).await;
        }
        settle(io, log).await;
    }

    /// What is left once the log is cleaned up to `end`, and the tombstones below `tombstones_end` have expired.
    fn cleaned(&self, end: Offset, tombstones_end: Offset) -> Vec<Record> {
        let below = self.0[..end.0 as usize].iter();
        let newest: BTreeMap<_, _> = below.map(|it| (&it.key, it.offset)).collect();
        let stays = |it: &&Record| {
            let is_expired = it.value.is_none() && it.offset < tombstones_end.0;
            it.offset >= end.0 || it.key.is_some() && newest[&it.key] == it.offset && !is_expired
        };
        self.0.iter().filter(stays).cloned().collect()
    }

    /// However far cleaning has come: each record is its original, and together they replay to the same table.
    fn assert_replays(&self, found: &[Record]) {
        for record in found {
            assert_eq!(*record, self.0[record.offset as usize]);
        }
        assert_eq!(table(found), table(&self.0));
    }
}

/// The offset of each live key's value.
fn table(records: &[Record]) -> BTreeMap<Option<Vec<u8>>, i64> {
    let mut table = BTreeMap::new();
    for record in records {
        match record.value {
            Some(_) => table.insert(record.key.clone(), record.offset),
            None => table.remove(&record.key),
        };
    }
    table
}

/// A batch with one record for each key.
fn keyed(
    timestamp: i64,
    keys: impl IntoIterator<Item = u64>,
    value: Option<&[u8]>,
) -> BatchBuilder {
    let mut batch = BatchBuilder::new(timestamp);
    for key in keys {
        batch.record(timestamp, Some(&key.to_be_bytes()), value, &[]);
    }
    batch
}

async fn sleep(io: &SimIo, ms: u64) {
    io.sleep_until(io.now().after_ms(ms)).await;
}

/// Segments are sealed in the background.
async fn settle(io: &SimIo, log: &Log<SimIo>) {
    log.flush().await.unwrap();
    sleep(io, 500).await;
}

async fn clean(log: &Log<SimIo>) -> PassStats {
    log.cleaner().clean(LIMITS).await.unwrap()
}

/// Lets the tombstones expire that the passes so far have kept. Returns the offset below which they lie.
fn expire_tombstones(world: &Simulation, log: &Log<SimIo>) -> Offset {
    world.move_wall_clock(DELETE_RETENTION_MS);
    log.cleaner().raise_tombstone_floor(log.cleaner().cleaned());
    log.cleaner().cleaned()
}

/// All records. The batches must cover every offset, each with the leader epoch that the log knows for it.
async fn records(log: &Log<SimIo>) -> Vec<Record> {
    let (bytes, mut next) = (stored(log).await, None);
    for batch in Records::from_slice(&bytes).batches() {
        let header = batch.unwrap().header;
        assert_eq!(next.unwrap_or(header.base_offset), header.base_offset);
        next = Some(header.last_offset() + 1);
        for offset in [header.base_offset, header.last_offset()] {
            let epoch = log.epoch_at(Offset(offset).max(log.log_start()));
            assert_eq!(epoch, Some(LeaderEpoch(header.partition_leader_epoch)));
        }
    }
    assert_eq!(next.map_or(log.log_start(), Offset), log.log_end());
    let mut records = batches::decode_all(&bytes);
    records.retain(|record| record.offset >= log.log_start().0);
    records
}

/// What a consumer gets from one fetch, and where it goes on.
async fn fetch(log: &Log<SimIo>, from: i64, bytes_max: usize) -> (Vec<Record>, i64) {
    let read = log
        .reader()
        .read(Offset(from), bytes_max, true, Bound::HighWatermark);
    let read = read.await.unwrap();
    let bytes: Vec<u8> = read.slices.iter().flat_map(|it| it.to_vec()).collect();
    let mut records = batches::decode_all(&bytes);
    records.retain(|record| record.offset >= from);
    (records, read.next_offset.0)
}

/// The log has exactly these records, by a scan, by a fetch from each offset, and by lookups of their timestamps.
async fn assert_holds(log: &Log<SimIo>, expected: &[Record]) {
    assert_eq!(records(log).await, expected);
    for from in (log.log_start().0..log.log_end().0).rev().step_by(3) {
        let (found, next) = fetch(log, from, 300).await;
        let wanted = expected
            .iter()
            .filter(|it| (from..next).contains(&it.offset));
        assert!(next > from && found.iter().eq(wanted), "a fetch of {from}");
    }
    let newest = expected.iter().map(|it| it.timestamp).max().unwrap();
    let timestamps = expected.iter().step_by(3).map(|it| it.timestamp - 1);
    for timestamp in timestamps.chain([0, newest, newest + 1]) {
        let found = log.reader().offset_for_timestamp(timestamp).await.unwrap();
        let found = found.map(|it| (it.offset.0, it.timestamp, it.leader_epoch.0));
        let first = expected.iter().find(|it| it.timestamp >= timestamp);
        let first = first.map(|it| (it.offset, it.timestamp, it.leader_epoch));
        assert_eq!(found, first, "a lookup of {timestamp}");
    }
    let found = log.reader().max_timestamp().await.unwrap().unwrap();
    let first = expected.iter().find(|it| it.timestamp == newest).unwrap();
    assert_eq!((found.offset.0, found.timestamp), (first.offset, newest));
}

fn files(world: &Simulation, directory: &str, extension: &str) -> Vec<PathBuf> {
    let mut paths = world.paths(HOST);
    paths
        .retain(|it| it.starts_with(directory) && it.extension().is_some_and(|it| it == extension));
    paths
}

fn active_base(world: &Simulation) -> Offset {
    let segments = live_segments(files(world, DIRECTORY, "log"));
    Offset(segments.last().unwrap().0)
}

/// Neither a temporary file nor a superseded segment is left.
fn assert_no_leftovers(world: &Simulation) {
    assert_eq!(files(world, DIRECTORY, "tmp"), [] as [PathBuf; 0]);
    let segments = files(world, DIRECTORY, "log");
    assert_eq!(live_segments(segments.clone()).len(), segments.len());
}

/// A log whose next pass has all kinds of work: clean and dirty segments, and expired tombstones.
struct Prepared {
    world: Simulation,
    io: SimIo,
    log: Log<SimIo>,
    history: History,
    /// What that pass leaves.
    survivors: Vec<Record>,
}

impl Prepared {
    fn new(seed: u64) -> Prepared {
        let world = Simulation::new(SimOptions {
            buffers: 16,
            buffer_bytes: 64 * 1024,
            keeps_memory: seed % 2 == 1,
            ..SimOptions::seeded(seed)
        });
        let (io, mut history) = (world.boot(HOST), History::default());
        let preparing = async {
            let log = open(&io, compacted()).await;
            history.write(&io, &log, 30, Compression::None).await;
            clean(&log).await;
            let tombstones_end = expire_tombstones(&world, &log);
            history.write(&io, &log, 30, Compression::None).await;
            (log, history.cleaned(active_base(&world), tombstones_end))
        };
        let (log, survivors) = io.run(preparing).unwrap();
        Prepared {
            world,
            io,
            log,
            history,
            survivors,
        }
    }

    fn run<F: Future>(&self, work: F) -> F::Output {
        self.io.run(work).unwrap()
    }

    fn restart(&mut self, kind: CrashKind) {
        self.world.crash(HOST, kind);
        self.io = self.world.boot(HOST);
        self.log = self.run(open(&self.io, compacted()));
    }

    /// Nothing is lost or back, and further passes remove all that can go.
    fn assert_recovers(&self) {
        let (log, history) = (&self.log, &self.history);
        assert_eq!(
            (log.loss(), log.log_end().0),
            (None, history.0.len() as i64)
        );
        self.run(async {
            history.assert_replays(&records(log).await);
            clean(log).await;
            let end = expire_tombstones(&self.world, log);
            assert_eq!(end, active_base(&self.world));
            clean(log).await;
            assert_eq!(records(log).await, history.cleaned(end, end));
        });
        assert_no_leftovers(&self.world);
    }
}
