//! Busy logs write their batches once while the disk is saturated.

use super::*;

const VALUE_BYTES: usize = 16_000;
const IN_FLIGHT_MAX: i64 = 5;

/// Offers each log a batch every 10 ms. Returns the bytes that were written, zeros included, as a
/// percentage of the appended ones.
fn written_percent(shard: &Shard, rounds: usize) -> u64 {
    shard.shared.take_write_counts();
    let batch = one(&value(0, VALUE_BYTES));
    let producing = async {
        for _ in 0..rounds {
            let next_round = shard.io.now().after_ms(10);
            for log in &shard.logs {
                let oldest = Offset(log.log_end().0 + 1 - IN_FLIGHT_MAX);
                log.wait(oldest, Level::Flushed).await.unwrap();
                append(log, &batch).await;
            }
            shard.io.sleep_until(next_round).await;
        }
        for log in &shard.logs {
            log.wait(log.log_end(), Level::Flushed).await.unwrap();
        }
    };
    shard.io.run(producing).unwrap();
    let counts = shard.shared.take_write_counts();
    100 * (counts.journal_bytes + counts.segment_bytes) / counts.appended_bytes
}

#[test]
fn busy_logs_leave_the_journal_while_it_saturates_the_disk() {
    let simulation = Simulation::new(SimOptions {
        buffers: 800,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    });
    let config = LogConfig {
        segment_bytes: 1 << 30,
        ..durable()
    };
    let shard = Shard::with_journal(&simulation, config);
    shard.shared.journal.set_extra_buffers(400);
    shard.pass(5_000);
    simulation.steady_disk(HOST);

    for (slowness, expected) in [(1, 180..250), (100, 100..140), (1, 180..250)] {
        simulation.slow_disk(HOST, slowness);
        written_percent(&shard, 60);
        let percent = written_percent(&shard, 40);
        assert!(expected.contains(&percent), "{slowness}: {percent}");
    }

    let ends = |shard: &Shard| Vec::from_iter(shard.logs.iter().map(Log::log_end));
    let acknowledged = ends(&shard);
    simulation.crash(HOST, CrashKind::PowerLost);
    assert_eq!(ends(&Shard::boot(&simulation, config)), acknowledged);
}
