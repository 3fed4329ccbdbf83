//! Corrupt segment files and hung disks: detection by reads and by the scrub, and repair in place.

use std::cell::Cell;
use std::ops::Range;
use std::path::PathBuf;

use dataplane_base::io::OpenMode;
use dataplane_base::metrics::Metrics;
use dataplane_base::metrics::corruption::CorruptionMetrics;
use dataplane_base::task::select;
use dataplane_log::log::{ReadError, RepairError, ScrubCursor};
use dataplane_partition::partition::maintenance::scrub::{self, ScrubHost};
use dataplane_partition::partition::{Partition, PartitionIdentity};
use sim_io::sim::{CrashKind, FaultPlan, FileFault, Shortage};

use super::replicas::{follow, small_segments, stored};
use super::*;

const BATCHES: usize = 60;
const TIME: i64 = 1_700_000_000_000;

/// Batch `number` holds the offsets `2 * number` and `2 * number + 1`. Several small ones share an index entry.
fn batch(number: usize) -> Vec<u8> {
    let time = TIME + number as i64;
    let bytes = [20, 300, 90, 9_000, 700, 5_000, 40][number % 7];
    let mut builder = BatchBuilder::new(time);
    builder.record(time, None, Some(&value(number as u64, bytes)), &[]);
    // A value that looks like the next batch must not mislead the search for it.
    let mut decoy = one(b"decoy");
    wire::stamp_offset_and_epoch(&mut decoy, offset(number + 1).0, epoch(number + 1));
    builder.record(time, None, Some(&decoy), &[]);
    let mut bytes = builder.build();
    wire::stamp_offset_and_epoch(&mut bytes, offset(number).0, epoch(number));
    bytes
}

fn epoch(number: usize) -> i32 {
    3 + number as i32 / 25
}

fn offset(number: usize) -> Offset {
    Offset(2 * number as i64)
}

fn offsets(numbers: Range<usize>) -> Range<Offset> {
    offset(numbers.start)..offset(numbers.end)
}

fn batches(numbers: Range<usize>) -> Vec<u8> {
    numbers.flat_map(batch).collect()
}

/// A world whose log is on disk only, and a process that has not opened it yet.
fn written(seed: u64) -> (Simulation, SimIo) {
    let world = simulation(seed);
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, small_segments()).await;
        follow(&log, &batches(0..BATCHES)).await.unwrap();
        log.checkpoints().checkpoint().await.unwrap();
        log.close().await.unwrap();
    })
    .unwrap();
    let io = world.boot(HOST);
    (world, io)
}

/// The log as a follower opens it.
async fn reopen(io: &SimIo) -> Log<SimIo> {
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
    let (directory, owner) = (Path::new(DIRECTORY), Rc::new(Leadership::default()));
    let log = Log::open(io.clone(), shared, directory, small_segments(), owner);
    log.await.unwrap()
}

/// The file of a batch, its position there, and the batches of that file.
fn place(world: &Simulation, number: usize) -> (PathBuf, u64, Range<usize>) {
    let firsts: Vec<usize> = (bases(world, DIRECTORY).iter())
        .map(|base| *base as usize / 2)
        .collect();
    let at = firsts.partition_point(|first| *first <= number);
    let numbers = firsts[at - 1]..firsts.get(at).copied().unwrap_or(BATCHES);
    let path = Path::new(DIRECTORY).join(format!("{:020}.log", offset(numbers.start).0));
    (path, batches(numbers.start..number).len() as u64, numbers)
}

fn flip(world: &Simulation, number: usize, byte: u64, bit: u8) {
    let (path, position, _) = place(world, number);
    assert!(world.flip_bit(HOST, path, position + byte, bit));
}

async fn read(log: &Log<SimIo>, from: Offset, bytes_max: usize) -> Result<Vec<u8>, ReadError> {
    let read = log
        .reader()
        .read(from, bytes_max, true, Bound::LogEnd)
        .await?;
    Ok(read.slices.iter().flat_map(|it| it.to_vec()).collect())
}

