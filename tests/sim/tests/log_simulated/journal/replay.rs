//! Replays with damaged files or shared memory, and on a full disk.

use super::*;

fn destroy_first_entry_of_log_20(simulation: &Simulation) -> bool {
    edit(simulation, JOURNAL, |bytes| {
        let name = bytes
            .windows(11)
            .position(|it| it == b"topics/t/20")
            .unwrap();
        bytes[name - 34..name + 100].fill(0);
    })
}

#[test]
fn a_flipped_bit_or_a_lost_header_or_marker_costs_nothing() {
    let damages: [fn(&Simulation) -> bool; 7] = [
        |it| it.remove_path(HOST, BACKUP) && it.flip_bit(HOST, JOURNAL, 20, 0),
        |it| it.remove_path(HOST, BACKUP) && it.flip_bit(HOST, MARKER, 12, 0),
        |it| (0..7).all(|slot| it.flip_bit(HOST, JOURNAL, 4096 + slot * 65_536 + 200, 0)),
        |it| edit(it, JOURNAL, |bytes| bytes[..4096].fill(0)),
        |it| edit(it, MARKER, Vec::clear),
        |it| edit(it, BACKUP, Vec::clear),
        |it| it.remove_path(HOST, MARKER),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let simulation = simulation(18);
        // The ring wraps, so a stale copy of the header would not do.
        Shard::with_journal(&simulation, durable()).produce(1..25);
        simulation.crash(HOST, CrashKind::PowerLost);
        assert!(damage(&simulation));
        let shard = Shard::boot(&simulation, durable());
        assert_eq!(shard.losses(), 0, "damage {number}");
        shard.assert_holds(0..LOGS, 25);
    }
}

#[test]
fn a_replay_reads_from_the_file_what_shared_memory_lacks_and_little_else() {
    // Each slot then seems to begin with an earlier entry.
    let clear_highest_bit_of_first_numbers = |journal: &mut Vec<u8>| {
        for slot in journal[4096..].chunks_mut(65_536) {
            let number = u64::from_le_bytes(slot[8..16].try_into().unwrap());
            let highest = number.checked_ilog2().map_or(0, |bit| 1 << bit);
            slot[8..16].copy_from_slice(&(number ^ highest).to_le_bytes());
        }
    };
    let replay = |crash, lost_buffer, is_damaged| {
        let simulation = Simulation::new(SimOptions {
            buffers: 24,
            buffer_bytes: 64 * 1024,
            keeps_memory: true,
            ..SimOptions::seeded(1)
        });
        Shard::with_journal(&simulation, durable()).produce(1..25);
        simulation.crash(HOST, crash);
        if is_damaged {
            assert!(edit(
                &simulation,
                JOURNAL,
                clear_highest_bit_of_first_numbers
            ));
        }
        let (io, before) = (simulation.boot(HOST), simulation.disk_counters(HOST));
        io.run(io.replay_without(Path::new(DATA), lost_buffer))
            .unwrap();
        let read_bytes = simulation.disk_counters(HOST).read_bytes - before.read_bytes;
        io.crash(CrashKind::ProcessKilled);
        let shard = Shard::boot(&simulation, durable());
        assert_eq!(shard.losses(), 0, "{lost_buffer:?}");
        shard.assert_holds(0..LOGS, 25);
        read_bytes
    };
    let saved =
        replay(CrashKind::PowerLost, None, false) - replay(CrashKind::ProcessKilled, None, false);
    assert!(saved > 4 * 65_536, "{saved}");
    for buffer in 0..24 {
        replay(CrashKind::ProcessKilled, Some(buffer), false);
        replay(CrashKind::ProcessKilled, Some(buffer), true);
    }
}

#[test]
fn a_restart_syncs_each_replayed_segment_once() {
    let simulation = simulation(20);
    Shard::with_journal(&simulation, durable()).produce(1..3);
    simulation.crash(HOST, CrashKind::PowerLost);
    let before = simulation.disk_counters(HOST).syncs;
    Shard::boot(&simulation, durable());
    let syncs = (simulation.disk_counters(HOST).syncs - before) as usize;
    assert!((LOGS..LOGS + LOGS / 2).contains(&syncs), "{syncs}");
    // The replay has removed its marker, so only the segments hold the records now.
    simulation.crash(HOST, CrashKind::PowerLost);
    Shard::boot(&simulation, durable()).assert_holds(0..LOGS, 3);
}

