//! The journal of a shard, one property at a time. `journal_histories.rs` mixes them.

#[path = "journal/checkpoints.rs"]
mod checkpoints;
#[path = "journal/deletion.rs"]
mod deletion;
#[path = "journal/fast_logs.rs"]
mod fast_logs;
#[path = "journal/replay.rs"]
mod replay;
#[path = "journal/rolls.rs"]
mod rolls;
#[path = "journal/saturation.rs"]
mod saturation;

use dataplane_log::log::journal::{self, JournalConfig};
use dataplane_log::log::limits::JOURNAL_INTERVAL_MS;
use dataplane_log::log::{Level, LogError, Loss, WaitError};
use sim_io::journal::JournalOptions;
use sim_io::sim::{CrashKind, FileFault, Shortage};

use super::*;

const JOURNAL: &str = "/data/journal/disk-0.journal";
const MARKER: &str = "/data/journal-0.active";
const BACKUP: &str = "/data/journal-0.backup";
const LOGS: usize = 40;

/// Far fewer buffers than logs, and no write-back by age within a test.
const OPTIONS: JournalOptions = JournalOptions {
    slots: 7,
    staged_ms_max: 60_000,
};

pub(super) fn directory(log: usize) -> String {
    format!("/data/topics/t/{log}")
}

struct Shard {
    io: SimIo,
    shared: Rc<LogShared>,
    logs: Vec<Log<SimIo>>,
}

impl Shard {
    /// Replays, and opens the logs with a journal that is not allowed yet.
    fn boot(simulation: &Simulation, config: LogConfig) -> Shard {
        Shard::boot_with(simulation, config, OPTIONS)
    }

    fn boot_with(simulation: &Simulation, config: LogConfig, options: JournalOptions) -> Shard {
        let io = simulation.boot(HOST);
        let kept = io.run(io.replay(Path::new(DATA))).unwrap();
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
        shared.set_synced_segments(io.synced_segments());
        journal::start(&io, &shared, options.config());
        shared.journal.allow_backup();
        let open = |log| {
            io.run(open_beside(&io, &shared, &directory(log), config))
                .unwrap()
        };
        let logs = (0..LOGS).map(open).collect();
        Shard { io, shared, logs }
    }

    /// Each log has the record of round 0, which made the shard prepare its journal.
    fn with_journal(simulation: &Simulation, config: LogConfig) -> Shard {
        Shard::prepare_journal(Shard::boot(simulation, config))
    }

    fn with_slots(simulation: &Simulation, slots: usize) -> Shard {
        let options = JournalOptions { slots, ..OPTIONS };
        Shard::prepare_journal(Shard::boot_with(simulation, durable(), options))
    }

    fn prepare_journal(shard: Shard) -> Shard {
        shard.shared.journal.allow();
        // Activity is counted per interval, so no test may depend on how long the logs took to open.
        shard.pass(JOURNAL_INTERVAL_MS - shard.io.now().0 / 1_000_000 % JOURNAL_INTERVAL_MS);
        shard.produce(0..1);
        shard.pass(90);
        assert!(shard.shared.journal.occupancy().1 > 0);
        shard.shared.take_write_counts();
        shard
    }

    /// Each log has two records, and those of the returned range have no segment file yet.
    fn with_logs_only_in_the_journal(simulation: &Simulation) -> (Shard, std::ops::Range<usize>) {
        let shard = Shard::boot(simulation, durable());
        shard.shared.journal.allow();
        let (warm, fresh) = shard.logs.split_at(4);
        shard.try_produce(warm, 0..1).unwrap();
        shard.pass(90);
        shard.try_produce(warm, 1..2).unwrap();
        shard.try_produce(fresh, 0..2).unwrap();
        assert!(fresh.iter().all(|log| log.synced() == Offset(0)));
        (shard, 4..LOGS)
    }

