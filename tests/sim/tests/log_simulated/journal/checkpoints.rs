//! Logs that use the journal store their interim checkpoints at write-backs.

use super::*;

const BYTES_MAX: u64 = 100_000 * LOGS as u64;
const ROUNDS: u64 = 600;

/// Returns the segment writes, and the most bytes that ever lay after the logs' recovery points.
fn produce(simulation: &Simulation, allows_interim: bool) -> (u64, u64) {
    let shard = Shard::with_journal(simulation, durable());
    if allows_interim {
        shard.shared.allow_interim_checkpoints(BYTES_MAX);
    }
    let uncovered = (1..ROUNDS).map(|round| {
        shard.produce(round..round + 1);
        shard.pass(1);
        shard
            .logs
            .iter()
            .map(|log| log.checkpoints().bytes_since_checkpoint())
            .sum()
    });
    let uncovered_max = uncovered.max().unwrap();
    (
        shard.shared.take_write_counts().segment_writes,
        uncovered_max,
    )
}

#[test]
fn they_bound_what_recovery_reads_and_add_no_segment_writes() {
    let (plain_writes, plain_uncovered) = produce(&roomy_simulation(), false);
    let simulation = roomy_simulation();
    let (writes, uncovered) = produce(&simulation, true);
    assert!(plain_uncovered > 3 * BYTES_MAX);
    assert!(uncovered < BYTES_MAX * 5 / 4, "{uncovered}");
    assert!(
        writes <= plain_writes * 101 / 100,
        "{writes} against {plain_writes}"
    );
    simulation.crash(HOST, CrashKind::PowerLost);
    let shard = Shard::boot(&simulation, durable());
    shard.assert_holds(0..LOGS, ROUNDS);
    assert_eq!(shard.losses(), 0);
}
