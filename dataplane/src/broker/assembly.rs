//! A broker's parts, put together: its shards, the mesh between them, what the logs of each share, and the link to the control plane.
//!
//! The process and the simulator build the same broker here. They differ in where the parts run: [`super::run`] gives each a thread, the
//! simulator runs all of them on one.

use crate::backup;
use crate::control::{LinkMetrics, LinkParts};
use crate::io::{BLOCK_BYTES, Io};
use crate::limits::{Budgets, TAIL_BUFFER_BYTES};
use crate::log::budgets::BrokerBudgets;
use crate::log::journal::{self, JournalConfig};
use crate::log::limits::{BATCH_BYTES_MAX, CHUNKS_MAX, CHUNKS_MIN, JOURNAL_SLOTS_MAX};
use crate::log::remote::tier::StoreAccess;
use crate::log::{KeptMemory, LogShared, SpareSegments, SyncedSegments, spare};
use crate::metrics::Metrics;
use crate::partition::admission::interruption::EarlyBatches;
use crate::partition::admission::lease::Lease;
use crate::partition::placement::routes::ShardId;
use crate::replica::failures::FailureHistory;
use crate::replica::throttle::Throttles;
use crate::security::Security;
use crate::server::{Server, ServerParts, write_caching};
use crate::settings::ShardSettings;
use crate::shard::calls::mesh::{Receiver, Sender, inbox};
use crate::shard::calls::message::{ControlMessage, Message};
use crate::shard::load::placement::Placement;
use crate::shard::{Shard, ShardParts};
use control_api::clock::ClusterClock;
use control_api::ids::BrokerId;
use control_api::image::MetadataImage;
use control_api::message::BrokerRegistration;
use control_api::secured::SecretSource;
use prometheus::IntCounter;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

/// What a broker is like, whatever it runs on.
#[derive(Clone, Debug)]
pub struct Shape {
    pub broker: BrokerId,
    /// Exists already.
    pub data: PathBuf,
    pub shards: usize,
    /// Pooled buffers of each shard, for recent and for old bytes.
    pub buffers: usize,
    /// How many of them may be lent to connections.
    pub in_place_buffers: usize,
    pub budgets: Budgets,
    pub settings: ShardSettings,
    /// The size of each preallocated segment. The simulator's are smaller than the setting allows.
    pub spare_segment_bytes: u64,
    /// The journal of shard 0. Those of the others differ only in the shard.
    pub journal: Option<JournalConfig>,
    pub connections_max: usize,
    /// Authenticates replication streams.
    pub secret: SecretSource,
    pub security: Arc<Security>,
}

/// A broker of which nothing runs yet.
pub struct Assembly<I: Io> {
    /// Each starts on its own thread, if there are threads.
    pub shards: Vec<ShardSeat<I>>,
    pub link: LinkParts<I>,
    /// The way into the link, for whoever wants the process to end.
    pub control: Sender<ControlMessage>,
    /// Logs that are being opened, over all shards.
    pub opening: Arc<AtomicUsize>,
}

/// What a shard is started with.
pub struct ShardSeat<I: Io> {
    pub id: ShardId,
    /// What this process's replay has synced.
    pub synced_segments: SyncedSegments,
    common: Common<I>,
    inbox: Receiver<Message<I>>,
    backup: backup::Channels,
}

struct Common<I: Io> {
    shape: Arc<Shape>,
    peers: Vec<Sender<Message<I>>>,
    control: Sender<ControlMessage>,
    loads: Arc<[AtomicUsize]>,
    reached: Arc<[AtomicU64]>,
    lease: Lease,
    early: EarlyBatches,
    placement: Placement,
    replication_failures: FailureHistory,
    throttles: Throttles,
    budgets: BrokerBudgets,
    metrics: Metrics,
    thread_shortages: IntCounter,
    opening: Arc<AtomicUsize>,
    stored_index: Arc<AtomicU64>,
}