/// Reads from every batch on, backwards and then forwards: exactly the corrupt ones fail, and no other read returns one.
async fn check_reads(log: &Log<SimIo>, corrupt: Range<usize>) {
    let all: Vec<Vec<u8>> = (0..BATCHES).map(batch).collect();
    for number in (0..BATCHES).rev().chain(0..BATCHES) {
        let from = Offset(offset(number).0 + number as i64 % 2);
        let found = read(log, from, 12_000).await;
        if corrupt.contains(&number) {
            assert!(
                matches!(found, Err(ReadError::Damaged(_))),
                "batch {number}"
            );
            continue;
        }
        let end = if number < corrupt.start {
            corrupt.start
        } else {
            BATCHES
        };
        let found = found.unwrap();
        assert!(
            !found.is_empty() && all[number..end].concat().starts_with(&found),
            "batch {number}"
        );
    }
}

async fn scrub_all(log: &Log<SimIo>) -> u64 {
    let (mut cursor, mut bytes) = (ScrubCursor::new(Offset(0)..log.log_end()), 0);
    while !cursor.is_done() {
        bytes += log
            .corruption()
            .scrub(&mut cursor, 10_000)
            .await
            .unwrap_or(0);
    }
    bytes
}

async fn repair(log: &Log<SimIo>, numbers: Range<usize>) -> Result<u64, RepairError> {
    log.corruption()
        .repair(&Records::from_slice(&batches(numbers)))
        .await
}

async fn check_intact(log: &Log<SimIo>, count: usize) {
    assert!(stored(log).await == batches(0..count));
    log.flush().await.unwrap();
    assert_eq!(scrub_all(log).await, batches(0..count).len() as u64);
    assert_eq!(log.corruption().corrupt_ranges(), []);
}

async fn sleep(io: &SimIo, ms: u64) {
    io.sleep_until(io.now().after_ms(ms)).await;
}

#[test]
fn a_flipped_bit_in_any_field_costs_one_batch_until_it_is_repaired() {
    for seed in 0..140 {
        let (world, io) = written(seed);
        let number = (seed as usize * 13) % BATCHES;
        io.run(async {
            let log = reopen(&io).await;
            let (path, _, segment) = place(&world, number);
            if seed % 3 == 0 && segment.end < BATCHES {
                assert!(world.remove_path(HOST, path.with_extension("index")));
            }
            flip(&world, number, seed % 70, (io.random_u64() % 8) as u8);
            if seed % 4 == 1 {
                scrub_all(&log).await;
                assert_eq!(
                    log.corruption().corrupt_ranges(),
                    [offsets(number..number + 1)],
                    "seed {seed}"
                );
            }
            check_reads(&log, number..number + 1).await;
            assert_eq!(
                log.corruption().corrupt_ranges(),
                [offsets(number..number + 1)],
                "seed {seed}"
            );
            assert_eq!(log.corruption().take_corruptions_found(), 1);
            let found = log
                .reader()
                .offset_for_timestamp(TIME + number as i64)
                .await;
            assert!(matches!(found, Err(ReadError::Damaged(_))), "seed {seed}");
            let repaired = repair(&log, number..BATCHES).await.unwrap();
            assert_eq!(repaired, batch(number).len() as u64);
            check_intact(&log, BATCHES).await;
        })
        .unwrap();
        world.crash(HOST, CrashKind::PowerLost);
        let io = world.boot(HOST);
        io.run(async { check_intact(&reopen(&io).await, BATCHES).await })
            .unwrap();
    }
}

#[test]
fn a_missing_or_short_file_is_restored_batch_by_batch() {
    for seed in 0..6 {
        let (world, io) = written(seed);
        io.run(async {
            let log = reopen(&io).await;
            let (path, position, mut lost) = place(&world, 25);
            if seed % 3 == 0 {
                assert!(world.remove_path(HOST, path.with_extension("index")));
            }
            if seed % 2 == 0 {
                assert!(world.remove_path(HOST, &path));
            } else {
                let file = io.open(&path, OpenMode::Direct).await.unwrap();
                io.truncate(&file, position + 70).await.unwrap();
                lost.start = 25;
            }
            check_reads(&log, lost.clone()).await;
            for number in lost.clone() {
                assert_eq!(
                    log.corruption().corrupt_ranges(),
                    [offsets(number..lost.end)]
                );
                repair(&log, number..number + 1).await.unwrap();
            }
            check_intact(&log, BATCHES).await;
        })
        .unwrap();
    }
}

