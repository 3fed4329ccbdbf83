//! What the tasks of a shard share: its partitions, the metadata that it has come to, and the way to the other shards.
//!
//! A shard is one thread, one ring and the partitions that it owns; nothing of it is shared with other threads but through the mesh and the
//! placement table. What runs on it is above: `server` takes its messages and serves its clients.

pub(crate) mod backup_port;
pub mod calls;
pub(crate) mod deletion;
pub mod load;
pub mod metadata;
pub(crate) mod owner_reports;
mod partition_tasks;
pub(crate) mod recovery;
pub(crate) mod schemas;
pub(crate) mod services;
pub mod storage;
pub(crate) mod task_state;

use self::backup_port::BackupPort;
use self::calls::broker_calls::BrokerCalls;
use self::calls::mesh::Sender;
use self::calls::message::{ControlMessage, Message};
use self::calls::peers::Peers;
use self::calls::transaction_router::TransactionRouter;
use self::load::placement::Placement;
use self::metadata::ready::Readiness;
use self::metadata::report::Openings;
use self::metadata::view::MetadataView;
use self::partition_tasks::PartitionTasks;
use self::recovery::health_state::{Health, Watermarks};
use self::recovery::new_epochs::NewEpochs;
use self::services::Services;
use self::storage::held::Held;
use self::storage::opening_turns::OpeningTurns;
use self::task_state::{ReplicationState, TieringContext};
use crate::connection::frame_memory::FrameMemory;
use crate::io::Io;
use crate::limits::Budgets;
use crate::log::LogShared;
use crate::log::remote::tier::{RemoteTier, StoreAccess};
use crate::metrics::{Metrics, ShardMetrics};
use crate::partition::Partition;
use crate::partition::admission::interruption::EarlyBatches;
use crate::partition::admission::lease::Lease;
use crate::partition::leader::cross_shard_appends::ForeignAppends;
use crate::partition::maintenance::worklist::{Task, Worklists};
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::partition::placement::shard_balance::LoadHistory;
use crate::partition::reading::response_memory::AnswerMemory;
use crate::security::Security;
use crate::settings::ShardSettings;
use crate::task::event::Event;
use crate::task::log_limit::LogLimit;
use crate::task::pace::Pace;
use control_api::ids::{BrokerId, TopicId};
use control_api::secured::SecretSource;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A periodic task misses the CPU's cache several times for each partition.
const STEPS_PER_VISIT: usize = 4;

/// What every shard of a broker is given at its start.
pub struct ShardParts<I: Io> {
    pub id: ShardId,
    pub broker: BrokerId,
    pub data: PathBuf,
    pub io: I,
    /// One sender per shard, this one's own included.
    pub peers: Vec<Sender<Message<I>>>,
    pub control: Sender<ControlMessage>,
    /// The index of the metadata that each shard has come to.
    pub reached: Arc<[AtomicU64]>,
    /// Until when this process may append and acknowledge.
    pub lease: Lease,
    pub early: EarlyBatches,
    pub placement: Placement,
    pub metrics: Metrics,
    /// Logs that are being opened, over all shards; the broker is ready once there are none.
    pub opening: Arc<AtomicUsize>,
    pub log_shared: Rc<LogShared>,
    /// Buffers that the tails of this shard's partitions may use.
    pub tail_buffers: usize,
    pub budgets: Budgets,
    pub settings: ShardSettings,
    /// Authenticates replication streams.
    pub secret: SecretSource,
    pub security: Arc<Security>,
    pub object_store: StoreAccess,
    /// The index of the metadata that is on the broker's disk.
    pub stored_index: Arc<AtomicU64>,
}

pub struct Shard<I: Io> {
    pub id: ShardId,
    pub data: PathBuf,
    pub budgets: Budgets,
    pub frame_memory: Rc<FrameMemory>,
    pub log_shared: Rc<LogShared>,
    pub partitions: Rc<Partitions<I>>,
    foreign_appends: Rc<ForeignAppends<I>>,
    pub(crate) services: Rc<Services<I>>,
    pub(crate) placement: Placement,
    load_history: RefCell<LoadHistory>,
    /// Deleted topics of which this shard still holds partitions.
    deleted_topics: RefCell<BTreeSet<TopicId>>,
    /// The topics that any metadata has shown as deleted since the start, until it is complete.
    deleted_at_start: RefCell<BTreeSet<TopicId>>,
    /// The replicas of undeleted topics that are yet to be opened.
    undeleted: RefCell<BTreeSet<PartitionKey>>,
    reviews: Reviews,
    /// Rises only when a route, an ACL or the state of a replica here changes. Most metadata changes leave it alone.
    routing_generation: Cell<u64>,
    /// The log of one of them may have failed.
    pub(crate) hindered: Rc<Event>,
    /// In an order, so that what goes through all of them does so in the same one in every run.
    held: RefCell<BTreeMap<PartitionKey, Held<I>>>,
    pub(crate) worklists: Rc<Worklists>,
    opening: Arc<AtomicUsize>,
    openings: Openings,
    pub(crate) new_epochs: Rc<NewEpochs<I>>,
    health: Health,
    watermarks: Watermarks,
    opening_turns: OpeningTurns,
    is_over_capacity: Cell<bool>,
    reached: Arc<[AtomicU64]>,
    pub replication: ReplicationState<I>,
    pub(crate) tiering: Rc<TieringContext<I>>,
    pub(crate) rewinds: PartitionTasks,
    missed_markers: PartitionTasks,
    /// The leaders that `self::metadata::slots::may_serve` has refused.
    withheld: RefCell<BTreeSet<PartitionKey>>,
    missed_marker_log: LogLimit,
}