    /// In each round every log gets one record, as from a producer with keys.
    fn try_produce(
        &self,
        logs: &[Log<SimIo>],
        rounds: std::ops::Range<u64>,
    ) -> Result<(), WaitError> {
        let producing = async {
            for round in rounds {
                for log in logs {
                    append(log, &one(&value(round, 500))).await;
                }
                for log in logs {
                    log.wait(log.log_end(), Level::Flushed).await?;
                }
            }
            Ok(())
        };
        self.io.run(producing).unwrap()
    }

    fn produce(&self, rounds: std::ops::Range<u64>) {
        self.try_produce(&self.logs, rounds).unwrap();
    }

    fn pass(&self, ms: u64) {
        self.io
            .run(self.io.sleep_until(self.io.now().after_ms(ms)))
            .unwrap();
    }

    fn assert_holds(&self, logs: std::ops::Range<usize>, rounds: u64) {
        let expected = Vec::from_iter((0..rounds).map(|round| value(round, 500)));
        for log in &self.logs[logs] {
            assert!(self.io.run(values(log)).unwrap() == expected);
        }
    }

    fn losses(&self) -> usize {
        self.logs
            .iter()
            .filter(|log| log.loss() == Some(Loss::Suffix))
            .count()
    }
}

/// As a producer with `acks=all` does.
async fn append_awaited(log: &Log<SimIo>, bytes: &[u8]) -> Appended {
    append_for(log, bytes, Acknowledgement::AfterFlush).await
}

fn fill_disk(simulation: &Simulation, io: &SimIo) {
    const PLENTY: u64 = 1 << 30;
    simulation.set_disk_bytes(HOST, PLENTY);
    let volume = io.run(io.volume_bytes(Path::new(DATA))).unwrap().unwrap();
    simulation.set_disk_bytes(HOST, PLENTY - volume.usable);
}

#[test]
fn small_batches_of_many_logs_share_writes_and_memory() {
    const ROUNDS: u64 = 40;
    let simulation = simulation(1);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..ROUNDS);
    let counts = shard.shared.take_write_counts();
    let batches = (ROUNDS - 1) * LOGS as u64;
    assert!(
        counts.journal_bytes > 2 * shard.shared.journal.occupancy().1,
        "it has wrapped"
    );
    assert!(counts.journal_writes < batches / 10, "{counts:?}");
    assert!(counts.segment_writes < batches / 6, "{counts:?}");
    shard.assert_holds(0..LOGS, ROUNDS);
    simulation.crash(HOST, CrashKind::PowerLost);
    let shard = Shard::boot(&simulation, durable());
    shard.assert_holds(0..LOGS, ROUNDS);
    assert_eq!(shard.losses(), 0);
}

/// The journal has twice its slots, and the last of them hold entries that no segment has.
fn with_grown_journal(simulation: &Simulation) -> (Shard, u64) {
    let shard = Shard::with_journal(simulation, durable());
    let initial_bytes = shard.shared.journal.occupancy().1;
    shard.shared.journal.set_extra_buffers(OPTIONS.slots);
    let mut rounds = 1;
    while !shard.shared.journal.holds_extra_buffers() {
        assert!(rounds < 100, "the journal does not grow");
        shard.produce(rounds..rounds + 1);
        rounds += 1;
    }
    assert_eq!(shard.shared.journal.occupancy().1, 2 * initial_bytes);
    (shard, rounds)
}

fn roomy_simulation() -> Simulation {
    Simulation::new(SimOptions {
        buffers: 24,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    })
}

#[test]
fn a_write_back_is_one_write_and_one_sync_however_many_batches_it_has() {
    let simulation = Simulation::new(SimOptions {
        buffers: 400,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(1)
    });
    // In a journal this large, no write-back falls due by itself.
    let shard = Shard::with_slots(&simulation, 256);
    let write_back = || {
        let before = simulation.disk_counters(HOST);
        for log in &shard.logs {
            shard.io.run(log.flush()).unwrap().unwrap();
        }
        let after = simulation.disk_counters(HOST);
        (after.writes - before.writes, after.syncs - before.syncs)
    };
    shard.produce(1..2);
    write_back();
    shard.produce(2..6);
    let synced = Vec::from_iter(shard.logs.iter().map(Log::synced));
    assert_eq!(synced, [Offset(2); LOGS]);
    let (writes, syncs) = write_back();
    assert_eq!(writes, LOGS as u64);
    assert!(syncs <= writes, "{syncs}");
}

