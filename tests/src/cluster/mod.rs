//! Whole clusters in the simulated world: real brokers, the control plane's pure state machines and clients, in one thread from one seed.
//!
//! ```text
//!   run.rs        one history: clients at work, while things go wrong, until all is well again
//!     ├── workload.rs  producers and consumers; topics.rs: topics that come and go; operator.rs: replicas that move, leaders that are elected
//!     │     └── keyed.rs  compacted topics and their records
//!     ├── transactional/  transactional producers, zombies and `read_committed` consumers
//!     ├── share/       the members of a share group
//!     ├── mirror.rs    a second cluster that mirrors this one
//!     ├── backup.rs    restores copies of the bucket, and checks the reported recovery point
//!     ├── troubles.rs  crashes, lost power and disks, cuts, stops, clocks
//!     │     ├── wrong_clock.rs, vanishing.rs  a clock that is off by weeks, directories that are removed
//!     │     └── scenarios.rs, damage.rs  unclean elections, restored disks, flipped bits, missing files (kinds.rs says which)
//!     ├── undeletion.rs  topics that are deleted under their clients, and come back
//!     ├── controller_restore.rs  controllers that are lost, and restored from the brokers
//!     ├── balancing.rs  decommissions and dead brokers, and what must hold of the balancer
//!     ├── healing.rs   replacing a dead broker must not fill the other disks
//!     ├── incident.rs  writes must succeed while partial_faults.rs last
//!     ├── checks/      what must hold, one file each
//!     └── Cluster     N hosts, each with the broker that `Assembly` makes (broker.rs)
//!           ├── object_store.rs  the bucket of tiered topics, and its faults; bucket_restore.rs restores the cluster from it
//!           └── door.rs ──> control.rs    what the broker's link says to controllers, late, lost or twice
//! ```
//! Production's code runs unchanged; what it runs on is in `sim`.

#![allow(clippy::unwrap_used, reason = "what is unexpected here fails the test")]

pub mod backup;
mod balancing;
pub mod broker;
pub mod bucket_restore;
pub mod by_id;
pub mod checks;
pub mod client;
pub mod committed;
pub mod control;
pub mod controller_restore;
pub mod coverage;
pub mod customer;
mod damage;
pub mod door;
pub mod full_disk;
pub mod healing;
pub mod history;
pub mod incident;
pub mod keyed;
pub mod kinds;
pub mod logged_effects;
pub mod losses;
mod mirror;
pub mod object_store;
pub mod operator;
pub mod partial_faults;
mod probes;
pub mod run;
mod scenarios;
pub mod shard_moves;
pub mod share;
mod small_budgets;
pub mod stored;
mod topics;
pub mod transactional;
pub mod troubles;
pub mod undeletion;
pub mod undo;
mod vanishing;
pub mod workload;
mod wrong_clock;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::Future;
use std::ops::RangeInclusive;
use std::rc::Rc;

use control_api::ids::{BrokerId, Incarnation};
use control_api::image::PartitionRecord;
use control_api::level::Level;
use control_api::message::{ConfigChange, ConfigOperation, ConfigResource};
use controlplane::command::MetaCommand;
use dataplane::io::Io;

use crate::sim::{CrashKind, SimIo, SimOptions, Simulation};
use broker::{BrokerOptions, JournalOptions, OLD_BUFFERS, PORT, Process, TAIL_BUFFERS};
use by_id::Place;
use control::ControlPlane;
use coverage::{Coverage, Effect};
use customer::Customer;
use object_store::Bucket;

/// How often the controllers look for brokers that are silent.
const LOOK_MS: u64 = 50;

/// The host of all clients.
const CLIENTS: &str = "clients";
const CONTROLLERS: &str = "controllers";

/// The last process of each broker, whether it lives or not.
pub type Processes = Rc<RefCell<BTreeMap<BrokerId, Process>>>;

pub struct Cluster {
    pub simulation: Simulation,
    pub control: Rc<RefCell<ControlPlane>>,
    /// The host of all clients.
    pub clients: SimIo,
    pub processes: Processes,
    /// A write to a log was made to fail: nothing else ends one while its process lives.
    pub logs_may_fail: bool,
    /// Processes that had failed logs when others took their places. What they said of it may still be on its way.
    pub replaced_with_failed_logs: Vec<Incarnation>,
    pub coverage: Coverage,
    pub bucket: Option<Rc<Bucket>>,
    brokers: RangeInclusive<i32>,
    shards: usize,
    tail_buffers: usize,
    /// With a journal, each process also draws its number of shards.
    journal: Option<JournalOptions>,
    /// The processes that live.
    running: BTreeMap<BrokerId, SimIo>,
}

impl Cluster {
    /// Controllers that lead, and brokers 1 to `brokers`, none of which runs yet.
    pub fn new(options: SimOptions, brokers: i32, shards: usize) -> Cluster {
        Cluster::with_journal(options, brokers, shards, None)
    }

