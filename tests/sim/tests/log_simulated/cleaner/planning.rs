//! When a pass is due, and what it must leave alone.

use std::cell::Cell;

use dataplane_log::log::{LogOffsets, LogOwner};

use super::*;

/// Appends batches of one record that each fill a segment.
async fn fill_segments(io: &SimIo, log: &Log<SimIo>, keys: impl IntoIterator<Item = u64>) {
    for key in keys {
        let batch = keyed(io.wall_clock_ms(), [key], Some(&[7; 2_000]));
        append(log, &batch.build()).await;
    }
    settle(io, log).await;
}

async fn offsets(log: &Log<SimIo>) -> Vec<i64> {
    records(log).await.iter().map(|it| it.offset).collect()
}

#[test]
fn a_pass_is_due_once_the_dirty_ratio_is_exceeded() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        fill_segments(&io, &log, [0]).await;
        assert!(
            !log.cleaner().cleaning_need().is_due,
            "the active segment is not dirty"
        );
        fill_segments(&io, &log, 1..4).await;
        assert!(log.cleaner().cleaning_need().is_due);
        clean(&log).await;
        for (dirty, is_due) in [(1, false), (2, false), (3, false), (4, true)] {
            fill_segments(&io, &log, [0]).await;
            let need = log.cleaner().cleaning_need();
            assert_eq!(need.dirty_ratio, f64::from(dirty) / f64::from(3 + dirty));
            assert_eq!(need.is_due, is_due);
        }
    })
    .unwrap();
}

#[test]
fn records_within_the_minimum_lag_stay_and_supersede_nothing() {
    let world = simulation(1);
    let io = world.boot(HOST);
    let config = compacted_with(CompactionConfig {
        min_lag_ms: 60_000,
        ..COMPACTION
    });
    io.run(async {
        let log = open(&io, config).await;
        fill_segments(&io, &log, [1, 1]).await;
        assert!(!log.cleaner().cleaning_need().is_due);
        world.move_wall_clock(40_000);
        fill_segments(&io, &log, [1, 1, 1]).await;
        for expected in [&[0, 1, 2, 3, 4][..], &[1, 2, 3, 4], &[3, 4]] {
            clean(&log).await;
            assert_eq!(offsets(&log).await, expected);
            world.move_wall_clock(35_000);
        }
    })
    .unwrap();
}

#[test]
fn the_maximum_lag_overrides_the_dirty_ratio_and_rolls_an_idle_segment() {
    let world = simulation(1);
    let io = world.boot(HOST);
    let config = compacted_with(CompactionConfig {
        max_lag_ms: 60_000,
        min_dirty_ppm: 1_000_000,
        ..COMPACTION
    });
    io.run(async {
        let log = open(&io, config).await;
        fill_segments(&io, &log, [1, 1, 1]).await;
        world.move_wall_clock(50_000);
        assert!(!log.cleaner().roll_for_cleaning() && !log.cleaner().cleaning_need().is_due);
        world.move_wall_clock(10_000);
        assert!(log.cleaner().cleaning_need().is_due && log.cleaner().roll_for_cleaning());
        settle(&io, &log).await;
        clean(&log).await;
        assert_eq!(offsets(&log).await, [2]);
        assert!(!log.cleaner().roll_for_cleaning() && !log.cleaner().cleaning_need().is_due);
    })
    .unwrap();
}

#[test]
fn a_record_from_the_future_does_not_put_off_the_maximum_lag() {
    let world = simulation(1);
    let io = world.boot(HOST);
    let config = compacted_with(CompactionConfig {
        max_lag_ms: 60_000,
        ..COMPACTION
    });
    io.run(async {
        let log = open(&io, config).await;
        let batch = keyed(io.wall_clock_ms() + 3_600_000, [1], Some(&[7]));
        append(&log, &batch.build()).await;
        assert!(!log.cleaner().roll_for_cleaning());
        world.move_wall_clock(61_000);
        assert!(log.cleaner().roll_for_cleaning());
    })
    .unwrap();
}

/// A copy of a cleaned log begins with a filler, which has no time either.
#[test]
fn a_clock_that_was_ahead_does_not_put_off_the_maximum_lag_of_records_without_a_time() {
    let world = simulation(1);
    let io = world.boot(HOST);
    let config = compacted_with(CompactionConfig {
        max_lag_ms: 60_000,
        ..COMPACTION
    });
    io.run(async {
        world.move_wall_clock(3_600_000);
        let log = open(&io, config).await;
        append(&log, &keyed(-1, [1], Some(&[7])).build()).await;
        assert!(!log.cleaner().roll_for_cleaning());
        world.move_wall_clock(61_000 - 3_600_000);
        assert!(log.cleaner().roll_for_cleaning());
    })
    .unwrap();
}

#[test]
fn back_dated_records_roll_a_segment_only_every_five_minutes() {
    let world = simulation(1);
    let io = world.boot(HOST);
    let config = compacted_with(CompactionConfig {
        max_lag_ms: 3_600_000,
        ..COMPACTION
    });
    io.run(async {
        let log = open(&io, config).await;
        for _ in 0..2 {
            let batch = keyed(io.wall_clock_ms() - 86_400_000, [1], Some(&[7]));
            append(&log, &batch.build()).await;
            assert!(!log.cleaner().roll_for_cleaning());
            world.move_wall_clock(300_000);
            assert!(log.cleaner().roll_for_cleaning());
            settle(&io, &log).await;
        }
    })
    .unwrap();
}