#[test]
fn lasting_read_errors_are_corruption_and_passing_ones_and_shortages_are_not() {
    let (world, io) = written(1);
    io.run(async {
        let log = reopen(&io).await;
        for shortage in [Shortage::Descriptors, Shortage::Memory] {
            (0..4).for_each(|_| world.fail_once(FileFault::Refused(shortage), FIRST_SEGMENT, 0));
            assert!(matches!(
                read(&log, offset(0), 1).await,
                Err(ReadError::Io(_))
            ));
            scrub_all(&log).await;
        }
        world.fail_once(FileFault::ReadError, FIRST_SEGMENT, 0);
        scrub_all(&log).await;
        assert_eq!(
            (world.aimed_faults(), log.corruption().corrupt_ranges()),
            (0, vec![])
        );
        world.set_faults(FaultPlan {
            read_errors: 1_000_000,
            ..FaultPlan::default()
        });
        assert!(matches!(
            read(&log, offset(0), 1).await,
            Err(ReadError::Damaged(_))
        ));
        log.corruption()
            .recheck_corrupt_ranges(u64::MAX)
            .await
            .unwrap();
        assert_eq!(
            log.corruption().corrupt_ranges(),
            [offsets(place(&world, 0).2)]
        );
        world.set_faults(FaultPlan::default());
        log.corruption()
            .recheck_corrupt_ranges(u64::MAX)
            .await
            .unwrap();
        check_intact(&log, BATCHES).await;
    })
    .unwrap();
}

#[test]
fn repair_refuses_batches_that_are_not_the_lost_ones() {
    let (world, io) = written(2);
    io.run(async {
        let log = reopen(&io).await;
        (3..5).for_each(|number| flip(&world, number, 65, 0));
        scrub_all(&log).await;
        let (mut bad_crc, mut other_epoch, mut other_size) = (batch(3), batch(3), batches(0..2));
        bad_crc[80] ^= 1;
        wire::stamp_offset_and_epoch(&mut other_epoch, offset(3).0, 9);
        wire::stamp_offset_and_epoch(&mut other_size, offset(3).0, 3);
        wire::stamp_offset_and_epoch(&mut other_size[batch(0).len()..], offset(4).0, 3);
        for bytes in [
            bad_crc,
            other_epoch,
            other_size,
            batch(4),
            batch(3)[..99].to_vec(),
        ] {
            assert!(
                log.corruption()
                    .repair(&Records::from_slice(&bytes))
                    .await
                    .is_err()
            );
            assert_eq!(log.corruption().corrupt_ranges(), [offsets(3..5)]);
        }
        check_reads(&log, 3..5).await;
    })
    .unwrap();
}

#[test]
fn a_crash_during_a_repair_leaves_the_neighbours_intact() {
    for seed in 0..40 {
        let (world, io) = written(seed);
        let kind = [CrashKind::PowerLost, CrashKind::ProcessKilled][seed as usize % 2];
        let _ = io.run(async {
            let log = reopen(&io).await;
            flip(&world, 3, 100, 0);
            scrub_all(&log).await;
            world.crash_after(HOST, 1 + seed / 2 % 7, kind);
            repair(&log, 3..4).await.unwrap();
            sleep(&io, 1000).await;
        });
        let io = world.boot(HOST);
        io.run(async {
            let log = reopen(&io).await;
            scrub_all(&log).await;
            assert!(
                log.corruption()
                    .corrupt_ranges()
                    .iter()
                    .all(|range| *range == offsets(3..4))
            );
            repair(&log, 3..4).await.unwrap();
            check_intact(&log, BATCHES).await;
        })
        .unwrap();
    }
}

