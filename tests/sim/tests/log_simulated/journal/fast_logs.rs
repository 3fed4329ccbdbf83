//! On a disk that is not full, a log with a high append rate bypasses the journal only if nobody waits for its flush.

use std::ops::Range;

use dataplane_log::log::limits::{FAST_LOG_BYTES, STAGED_BYTES_MAX};

use super::*;

/// The default batch size of the Java producer.
const VALUE_BYTES: usize = 16_000;
const FAST_LOGS: Range<usize> = 0..4;

struct Writes {
    /// The journal's bytes as a percentage of the appended ones.
    journaled_percent: u64,
    mean_segment_write_bytes: u64,
}

/// A roll would start a write-back early.
fn large_segments() -> LogConfig {
    LogConfig {
        segment_bytes: 1 << 30,
        ..durable()
    }
}

fn start(config: LogConfig) -> (Simulation, Shard) {
    let simulation = Simulation::new(SimOptions {
        buffers: 400,
        buffer_bytes: 256 * 1024,
        ..SimOptions::seeded(1)
    });
    let options = JournalOptions {
        slots: 64,
        ..OPTIONS
    };
    let shard = Shard::prepare_journal(Shard::boot_with(&simulation, config, options));
    // The write-backs of the idle logs would lower the mean size.
    for log in &shard.logs {
        shard.io.run(log.flush()).unwrap().unwrap();
    }
    (simulation, shard)
}

/// In each round every fast log gets `batches` batches at once, and is then flushed.
fn produce(shard: &Shard, ms: u64, batches: usize) -> Writes {
    shard.shared.take_write_counts();
    let (logs, batch) = (&shard.logs[FAST_LOGS], one(&value(0, VALUE_BYTES)));
    let end = shard.io.now().after_ms(ms);
    let producing = async {
        while shard.io.now() < end {
            let next_round = shard.io.now().after_ms(2 * batches as u64);
            for log in logs {
                for _ in 0..batches {
                    append_awaited(log, &batch).await;
                }
            }
            for log in logs {
                log.wait(log.log_end(), Level::Flushed).await.unwrap();
            }
            shard.io.sleep_until(next_round).await;
        }
    };
    shard.io.run(producing).unwrap();
    let counts = shard.shared.take_write_counts();
    let per_interval = counts.appended_bytes * JOURNAL_INTERVAL_MS / ms / logs.len() as u64;
    assert!(
        per_interval > FAST_LOG_BYTES as u64,
        "at {per_interval} bytes the logs are not fast"
    );
    Writes {
        journaled_percent: 100 * counts.journal_bytes / counts.appended_bytes,
        mean_segment_write_bytes: counts.segment_bytes / counts.segment_writes.max(1),
    }
}

#[test]
fn fast_logs_with_small_writes_use_the_journal_and_are_written_back_in_large_pieces() {
    let (simulation, shard) = start(large_segments());
    produce(&shard, 600, 1);
    let writes = produce(&shard, 400, 1);
    assert!(
        writes.journaled_percent >= 100,
        "{}",
        writes.journaled_percent
    );
    let bytes = writes.mean_segment_write_bytes;
    assert!(bytes > 2 * STAGED_BYTES_MAX as u64, "{bytes}");

    let contents = |shard: &Shard| {
        let logs = shard.logs[FAST_LOGS].iter();
        Vec::from_iter(logs.map(|log| shard.io.run(values(log)).unwrap()))
    };
    let acknowledged = contents(&shard);
    assert!(
        shard.logs[FAST_LOGS]
            .iter()
            .any(|log| log.synced() < log.flushed())
    );
    simulation.crash(HOST, CrashKind::PowerLost);
    assert!(contents(&Shard::boot(&simulation, large_segments())) == acknowledged);
}

#[test]
fn fast_logs_with_large_writes_bypass_the_journal_if_nobody_waits_for_the_disk() {
    for write_caching in [false, true] {
        let (_simulation, shard) = start(LogConfig {
            write_caching,
            flush_ms: 5,
            ..large_segments()
        });
        produce(&shard, 600, 8);
        let percent = produce(&shard, 400, 8).journaled_percent;
        assert_eq!(percent == 0, write_caching, "{percent}");
    }
}
