//! Busy logs write their batches once while the disk is saturated.

use dataplane_log::log::limits::JOURNAL_BYPASS_BYTES;

use super::*;

const VALUE_BYTES: usize = 28_000;

/// Keeps every log busy for so long. Returns the journal's bytes as a percentage of the appended ones.
fn journaled_percent(shard: &Shard, ms: u64, value_bytes: usize) -> u64 {
    shard.shared.take_write_counts();
    let end = shard.io.now().after_ms(ms);
    let producing = async {
        while shard.io.now() < end {
            for log in &shard.logs {
                append(log, &one(&value(0, value_bytes))).await;
            }
            for log in &shard.logs {
                log.wait(log.log_end(), Level::Flushed).await.unwrap();
            }
        }
    };
    shard.io.run(producing).unwrap();
    let counts = shard.shared.take_write_counts();
    let per_interval = counts.appended_bytes * 100 / ms / LOGS as u64;
    assert!(
        per_interval < JOURNAL_BYPASS_BYTES as u64 * 3 / 4,
        "at {per_interval} bytes the logs would bypass the journal anyway"
    );
    100 * counts.journal_bytes / counts.appended_bytes
}

#[test]
fn busy_logs_leave_the_journal_while_it_saturates_the_disk() {
    let simulation = Simulation::new(SimOptions {
        buffers: 800,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    });
    let shard = Shard::with_journal(&simulation, durable());
    shard.shared.journal.set_extra_buffers(400);
    shard.pass(5_000);
    simulation.slow_disk(HOST, 4);

    assert!(journaled_percent(&shard, 80, VALUE_BYTES) > 50);
    journaled_percent(&shard, 300, VALUE_BYTES);
    // A log that a slow write delays for a full interval returns to the journal.
    assert!(journaled_percent(&shard, 800, VALUE_BYTES) < 20);
    journaled_percent(&shard, 700, 500);
    assert!(journaled_percent(&shard, 200, 500) >= 100);

    let ends = |shard: &Shard| Vec::from_iter(shard.logs.iter().map(Log::log_end));
    let acknowledged = ends(&shard);
    simulation.crash(HOST, CrashKind::PowerLost);
    assert_eq!(ends(&Shard::boot(&simulation, durable())), acknowledged);
}