#[test]
fn a_read_gives_the_same_batches_before_and_after_their_write_back() {
    let simulation = roomy_simulation();
    let shard = Shard::with_journal(&simulation, durable());
    let (staged, log) = (&shard.logs[..12], &shard.logs[10]);
    shard.try_produce(staged, 1..13).unwrap();
    assert!(log.synced() <= Offset(1));
    let batch_bytes = one(&value(0, 500)).len();
    let read_in_every_way = || {
        let mut reads = Vec::new();
        for from in 0..=13 {
            for bytes_max in [
                0,
                batch_bytes - 1,
                batch_bytes,
                3 * batch_bytes + 1,
                1 << 20,
            ] {
                for bound in [Bound::HighWatermark, Bound::Below(Offset(5))] {
                    let read = log
                        .reader()
                        .read(Offset(from), bytes_max, from % 2 == 0, bound);
                    let read = shard.io.run(read).unwrap().unwrap();
                    let bytes = Vec::from_iter(read.slices.iter().flat_map(|it| it.to_vec()));
                    assert_eq!(bytes.len(), read.bytes);
                    reads.push((bytes, read.next_offset));
                }
            }
        }
        reads
    };
    let before = read_in_every_way();
    shard.io.run(log.flush()).unwrap().unwrap();
    assert_eq!(log.synced(), Offset(13));
    assert!(before == read_in_every_way());
}

#[test]
fn a_grown_journal_needs_fewer_write_backs_and_gives_its_buffers_back() {
    let simulation = roomy_simulation();
    let (shard, mut rounds) = with_grown_journal(&simulation);
    let mut segment_writes = |count| {
        shard.shared.take_write_counts();
        shard.produce(rounds..rounds + count);
        rounds += count;
        shard.shared.take_write_counts().segment_writes
    };
    let grown = segment_writes(60);
    shard.shared.journal.set_extra_buffers(0);
    segment_writes(15);
    assert!(!shard.shared.journal.holds_extra_buffers());
    let initial = segment_writes(60);
    assert!(3 * grown < 2 * initial, "{grown} against {initial}");
    assert!(grown < 60 * LOGS as u64 / 15, "{grown}");
    shard.assert_holds(0..LOGS, rounds);
}

#[test]
fn a_journal_that_cannot_shrink_for_a_failed_log_still_takes_voids() {
    let simulation = roomy_simulation();
    let shard = Shard::with_slots(&simulation, OPTIONS.slots);
    shard.shared.journal.set_extra_buffers(OPTIONS.slots);
    shard.produce(1..2);
    // The other logs may have displaced its last record, which would leave nothing to write.
    shard.try_produce(&shard.logs[..1], 2..3).unwrap();
    simulation.fail_once(FileFault::WriteError, "t/0/00000000000000000000.log", 0);
    assert!(shard.io.run(shard.logs[0].flush()).unwrap().is_err());
    let mut rounds = 2;
    while !shard.shared.journal.holds_extra_buffers() {
        assert!(rounds < 100, "the journal does not grow");
        shard
            .try_produce(&shard.logs[1..], rounds..rounds + 1)
            .unwrap();
        rounds += 1;
    }
    shard.shared.journal.set_extra_buffers(0);
    let truncated = shard
        .io
        .run(shard.logs[1].truncation().truncate(Offset(1)))
        .unwrap();
    assert_eq!(truncated.unwrap(), Offset(1));
    assert!(shard.shared.journal.holds_extra_buffers());
}

