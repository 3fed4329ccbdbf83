//! Busy logs write their batches once while the disk is saturated.

use super::*;

const VALUE_BYTES: usize = 16_000;
const IN_FLIGHT_MAX: i64 = 5;

/// Offers each log a batch in every round. Returns the bytes that were written as a
/// percentage of the appended ones.
fn written_percent(shard: &Shard, rounds: usize, round_ms: u64) -> u64 {
    shard.shared.take_write_counts();
    let batch = one(&value(0, VALUE_BYTES));
    let producing = async {
        for _ in 0..rounds {
            let next_round = shard.io.now().after_ms(round_ms);
            for log in &shard.logs {
                let oldest = Offset(log.log_end().0 + 1 - IN_FLIGHT_MAX);
                log.wait(oldest, Level::Flushed).await.unwrap();
                append_awaited(log, &batch).await;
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

fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1 << 30,
        ..durable()
    }
}

fn start() -> (Simulation, Shard) {
    let simulation = Simulation::new(SimOptions {
        buffers: 800,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    });
    let shard = Shard::with_journal(&simulation, config());
    shard.shared.journal.set_extra_buffers(400);
    shard.pass(5_000);
    simulation.steady_disk(HOST);
    (simulation, shard)
}

#[test]
fn a_window_of_five_requests_waits_for_a_slow_disk_about_once() {
    const REQUESTS: u64 = 250;
    const WRITE_MS: u64 = 10;
    let (simulation, shard) = start();
    simulation.slow_disk(HOST, 25);
    let log = &shard.logs[0];
    let batch = one(&value(0, VALUE_BYTES));
    let began = shard.io.now();
    let producing = async {
        for _ in 0..REQUESTS {
            let oldest = Offset(log.log_end().0 + 1 - IN_FLIGHT_MAX);
            log.wait(oldest, Level::Flushed).await.unwrap();
            // The client's turn.
            shard
                .io
                .sleep_until(shard.io.now().after_nanos(100_000))
                .await;
            append_awaited(log, &batch).await;
        }
    };
    shard.io.run(producing).unwrap();
    let windows = REQUESTS / IN_FLIGHT_MAX as u64;
    let waits = shard.io.now().nanos_since(began) as f64 / 1e6 / (WRITE_MS * windows) as f64;
    assert!(waits <= 1.6, "{waits}");
}

#[test]
fn busy_logs_leave_the_journal_only_while_it_saturates_the_disk() {
    let (simulation, shard) = start();
    // The logs are offered 64 MB a second.
    let disks = [
        (1, None, 180..250),
        (100, None, 180..250),
        (1, Some(50_000_000), 100..140),
        (1, None, 180..250),
    ];
    for (slowness, bytes_per_second, expected) in disks {
        shard.pass(2_000);
        simulation.slow_disk(HOST, slowness);
        simulation.limit_disk_rate(HOST, bytes_per_second);
        written_percent(&shard, 60, 10);
        let percent = written_percent(&shard, 40, 10);
        assert!(
            expected.contains(&percent),
            "{slowness}, {bytes_per_second:?}: {percent}"
        );
    }

    let ends = |shard: &Shard| Vec::from_iter(shard.logs.iter().map(Log::log_end));
    let acknowledged = ends(&shard);
    simulation.crash(HOST, CrashKind::PowerLost);
    assert_eq!(ends(&Shard::boot(&simulation, config())), acknowledged);
}

#[test]
fn a_shard_under_a_cpu_limit_stays_in_the_journal() {
    let (simulation, shard) = start();
    simulation.limit_disk_rate(HOST, Some(500_000_000));
    let scheduler = simulation.boot("scheduler");
    let clock = scheduler.clone();
    let throttled = shard.io.clone();
    scheduler.spawn(async move {
        loop {
            clock.sleep_until(clock.now().after_nanos(100_000)).await;
            throttled.stop();
            clock.sleep_until(clock.now().after_ms(10)).await;
            throttled.go_on();
        }
    });
    written_percent(&shard, 20, 0);
    let percent = written_percent(&shard, 10, 0);
    assert!(percent >= 180, "{percent}");
}
