//! What passes leave of a log that nothing disturbs.

use super::*;

#[test]
fn random_histories_leave_what_the_model_leaves_with_every_codec() {
    for_each_seed(CODECS.len() as u64, |seed| {
        let (world, codec) = (simulation(seed), CODECS[seed as usize % CODECS.len()]);
        let (mut history, mut tombstones_end) = (History::default(), Offset(0));
        for round in 0..3 {
            let io = world.boot(HOST);
            io.run(async {
                let log = open(&io, compacted()).await;
                assert_eq!(
                    records(&log).await,
                    history.cleaned(log.cleaner().cleaned(), tombstones_end)
                );
                if round == 2 {
                    tombstones_end = expire_tombstones(&world, &log);
                }
                history.write(&io, &log, 25, codec).await;
                let before = records(&log).await.len();
                let stats = clean(&log).await;
                assert_eq!(log.cleaner().cleaned(), active_base(&world));
                let expected = history.cleaned(log.cleaner().cleaned(), tombstones_end);
                assert_eq!(stats.removed_records as usize, before - expected.len());
                assert_holds(&log, &expected).await;
                for batch in Records::from_slice(&stored(&log).await).batches() {
                    let header = batch.unwrap().header;
                    let expected =
                        [codec, Compression::None][usize::from(header.records_count == 0)];
                    assert_eq!(header.attributes.compression(), Ok(expected));
                }
            })
            .unwrap();
            assert_no_leftovers(&world);
            world.crash(HOST, CrashKind::PowerLost);
        }
    });
}

#[test]
fn a_small_map_takes_more_passes_also_within_one_batch() {
    // Room for three keys.
    let limits = CleanerLimits {
        map_bytes: 80,
        ..LIMITS
    };
    for codec in [Compression::None, Compression::Lz4] {
        let (world, mut history) = (simulation(1), History::default());
        let io = world.boot(HOST);
        io.run(async {
            let log = open(&io, compacted()).await;
            let batch = keyed(
                io.wall_clock_ms(),
                (0..30).map(|it| it % 10),
                Some(b"value"),
            );
            history.append(&log, batches::build(&batch, codec)).await;
            history.write(&io, &log, 20, codec).await;
            let mut ends = vec![Offset(0)];
            while log.cleaner().cleaned() < active_base(&world) {
                assert!(ends.len() == 1 || log.cleaner().cleaning_need().is_due);
                log.cleaner().clean(limits).await.unwrap();
                assert!(log.cleaner().cleaned() > ends[ends.len() - 1]);
                ends.push(log.cleaner().cleaned());
                assert_eq!(
                    records(&log).await,
                    history.cleaned(log.cleaner().cleaned(), Offset(0))
                );
            }
            assert_eq!(ends[..4], [0, 3, 6, 9].map(Offset));
            assert!(!log.cleaner().cleaning_need().is_due);
        })
        .unwrap();
    }
}

#[test]
fn small_segments_are_merged_up_to_the_segment_size() {
    let (world, mut history) = (simulation(1), History::default());
    let io = world.boot(HOST);
    io.run(async {
        let one_batch_each = LogConfig {
            segment_bytes: 1,
            ..compacted()
        };
        let log = open(&io, one_batch_each).await;
        // No record is superseded.
        for key in 0..41 {
            let batch = keyed(io.wall_clock_ms(), [key], Some(&[7; 200]));
            history.append(&log, batch.build()).await;
        }
        settle(&io, &log).await;
        assert_eq!(log.segments(), 41);
        log.set_config(compacted());
        clean(&log).await;
        // Ten batches fit into one segment.
        assert_eq!(log.segments(), 5);
        let length = |path: &PathBuf| world.file_bytes(HOST, path).unwrap().len() as u64;
        let segments = files(&world, DIRECTORY, "log");
        assert!(segments[..4].iter().all(|it| length(it) <= SEGMENT_BYTES));
        assert_holds(&log, &history.0).await;
        assert_eq!(clean(&log).await.written_bytes, 0);
    })
    .unwrap();
    assert_no_leftovers(&world);
}

/// Some clients take a response without records for the end of the log.
#[test]
fn a_fetch_into_a_gap_returns_the_next_record() {
    let (world, mut history) = (simulation(1), History::default());
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        for number in 0..40 {
            log.begin_epoch(LeaderEpoch(1 + number / 4));
            let batch = keyed(io.wall_clock_ms(), [1], Some(&[7; 500]));
            history.append(&log, batch.build()).await;
        }
        settle(&io, &log).await;
        clean(&log).await;
        let last = log.cleaner().cleaned().0 - 1;
        for from in 0..=last {
            let (found, _) = fetch(&log, from, 1).await;
            assert_eq!(found, [history.0[last as usize].clone()]);
        }
        assert_holds(&log, &history.cleaned(log.cleaner().cleaned(), Offset(0))).await;
    })
    .unwrap();
}