#[test]
fn a_tombstone_waits_for_its_retention_and_for_the_floor_across_restarts() {
    for is_floor_first in [false, true] {
        let world = simulation(1);
        let io = world.boot(HOST);
        io.run(async {
            let log = open(&io, compacted()).await;
            fill_segments(&io, &log, [1]).await;
            append(&log, &keyed(io.wall_clock_ms(), [1], None).build()).await;
            fill_segments(&io, &log, [2]).await;
            // The retention counts from the first pass, however old the tombstone is by then.
            world.move_wall_clock(5 * DELETE_RETENTION_MS);
            log.cleaner()
                .raise_tombstone_floor(Offset(1 + i64::from(is_floor_first)));
            clean(&log).await;
        })
        .unwrap();
        world.crash(HOST, CrashKind::PowerLost);
        world.move_wall_clock(DELETE_RETENTION_MS / [1, 2][usize::from(is_floor_first)]);
        let io = world.boot(HOST);
        io.run(async {
            let log = open(&io, compacted()).await;
            let need = log.cleaner().cleaning_need();
            assert_eq!(
                (need.is_due, need.waits_for_replicas),
                (false, !is_floor_first)
            );
            clean(&log).await;
            assert_eq!(offsets(&log).await, [1, 2]);
            match is_floor_first {
                true => world.move_wall_clock(DELETE_RETENTION_MS / 2),
                false => log.cleaner().raise_tombstone_floor(Offset(2)),
            }
            assert!(log.cleaner().cleaning_need().is_due);
            assert_eq!(clean(&log).await.removed_tombstones, 1);
            assert_eq!(offsets(&log).await, [2]);
            assert!(!log.cleaner().cleaning_need().is_due);
        })
        .unwrap();
    }
}

/// A value, its tombstone at offset 1, and another key.
async fn log_with_a_tombstone(io: &SimIo) -> Log<SimIo> {
    let log = open(io, compacted()).await;
    fill_segments(io, &log, [1]).await;
    append(&log, &keyed(io.wall_clock_ms(), [1], None).build()).await;
    fill_segments(io, &log, [2]).await;
    log
}

#[test]
fn a_tombstone_stays_for_a_reader_that_may_have_seen_its_value() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = log_with_a_tombstone(&io).await;
        let until = io.now().after_ms(u64::from(u32::MAX));
        log.cleaner().hold_tombstones(Offset(0), until);
        clean(&log).await;
        expire_tombstones(&world, &log);
        log.cleaner().hold_tombstones(Offset(0), until);
        assert!(!log.cleaner().cleaning_need().is_due);
        clean(&log).await;
        assert_eq!(offsets(&log).await, [1, 2]);
        assert_eq!(log.cleaner().removed_tombstones_end(), Offset(0));
        log.cleaner().hold_tombstones(Offset(0), io.now());
        assert_eq!(clean(&log).await.removed_tombstones, 1);
    })
    .unwrap();
}

#[test]
fn a_removed_tombstone_is_still_reported_after_the_clock_has_gone_back() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = log_with_a_tombstone(&io).await;
        clean(&log).await;
        expire_tombstones(&world, &log);
        assert_eq!(clean(&log).await.removed_tombstones, 1);
        world.move_wall_clock(-DELETE_RETENTION_MS);
        log.cleaner().forget_cleaning_from(Offset(0));
        assert!(log.cleaner().removed_tombstones_end() > Offset(1));
    })
    .unwrap();
}

#[test]
fn a_removed_tombstone_is_still_reported_after_an_election_and_a_restart() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let log = log_with_a_tombstone(&io).await;
        clean(&log).await;
        expire_tombstones(&world, &log);
        assert_eq!(clean(&log).await.removed_tombstones, 1);
        log.cleaner().forget_cleaning_from(Offset(0));
        // This pass stores the cleaner's state while the floor is low.
        fill_segments(&io, &log, [3, 4]).await;
        clean(&log).await;
        log.close().await.unwrap();
        let log = open(&io, compacted()).await;
        assert!(log.cleaner().removed_tombstones_end() > Offset(1));
    })
    .unwrap();
}

struct Committed(Cell<Offset>);

impl LogOwner for Committed {
    fn advanced(&self, offsets: LogOffsets) -> Offset {
        self.0.get().min(offsets.flushed)
    }

    fn hindered(&self) {}
}

#[test]
fn an_uncommitted_record_supersedes_nothing() {
    let world = simulation(1);
    let io = world.boot(HOST);
    io.run(async {
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
        let (directory, owner) = (Path::new(DIRECTORY), Rc::new(Committed(Offset(2).into())));
        let log = Log::open(io.clone(), shared, directory, compacted(), owner);
        let log = log.await.unwrap();
        log.begin_epoch(LeaderEpoch(1));
        fill_segments(&io, &log, [1; 5]).await;
        clean(&log).await;
        assert_eq!(offsets(&log).await, [1, 2, 3, 4]);
        assert_eq!(
            log.truncation().truncate(Offset(2)).await.unwrap(),
            Offset(2)
        );
        assert_eq!(offsets(&log).await, [1]);
    })
    .unwrap();
}

#[test]
fn the_throttle_bounds_reads_and_writes_together() {
    const RATE: u64 = 10_000;
    let it = Prepared::new(1);
    let limits = CleanerLimits {
        bytes_per_second: RATE,
        ..LIMITS
    };
    let began = it.io.now();
    let stats = it.run(it.log.cleaner().clean(limits)).unwrap();
    let ms = it.io.now().nanos_since(began) / 1_000_000;
    let least_ms = (stats.read_bytes + stats.written_bytes) * 1_000 / RATE;
    assert!(
        least_ms > 1_000 && (least_ms..least_ms + 1_000).contains(&ms),
        "{ms} ms"
    );
}