#[test]
fn a_journal_that_was_being_extended_is_complete_and_one_that_lost_its_extension_is_not() {
    for lost_slots in [0, OPTIONS.slots] {
        let simulation = roomy_simulation();
        let (_, rounds) = with_grown_journal(&simulation);
        simulation.crash(HOST, CrashKind::PowerLost);
        let mut bytes = simulation.file_bytes(HOST, JOURNAL).unwrap();
        match lost_slots {
            0 => bytes.extend([0; 4096]),
            _ => bytes.truncate(bytes.len() - lost_slots * 64 * 1024),
        }
        simulation.plant_file(HOST, JOURNAL, &bytes);
        let shard = Shard::boot(&simulation, durable());
        assert_eq!(shard.losses(), if lost_slots == 0 { 0 } else { LOGS });
        if lost_slots == 0 {
            shard.assert_holds(0..LOGS, rounds);
        }
    }
}

#[test]
fn only_batches_that_are_too_large_for_the_feature_level_bypass_it() {
    let simulation = Simulation::new(SimOptions {
        buffers: 40,
        buffer_bytes: 256 * 1024,
        ..SimOptions::seeded(2)
    });
    let config = LogConfig {
        segment_bytes: 1 << 30,
        ..durable()
    };
    let shard = Shard::with_journal(&simulation, config);
    let journaled = |log: &Log<SimIo>, bytes| {
        let appended = shard
            .io
            .run(append_awaited(log, &one(&value(0, bytes))))
            .unwrap();
        shard
            .io
            .run(log.wait(appended.next_offset, Level::Flushed))
            .unwrap()
            .unwrap();
        log.synced() < log.flushed()
    };
    shard.produce(1..2);
    assert!(journaled(&shard.logs[0], 500));
    assert!(!journaled(&shard.logs[0], 50_000));
    shard.shared.journal.allow_level_12_entries();
    assert!(journaled(&shard.logs[0], 130_000));
    assert!(!journaled(&shard.logs[1], 132_000));
    shard.pass(300);
    assert!(journaled(&shard.logs[2], 500));
}

#[test]
fn there_is_no_journal_before_the_shard_allows_it() {
    let simulation = simulation(3);
    let shard = Shard::boot(&simulation, durable());
    shard.produce(0..3);
    shard.pass(500);
    assert_eq!(simulation.file_bytes(HOST, JOURNAL), None);
    assert_eq!(simulation.file_bytes(HOST, MARKER), None);
}

#[test]
fn a_clean_stop_leaves_everything_in_the_segments() {
    let simulation = simulation(4);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..3);
    for log in &shard.logs {
        shard.io.run(log.close()).unwrap().unwrap();
    }
    shard
        .io
        .run(journal::stop(&shard.io, &shard.shared))
        .unwrap()
        .unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    assert!(simulation.remove_path(HOST, JOURNAL));
    let shard = Shard::boot(&simulation, durable());
    shard.assert_holds(0..LOGS, 3);
    assert_eq!(shard.losses(), 0);
}

#[test]
fn an_idle_journal_is_written_back_and_returns_its_buffers() {
    let simulation = simulation(5);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..3);
    assert!(shard.shared.journal.occupancy().0 > 0);
    shard.pass(OPTIONS.staged_ms_max + 2_000);
    assert!(shard.logs.iter().all(|log| log.synced() == log.log_end()));
    assert_eq!(shard.shared.journal.occupancy().0, 0);
}

#[test]
fn write_caching_meets_flush_ms_through_it() {
    let simulation = Simulation::new(SimOptions {
        keeps_memory: true,
        buffers: 16,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(6)
    });
    let shard = Shard::with_journal(&simulation, cached());
    shard.produce(1..2);
    for log in &shard.logs {
        try_append(log, &one(&value(2, 500))).unwrap();
        assert_eq!((log.flushed(), log.kept()), (Offset(2), Offset(3)));
    }
    shard.pass(cached().flush_ms);
    assert!(shard.logs.iter().all(|log| log.flushed() == Offset(3)));
    assert!(shard.logs.iter().any(|log| log.synced() < Offset(3)));
    assert_eq!(shard.shared.kept_bytes().0, 0);
    simulation.crash(HOST, CrashKind::PowerLost);
    Shard::boot(&simulation, cached()).assert_holds(0..LOGS, 3);
}