/// The tasks that erase the files of deleted topics.
#[derive(Default)]
struct Reviews {
    is_retention_running: Cell<bool>,
    purges: self::deletion::purge_progress::PurgeReview,
}

impl<I: Io> Deref for Shard<I> {
    type Target = Services<I>;

    #[inline]
    fn deref(&self) -> &Services<I> {
        &self.services
    }
}

impl<I: Io> Shard<I> {
    pub fn new(parts: ShardParts<I>) -> Rc<Self> {
        let answer_memory = AnswerMemory::new(
            parts.tail_buffers * parts.io.buffer_bytes() / 2,
            parts.budgets.copied_records,
        );
        let partitions = Partitions::with_remote(
            parts.io.clone(),
            parts.lease,
            parts.early,
            answer_memory,
            parts.metrics.transactions.clone(),
            RemoteTier::new(
                parts.io.clone(),
                parts.object_store,
                &parts.budgets,
                parts.metrics.tiering.clone(),
            ),
        );
        let partitions = Rc::new(partitions);
        let logs_at_start = (parts.budgets.logs_opened_at_start()).min(parts.io.files_max());
        let frame_memory = Rc::new(FrameMemory::within(parts.budgets));
        let metadata = Rc::new(MetadataView::new(parts.io.clone(), parts.stored_index));
        let peers = Peers::new(parts.io.clone(), parts.id, parts.peers, parts.control);
        let transaction_router = Rc::new(TransactionRouter {
            shard: parts.id,
            broker: parts.broker,
            io: parts.io.clone(),
            metadata: metadata.clone(),
            partitions: partitions.clone(),
            peers: peers.clone(),
            broker_calls: BrokerCalls::new(parts.metrics.replicas.call_failures.clone()),
        });
        let services = Rc::new(Services {
            owner_reports: Default::default(),
            schema_cache: Default::default(),
            schema_index: Default::default(),
            broker: parts.broker,
            lease: partitions.lease.clone(),
            io: parts.io.clone(),
            metadata: metadata.clone(),
            peers: peers.clone(),
            transaction_router,
            readiness: Readiness {
                id: parts.id,
                io: parts.io.clone(),
                metadata: metadata.clone(),
                partitions: partitions.clone(),
                peers: peers.clone(),
                reached: parts.reached.clone(),
                opening: parts.opening.clone(),
            },
            security: parts.security,
            secret: parts.secret,
            metrics: Rc::new(ShardMetrics::new(parts.metrics)),
            settings: parts.settings,
            started_at: parts.io.now(),
            stopping: Cell::new(false),
        });
        Rc::new(Shard {
            id: parts.id,
            data: parts.data,
            budgets: parts.budgets,
            replication: ReplicationState {
                frame_memory: Rc::new(frame_memory.for_replication()),
                selects_replicas: Cell::new(false),
                newly_led: RefCell::default(),
                resigned_leaders: RefCell::default(),
            },
            tiering: Rc::new(TieringContext {
                services: services.clone(),
                partitions: partitions.clone(),
                backup: BackupPort::default(),
                retention_due: RefCell::default(),
            }),
            services,
            frame_memory,
            log_shared: parts.log_shared,
            foreign_appends: ForeignAppends::new(partitions.clone()),
            new_epochs: NewEpochs::new(parts.io, partitions.uncommitted_deletions.clone()),
            partitions,
            placement: parts.placement,
            load_history: RefCell::default(),
            deleted_topics: RefCell::default(),
            deleted_at_start: RefCell::default(),
            undeleted: RefCell::default(),
            reviews: Reviews::default(),
            routing_generation: Cell::new(0),
            hindered: Rc::default(),
            held: RefCell::default(),
            worklists: Rc::default(),
            opening: parts.opening,
            openings: Openings::default(),
            health: Health::default(),
            watermarks: Watermarks::default(),
            opening_turns: OpeningTurns::new(logs_at_start),
            is_over_capacity: Cell::new(false),
            reached: parts.reached,
            rewinds: PartitionTasks::default(),
            missed_markers: PartitionTasks::default(),
            withheld: RefCell::default(),
            missed_marker_log: LogLimit::default(),
        })
    }