#[test]
fn a_change_of_the_policy_removes_records_without_a_key_and_can_be_undone() {
    let (world, mut history) = (simulation(1), History::default());
    let plain = LogConfig {
        compaction: None,
        ..compacted()
    };
    let io = world.boot(HOST);
    let expected = io.run(async {
        let log = open(&io, plain).await;
        history.append(&log, one(b"no key")).await;
        history.write(&io, &log, 30, Compression::None).await;
        assert!(!log.cleaner().cleaning_need().is_due);
        assert!(matches!(
            log.cleaner().clean(LIMITS).await,
            Err(CleanError::Cancelled)
        ));
        log.set_config(compacted());
        clean(&log).await;
        history.cleaned(log.cleaner().cleaned(), Offset(0))
    });
    let expected = expected.unwrap();
    assert!(expected[0].offset > 0);
    world.crash(HOST, CrashKind::PowerLost);
    let io = world.boot(HOST);
    io.run(async { assert_holds(&open(&io, plain).await, &expected).await })
        .unwrap();
}

#[test]
fn delete_records_and_retention_work_across_gaps() {
    for_each_seed(6, |seed| {
        let mut it = Prepared::new(seed);
        let start = Offset(1 + (it.io.random_u64() % active_base(&it.world).0 as u64) as i64);
        let mut expected = it.survivors.clone();
        expected.retain(|record| record.offset >= start.0);
        it.run(async {
            if seed % 2 == 0 {
                clean(&it.log).await;
            }
            it.log.retention().delete_before(start).await.unwrap();
            clean(&it.log).await;
            it.log
                .retention()
                .enforce_retention(it.io.wall_clock_ms())
                .await
                .unwrap();
            assert_eq!(records(&it.log).await, expected);
        });
        it.restart(CrashKind::PowerLost);
        assert_eq!((it.log.log_start(), it.log.loss()), (start, None));
        it.run(async {
            assert_eq!(records(&it.log).await, expected);
            it.log.set_config(LogConfig {
                retention_ms: 1_000,
                ..compacted()
            });
            let later_ms = it.io.wall_clock_ms() + 60_000;
            it.log
                .retention()
                .enforce_retention(later_ms)
                .await
                .unwrap();
        });
        assert_eq!(it.log.log_start(), it.log.log_end());
    });
}

/// Producer 7 sends ten batches, all of whose records a batch without a producer supersedes.
fn sequenced(io: &SimIo, number: i32) -> Vec<u8> {
    let mut batch = keyed(io.wall_clock_ms(), [1, 2], Some(&[7; 200]));
    batch.producer(7, 0, 2 * number).build()
}

async fn assert_knows_the_producer(io: &SimIo, log: &Log<SimIo>) {
    for number in 5..10 {
        let again = append(log, &sequenced(io, number)).await;
        assert!(again.duplicate && !again.forgotten);
        assert_eq!(again.base_offset, Offset(2 * i64::from(number)));
    }
    let gap = AppendError::OutOfOrderSequence {
        expected: 20,
        found: 22,
    };
    assert_eq!(try_append(log, &sequenced(io, 11)), Err(gap));
}

#[test]
fn a_producer_whose_records_are_all_gone_is_known_after_a_restart_and_to_a_new_replica() {
    let (world, mut history) = (simulation(1), History::default());
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        for number in 0..10 {
            history.append(&log, sequenced(&io, number)).await;
        }
        let batch = keyed(io.wall_clock_ms(), [1, 2], Some(b"last"));
        history.append(&log, batch.build()).await;
        history.write(&io, &log, 20, Compression::None).await;
        clean(&log).await;
        assert_eq!(records(&log).await[0].offset, 20);
        assert_knows_the_producer(&io, &log).await;
    })
    .unwrap();
    for has_checkpoint in [true, false] {
        world.crash(HOST, CrashKind::PowerLost);
        assert!(has_checkpoint || world.remove_path(HOST, CHECKPOINT));
        let io = world.boot(HOST);
        io.run(async { assert_knows_the_producer(&io, &open(&io, compacted()).await).await })
            .unwrap();
    }
    let io = world.boot(HOST);
    io.run(async {
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), None);
        let log = open_beside(&io, &shared, DIRECTORY, compacted()).await;
        let follower = open_beside(&io, &shared, FOLLOWER, compacted()).await;
        follow(&follower, &stored(&log).await).await.unwrap();
        assert_knows_the_producer(&io, &follower).await;

        // The empty batches of an expired producer merge into one filler.
        let expired_ms = io.wall_clock_ms() + compacted().producer_expiration_ms;
        log.retention().enforce_retention(expired_ms).await.unwrap();
        clean(&log).await;
        let bytes = stored(&log).await;
        let first = Batch::first(&Records::from_slice(&bytes)).unwrap().header;
        assert_eq!((first.producer_id, first.last_offset()), (-1, 19));
    })
    .unwrap();
}

#[test]
fn a_filler_has_the_source_epoch_of_the_last_mirrored_batch_that_it_replaces() {
    let (world, mut history) = (simulation(1), History::default());
    let io = world.boot(HOST);
    io.run(async {
        let log = open(&io, compacted()).await;
        for source_epoch in [3, 4, 5] {
            let mut batch = keyed(io.wall_clock_ms(), [1, 2], Some(b"value"));
            history
                .append(&log, batch.producer(-1, -1, source_epoch).build())
                .await;
        }
        history.write(&io, &log, 20, Compression::None).await;
        clean(&log).await;
        let bytes = stored(&log).await;
        let filler = Batch::first(&Records::from_slice(&bytes)).unwrap().header;
        assert_eq!(
            (
                filler.records_count,
                filler.last_offset(),
                filler.base_sequence
            ),
            (0, 3, 4)
        );
    })
    .unwrap();
}
