//! A log that takes much: what the disk is asked for, and what becomes of answers when it cannot keep up.

use dataplane::log::Level;
use dataplane::log::limits::SHARD_UNFLUSHED_BYTES_MAX;
use millrace_tests::sim::CrashKind;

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

/// Zeros were written ahead of every log, which halved what a disk could store.
#[test]
fn zeros_are_written_ahead_of_small_writes_alone() {
    let times_written = |batches, bytes| {
        let simulation = simulation(1);
        let log = fill(&simulation, durable(), batches, bytes);
        simulation.disk_counters(HOST).written_bytes as f64 / log.bytes() as f64
    };
    let (large, small) = (times_written(100, BATCH_BYTES), times_written(100, 20_000));
    assert!(large < 1.2, "{large}");
    assert!(small > 2.0, "{small}");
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
