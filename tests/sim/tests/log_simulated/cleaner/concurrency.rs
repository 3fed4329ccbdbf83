//! What else happens to a log while a pass runs.

use std::cell::Cell;

use dataplane_base::task::lasting::Started;

use super::*;

fn start_pass(it: &Prepared) -> Started<Result<PassStats, CleanError>> {
    let log = it.log.clone();
    Started::new(&it.io, async move { log.cleaner().clean(LIMITS).await })
}

/// Runs the test at evenly spaced moments of a pass. Some of them must cancel it.
fn during_a_pass(test: impl Fn(&mut Prepared)) {
    const MOMENTS: u64 = 12;
    let it = Prepared::new(0);
    let began = it.io.now();
    it.run(clean(&it.log));
    let (nanos, mut cancelled) = (it.io.now().nanos_since(began), 0);
    for moment in 0..MOMENTS {
        let mut it = Prepared::new(0);
        let pass = start_pass(&it);
        it.run(
            it.io
                .sleep_until(it.io.now().after_nanos(nanos * moment / MOMENTS)),
        );
        test(&mut it);
        match it.world.run(pass.finish()).unwrap() {
            Err(CleanError::Cancelled) => cancelled += 1,
            result => drop(result.unwrap()),
        }
    }
    assert!(
        cancelled >= MOMENTS / 2,
        "{cancelled} passes were cancelled"
    );
}

/// One fetch and one lookup. They may see any record that was appended, and must see those that survive.
async fn read_anywhere(io: &SimIo, log: &Log<SimIo>, history: &History, survivors: &[Record]) {
    let any = &history.0[io.random_u64() as usize % history.0.len()];
    let (found, next) = fetch(log, any.offset, 1 << (io.random_u64() % 12)).await;
    assert!(next > any.offset);
    assert!(found.iter().all(|it| *it == history.0[it.offset as usize]));
    let mut wanted = survivors
        .iter()
        .filter(|it| (any.offset..next).contains(&it.offset));
    assert!(
        wanted.all(|it| found.contains(it)),
        "a fetch of {}",
        any.offset
    );

    let found = log
        .reader()
        .offset_for_timestamp(any.timestamp)
        .await
        .unwrap();
    if let Some(found) = found {
        assert_eq!(
            found.timestamp,
            history.0[found.offset.0 as usize].timestamp
        );
        assert!(found.timestamp >= any.timestamp);
    }
    if let Some(first) = survivors.iter().find(|it| it.timestamp >= any.timestamp) {
        assert!(
            found.is_some_and(|it| it.offset.0 <= first.offset),
            "{found:?}"
        );
    }
    assert!(log.reader().max_timestamp().await.unwrap().is_some());
}

#[test]
fn reads_and_lookups_in_flight_finish_during_a_swap() {
    for_each_seed(6, |seed| {
        let mut it = Prepared::new(seed);
        if seed % 3 > 0 {
            // Nothing is in memory, and no file is open. The floor was not stored.
            let floor = it.log.cleaner().tombstone_floor();
            it.restart(CrashKind::PowerLost);
            it.log.cleaner().raise_tombstone_floor(floor);
        }
        let held = it
            .run(it.log.reader().read(Offset(0), 2_000, true, Bound::LogEnd))
            .unwrap();
        let bytes = || Vec::from_iter(held.slices.iter().flat_map(|it| it.to_vec()));
        let (before, is_over) = (bytes(), Rc::new(Cell::new(false)));
        let start_reader = |_| {
            let (io, log, is_over) = (it.io.clone(), it.log.clone(), is_over.clone());
            let (history, survivors) = (it.history.clone(), it.survivors.clone());
            Started::new(&it.io, async move {
                while !is_over.get() {
                    read_anywhere(&io, &log, &history, &survivors).await;
                    let pause = io.random_u64() % 1_000_000;
                    io.sleep_until(io.now().after_nanos(pause)).await;
                }
            })
        };
        let readers: Vec<_> = (0..4).map(start_reader).collect();
        it.run(async {
            clean(&it.log).await;
            is_over.set(true);
            for reader in readers {
                reader.finish().await;
            }
            assert_holds(&it.log, &it.survivors).await;
        });
        assert_eq!(bytes(), before);
        assert_eq!(it.log.corruption().take_corruptions_found(), 0);
    });
}

#[test]
fn appends_go_on_during_a_pass() {
    for_each_seed(4, |seed| {
        let mut it = Prepared::new(seed);
        let (pass, io, log) = (start_pass(&it), it.io.clone(), it.log.clone());
        io.run(async {
            for key in 0..20 {
                sleep(&io, 1).await;
                let batch = keyed(io.wall_clock_ms(), [key % 3], Some(&[7; 400]));
                it.history.append(&log, batch.build()).await;
            }
            pass.finish().await.unwrap();
            settle(&io, &log).await;
        })
        .unwrap();
        it.restart(CrashKind::PowerLost);
        it.assert_recovers();
    });
}

#[test]
fn a_truncation_cancels_the_pass_and_keeps_the_cleaned_part() {
    during_a_pass(|it| {
        let end = active_base(&it.world);
        assert_eq!(it.run(it.log.truncation().truncate(end)).unwrap(), end);
        it.history.0.truncate(end.0 as usize);
        it.history.assert_replays(&it.run(records(&it.log)));
        assert_no_leftovers(&it.world);
    });
}

/// The records that are cut off may have superseded others, which are gone.
#[test]
fn a_truncation_into_what_a_pass_has_used_empties_the_log() {
    let emptied = Cell::new(0);
    during_a_pass(|it| {
        let to = Offset(active_base(&it.world).0 - 1);
        let end = it.run(it.log.truncation().truncate(to)).unwrap();
        assert!(it.log.cleaner().cleaned() <= end);
        emptied.set(emptied.get() + usize::from(end == Offset(0)));
        it.history.0.truncate(end.0 as usize);
        it.history.assert_replays(&it.run(records(&it.log)));
        it.restart(CrashKind::PowerLost);
        assert_eq!((it.log.log_end(), it.log.loss()), (end, None));
        let (io, log) = (it.io.clone(), it.log.clone());
        let writing = it.history.write(&io, &log, 70, Compression::None);
        io.run(writing).unwrap();
        it.assert_recovers();
    });
    assert!(emptied.get() > 0);
}

#[test]
fn closing_cancels_the_pass_and_waits_for_it() {
    during_a_pass(|it| {
        it.run(it.log.close()).unwrap();
        assert_no_leftovers(&it.world);
        // A pass whose task has not run yet must get its turn to report that it is cancelled.
        it.run(sleep(&it.io, 1));
        it.restart(CrashKind::PowerLost);
        it.assert_recovers();
    });
}

#[test]
fn deleting_the_log_cancels_the_pass_and_leaves_no_file() {
    during_a_pass(|it| {
        it.run(it.log.delete()).unwrap();
        it.run(sleep(&it.io, 1_000));
        assert!(
            !it.world
                .paths(HOST)
                .iter()
                .any(|it| it.starts_with(DIRECTORY))
        );
    });
}
