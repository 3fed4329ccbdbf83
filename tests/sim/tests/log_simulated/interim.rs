//! Interim checkpoints: what they cost, what they spare a recovery, and when they must not be believed.

use dataplane_log::log::Loss;
use sim_io::sim::{CrashKind, FileFault};
use sim_io::sweep::for_each_seed;

use super::replicas::numbered;
use super::truncation::append_numbered;
use super::*;

const INTERIM: &str = "/data/topic-0/checkpoint.interim";

async fn open_allowed(io: &SimIo) -> Log<SimIo> {
    let kept = io.replay(Path::new(DATA)).await;
    let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
    shared.allow_interim_checkpoints(0);
    open_beside(io, &shared, DIRECTORY, LogConfig::default()).await
}

fn exists(simulation: &Simulation, path: &str) -> bool {
    simulation.file_bytes(HOST, path).is_some()
}

/// A killed log of 1,000 batches. The first `durable` are in a durable checkpoint, and all are in an interim one.
fn killed(durable: usize) -> Simulation {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let writing = async {
        let log = open_allowed(&io).await;
        append_numbered(&log, 0..durable).await;
        if durable > 0 {
            log.checkpoints().checkpoint().await.unwrap();
        }
        append_numbered(&log, durable..1_000).await;
        log.checkpoints().advance_recovery_point().await.unwrap();
    };
    io.run(writing).unwrap();
    assert_eq!(exists(&simulation, CHECKPOINT), durable > 0);
    simulation.crash(HOST, CrashKind::ProcessKilled);
    simulation
}

/// Checks the log of [`killed`], and returns the percentage of it that the recovery read.
fn recover(simulation: &Simulation) -> u64 {
    let io = simulation.boot(HOST);
    let recovering = async {
        let before = simulation.disk_counters(HOST).read_bytes;
        let log = open_allowed(&io).await;
        let read = simulation.disk_counters(HOST).read_bytes - before;
        assert_eq!((log.log_end(), log.loss()), (Offset(1_000), None));
        assert!(try_append(&log, &numbered(999, 1)).unwrap().duplicate);
        assert!(try_append(&log, &numbered(1_001, 1)).is_err());
        let newest = log.reader().max_timestamp().await.unwrap().unwrap();
        assert_eq!(newest.offset, Offset(999));
        for offset in (0..1_000).step_by(37) {
            let found = log
                .reader()
                .offset_for_timestamp(1_700_000_000_000 + offset)
                .await;
            assert_eq!(found.unwrap().unwrap().offset, Offset(offset));
        }
        assert_eq!(values(&log).await.len(), 1_000);
        read * 100 / log.bytes()
    };
    let percent = io.run(recovering).unwrap();
    simulation.crash(HOST, CrashKind::ProcessKilled);
    percent
}

#[test]
fn recovery_reads_only_the_end_of_the_log_and_falls_back_if_the_file_is_torn() {
    for durable in [0, 500] {
        let simulation = killed(durable);
        assert!(recover(&simulation) < 15);
        assert!(recover(&simulation) < 15, "also after the next kill");
        assert!(simulation.flip_bit(HOST, INTERIM, 40, 0));
        assert!(recover(&simulation) > 45);
        assert!(!exists(&simulation, INTERIM));
    }
}

#[test]
fn a_lost_index_file_is_rebuilt() {
    let simulation = killed(500);
    assert!(simulation.remove_path(HOST, FIRST_SEGMENT.replace(".log", ".index")));
    assert!(recover(&simulation) > 90);
}

#[test]
fn it_costs_one_write_and_no_flush() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let storing = async {
        let log = open_allowed(&io).await;
        append_numbered(&log, 0..100).await;
        log.checkpoints().advance_recovery_point().await.unwrap();
        append_numbered(&log, 100..200).await;
        io.sleep_until(io.now().after_ms(1_000)).await;
        assert!(log.checkpoints().wants_checkpoint());
        let before = simulation.disk_counters(HOST);
        log.checkpoints().advance_recovery_point().await.unwrap();
        let after = simulation.disk_counters(HOST);
        assert_eq!(
            (after.writes - before.writes, after.syncs - before.syncs),
            (1, 0)
        );
        assert!(after.cached_bytes > before.cached_bytes);
        assert!(!log.checkpoints().wants_checkpoint());
    };
    io.run(storing).unwrap();
}

