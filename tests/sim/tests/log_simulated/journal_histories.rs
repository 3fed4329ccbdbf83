//! Random histories of logs that share journals: appends of all sizes, truncation, deletion, reopening, retention, resizing and refused
//! operations, until the process is killed or the power fails, also during a replay. Each life may have another number of shards.
//!
//! What was acknowledged must be there afterwards, and a log must hold nothing but a prefix of what it held.

use std::cell::RefCell;

use dataplane_log::log::journal::{self, JournalConfig};
use dataplane_log::log::{Level, LogError, is_shortage};
use sim_io::journal::JournalOptions;
use sim_io::sim::{CrashKind, FaultPlan};
use sim_io::sweep::for_each_seed;

use super::journal::directory;
use super::*;

const LOGS: usize = 4;
const LIVES: u64 = 4;

/// What is known of one log.
#[derive(Default)]
struct Model {
    /// By offset.
    values: Vec<Vec<u8>>,
    /// Retention may have deleted what lies before.
    start: usize,
    kept: usize,
    flushed: usize,
    /// A deletion has begun, so any part of the log may be gone.
    is_deleted: bool,
}

struct Driver {
    io: SimIo,
    shared: Rc<LogShared>,
    number: usize,
    config: LogConfig,
    model: Rc<RefCell<Model>>,
}

impl Driver {
    fn draw(&self, below: usize) -> usize {
        self.io.random_u64() as usize % below
    }

