//! Which missing records recovery reports as a loss, and which records it keeps.

use dataplane_log::log::Loss;
use sim_io::sim::CrashKind;

use super::replicas::small_segments;
use super::truncation::append_numbered;
use super::*;

#[test]
fn segments_that_retention_frees_on_a_full_disk_are_no_loss_and_a_removed_one_is() {
    let simulation = simulation(1);
    let io = simulation.boot(HOST);
    let expiring = async {
        let log = open(&io, small_segments()).await;
        append_numbered(&log, 0..60).await;
        log.checkpoints().checkpoint().await.unwrap();
        log.set_config(LogConfig {
            retention_bytes: 150_000,
            ..small_segments()
        });
        simulation.set_disk_bytes(HOST, 0);
        assert!(log.retention().enforce_retention(0).await.unwrap() > 0);
        simulation.set_disk_bytes(HOST, u64::MAX);
        log.close().await.unwrap();
        let log = open(&io, small_segments()).await;
        assert_eq!(log.loss(), None);
        let first = format!("{DIRECTORY}/{:020}.log", log.log_start().0);
        log.close().await.unwrap();
        assert!(simulation.remove_path(HOST, first));
        assert_eq!(open(&io, small_segments()).await.loss(), Some(Loss::Prefix));
    };
    io.run(expiring).unwrap();
}

#[test]
fn recovery_keeps_what_follows_a_corrupt_batch_that_was_flushed() {
    for (flushed_before, end) in [(0, 0), (5, 30)] {
        let simulation = simulation(1);
        let io = simulation.boot(HOST);
        let appending = async { append_numbered(&open(&io, small_segments()).await, 0..30).await };
        io.run(appending).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
        assert!(simulation.flip_bit(HOST, FIRST_SEGMENT, 100, 0));
        let io = simulation.boot(HOST);
        let config = LogConfig {
            flushed_before: Offset(flushed_before),
            ..small_segments()
        };
        let reopening = async {
            let log = open(&io, config).await;
            assert_eq!(
                (log.log_end(), log.loss().is_some()),
                (Offset(end), end == 0)
            );
            let first = log.reader().read(Offset(0), 1, true, Bound::LogEnd).await;
            assert_eq!(first.is_err(), end > 0);
        };
        io.run(reopening).unwrap();
    }
}

#[test]
fn shared_memory_shows_after_a_kill_whether_a_log_has_lost_its_newest_records() {
    for is_restored in [false, true] {
        let simulation = Simulation::new(SimOptions {
            keeps_memory: true,
            ..SimOptions::seeded(1)
        });
        let io = simulation.boot(HOST);
        let appending = async {
            let log = open(&io, LogConfig::default()).await;
            append_numbered(&log, 0..30).await;
            // What a truncation removes is no loss.
            log.truncation().truncate(Offset(10)).await.unwrap();
            let copy = simulation.file_bytes(HOST, FIRST_SEGMENT).unwrap();
            append_numbered(&log, 10..20).await;
            (log, copy)
        };
        let (_log, copy) = io.run(appending).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
        if is_restored {
            assert!(simulation.remove_path(HOST, FIRST_SEGMENT));
            simulation.plant_file(HOST, FIRST_SEGMENT, &copy);
        }
        let io = simulation.boot(HOST);
        let log = io.run(open(&io, LogConfig::default())).unwrap();
        assert_eq!(log.loss(), is_restored.then_some(Loss::Suffix));
    }
}

#[test]
fn a_log_start_inside_a_removed_segment_does_not_hide_the_loss() {
    for is_removed in [false, true] {
        let simulation = Simulation::new(SimOptions {
            keeps_memory: true,
            ..SimOptions::seeded(1)
        });
        let io = simulation.boot(HOST);
        let appending = async {
            let log = open(&io, LogConfig::default()).await;
            append_numbered(&log, 0..10).await;
            log.raise_high_watermark(Offset(10));
            log.retention().delete_before(Offset(10)).await.unwrap();
            assert_eq!(log.log_start(), Offset(10));
            append_numbered(&log, 10..20).await;
            log
        };
        let _log = io.run(appending).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
        if is_removed {
            assert!(simulation.remove_path(HOST, FIRST_SEGMENT));
        }
        let io = simulation.boot(HOST);
        let log = io.run(open(&io, LogConfig::default())).unwrap();
        assert_eq!(log.loss(), is_removed.then_some(Loss::Suffix));
    }
}