#[test]
fn a_full_journal_makes_appends_wait() {
    let simulation = simulation(7);
    let shard = Shard::with_journal(&simulation, durable());
    let flood = async {
        for round in 1..30 {
            for log in &shard.logs {
                append(log, &one(&value(round, 500))).await;
            }
        }
    };
    shard.io.run(flood).unwrap();
    assert!(shard.shared.take_write_counts().journal_waits > 0);
    shard.produce(30..31);
    simulation.crash(HOST, CrashKind::PowerLost);
    Shard::boot(&simulation, durable()).assert_holds(0..LOGS, 31);
}

#[test]
fn a_failed_journal_write_takes_the_shard_offline_and_is_not_retried() {
    let simulation = simulation(8);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..3);
    simulation.fail_once(FileFault::WriteError, JOURNAL, 0);
    // Its own segment may still make this record durable.
    let _ = shard.try_produce(&shard.logs[..1], 3..4);
    // A header write may be in flight. A retry would come later than this.
    shard.pass(dataplane_log::log::limits::SHORTAGE_RETRY_MS / 2);
    shard.shared.take_write_counts();
    shard.pass(2_000);
    assert_eq!(shard.shared.take_write_counts().journal_writes, 0);
    assert!(shard.shared.journal.has_failed() && shard.logs.iter().all(Log::is_poisoned));
    // The segments have everything, so the journal's disk may be replaced.
    simulation.crash(HOST, CrashKind::PowerLost);
    assert!(simulation.remove_path(HOST, JOURNAL));
    let shard = Shard::boot(&simulation, durable());
    shard.assert_holds(1..LOGS, 3);
    assert_eq!(shard.losses(), 0);
}

#[test]
fn logs_close_on_a_full_disk_although_refused_write_backs_hold_every_buffer() {
    let simulation = simulation(16);
    let (shard, fresh) = Shard::with_logs_only_in_the_journal(&simulation);
    fill_disk(&simulation, &shard.io);
    let closed = Rc::new(std::cell::Cell::new(0));
    for log in &shard.logs[fresh.clone()] {
        let (log, closed) = (log.clone(), Rc::clone(&closed));
        shard.io.spawn(async move {
            assert!(log.close().await.is_err());
            closed.set(closed.get() + 1);
        });
    }
    shard.pass(5_000);
    assert_eq!(closed.get(), fresh.len());
    Shard::boot(&simulation, durable()).assert_holds(0..LOGS, 2);
}

#[test]
fn logs_that_queue_for_buffers_on_a_slow_disk_close_without_an_error() {
    let simulation = Simulation::new(SimOptions {
        buffers: 12,
        buffer_bytes: 64 * 1024,
        ..SimOptions::seeded(16)
    });
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..6);
    simulation.slow_disk(HOST, 1_500);
    let closed = Rc::new(std::cell::Cell::new(0));
    for log in &shard.logs {
        let (log, closed) = (log.clone(), Rc::clone(&closed));
        shard.io.spawn(async move {
            log.close().await.unwrap();
            closed.set(closed.get() + 1);
        });
    }
    shard.pass(600_000);
    assert_eq!(closed.get(), LOGS);
}

#[test]
fn a_replay_that_repairs_a_journaled_batch_leaves_the_direct_one_after_it() {
    let simulation = simulation(17);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..2);
    // The entries of the logs before it keep its entry from being reclaimed.
    let (log, journaled_bytes) = (&shard.logs[20], shard.logs[20].bytes());
    shard.io.run(append(log, &one(&value(2, 50_000)))).unwrap();
    shard.io.run(log.flush()).unwrap().unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    let segment = format!("{}/00000000000000000000.log", directory(20));
    assert!(simulation.flip_bit(HOST, segment, journaled_bytes - 10, 0));
    let shard = Shard::boot(&simulation, durable());
    assert_eq!(shard.io.run(values(&shard.logs[20])).unwrap().len(), 3);
}