impl<I: Io> Clone for Common<I> {
    fn clone(&self) -> Self {
        Common {
            shape: self.shape.clone(),
            peers: self.peers.clone(),
            control: self.control.clone(),
            loads: self.loads.clone(),
            reached: self.reached.clone(),
            lease: self.lease.clone(),
            early: self.early.clone(),
            placement: self.placement.clone(),
            replication_failures: self.replication_failures.clone(),
            throttles: self.throttles.clone(),
            budgets: self.budgets.clone(),
            metrics: self.metrics.clone(),
            thread_shortages: self.thread_shortages.clone(),
            opening: self.opening.clone(),
            stored_index: self.stored_index.clone(),
        }
    }
}

impl<I: Io> Assembly<I> {
    /// `stored`: the metadata that the last process of this broker left on disk.
    pub fn new(
        shape: Shape,
        registration: BrokerRegistration,
        stored: MetadataImage,
        metrics: Metrics,
        link_metrics: LinkMetrics,
    ) -> Assembly<I> {
        if let SecretSource::Tls(tls) = &shape.secret
            && let Err(error) = tls.reload_in_background()
        {
            tracing::warn!(%error, "cannot start the TLS reload thread; replication may not use renewed certificates until a restart");
        }
        let (peers, inboxes): (Vec<Sender<Message<I>>>, Vec<_>) =
            (0..shape.shards).map(|_| inbox()).unzip();
        let (control, from_shards) = inbox();
        let (lease, endpoints) = (Lease::default(), shape.security.endpoints());
        let refuses_acls = shape.security.refuses_acls();
        let opening = Arc::new(AtomicUsize::new(0));
        let placement = Placement::new(shape.shards, shape.settings.active_shards_min);
        let has_replicas = (stored.topics.values().flat_map(|it| &it.partitions))
            .any(|it| it.replicas.contains(&shape.broker));
        if has_replicas {
            placement.activate_all();
        }
        let common = Common {
            loads: (0..shape.shards).map(|_| AtomicUsize::new(0)).collect(),
            reached: (0..shape.shards).map(|_| AtomicU64::new(0)).collect(),
            placement,
            budgets: BrokerBudgets::new(&shape.budgets, shape.shards),
            shape: Arc::new(shape),
            peers: peers.clone(),
            control: control.clone(),
            lease: lease.clone(),
            early: EarlyBatches::default(),
            replication_failures: FailureHistory::default(),
            throttles: Throttles::default(),
            thread_shortages: thread_shortages(&metrics),
            metrics,
            opening: opening.clone(),
            stored_index: Arc::new(AtomicU64::new(stored.index)),
        };
        let shards = inboxes
            .into_iter()
            .zip(backup::channels(peers.len()))
            .enumerate();
        let shards = shards.map(|(index, (inbox, backup))| ShardSeat {
            backup,
            id: ShardId(index),
            synced_segments: SyncedSegments::default(),
            common: common.clone(),
            inbox,
        });
        Assembly {
            shards: shards.collect(),
            link: LinkParts {
                registration,
                endpoints,
                refuses_acls,
                unflushed_topics: Vec::new(),
                follows_clean_stop: false,
                stored,
                shards: peers,
                inbox: from_shards,
                lease,
                clock: ClusterClock::unknown(),
                in_service: Arc::new(AtomicBool::new(false)),
                stored_index: common.stored_index,
                metrics: link_metrics,
            },
            control,
            opening,
        }
    }
}

impl<I: Io> ShardSeat<I> {
    /// Makes the shard and starts what runs beside it. It serves while the future is awaited, which ends when the broker stops.
    /// `sockets`: one for each of the broker's listeners, on the one shard that accepts clients.
    pub fn start(
        self,
        io: I,
        sockets: Vec<I::Listener>,
    ) -> (Rc<Shard<I>>, impl Future<Output = ()> + use<I>) {
        self.start_with_store(io, sockets, StoreAccess::default())
    }