    async fn open(&self) -> Log<SimIo> {
        let path = directory(self.number);
        loop {
            let (io, shared) = (self.io.clone(), Rc::clone(&self.shared));
            match Log::open(
                io,
                shared,
                Path::new(&path),
                self.config,
                Rc::new(Leadership::default()),
            )
            .await
            {
                Ok(log) => return log,
                Err(LogError::Io(error)) if is_shortage(&error) => self.pause(20).await,
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn pause(&self, ms: usize) {
        self.io.sleep_until(self.io.now().after_ms(ms as u64)).await;
    }

    /// Opens the log and compares it with the model, which then takes over what was found.
    async fn recover(&self) -> Log<SimIo> {
        let mut log = self.open().await;
        if self.model.borrow().is_deleted {
            log.delete().await.unwrap();
            log = self.open().await;
            self.model.take();
        }
        self.check(&log).await;
        let (mut model, end) = (self.model.borrow_mut(), log.log_end().0 as usize);
        assert!(
            end >= model.kept,
            "log {} ends at {end}, before {}",
            self.number,
            model.kept
        );
        model.values.truncate(end);
        (model.kept, model.flushed) = (end, end);
        log
    }

    async fn check(&self, log: &Log<SimIo>) {
        let found = read_from(log, log.log_start(), 100_000).await;
        let model = self.model.borrow();
        assert!(
            log.log_start().0 as usize <= model.start,
            "log {} starts too late",
            self.number
        );
        for (offset, value) in found {
            let is_expected = model.values.get(offset as usize) == Some(&value);
            assert!(
                is_expected,
                "log {} has a wrong record at {offset}",
                self.number
            );
        }
    }

    async fn run(self, mut log: Log<SimIo>, has_refusals: bool) {
        loop {
            match self.draw(40) {
                0..2 => self.truncate(&log).await,
                // A log that is closed takes a refusal for a failure.
                2 if !has_refusals => {
                    self.model.borrow_mut().is_deleted = true;
                    log.delete().await.unwrap();
                    log = self.open().await;
                    self.model.take();
                }
                3 if !has_refusals => {
                    log.close().await.unwrap();
                    log = self.open().await;
                }
                4 if !has_refusals => self.check(&log).await,
                5 => drop(log.checkpoints().checkpoint().await),
                8..11 => drop(log.checkpoints().advance_recovery_point().await),
                6 | 7 if self.config.retention_bytes >= 0 => {
                    // The crash may come before retention returns.
                    self.model.borrow_mut().start = log.high_watermark().0 as usize;
                    drop(
                        log.retention()
                            .enforce_retention(self.io.wall_clock_ms())
                            .await,
                    );
                    self.model.borrow_mut().start = log.log_start().0 as usize;
                }
                _ => self.produce(&log).await,
            }
            assert!(!log.is_poisoned());
            self.pause(self.draw(3)).await;
        }
    }

    async fn produce(&self, log: &Log<SimIo>) {
        log.begin_epoch(LeaderEpoch(1));
        for _ in 0..=self.draw(3) {
            let bytes_max = [300, 3_000, 3_000, 12_000, 12_000, 70_000][self.draw(6)];
            let value = value(self.io.random_u64(), self.draw(bytes_max));
            let acknowledgement =
                [Acknowledgement::FromMemory, Acknowledgement::AfterFlush][self.draw(2)];
            match try_append_for(log, &one(&value), acknowledgement) {
                Ok(_) => self.model.borrow_mut().values.push(value),
                Err(AppendError::Busy) => log.appender().room(value.len() + 100).await,
                Err(error) => assert_eq!(error, AppendError::Stalled),
            }
        }
        let level = [Level::Kept, Level::Flushed][self.draw(2)];
        let _ = log.wait(log.log_end(), level).await;
        let mut model = self.model.borrow_mut();
        (model.kept, model.flushed) = (log.kept().0 as usize, log.flushed().0 as usize);
    }

    async fn truncate(&self, log: &Log<SimIo>) {
        let to = (log.log_end().0 - 1 - self.draw(6) as i64).max(log.log_start().0);
        {
            let mut model = self.model.borrow_mut();
            (model.kept, model.flushed) =
                (model.kept.min(to as usize), model.flushed.min(to as usize));
        }
        if let Ok(end) = log.truncation().truncate(Offset(to)).await {
            self.model.borrow_mut().values.truncate(end.0 as usize);
        }
    }
}

/// Returns how many journal writes there were.
fn history(seed: u64) -> u64 {
    let simulation = Simulation::new(SimOptions {
        buffers: 12,
        buffer_bytes: 64 * 1024,
        keeps_memory: seed % 2 == 1,
        allocates: seed % 7 != 6,
        ..SimOptions::seeded(seed)
    });
    let options = JournalOptions {
        slots: 2 + (seed / 2 % 4) as usize,
        staged_ms_max: [10, 10_000][(seed / 8 % 2) as usize],
    };
    let refusals = [0, 0, 10_000][(seed % 3) as usize];
    let config = |log: usize| LogConfig {
        segment_bytes: 128 * 1024,
        retention_ms: -1,
        retention_bytes: [-1, 100_000][log % 2],
        write_caching: (seed / 5 + log as u64).is_multiple_of(3),
        flush_ms: 20,
        ..LogConfig::default()
    };
    let models: [Rc<RefCell<Model>>; LOGS] = Default::default();
    let crash_kind =
        |io: &SimIo| [CrashKind::PowerLost, CrashKind::ProcessKilled][io.random_u64() as usize % 2];
    let crashed = |kind| {
        for mut model in models
            .iter()
            .map(|model| model.borrow_mut())
            .filter(|_| kind == CrashKind::PowerLost)
        {
            model.kept = model.flushed;
        }
    };
    let mut journal_writes = 0;
    for life in 0..=LIVES {
        simulation.set_faults(FaultPlan::default());
        let io = simulation.boot(HOST);
        if io.random_u64().is_multiple_of(2) {
            let kind = crash_kind(&io);
            simulation.crash_after(HOST, 1 + io.random_u64() % 50, kind);
            let replaying = async {
                loop {
                    io.replay(Path::new(DATA)).await;
                }
            };
            let _: Result<(), _> = io.run(replaying);
            crashed(kind);
        }
        let first = simulation.boot(HOST);
        let shards = Vec::from_iter((0..=first.random_u64() as usize % 2).map(|shard| {
            let io = if shard == 0 {
                first.clone()
            } else {
                first.another_shard()
            };
            let kept = io.run(io.replay(Path::new(DATA))).unwrap();
            (io, LogShared::new(Vec::new(), SpareSegments::none(), kept))
        }));
        for (shard, (io, shared)) in shards.iter().enumerate() {
            shared.set_synced_segments(first.synced_segments());
            shared.in_place.set_limit(4);
            journal::start(
                io,
                shared,
                JournalConfig {
                    shard,
                    ..options.initial().config()
                },
            );
            shared.journal.allow();
            shared.journal.allow_level_12_entries();
            // Without a backup the journal keeps its size.
            if !(seed / 3).is_multiple_of(4) {
                shared.journal.allow_backup();
                shared.allow_interim_checkpoints(0);
            }
            io.spawn(options.resize_at_random(io.clone(), Rc::clone(shared), 20));
        }
        let drivers = Vec::from_iter(models.iter().enumerate().map(|(number, model)| {
            let (io, shared) = shards[number % shards.len()].clone();
            let driver = Driver {
                io,
                shared,
                number,
                config: config(number),
                model: Rc::clone(model),
            };
            let log = first.run(driver.recover()).unwrap();
            (driver, log)
        }));
        if life == LIVES {
            break;
        }
        for (driver, log) in drivers {
            driver.io.clone().spawn(driver.run(log, refusals > 0));
        }
        simulation.set_faults(FaultPlan {
            refusals,
            ..FaultPlan::default()
        });
        let kind = crash_kind(&first);
        simulation.crash_after(HOST, 40 + first.random_u64() % 300, kind);
        assert_eq!(
            first.run(std::future::pending::<()>()),
            Err(sim_io::sim::Stopped::Crashed)
        );
        crashed(kind);
        journal_writes += shards
            .iter()
            .map(|(_, shared)| shared.take_write_counts().journal_writes)
            .sum::<u64>();
    }
    journal_writes
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_removed_comes_back() {
    let journal_writes = std::sync::atomic::AtomicU64::new(0);
    for_each_seed(24, |seed| {
        journal_writes.fetch_add(history(seed), std::sync::atomic::Ordering::Relaxed);
    });
    assert!(journal_writes.into_inner() > 0);
}