#[test]
fn a_durable_checkpoint_is_stored_where_an_interim_one_does_not_suffice() {
    for case in ["older level", "roll", "failed write", "long span"] {
        let simulation = simulation(1);
        let io = simulation.boot(HOST);
        let storing = async {
            let log = match case {
                "older level" => open(&io, LogConfig::default()).await,
                _ => open_allowed(&io).await,
            };
            if case == "roll" {
                log.set_config(durable());
            }
            append_numbered(&log, 0..300).await;
            if case == "failed write" {
                simulation.fail_once(FileFault::WriteError, "checkpoint.interim", 0);
                assert!(log.checkpoints().advance_recovery_point().await.is_err());
            }
            for _ in 0..if case == "long span" { 130 } else { 0 } {
                append(&log, &one(&[7; 512 << 10])).await;
            }
            assert!(log.checkpoints().wants_checkpoint(), "{case}");
            log.checkpoints().advance_recovery_point().await.unwrap();
            assert!(exists(&simulation, CHECKPOINT), "{case}");
        };
        io.run(storing).unwrap();
    }
}

/// Batches of the same sizes replace those from 990 on, so nothing but the removal of the file shows that it is out of date.
fn assert_replacements_survive(simulation: &Simulation, shorten: impl AsyncFn(&Log<SimIo>)) {
    let io = simulation.boot(HOST);
    let replacing = async {
        let log = open_allowed(&io).await;
        shorten(&log).await;
        assert_eq!(log.log_end(), Offset(990));
        log.begin_epoch(LeaderEpoch(9));
        append_numbered(&log, 990..1_000).await;
    };
    io.run(replacing).unwrap();
    simulation.crash(HOST, CrashKind::PowerLost);
    let io = simulation.boot(HOST);
    let log = io.run(open_allowed(&io)).unwrap();
    assert_eq!(log.log_end(), Offset(1_000));
    assert_eq!(log.epoch_at(Offset(995)), Some(LeaderEpoch(9)));
}

#[test]
fn it_does_not_outlive_a_truncation() {
    for durable in [0, 500, 989] {
        assert_replacements_survive(&killed(durable), async |log| {
            log.truncation().truncate(Offset(990)).await.unwrap();
            assert_eq!(log.loss(), None);
        });
    }
}

#[test]
fn a_log_that_ends_before_it_has_lost_records_and_does_not_keep_it() {
    let simulation = killed(0);
    let mut segment = simulation.file_bytes(HOST, FIRST_SEGMENT).unwrap();
    segment[(0..990).map(|number| numbered(number, 1).len()).sum()..].fill(0);
    simulation.plant_file(HOST, FIRST_SEGMENT, &segment);
    assert_replacements_survive(&simulation, async |log| {
        assert_eq!(log.loss(), Some(Loss::Suffix));
    });
}

#[test]
fn an_index_file_of_lost_batches_is_not_continued() {
    let simulation = killed(1_000);
    let segment = simulation.file_bytes(HOST, FIRST_SEGMENT).unwrap();
    simulation.plant_file(HOST, FIRST_SEGMENT, &segment[..numbered(0, 1).len()]);
    for batches in [600, 20, 0] {
        let io = simulation.boot(HOST);
        let regrowing = async {
            let log = open_allowed(&io).await;
            log.clear_loss().await.unwrap();
            for offset in (0..log.log_end().0).step_by(7).map(Offset) {
                let read = log
                    .reader()
                    .read(offset, 1, true, Bound::LogEnd)
                    .await
                    .unwrap();
                assert_eq!(read.next_offset.0, offset.0 + 1);
            }
            for number in 0..batches {
                append(&log, &one(&value(number, 10_000))).await;
            }
            log.checkpoints().advance_recovery_point().await.unwrap();
        };
        io.run(regrowing).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
    }
}

#[test]
fn closing_waits_for_it() {
    for_each_seed(20, |seed| {
        let simulation = simulation(seed);
        let io = simulation.boot(HOST);
        let closing = async {
            let log = open_allowed(&io).await;
            append_numbered(&log, 0..3).await;
            let storing = log.clone();
            io.spawn(async move {
                storing
                    .checkpoints()
                    .advance_recovery_point()
                    .await
                    .unwrap()
            });
            io.sleep_until(io.now().after_nanos(seed * 10_000)).await;
            log.close().await.unwrap();
            let at_close = simulation.file_bytes(HOST, INTERIM);
            io.sleep_until(io.now().after_ms(100)).await;
            assert_eq!(simulation.file_bytes(HOST, INTERIM), at_close);
        };
        io.run(closing).unwrap();
    });
}