    /// As [`ShardSeat::start`], for a broker that may have an object store.
    pub fn start_with_store(
        self,
        io: I,
        sockets: Vec<I::Listener>,
        object_store: StoreAccess,
    ) -> (Rc<Shard<I>>, impl Future<Output = ()> + use<I>) {
        let (id, common, inbox) = (self.id, self.common, self.inbox);
        let shape = common.shape;
        io.count_thread_shortages(common.thread_shortages);
        let chunks = chunk_buffers(shape.buffers);
        let spares = shape.data.join("spare");
        let own = shape.settings.spare_segments / shape.shards
            + usize::from(id.0 < shape.settings.spare_segments % shape.shards);
        let keeps = io
            .take_buffer()
            .is_some_and(|buffer| !buffer.notes().is_empty());
        // The other half is for what is being written, and for who reads.
        let answered_max = (shape.buffers - chunks) / 2 * io.buffer_bytes();
        let log_shared = LogShared::new(
            (0..chunks).filter_map(|_| io.take_buffer()).collect(),
            SpareSegments::new(
                spares.join(id.0.to_string()),
                own,
                shape.spare_segment_bytes,
            ),
            keeps.then(|| KeptMemory::new(&shape.data, answered_max as u64)),
        );
        log_shared.set_broker_budgets(common.budgets.clone());
        log_shared.in_place.set_limit(shape.in_place_buffers);
        log_shared.set_synced_segments(self.synced_segments);
        let tail_bytes = shape.buffers * io.buffer_bytes();
        (log_shared.disk).configure(&shape.data, id.0, shape.shards, tail_bytes);
        io.spawn(spare::replenish(io.clone(), Rc::clone(&log_shared)));
        if id.0 == 0 {
            io.spawn(spare::remove_unused(io.clone(), spares, shape.shards));
        }
        log_shared.producers.set_bytes_max(shape.budgets.producers);
        if let Some(first) = &shape.journal {
            let config = JournalConfig {
                shard: id.0,
                ..first.clone()
            };
            journal::start(&io, &log_shared, config);
            if id.0 == 0 {
                io.spawn(journal::remove_unused(
                    io.clone(),
                    first.clone(),
                    shape.shards,
                ));
            }
        }
        let shard = ShardParts {
            id,
            broker: shape.broker,
            data: shape.data.clone(),
            io: io.clone(),
            peers: common.peers,
            control: common.control,
            reached: common.reached,
            lease: common.lease,
            early: common.early,
            placement: common.placement,
            metrics: common.metrics,
            opening: common.opening,
            log_shared,
            budgets: shape.budgets,
            settings: shape.settings.clone(),
            tail_buffers: shape.buffers - chunks,
            secret: shape.secret.clone(),
            security: shape.security.clone(),
            object_store: StoreAccess {
                budgets: common.budgets,
                ..object_store
            },
            stored_index: common.stored_index,
        };
        let server = Server::new(ServerParts {
            shard,
            loads: common.loads,
            replication_failures: common.replication_failures,
            throttles: common.throttles,
        });
        if !sockets.is_empty() {
            server.accept(sockets, shape.connections_max);
        }
        let shard = server.shard.clone();
        backup::start(&shard, self.backup);
        if let Some(wanted) = shape.settings.write_caching.filter(|_| id.0 == 0) {
            io.spawn(write_caching::set(shard.clone(), wanted));
        }
        (shard, async move { server.run(inbox).await })
    }
}

fn thread_shortages(metrics: &Metrics) -> IntCounter {
    let counter = IntCounter::new(
        "millrace_io_thread_shortages_total",
        "Times that a file operation was delayed because no worker thread could be started.",
    );
    let counter = counter.expect("the name is valid");
    let registered = metrics.registry.register(Box::new(counter.clone()));
    registered.expect("the metric should be registered only once");
    counter
}

/// How many of a shard's buffers its journal may hold. Responses may pin half of the others, and the largest batch must fit beside it.
pub(super) fn journal_slots(buffers: usize) -> usize {
    let tail = buffers - chunk_buffers(buffers);
    let largest_batch = BATCH_BYTES_MAX.div_ceil(TAIL_BUFFER_BYTES - BLOCK_BYTES) + 1;
    // One more holds zeros, and one a write-back.
    (tail * 7 / 16)
        .min(tail - largest_batch - 2 - in_place_buffers(buffers))
        .min(JOURNAL_SLOTS_MAX)
}

/// How many of a shard's buffers connections may receive into: at least two batches of 1 MB.
pub(super) fn in_place_buffers(buffers: usize) -> usize {
    buffers / 16
}

/// How many of a shard's buffers hold old bytes on their way to consumers.
fn chunk_buffers(buffers: usize) -> usize {
    (buffers / 4).clamp(CHUNKS_MIN, CHUNKS_MAX)
}