    pub fn with_journal(
        options: SimOptions,
        brokers: i32,
        shards: usize,
        journal: Option<JournalOptions>,
    ) -> Cluster {
        Cluster::with_control(ControlPlane::new(), options, brokers, shards, journal)
    }

    pub fn with_control(
        control: ControlPlane,
        options: SimOptions,
        brokers: i32,
        shards: usize,
        journal: Option<JournalOptions>,
    ) -> Cluster {
        Cluster::with_store(control, options, (brokers, shards), journal, false)
    }

    pub fn with_store(
        control: ControlPlane,
        options: SimOptions,
        (brokers, shards): (i32, usize),
        journal: Option<JournalOptions>,
        has_store: bool,
    ) -> Cluster {
        let simulation = Simulation::new(options);
        let control = Rc::new(RefCell::new(control));
        start_controllers(&simulation.boot(CONTROLLERS), &control);
        let clients = simulation.boot(CLIENTS);
        let mut cluster = Cluster {
            bucket: has_store.then(|| Bucket::new(clients.clone(), control.clone())),
            clients,
            simulation,
            control,
            processes: Processes::default(),
            logs_may_fail: false,
            replaced_with_failed_logs: Vec::new(),
            coverage: Coverage::default(),
            brokers: 1..=brokers,
            shards,
            tail_buffers: TAIL_BUFFERS.min(options.buffers - OLD_BUFFERS),
            journal,
            running: BTreeMap::new(),
        };
        cluster.brokers().for_each(|id| cluster.boot(id));
        cluster
    }

    /// Another cluster of the same shape in the same world. Its brokers have these ids.
    fn beside(&self, brokers: RangeInclusive<i32>, has_store: bool) -> Cluster {
        let control = Rc::new(RefCell::new(ControlPlane::named("second", Level::NEWEST)));
        start_controllers(&self.simulation.boot("second controllers"), &control);
        let bucket = || Bucket::new(self.clients.clone(), control.clone());
        let mut cluster = Cluster {
            bucket: has_store.then(bucket),
            simulation: self.simulation.borrowed(),
            control,
            clients: self.clients.clone(),
            processes: Processes::default(),
            logs_may_fail: true,
            replaced_with_failed_logs: Vec::new(),
            coverage: Coverage::default(),
            brokers,
            running: BTreeMap::new(),
            ..*self
        };
        cluster.brokers().for_each(|id| cluster.boot(id));
        cluster
    }

    pub fn brokers(&self) -> impl Iterator<Item = BrokerId> + use<> {
        self.brokers.clone().map(BrokerId)
    }

    /// One more client.
    pub fn customer(&self) -> Customer {
        Customer::of(self.clients.clone(), self.brokers.clone())
    }

    /// Starts a broker's process, on whatever its last one left.
    pub fn boot(&mut self, id: BrokerId) {
        if let Some(before) = self.processes.borrow().get(&id)
            && before.has_failed_logs()
        {
            self.replaced_with_failed_logs.push(before.incarnation);
        }
        self.count_storage_effects(id);
        let io = self.simulation.boot(&host(id));
        let options = BrokerOptions {
            id,
            port: port(id),
            shards: match self.journal {
                Some(_) => 1 + self.draw(self.shards as u64 + 1) as usize,
                None => self.shards,
            },
            journal: self.journal,
            spares: 0,
            tail_buffers: self.tail_buffers,
            is_busy: true,
        };
        let process = broker::start_with_store(&io, options, &self.control, self.bucket.clone());
        self.processes.borrow_mut().insert(id, process);
        self.running.insert(id, io);
    }

    /// The broker's process dies, with its host if it is the power that fails.
    pub fn crash(&mut self, id: BrokerId, kind: CrashKind) {
        if let Some(io) = self.running.remove(&id) {
            io.crash(kind);
            if kind == CrashKind::ProcessKilled {
                self.control.borrow_mut().presume_dead(id);
            }
        }
    }

    /// The broker's process dies, and everything on its disk is gone.
    pub fn lose_disk(&mut self, id: BrokerId) {
        self.crash(id, CrashKind::ProcessKilled);
        self.simulation.exchange_disk(&host(id));
    }

    /// The process of a broker that runs.
    pub fn running(&self, id: BrokerId) -> Option<&SimIo> {
        self.running.get(&id)
    }

    /// Whether the broker's process was started and has not ended.
    pub fn is_alive(&self, id: BrokerId) -> bool {
        self.running(id).is_some() && self.processes.borrow()[&id].ended.borrow().is_none()
    }

    /// Whether the broker's latest process is alive, registered, unfenced and healthy.
    pub fn is_in_service(&self, id: BrokerId) -> bool {
        let (control, process) = (self.control.borrow(), &self.processes.borrow()[&id]);
        let current = control.image().brokers.get(&id).is_some_and(|record| {
            record.incarnation == process.incarnation && !record.fenced && !record.shutting_down
        });
        // A dead broker may not be fenced yet.
        current && self.is_alive(id) && !process.leaving.get() && !process.has_failed_logs()
    }

