//! A pass that is interrupted by a crash or an I/O error, and files that are damaged after one.

use dataplane_log::log::{Level, journal};
use sim_io::journal::JournalOptions;
use sim_io::sim::{FileFault, Shortage};

use super::*;

#[test]
fn a_crash_at_any_step_of_a_pass_loses_nothing() {
    for kind in [CrashKind::ProcessKilled, CrashKind::PowerLost] {
        for_each_seed(1, |seed| {
            for operations in 1.. {
                let mut it = Prepared::new(seed + operations % 2);
                // Each step sees other losses.
                (0..operations).for_each(|_| _ = it.io.random_u64());
                it.world.crash_after(HOST, operations, kind);
                let has_survived = it.io.run(clean(&it.log)).is_ok();
                it.restart(kind);
                assert_no_leftovers(&it.world);
                if has_survived {
                    assert_eq!(it.run(records(&it.log)), it.survivors);
                }
                it.assert_recovers();
                if has_survived {
                    return assert!(operations > 30);
                }
            }
        });
    }
}

#[test]
fn a_failed_file_operation_ends_the_pass_and_loses_nothing() {
    let faults = [
        FileFault::WriteError,
        FileFault::ReadError,
        FileFault::SyncError,
        FileFault::Refused(Shortage::Space),
    ];
    for fault in faults {
        for skipped in 0.. {
            let mut it = Prepared::new(0);
            it.world.fail_once(fault, "", skipped);
            let result = it.run(it.log.cleaner().clean(LIMITS));
            if it.world.aimed_faults() > 0 {
                assert!(result.is_ok() && skipped > 0);
                break;
            }
            assert_eq!(it.log.corruption().corrupt_ranges(), []);
            // Only a failed sync may take the log offline.
            if it.log.is_poisoned() {
                assert_eq!(fault, FileFault::SyncError);
                it.restart(CrashKind::PowerLost);
            }
            it.assert_recovers();
        }
    }
}

#[test]
fn a_full_disk_pauses_cleaning_until_there_is_space() {
    const PLENTY: u64 = 1 << 30;
    for free in (0..5).map(|blocks| blocks * 4_096) {
        let it = Prepared::new(0);
        it.world.set_disk_bytes(HOST, PLENTY);
        let volume = it.run(it.io.volume_bytes(Path::new(DATA))).unwrap();
        it.world.set_disk_bytes(HOST, PLENTY - volume.usable + free);
        match it.run(it.log.cleaner().clean(LIMITS)) {
            Err(CleanError::Io(error)) => assert_eq!(error.kind(), std::io::ErrorKind::StorageFull),
            result => assert!(result.is_ok() && free > 0, "{result:?}"),
        }
        assert!(!it.log.is_poisoned() && !it.log.is_stalled());
        let temporary = files(&it.world, DIRECTORY, "tmp");
        assert!(
            !temporary
                .iter()
                .any(|it| it.to_string_lossy().contains("cleaning"))
        );
        it.history.assert_replays(&it.run(records(&it.log)));
        it.world.set_disk_bytes(HOST, PLENTY);
        it.assert_recovers();
    }
}

#[test]
fn a_corrupt_or_missing_checkpoint_index_or_state_costs_no_record() {
    for damaged in 1..8 {
        for is_removed in [false, true] {
            let mut it = Prepared::new(damaged);
            it.run(clean(&it.log));
            it.world.crash(HOST, CrashKind::PowerLost);
            let kinds = [
                vec![CHECKPOINT.into()],
                vec![Path::new(DIRECTORY).join("cleaner")],
                files(&it.world, DIRECTORY, "index"),
            ];
            let chosen = (0..).zip(kinds).filter(|(bit, _)| damaged >> bit & 1 == 1);
            for path in chosen.flat_map(|(_, paths)| paths) {
                let bytes = it.world.file_bytes(HOST, &path).unwrap().len() as u64;
                assert!(match is_removed {
                    true => it.world.remove_path(HOST, &path),
                    false => it.world.flip_bit(HOST, &path, bytes / 2, 3),
                });
            }
            it.restart(CrashKind::PowerLost);
            it.run(assert_holds(&it.log, &it.survivors));
            it.assert_recovers();
        }
    }
}

/// The journal and shared memory still have bytes of segments that the cleaner has replaced.
#[test]
fn a_replay_after_a_swap_does_not_bring_the_old_segments_back() {
    const CLEANED: &str = "/data/topics/t/0";
    const JOURNAL: JournalOptions = JournalOptions {
        slots: 7,
        staged_ms_max: 60_000,
    };
    for_each_seed(4, |seed| {
        let world = Simulation::new(SimOptions {
            keeps_memory: seed % 2 == 1,
            ..SimOptions::seeded(seed)
        });
        let open_shard = async |io: &SimIo| {
            let kept = io.replay(Path::new(DATA)).await;
            let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
            journal::start(io, &shared, JOURNAL.config());
            shared.journal.allow();
            let other = open_beside(io, &shared, "/data/topics/t/1", durable()).await;
            (
                open_beside(io, &shared, CLEANED, compacted()).await,
                other,
                shared,
            )
        };
        let (io, mut history) = (world.boot(HOST), History::default());
        let writing = async {
            let (log, other, shared) = open_shard(&io).await;
            for number in 0..60 {
                // The other log's entries keep the journal from being reused.
                append(&other, &one(b"other")).await;
                let batch = keyed(io.wall_clock_ms(), [number % 7], Some(&[7; 200]));
                history.append(&log, batch.build()).await;
                log.wait(log.log_end(), Level::Flushed).await.unwrap();
                sleep(&io, 10).await;
            }
            clean(&log).await;
            assert!(shared.take_write_counts().journal_writes > 20);
            assert!(shared.journal.occupancy().0 > 0 && log.cleaner().cleaned() > Offset(30));
            history.cleaned(log.cleaner().cleaned(), Offset(0))
        };
        let expected = io.run(writing).unwrap();
        let segments = files(&world, CLEANED, "log");
        let kinds = [CrashKind::ProcessKilled, CrashKind::PowerLost];
        world.crash(HOST, kinds[seed as usize / 2 % 2]);
        let io = world.boot(HOST);
        io.run(async {
            let (log, ..) = open_shard(&io).await;
            assert_eq!(log.loss(), None);
            assert_holds(&log, &expected).await;
        })
        .unwrap();
        assert_eq!(files(&world, CLEANED, "log"), segments);
    });
}