#[test]
fn a_refused_journal_write_is_retried_and_delays_nobody() {
    let simulation = simulation(9);
    let shard = Shard::with_journal(&simulation, durable());
    simulation.fail_once(FileFault::Refused(Shortage::Memory), JOURNAL, 0);
    shard.produce(1..2);
    assert_eq!(simulation.aimed_faults(), 0);
    assert!(shard.logs.iter().all(|log| log.synced() == Offset(2)));
    shard.pass(150);
    shard.produce(2..4);
    assert!(shard.logs.iter().any(|log| log.synced() < Offset(4)));
    simulation.crash(HOST, CrashKind::PowerLost);
    Shard::boot(&simulation, durable()).assert_holds(0..LOGS, 4);
}

#[test]
fn a_log_that_cannot_be_written_back_keeps_its_entries_and_stops_no_other() {
    let simulation = simulation(10);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..2);
    shard.try_produce(&shard.logs[1..], 2..3).unwrap();
    // The log comes last, so that its write-back is still to come when the fault is armed.
    shard.try_produce(&shard.logs[..1], 2..3).unwrap();
    assert!(shard.logs[0].synced() < shard.logs[0].flushed());
    simulation.fail_once(FileFault::WriteError, "t/0/00000000000000000000.log", 0);
    shard.try_produce(&shard.logs[1..], 3..30).unwrap();
    assert!(shard.logs[0].is_poisoned());
    assert!(shard.io.run(shard.logs[0].close()).unwrap().is_err());
    let (io, shared, path) = (shard.io.clone(), Rc::clone(&shard.shared), directory(0));
    let reopened = Log::open(
        io,
        shared,
        Path::new(&path),
        durable(),
        Rc::new(Leadership::default()),
    );
    assert!(matches!(
        shard.io.run(reopened).unwrap(),
        Err(LogError::Io(_))
    ));
    simulation.crash(HOST, CrashKind::PowerLost);
    let shard = Shard::boot(&simulation, durable());
    shard.assert_holds(0..1, 3);
    shard.assert_holds(1..LOGS, 30);
}

fn edit(simulation: &Simulation, path: &str, change: impl FnOnce(&mut Vec<u8>)) -> bool {
    let mut bytes = simulation.file_bytes(HOST, path).unwrap();
    change(&mut bytes);
    simulation.plant_file(HOST, path, &bytes);
    true
}

#[test]
fn a_hung_journal_is_noticed_by_the_logs_that_wait_for_it() {
    let simulation = simulation(14);
    let shard = Shard::with_journal(&simulation, durable());
    shard.produce(1..2);
    simulation.hang_disk(HOST, true);
    try_append(&shard.logs[0], &one(&value(2, 500))).unwrap();
    let poll = |_| {
        shard.pass(500);
        shard.logs[0].is_io_hung(shard.io.now())
    };
    let verdicts = Vec::from_iter((0..12).map(poll));
    assert_eq!((verdicts[4], verdicts[11]), (false, true));
}

#[test]
fn journals_of_shards_that_are_gone_are_removed() {
    let simulation = simulation(15);
    for name in ["disk-0", "disk-1", "disk-2", "other-2"] {
        simulation.plant_file(HOST, format!("/data/journal/{name}.journal"), b"");
    }
    let (io, config): (_, JournalConfig) = (simulation.boot(HOST), OPTIONS.config());
    io.run(journal::remove_unused(io.clone(), config, 2))
        .unwrap();
    let names = io
        .run(io.list(Path::new("/data/journal")))
        .unwrap()
        .unwrap();
    assert_eq!(
        names,
        ["disk-0.journal", "disk-1.journal", "other-2.journal"]
    );
}
