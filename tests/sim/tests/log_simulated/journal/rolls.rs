//! Many logs that roll at the same time.

use super::*;

/// A segment holds two records.
fn config() -> LogConfig {
    LogConfig {
        segment_bytes: 1_500,
        retention_ms: -1,
        ..durable()
    }
}

/// Every log has just rolled, with its third record, a segment that was active for `active_ms`.
fn after_rolls(simulation: &Simulation, active_ms: u64) -> Shard {
    let options = JournalOptions { ..OPTIONS };
    let shard = Shard::prepare_journal(Shard::boot_with(simulation, config(), options));
    shard.produce(1..2);
    shard.pass(active_ms);
    shard.produce(2..3);
    assert!(shard.logs.iter().all(|log| log.segments() == 2));
    shard
}

fn written_back(shard: &Shard) -> usize {
    let logs = shard.logs.iter();
    logs.filter(|log| log.synced() == log.log_end()).count()
}

#[test]
fn logs_that_roll_together_are_written_back_one_after_another() {
    let simulation = roomy_simulation();
    let shard = after_rolls(&simulation, 30_000);
    shard.pass(500);
    assert!((1..LOGS / 2).contains(&written_back(&shard)));
    shard.assert_holds(0..LOGS, 3);
    shard.pass(2_000);
    assert_eq!(written_back(&shard), LOGS);
}

#[test]
fn a_short_lived_segment_waits_only_briefly() {
    let simulation = roomy_simulation();
    let shard = after_rolls(&simulation, 1_000);
    shard.pass(500);
    assert_eq!(written_back(&shard), LOGS);
}

#[test]
fn a_second_roll_ends_the_wait() {
    let simulation = roomy_simulation();
    let shard = after_rolls(&simulation, 30_000);
    shard.produce(3..5);
    shard.pass(500);
    assert_eq!(written_back(&shard), LOGS);
    shard.assert_holds(0..LOGS, 5);
}

#[test]
fn a_crash_while_rolls_wait_loses_nothing() {
    for kind in [CrashKind::PowerLost, CrashKind::ProcessKilled] {
        let simulation = roomy_simulation();
        let shard = after_rolls(&simulation, 30_000);
        shard.produce(3..4);
        shard.pass(500);
        assert!(written_back(&shard) < LOGS / 2);
        simulation.crash(HOST, kind);
        let shard = Shard::boot(&simulation, config());
        shard.assert_holds(0..LOGS, 4);
        assert_eq!(shard.losses(), 0);
    }
}