    /// Warns once each time that the partitions outgrow the memory.
    fn check_partition_count(&self) {
        let (partitions, capacity) = (self.held.borrow().len(), self.budgets.partitions);
        let is_over = partitions > capacity;
        if !self.is_over_capacity.replace(is_over) && is_over {
            tracing::warn!(
                shard = self.id.0,
                partitions,
                capacity,
                "too many partitions for the memory; the broker may be OOM-killed unless it gets more"
            );
        }
    }

    pub(crate) fn routing_generation(&self) -> u64 {
        self.routing_generation.get()
    }

    fn note_routing_change(&self) {
        self.routing_generation.set(self.routing_generation() + 1);
    }

    /// The partitions that this shard has, open or not.
    pub(crate) fn held_keys(&self) -> Vec<PartitionKey> {
        self.held.borrow().keys().copied().collect()
    }

    /// Fetches that wait for what comes next in partitions of this shard, each as often as it names one.
    pub fn parked_fetches(&self) -> usize {
        let partitions = self.open_partitions();
        let parked = partitions.iter();
        parked.map(|partition| partition.parked_fetches()).sum()
    }

    /// How many partitions are being deleted or moved to `stray/`.
    pub(crate) fn leaving_count(&self) -> usize {
        let held = self.held.borrow();
        held.values()
            .filter(|it| matches!(it, Held::Leaving(_)))
            .count()
    }

    /// Whether every shard of this broker has the metadata of this index.
    pub(crate) fn have_all_reached(&self, index: u64) -> bool {
        (self.reached.iter()).all(|it| it.load(Ordering::Acquire) >= index)
    }

    /// A partition whose log is open here, whoever leads it.
    pub(crate) fn open_partition(&self, key: PartitionKey) -> Option<Rc<Partition<I>>> {
        match self.held.borrow().get(&key) {
            Some(Held::Open(partition)) => Some(partition.clone()),
            Some(Held::Opening(_) | Held::Failed | Held::Leaving(_)) | None => None,
        }
    }

    /// How many partitions this shard has, open or not.
    pub(crate) fn held_count(&self) -> usize {
        self.held.borrow().len()
    }

    /// The partitions whose logs have failed, or could not be opened.
    fn failed_partitions(&self) -> Vec<PartitionKey> {
        let held = self.held.borrow();
        let failed = held.iter().filter(|(_, held)| held.has_failed());
        failed.map(|(key, _)| *key).collect()
    }

    /// The partitions whose logs are open here.
    pub fn open_partitions(&self) -> Vec<Rc<Partition<I>>> {
        let held = self.held.borrow();
        let open = held.values().filter_map(|held| match held {
            Held::Open(partition) => Some(partition.clone()),
            Held::Opening(_) | Held::Failed | Held::Leaving(_) => None,
        });
        open.collect()
    }

    /// Takes the open partitions off a periodic task's worklist, in the order of their keys.
    pub(crate) fn take_work(&self, task: Task) -> Vec<(PartitionKey, Rc<Partition<I>>)> {
        let keys = self.worklists.take(task);
        self.metrics.periodic_visits.inc_by(keys.len() as u64);
        let open = keys.into_iter().filter_map(|key| {
            let partition = self.open_partition(key)?;
            partition.worklists().taken(task);
            Some((key, partition))
        });
        open.collect()
    }

    /// As [`Shard::take_work`], for a task whose list may hold every partition. Requests run in between, and so may another visit, which
    /// continues with the same list.
    pub(crate) async fn visit_work(
        &self,
        task: Task,
        mut visit: impl FnMut(PartitionKey, Rc<Partition<I>>),
    ) {
        let mut pace = Pace::default();
        for _ in 0..self.worklists.sort(task) {
            let Some(key) = self.worklists.pop(task) else {
                return;
            };
            self.metrics.periodic_visits.inc();
            if let Some(partition) = self.open_partition(key) {
                partition.worklists().taken(task);
                visit(key, partition);
            }
            pace.steps(STEPS_PER_VISIT).await;
        }
    }

    /// Puts every open partition on a task's worklist.
    pub(crate) fn list_all(&self, task: Task) {
        for partition in self.open_partitions() {
            partition.worklists().join(task);
        }
    }
}