#[test]
fn the_last_block_is_repaired_beside_appends_even_if_the_caller_goes_away() {
    for seed in 0..20 {
        let (world, io) = written(seed);
        // The tail starts with a copy of the corrupt block.
        flip(&world, BATCHES - 1, batch(BATCHES - 1).len() as u64 - 1, 0);
        io.run(async {
            let log = reopen(&io).await;
            follow(&log, &batch(BATCHES)).await.unwrap();
            assert!(read(&log, offset(BATCHES - 1), 1).await.is_err());
            let deadline = io.now().after_nanos(seed * 100_000);
            select::until(&io, deadline, repair(&log, BATCHES - 1..BATCHES)).await;
            follow(&log, &batches(BATCHES + 1..BATCHES + 9))
                .await
                .unwrap();
            sleep(&io, 1000).await;
            check_intact(&log, BATCHES + 9).await;
        })
        .unwrap();
    }
}

#[test]
fn ranges_go_away_with_their_records_and_are_repaired_from_the_log_start() {
    let (world, io) = written(3);
    io.run(async {
        let log = reopen(&io).await;
        let (path, _, lost) = place(&world, 25);
        flip(&world, 2, 8, 1);
        flip(&world, 55, 8, 1);
        assert!(world.remove_path(HOST, path));
        scrub_all(&log).await;
        assert_eq!(
            log.corruption().corrupt_ranges(),
            [2..3, lost.clone(), 55..56].map(offsets)
        );
        log.retention()
            .delete_before(offset(lost.start + 2))
            .await
            .unwrap();
        repair(&log, lost.start + 2..BATCHES.min(lost.end + 1))
            .await
            .unwrap();
        assert_eq!(log.corruption().corrupt_ranges(), [offsets(55..56)]);
        assert!(read(&log, log.log_start(), 1).await.unwrap() == batch(lost.start + 2));
    })
    .unwrap();
    let (world, io) = written(4);
    io.run(async {
        let log = reopen(&io).await;
        flip(&world, 55, 8, 1);
        scrub_all(&log).await;
        assert_eq!(
            log.truncation().truncate(offset(55)).await.unwrap(),
            offset(55)
        );
        follow(&log, &batches(55..BATCHES)).await.unwrap();
        check_intact(&log, BATCHES).await;
    })
    .unwrap();
}

#[test]
fn truncation_and_retention_are_not_taken_for_corruption() {
    for seed in 0..20 {
        let (_world, io) = written(seed);
        io.run(async {
            let log = reopen(&io).await;
            for scrubs in [false, true] {
                let (log, reader) = (log.clone(), io.clone());
                io.spawn(async move {
                    loop {
                        let from = Offset((reader.random_u64() % 120) as i64);
                        let result = match scrubs {
                            true => log
                                .corruption()
                                .scrub(&mut ScrubCursor::new(from..Offset(120)), 1 << 20)
                                .await
                                .err(),
                            false => read(&log, from, 50_000).await.err(),
                        };
                        assert!(
                            !matches!(result, Some(ReadError::Damaged(_))),
                            "seed {seed}"
                        );
                        reader.sleep_until(reader.now().after_nanos(50_000)).await;
                    }
                });
            }
            for round in 1..5 {
                let kept = 45 + io.random_u64() as usize % 10;
                log.truncation().truncate(offset(kept)).await.unwrap();
                follow(&log, &batches(kept..BATCHES)).await.unwrap();
                log.flush().await.unwrap();
                log.retention()
                    .delete_before(offset(round * 10))
                    .await
                    .unwrap();
                log.retention().enforce_retention(TIME).await.unwrap();
            }
            assert_eq!(log.corruption().take_corruptions_found(), 0, "seed {seed}");
        })
        .unwrap();
    }
}

struct Host(Rc<Partition<SimIo>>, Cell<u64>);

impl ScrubHost<SimIo> for Host {
    fn partitions(&self) -> Vec<Rc<Partition<SimIo>>> {
        vec![Rc::clone(&self.0)]
    }

    fn bytes_per_second(&self) -> u64 {
        self.1.get()
    }

    fn is_stopping(&self) -> bool {
        false
    }
}

