//! Freed segments that their log writes again without zeroing them: no crash brings a deleted batch back, and they hold no room that is wanted.

use std::cell::Cell;

use dataplane_log::log::Level;
use dataplane_log::log::limits::RECYCLING_TWO_SEGMENTS_MS;
use sim_io::sim::CrashKind;
use sim_io::sweep::for_each_seed;

use super::*;

const BATCHES_OF_SEGMENT: u64 = 4;
/// More than the tail has, which keeps its segments from being recycled.
const SEGMENTS_KEPT: u64 = 8;

/// A log whose batches are equally long, so that each new one begins just where a deleted one did.
struct Busy {
    io: SimIo,
    log: Log<SimIo>,
    shared: Rc<LogShared>,
    batch_bytes: usize,
}

impl Busy {
    fn boot(simulation: &Simulation, batch_bytes: usize, write_caching: bool) -> Busy {
        let io = simulation.boot(HOST);
        let segment_bytes = BATCHES_OF_SEGMENT * batch_bytes as u64;
        let config = LogConfig {
            segment_bytes,
            retention_bytes: (SEGMENTS_KEPT * segment_bytes) as i64,
            write_caching,
            ..LogConfig::default()
        };
        let kept = io.run(io.replay(Path::new(DATA))).unwrap();
        let shared = LogShared::new(Vec::new(), SpareSegments::none(), kept);
        let log = io.run(open_beside(&io, &shared, DIRECTORY, config));
        Busy {
            log: log.unwrap(),
            io,
            shared,
            batch_bytes,
        }
    }

    /// The batch that belongs at an offset.
    fn batch(&self, offset: Offset) -> Vec<u8> {
        let beside_value = one(&value(0, self.batch_bytes - 70)).len() - (self.batch_bytes - 70);
        one(&value(offset.0 as u64, self.batch_bytes - beside_value))
    }

    /// Appends up to three batches, and returns the log's end once they are as safe as that.
    async fn step(&self, level: Level) -> Offset {
        let log = &self.log;
        log.retention().enforce_retention(0).await.unwrap();
        for _ in 0..=self.io.random_u64() % 3 {
            append(log, &self.batch(log.log_end())).await;
        }
        log.wait(log.log_end(), level).await.unwrap();
        log.log_end()
    }

    async fn step_until(&self, holds: impl Fn() -> bool) {
        for _ in 0..200 {
            self.step(Level::Flushed).await;
            if holds() {
                return;
            }
        }
        panic!("it never came to that");
    }

    /// Until a freed file is ready to be taken.
    fn have_a_file_wait(&self, simulation: &Simulation) {
        let ready = async {
            while waiting(simulation) == 0 {
                self.step_until(|| waiting(simulation) > 0).await;
                self.io.sleep_until(self.io.now().after_ms(1_000)).await;
            }
        };
        self.io.run(ready).unwrap();
    }

    /// Each record is the one that was appended at its offset.
    fn check(&self, answered: Offset) {
        let log = &self.log;
        assert!(log.log_end() >= answered, "{answered} was answered");
        let found = self.io.run(read_from(log, log.log_start(), 100_000));
        for (offset, value) in found.unwrap() {
            let of = u64::from_be_bytes(*value.first_chunk().unwrap());
            assert_eq!(of, offset as u64, "a deleted record is back");
        }
    }
}

fn small_tail(seed: u64, keeps_memory: bool) -> Simulation {
    Simulation::new(SimOptions {
        keeps_memory,
        buffers: 5,
        buffer_bytes: 16 * 1024,
        ..SimOptions::seeded(seed)
    })
}

fn waiting(simulation: &Simulation) -> usize {
    let paths = simulation.paths(HOST);
    let names = paths.iter().filter_map(|path| path.to_str());
    names.filter(|name| name.ends_with(".recycled.tmp")).count()
}

/// Batches are a few bytes shorter than some sectors, so that those end at every place of a header.
#[test]
fn no_crash_gives_a_deleted_batch_a_new_offset() {
    for_each_seed(60, |seed| {
        let batch_bytes = [4096, 1536, 8192][seed as usize % 3] - 1 - seed as usize / 3 % 20;
        let simulation = small_tail(seed, seed / 2 % 2 == 0);
        let answered = Cell::new(Offset(0));
        for life in 0..6 {
            let busy = Busy::boot(&simulation, batch_bytes, seed % 2 == 0);
            busy.check(answered.get());
            let (kind, level) = match life % 3 {
                0 => (CrashKind::ProcessKilled, Level::Kept),
                _ => (CrashKind::PowerLost, Level::Flushed),
            };
            let run: Result<(), _> = busy.io.run(async {
                busy.step_until(|| busy.shared.take_recycled_count() > 0)
                    .await;
                simulation.crash_after(HOST, 1 + busy.io.random_u64() % 40, kind);
                loop {
                    answered.set(busy.step(level).await);
                }
            });
            assert!(run.is_err(), "the crash ends the run");
        }
        Busy::boot(&simulation, batch_bytes, false).check(answered.get());
        assert_eq!(waiting(&simulation), 0);
    });
}

#[test]
fn files_are_given_back_once_the_log_slows_down_or_the_disk_gets_full() {
    for is_full in [false, true] {
        let simulation = small_tail(1, false);
        let busy = Busy::boot(&simulation, 4_000, false);
        let Busy { io, log, .. } = &busy;
        busy.have_a_file_wait(&simulation);
        io.run(log.retention().enforce_retention(0))
            .unwrap()
            .unwrap();
        assert!(waiting(&simulation) > 0);
        let later = io.now().after_ms(RECYCLING_TWO_SEGMENTS_MS);
        match is_full {
            true => simulation.set_disk_bytes(HOST, log.bytes() + 1),
            false => io.run(io.sleep_until(later)).unwrap(),
        }
        io.run(io.sleep_until(io.now().after_ms(1_000))).unwrap();
        io.run(log.retention().enforce_retention(0))
            .unwrap()
            .unwrap();
        assert_eq!(waiting(&simulation), 0);
    }
}

#[test]
fn a_large_disk_needs_less_than_an_eighth_free() {
    let simulation = small_tail(1, false);
    simulation.set_disk_bytes(HOST, 1 << 40);
    simulation.fill_disk(HOST, Some(1 << 30));
    Busy::boot(&simulation, 4_000, false).have_a_file_wait(&simulation);
    assert!(waiting(&simulation) > 0);
}

/// The offsets of their batches could come again.
#[test]
fn no_file_waits_beyond_a_cut_and_the_log_goes_on_without() {
    let simulation = small_tail(2, false);
    let busy = Busy::boot(&simulation, 4_000, false);
    let Busy { io, log, .. } = &busy;
    busy.have_a_file_wait(&simulation);
    io.run(log.truncation().truncate(log.log_start()))
        .unwrap()
        .unwrap();
    assert_eq!(waiting(&simulation), 0);
    log.begin_epoch(LeaderEpoch(2));
    busy.shared.take_recycled_count();
    io.run(busy.step_until(|| busy.shared.take_recycled_count() > 0))
        .unwrap();
    busy.check(log.log_end());
    busy.have_a_file_wait(&simulation);
    io.run(log.delete()).unwrap().unwrap();
    assert_eq!(simulation.paths(HOST), Vec::<&Path>::new());
}
