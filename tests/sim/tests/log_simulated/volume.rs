//! A log that takes much: what the disk is asked for, and what becomes of answers when it cannot keep up.

use dataplane_log::log::Level;
use dataplane_log::log::limits::{FREED_BYTES_AT_ONCE, SHARD_UNFLUSHED_BYTES_MAX};
use sim_io::sim::{CrashKind, Stopped};
use sim_io::sweep::for_each_seed;

use super::*;

const BATCH_BYTES: usize = 100_000;

fn in_one_segment(config: LogConfig) -> LogConfig {
    LogConfig {
        segment_bytes: 1 << 30,
        flush_ms: 600_000,
        ..config
    }
}

/// Appends batches, each when the one before is kept.
fn fill(simulation: &Simulation, config: LogConfig, batches: usize, bytes: usize) -> Log<SimIo> {
    let (io, batch) = (simulation.boot(HOST), one(&value(1, bytes)));
    let filled = io.run(async {
        let log = open(&io, in_one_segment(config)).await;
        for _ in 0..batches {
            let end = append(&log, &batch).await.next_offset;
            log.wait(end, Level::Kept).await.unwrap();
        }
        log
    });
    filled.unwrap()
}

#[test]
fn a_log_without_a_journal_writes_each_byte_about_once() {
    let times_written = |batches, bytes| {
        let simulation = simulation(1);
        let log = fill(&simulation, durable(), batches, bytes);
        simulation.disk_counters(HOST).written_bytes as f64 / log.bytes() as f64
    };
    let (large, small) = (times_written(100, BATCH_BYTES), times_written(100, 20_000));
    assert!(large < 1.2, "{large}");
    // Each write repeats the last, partial block.
    assert!(small < 1.25, "{small}");
}

/// All that was written between two flushes lay in the device's cache, and every write waited while that was emptied.
#[test]
fn a_cached_log_leaves_little_in_the_devices_cache_and_calls_nothing_flushed_for_that() {
    let simulation = simulation(1);
    let log = fill(
        &simulation,
        cached(),
        3 * SHARD_UNFLUSHED_BYTES_MAX / BATCH_BYTES,
        BATCH_BYTES,
    );
    let most = simulation.disk_counters(HOST).cached_bytes_max as usize;
    assert!(
        most.abs_diff(SHARD_UNFLUSHED_BYTES_MAX) < 2 * BATCH_BYTES,
        "{most}"
    );
    assert_eq!(log.flushed(), Offset(0));
}

/// A device that discards them took a second for the blocks of a segment, and no write meanwhile.
#[test]
fn a_long_segment_is_freed_little_by_little_and_comes_back_whole_or_not_at_all() {
    for_each_seed(6, free_until_the_power_lasts);
}

/// Loses it after each operation in turn.
fn free_until_the_power_lasts(seed: u64) {
    let batch = one(&value(1, BATCH_BYTES));
    let batches = FREED_BYTES_AT_ONCE / BATCH_BYTES as u64 + 3;
    let config = LogConfig {
        segment_bytes: batches * batch.len() as u64,
        retention_ms: -1,
        retention_bytes: 1,
        ..durable()
    };
    for operations in 1.. {
        let simulation = simulation(100 * seed + operations);
        let io = simulation.boot(HOST);
        let freed = io.run(async {
            let log = open(&io, config).await;
            for _ in 0..=batches {
                append(&log, &batch).await;
            }
            log.checkpoints().checkpoint().await.unwrap();
            io.sleep_until(io.now().after_ms(1_000)).await;
            simulation.crash_after(HOST, operations, CrashKind::PowerLost);
            log.retention()
                .enforce_retention(io.wall_clock_ms())
                .await
                .unwrap()
        });
        let left = simulation.file_bytes(HOST, FIRST_SEGMENT);
        assert!(left.is_none_or(|left| left.len() as u64 == config.segment_bytes));
        if freed != Err(Stopped::Crashed) {
            let most = simulation.disk_counters(HOST).freed_bytes_max;
            return assert_eq!((freed, most), (Ok(1), FREED_BYTES_AT_ONCE));
        }
    }
}