async fn start_scrub(io: &SimIo, rate: u64) -> (Rc<Host>, CorruptionMetrics) {
    let metrics = Metrics::new().unwrap();
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
    let identity = PartitionIdentity {
        topic: "topic".into(),
        partition: 0,
    };
    let (config, shown) = (small_segments(), &metrics.partitions);
    let partition = Partition::open(
        io.clone(),
        DIRECTORY.into(),
        identity,
        config,
        shared,
        shown,
    );
    let host = Rc::new(Host(partition.await.unwrap(), Cell::new(rate)));
    let metrics = metrics.corruption.of_shard("0");
    scrub::start(io, host.clone(), metrics.clone());
    (host, metrics)
}

#[test]
fn the_scrub_keeps_to_its_rate_and_can_be_switched_off() {
    let (world, io) = written(5);
    flip(&world, 20, 65, 0);
    io.run(async {
        let (host, metrics) = start_scrub(&io, 0).await;
        sleep(&io, 60_000).await;
        assert_eq!(metrics.scrubbed_bytes.get(), 0);
        host.1.set(5_000);
        sleep(&io, 10_000).await;
        assert!((1..80_000).contains(&metrics.scrubbed_bytes.get()));
        assert_eq!(metrics.last_pass.get(), 0);
        sleep(&io, 50_000).await;
        assert!(metrics.last_pass.get() > 0);
        assert_eq!(host.0.upkeep().corrupt_range(), Some(offsets(20..21)));
        assert_eq!((metrics.ranges.get(), metrics.ranges_found.get()), (1, 1));
        flip(&world, 20, 65, 0);
        sleep(&io, 12_000).await;
        assert_eq!((metrics.ranges.get(), metrics.ranges_found.get()), (0, 1));
    })
    .unwrap();
}

#[test]
fn processes_that_never_finish_a_pass_scrub_different_parts() {
    let (world, _) = written(6);
    flip(&world, 30, 65, 0);
    let finds = (0..40).filter(|_| {
        let io = world.boot(HOST);
        let found = io.run(async {
            let (host, _) = start_scrub(&io, 100).await;
            sleep(&io, 15_000).await;
            host.0.upkeep().corrupt_range().is_some()
        });
        found.unwrap()
    });
    assert!((1..40).contains(&finds.count()));
}

/// After how many polls, half a second apart, the log reports hung I/O.
async fn polls_until_hung(io: &SimIo, log: &Log<SimIo>, polls_max: usize) -> Option<usize> {
    for poll in 0..polls_max {
        sleep(io, 500).await;
        if log.is_io_hung(io.now()) {
            return Some(poll);
        }
    }
    None
}

#[test]
fn only_an_operation_without_progress_is_hung() {
    for reads in [false, true] {
        let (world, io) = written(7);
        io.run(async {
            let log = reopen(&io).await;
            world.hang_disk(HOST, true);
            assert_eq!(polls_until_hung(&io, &log, 20).await, None, "idle");
            let user = log.clone();
            io.spawn(async move {
                match reads {
                    true => drop(read(&user, offset(BATCHES - 1), 1).await.unwrap()),
                    false => follow(&user, &batch(BATCHES)).await.unwrap(),
                }
            });
            assert_eq!(polls_until_hung(&io, &log, 2).await, None);
            // To the log, a paused process is a long gap between two polls.
            sleep(&io, 60_000).await;
            assert_eq!(polls_until_hung(&io, &log, 20).await, Some(5));
            world.hang_disk(HOST, false);
            // The slowest flush then takes 3.6 s, just short of a hang, and some write is pending at every poll.
            world.slow_disk(HOST, 120);
            sleep(&io, 100).await;
            let (first, user) = (log.log_end(), log.clone());
            io.spawn(async move {
                for number in first.0 as usize / 2.. {
                    follow(&user, &batch(number)).await.unwrap();
                    user.flush().await.unwrap();
                }
            });
            assert_eq!(polls_until_hung(&io, &log, 30).await, None, "slow");
            assert!(log.log_end().0 > first.0 + 60);
        })
        .unwrap();
    }
}