#[test]
fn a_loss_after_the_second_of_two_kills_is_noticed() {
    for is_opened in [false, true] {
        let simulation = Simulation::new(SimOptions {
            keeps_memory: true,
            ..SimOptions::seeded(1)
        });
        let io = simulation.boot(HOST);
        let log = io.run(open(&io, LogConfig::default())).unwrap();
        io.run(append_numbered(&log, 0..10)).unwrap();
        simulation.crash(HOST, CrashKind::ProcessKilled);
        let io = simulation.boot(HOST);
        if is_opened {
            let log = io.run(open(&io, LogConfig::default())).unwrap();
            assert_eq!(log.loss(), None);
        } else {
            io.run(io.replay(Path::new(DATA))).unwrap();
        }
        simulation.crash(HOST, CrashKind::ProcessKilled);
        assert!(simulation.remove_path(HOST, FIRST_SEGMENT));
        let io = simulation.boot(HOST);
        let log = io.run(open(&io, LogConfig::default())).unwrap();
        assert_eq!(log.loss(), Some(Loss::Suffix));
    }
}

#[test]
fn a_log_keeps_its_start_and_its_next_offset_without_its_checkpoint() {
    for start in [30, 60] {
        let simulation = simulation(1);
        let io = simulation.boot(HOST);
        let deleting = async {
            let log = open(&io, small_segments()).await;
            append_numbered(&log, 0..60).await;
            log.raise_high_watermark(Offset(60));
            log.retention().delete_before(Offset(start)).await.unwrap();
            assert!(log.retention().enforce_retention(0).await.unwrap() > 0);
            log.close().await.unwrap();
            assert!(simulation.remove_path(HOST, format!("{DIRECTORY}/checkpoint")));
            let log = open(&io, small_segments()).await;
            let found = (log.log_start(), log.log_end(), log.loss());
            assert_eq!(found, (Offset(start), Offset(60), None));
        };
        io.run(deleting).unwrap();
    }
}

#[test]
fn a_sole_replica_continues_after_gaps_wherever_its_recovery_is_interrupted() {
    let config = LogConfig {
        is_sole_replica: true,
        ..small_segments()
    };
    for operations in (0..).step_by(2) {
        let simulation = simulation(operations);
        let io = simulation.boot(HOST);
        let appending = async {
            let log = open(&io, config).await;
            append_numbered(&log, 0..30).await;
            log.close().await.unwrap();
        };
        io.run(appending).unwrap();
        let bases = bases(&simulation, DIRECTORY);
        assert!(simulation.remove_path(HOST, format!("{DIRECTORY}/{:020}.log", bases[2])));
        assert!(simulation.flip_bit(HOST, FIRST_SEGMENT, 1_000, 0));
        let io = simulation.boot(HOST);
        simulation.crash_after(HOST, operations, CrashKind::PowerLost);
        let first = io.run(open(&io, config));
        let is_uninterrupted = first.is_ok();
        drop(first);
        simulation.crash(HOST, CrashKind::PowerLost);
        let io = simulation.boot(HOST);
        simulation.crash_after(HOST, 1 << 40, CrashKind::PowerLost);
        let log = io.run(open(&io, config)).unwrap();
        let found = io.run(read_from(&log, Offset(0), 200_000)).unwrap();
        let kept = (0..30).filter(|it| *it != 1 && !(bases[2]..bases[3]).contains(it));
        assert_eq!(
            Vec::from_iter(found.iter().map(|it| it.0)),
            Vec::from_iter(kept),
            "after {operations}"
        );
        assert_eq!(log.loss(), Some(Loss::Suffix));
        if is_uninterrupted {
            break;
        }
    }
}