    /// Whether a shard of any broker takes its disk for full.
    pub fn has_full_disk(&self) -> bool {
        self.processes.borrow().values().any(|process| {
            let shards = process.shards.borrow();
            shards.iter().any(|it| it.shard.log_shared.disk.is_full())
        })
    }

    /// What the controllers know of a partition.
    pub fn partition(&self, place: &Place) -> Option<PartitionRecord> {
        let control = self.control.borrow();
        let topic = control.image().topics.get(&place.id)?;
        topic.partitions.get(place.partition as usize).cloned()
    }

    /// All partitions that the controllers know.
    pub fn places(&self) -> Vec<Place> {
        let control = self.control.borrow();
        let places = control.image().topics.values().flat_map(|topic| {
            (0..topic.partitions.len() as i32).map(|partition| Place {
                id: topic.id,
                topic: topic.name.as_str().into(),
                partition,
            })
        });
        places.collect()
    }

    /// The partitions that have a replica on this broker.
    pub fn places_on(&self, id: BrokerId) -> Vec<Place> {
        let mut places = self.places();
        places.retain(|place| self.partition(place).unwrap().replicas.contains(&id));
        places
    }

    /// Changes settings at the controllers directly.
    pub fn set_configs(&self, resource: ConfigResource, configs: &[(&str, &str)]) {
        let set = |&(name, value): &(&str, &str)| ConfigOperation::Set(name.into(), value.into());
        let change = ConfigChange {
            resource,
            operations: configs.iter().map(set).collect(),
            replace_all: false,
        };
        let command = MetaCommand::AlterConfigs {
            changes: vec![change],
            list_defaults: Default::default(),
        };
        self.control.borrow_mut().propose(&command);
    }

    /// For tests that need an unreachable follower to stay in the ISR until it lags.
    pub fn tolerate_slow_replicas(&self) {
        self.set_configs(
            ConfigResource::Broker(None),
            &[("replica.slow.threshold.ms", "0")],
        );
    }

    /// A random number below `end`.
    pub fn draw(&self, end: u64) -> u64 {
        self.clients.random_u64() % end
    }

    /// A random one of these, unless there are none.
    pub fn pick<T>(&self, mut choices: Vec<T>) -> Option<T> {
        let index = self.draw(choices.len().max(1) as u64) as usize;
        (!choices.is_empty()).then(|| choices.swap_remove(index))
    }

    /// Adds what the broker's latest process has recycled, journaled and cleaned to the coverage. Called once for each process.
    fn count_storage_effects(&self, id: BrokerId) {
        let Some(process) = self.processes.borrow().get(&id).cloned() else {
            return;
        };
        for running in process.shards.borrow().iter() {
            let (families, shard) = (
                &running.shard.metrics.families,
                running.shard.id.0.to_string(),
            );
            for (effect, family) in [
                (Effect::SegmentRecycled, &families.segments_recycled),
                (Effect::JournalWritten, &families.writes.journal_writes),
                (Effect::JournalFull, &families.writes.journal_waits),
            ] {
                self.coverage
                    .add(effect, family.with_label_values(&[&shard]).get());
            }
            let cleaner = families.cleaner.of_shard(&shard);
            for (effect, counter) in [
                (Effect::CleanerPass, cleaner.passes),
                (Effect::CleanerPassFailed, cleaner.failures),
                (Effect::TombstoneRemoved, cleaner.removed_tombstones),
            ] {
                self.coverage.add(effect, counter.get());
            }
        }
    }

    /// The thread of one of its shards.
    pub fn any_shard(&self, id: BrokerId) -> Option<SimIo> {
        let shard = self.clients.random_u64() as usize % self.shards;
        Some(self.running(id)?.on_thread(1 + shard))
    }

    /// Runs the world until the clients' work is done.
    pub fn run<F: Future>(&self, work: F) -> F::Output {
        self.clients.run(work).unwrap_or_else(|stopped| {
            let events = self.simulation.recent_events();
            let last = events.iter().rev().take(20).rev();
            last.for_each(|event| eprintln!("{event}"));
            panic!("the run ended {stopped:?}")
        })
    }

    pub fn pass(&self, ms: u64) {
        let end = self.clients.now().after_ms(ms);
        self.run(self.clients.sleep_until(end));
    }
}

fn start_controllers(host: &SimIo, control: &Rc<RefCell<ControlPlane>>) {
    let (io, control) = (host.clone(), control.clone());
    host.spawn(async move {
        loop {
            io.sleep_until(io.now().after_ms(LOOK_MS)).await;
            let mut control = control.borrow_mut();
            control.clock_offset_ms = io.host_clock_ms() - io.now().as_ms();
            control.tick(io.now());
        }
    });
}

pub fn host(id: BrokerId) -> String {
    format!("broker-{id}")
}

/// Where a broker listens.
pub fn port(id: BrokerId) -> u16 {
    PORT + id.0 as u16 - 1
}