/// A broker that came back cut a thousand files, and wrote the same zeros again.
#[test]
fn a_slow_log_has_no_more_space_ahead_than_its_next_process_keeps() {
    let simulation = simulation(1);
    let batch = one(&value(1, 30_000));
    for _ in 0..3 {
        let io = simulation.boot(HOST);
        let run = io.run(async {
            let log = open(&io, in_one_segment(durable())).await;
            for _ in 0..25 {
                append(&log, &batch).await;
                io.sleep_until(io.now().after_ms(8_000)).await;
            }
        });
        run.unwrap();
    }
    assert_eq!(simulation.disk_counters(HOST).freed_bytes_max, 0);
}

/// The index was written every 64 MiB, and up to there a broker that was killed read all of every log.
#[test]
fn after_a_kill_little_is_read_of_what_a_checkpoint_covers() {
    let simulation = simulation(1);
    let log = fill(&simulation, durable(), 100, BATCH_BYTES);
    simulation
        .run(log.checkpoints().checkpoint())
        .unwrap()
        .unwrap();
    let io = simulation.boot(HOST);
    let again = io.run(open(&io, in_one_segment(durable()))).unwrap();
    assert_eq!(again.log_end(), Offset(100));
    let read = simulation.disk_counters(HOST).read_bytes;
    assert!(read < log.bytes() / 8, "{read}");
}

/// Ten minutes of a disk at a fifth of its speed, under 70% of what it took before.
#[test]
fn behind_a_slow_disk_answers_slow_down_in_the_open_and_recover_by_themselves() {
    // So slow to begin with that ten minutes are few bytes.
    const SLOWNESS: u64 = 2_000;
    let simulation = Simulation::new(SimOptions {
        keeps_memory: true,
        buffers: 16,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    });
    let (io, batch) = (simulation.boot(HOST), one(&value(1, BATCH_BYTES)));
    let answered = io.run(async {
        let kept = io.replay(Path::new(DATA)).await;
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
        let log = open_beside(&io, &shared, DIRECTORY, in_one_segment(durable())).await;
        // How long each answer took, of a batch every so often or as soon as the one before is answered.
        let waits = async |seconds: u64, every_ms: u64| {
            let (end, mut waits_ms) = (io.now().after_ms(seconds * 1000), Vec::new());
            while io.now() < end {
                let begun = io.now();
                let next = append(&log, &batch).await.next_offset;
                let (unwritten, allowed) = shared.kept_bytes();
                assert!(
                    log.kept() == next || unwritten > allowed,
                    "the gauges say why an answer waits"
                );
                log.wait(next, Level::Kept).await.unwrap();
                waits_ms.push(io.now().nanos_since(begun) / 1_000_000);
                let (unwritten, allowed) = shared.kept_bytes();
                assert!(unwritten <= allowed + batch.len() as u64, "{unwritten}");
                io.sleep_until(begun.after_ms(every_ms)).await;
            }
            waits_ms
        };
        let share_late =
            |waits: &[u64]| waits.iter().filter(|ms| **ms > 0).count() as f64 / waits.len() as f64;
        simulation.slow_disk(HOST, SLOWNESS);
        let every_ms = 60_000 * 10 / 7 / waits(60, 0).await.len() as u64;
        let before = waits(60, every_ms).await;
        simulation.slow_disk(HOST, 5 * SLOWNESS);
        let slow = waits(600, every_ms).await;
        simulation.slow_disk(HOST, SLOWNESS);
        waits(30, every_ms).await;
        let after = waits(60, every_ms).await;
        let [before, slow, after] = [before, slow, after].map(|waits| share_late(&waits));
        assert!(before.max(after) < slow / 2.0, "{before} {slow} {after}");
        log.log_end()
    });
    simulation.crash(HOST, CrashKind::ProcessKilled);
    simulation.slow_disk(HOST, 1);
    let io = simulation.boot(HOST);
    let log = io.run(open(&io, in_one_segment(durable()))).unwrap();
    assert_eq!(log.log_end(), answered.unwrap());
}