#[test]
fn a_destroyed_entry_costs_a_sole_replica_one_batch() {
    for is_sole_replica in [true, false] {
        let simulation = simulation(19);
        Shard::with_logs_only_in_the_journal(&simulation)
            .0
            .produce(2..4);
        simulation.crash(HOST, CrashKind::PowerLost);
        destroy_first_entry_of_log_20(&simulation);
        let shard = Shard::boot(
            &simulation,
            LogConfig {
                is_sole_replica,
                ..durable()
            },
        );
        shard.assert_holds(0..20, 4);
        shard.assert_holds(21..LOGS, 4);
        let found = shard
            .io
            .run(read_from(&shard.logs[20], Offset(0), 200_000))
            .unwrap();
        let kept = (1..4)
            .filter(|_| is_sole_replica)
            .map(|round| (round as i64, value(round, 500)));
        assert!(found.into_iter().eq(kept));
        assert_eq!(shard.logs[20].loss(), Some(Loss::Suffix));
    }
}

#[test]
fn lost_entries_mark_every_log_as_incomplete() {
    let damages: [fn(&Simulation) -> bool; 5] = [
        |it| it.remove_path(HOST, JOURNAL),
        |it| edit(it, JOURNAL, |bytes| bytes.fill(0)),
        destroy_first_entry_of_log_20,
        |it| edit(it, JOURNAL, |bytes| bytes.truncate(4096 + 65_536)),
        |it| it.remove_path(HOST, BACKUP) && edit(it, MARKER, Vec::clear),
    ];
    for (number, damage) in damages.into_iter().enumerate() {
        let simulation = simulation(11);
        Shard::with_journal(&simulation, durable()).produce(1..3);
        simulation.crash(HOST, CrashKind::PowerLost);
        assert!(damage(&simulation));
        assert_eq!(
            Shard::boot(&simulation, durable()).losses(),
            LOGS,
            "damage {number}"
        );
    }
}

#[test]
fn one_corrupt_block_does_not_undo_a_truncation() {
    for block in 0..2 {
        let simulation = simulation(12);
        let shard = Shard::with_journal(&simulation, durable());
        shard.produce(1..2);
        let before = simulation.file_bytes(HOST, JOURNAL).unwrap();
        shard
            .io
            .run(shard.logs[0].truncation().truncate(Offset(1)))
            .unwrap()
            .unwrap();
        simulation.crash(HOST, CrashKind::PowerLost);
        let after = simulation.file_bytes(HOST, JOURNAL).unwrap();
        let mut written = (4096..after.len())
            .step_by(4096)
            .filter(|at| before[*at..][..4096] != after[*at..][..4096]);
        let at = written.nth(block).unwrap();
        edit(&simulation, JOURNAL, |bytes| bytes[at..][..4096].fill(0));
        Shard::boot(&simulation, durable()).assert_holds(0..1, 1);
    }
}

#[test]
fn a_replay_has_space_on_a_full_disk() {
    let simulation = simulation(13);
    Shard::with_logs_only_in_the_journal(&simulation);
    simulation.crash(HOST, CrashKind::PowerLost);
    fill_disk(&simulation, &simulation.boot(HOST));
    Shard::boot(&simulation, durable()).assert_holds(0..LOGS, 2);
}

#[test]
fn a_torn_large_batch_before_a_journaled_one_is_no_loss() {
    // Across a roll, a missing file cannot be told from a removed one.
    let config = LogConfig {
        segment_bytes: 1 << 30,
        ..durable()
    };
    let mut torn = 0;
    for seed in 0..40 {
        let simulation = simulation(seed);
        let shard = Shard::with_journal(&simulation, config);
        shard.shared.journal.allow_level_12_entries();
        let log = &shard.logs[0];
        simulation.crash_after(HOST, 20 + seed, CrashKind::PowerLost);
        let producing = async {
            loop {
                append_awaited(log, &one(&value(1, 140_000))).await;
                let small = append_awaited(log, &one(&value(2, 100))).await;
                log.wait(small.next_offset, Level::Flushed).await.unwrap();
            }
        };
        let _: Result<(), _> = shard.io.run(producing);
        let restarted = Shard::boot(&simulation, config);
        assert_eq!(restarted.losses(), 0, "seed {seed}");
        torn += usize::from(restarted.logs[0].log_end() < log.log_end());
    }
    assert!(torn > 0);
}

#[test]
fn a_corrupt_large_batch_that_was_flushed_before_a_journaled_one_is_a_loss() {
    let simulation = simulation(1);
    let shard = Shard::with_journal(&simulation, durable());
    shard.shared.journal.allow_level_12_entries();
    let log = &shard.logs[0];
    let producing = async {
        append_awaited(log, &one(&value(1, 140_000))).await;
        for number in 2..4 {
            let small = append_awaited(log, &one(&value(number, 100))).await;
            log.wait(small.next_offset, Level::Flushed).await.unwrap();
        }
    };
    shard.io.run(producing).unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    let segment = format!("{}/{:020}.log", directory(0), 0);
    assert!(simulation.flip_bit(HOST, segment, 70_000, 0));
    assert_eq!(Shard::boot(&simulation, durable()).losses(), 1);
}
