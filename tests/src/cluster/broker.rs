//! One process of a broker on a simulated host: the parts that [`Assembly`] makes for production too, all on one thread.

use std::cell::{Cell, RefCell};
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::ready;

use control_api::ids::{BrokerId, Incarnation};
use control_api::level::Levels;
use control_api::message::BrokerRegistration;
use control_api::secured::SecretSource;
use dataplane::broker::assembly::{Assembly, Shape};
use dataplane::control::{Link, LinkMetrics};
use dataplane::io::Io;
use dataplane::limits::CONNECTIONS_MAX;
use dataplane::metrics::Metrics;
use dataplane::security::authorizer::{Authorizer, AuthorizerSettings};
use dataplane::security::{Listener, Security};
use dataplane::settings::ShardSettings;
use dataplane::shard::Shard;
use dataplane::shard::calls::mesh::Sender;
use dataplane::shard::calls::message::{ControlMessage, Message};
use dataplane::shard::storage::unflushed;

use super::control::ControlPlane;
use super::door::{SimDoor, load_image, open_disk};
use super::object_store::{Bucket, DELETE_DELAY_MS, RESTORE_WINDOW_MS, SNAPSHOT_INTERVAL_MS};
use crate::sim::{CrashKind, SimIo, SimListener};

pub use sim_io::journal::{DATA, JournalOptions};

/// The first broker, and where it listens.
pub const BROKER: BrokerId = BrokerId(1);
pub const PORT: u16 = 9092;
/// Append buffers of each shard where nothing else is said, beside those that hold old bytes.
pub const TAIL_BUFFERS: usize = 32;
pub const OLD_BUFFERS: usize = 16;

/// What a simulated process of two shards needs for that.
pub const fn buffers_for(tail_buffers: usize) -> usize {
    2 * tail_buffers + OLD_BUFFERS
}

const SPARE_BYTES: u64 = 64 * 1024;
pub const CONNECTIONS_IDLE_MS_MAX: u64 = 600_000;
/// One wake-up in so many finds a shard busy, for up to so long.
const BUSY_ONE_IN: u64 = 8;
const BUSY_MS_MAX: u64 = 3;

/// Every host is at the same address, and each broker at a port of its own.
pub fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

const RESIZE_PAUSE_MS_MAX: u64 = 2_000;

/// What a process is started as.
#[derive(Clone, Copy, Debug)]
pub struct BrokerOptions {
    pub id: BrokerId,
    pub port: u16,
    pub shards: usize,
    /// Segments that each shard prepares.
    pub spares: usize,
    pub tail_buffers: usize,
    pub journal: Option<JournalOptions>,
    /// Whether a shard has other things to do at times.
    pub is_busy: bool,
}

/// The shards of one process, once they have been started, and the inbox of each.
pub type RunningShards = Rc<RefCell<Vec<RunningShard>>>;

pub struct RunningShard {
    pub shard: Rc<Shard<SimIo>>,
    pub inbox: Sender<Message<SimIo>>,
}

/// What can be seen of a process from outside.
#[derive(Clone)]
pub struct Process {
    pub shards: RunningShards,
    /// Shards that have closed their partitions.
    pub stopped: Rc<Cell<usize>>,
    pub incarnation: Incarnation,
    /// It was told to end, and will.
    pub leaving: Rc<Cell<bool>>,
    /// Why it ended by itself, if it did.
    pub ended: Rc<RefCell<Option<Result<(), String>>>>,
    /// The way into its control link, once there is one.
    control: Rc<RefCell<Option<Sender<ControlMessage>>>>,
}

impl Process {
    /// Tells every shard to close its partitions.
    pub fn stop_shards(&self) {
        for shard in self.shards.borrow().iter() {
            assert!(shard.inbox.try_send(Message::Stop).is_ok(), "there is room");
        }
    }

    /// Partitions of this process take nothing more.
    pub fn has_failed_logs(&self) -> bool {
        let shards = self.shards.borrow();
        let mut partitions = shards
            .iter()
            .flat_map(|running| running.shard.open_partitions());
        partitions.any(|partition| partition.is_poisoned())
    }

    /// SIGTERM. Too early, it ends a process that has done nothing yet.
    pub fn shut_down(&self) {
        self.leaving.set(true);
        match &*self.control.borrow() {
            Some(control) => assert!(control.try_send(ControlMessage::ShutDown).is_ok()),
            None => *self.ended.borrow_mut() = Some(Ok(())),
        }
    }
}

/// Starts a process; it goes on until its host crashes, or comes to its own end.
pub fn start(io: &SimIo, options: BrokerOptions, control: &Rc<RefCell<ControlPlane>>) -> Process {
    start_with_store(io, options, control, None)
}

pub fn start_with_store(
    io: &SimIo,
    options: BrokerOptions,
    control: &Rc<RefCell<ControlPlane>>,
    bucket: Option<Rc<Bucket>>,
) -> Process {
    let mut incarnation = Incarnation([0; 16]);
    incarnation.0[..8].copy_from_slice(&io.random_u64().to_be_bytes());
    let process = Process {
        shards: RunningShards::default(),
        stopped: Rc::default(),
        incarnation,
        leaving: Rc::default(),
        ended: Rc::default(),
        control: Rc::default(),
    };
    let listener = io.listen(address(options.port)).unwrap();
    let (main, control, seen) = (io.clone(), control.clone(), process.clone());
    io.spawn(async move {
        let ended = run(main.clone(), listener, options, control, bucket, &seen).await;
        *seen.ended.borrow_mut() = Some(ended);
        // Whatever it had open ends with the process.
        main.crash(CrashKind::ProcessKilled);
    });
    process
}

async fn run(
    io: SimIo,
    listener: SimListener,
    options: BrokerOptions,
    control: Rc<RefCell<ControlPlane>>,
    bucket: Option<Rc<Bucket>>,
    seen: &Process,
) -> Result<(), String> {
    // The process makes its directory before any shard starts.
    let data = PathBuf::from(DATA);
    while io.create_directories(&data).await.is_err() {}
    while io.sync_directory(Path::new("/")).await.is_err() {}
    io.replay(&data).await;
    let disk = open_disk(&io).await;
    let stored = load_image(&io).await;
    let registration = BrokerRegistration {
        id: options.id,
        incarnation: seen.incarnation,
        host: address(options.port).ip().to_string(),
        port: options.port,
        rack: None,
        version: String::new(),
        cluster_id: stored.cluster_id.clone(),
        levels: Levels::supported(),
        disk: Some(disk),
    };
    let mut budgets = dataplane::limits::Budgets::default();
    if control.borrow().has_small_budgets {
        budgets.transactional_ids = 0;
        // The shards then lend each other memory for remote reads.
        budgets.remote_reads = 1 << 20;
    }
    let authorizer = AuthorizerSettings {
        authorizer_class_name: (control.borrow().has_authorizer).then(|| "standard".to_owned()),
        ..AuthorizerSettings::default()
    };
    let shape = Shape {
        budgets,
        broker: options.id,
        data,
        shards: options.shards,
        buffers: options.tail_buffers + OLD_BUFFERS,
        in_place_buffers: options.tail_buffers / 4,
        settings: ShardSettings {
            active_shards_min: control.borrow().active_shards_min,
            spare_segments: options.spares * options.shards,
            connections_max_idle_ms: CONNECTIONS_IDLE_MS_MAX as i64,
            tiered_delete_delay: DELETE_DELAY_MS,
            tiered_snapshot_interval: SNAPSHOT_INTERVAL_MS,
            tiered_restore_window: RESTORE_WINDOW_MS,
            ..ShardSettings::default()
        },
        spare_segment_bytes: SPARE_BYTES,
        journal: options.journal.map(|it| it.initial().config()),
        connections_max: CONNECTIONS_MAX,
        secret: SecretSource::None,
        security: Arc::new(Security {
            authorizer: Authorizer::load(&authorizer).unwrap(),
            ..Security::open(Listener::plaintext(
                address(options.port),
                registration.host.clone(),
                registration.port,
            ))
        }),
    };
    let metrics = Metrics::new().unwrap();
    let link_metrics = LinkMetrics::new(&metrics.registry).unwrap();
    let mut assembly = Assembly::new(shape, registration, stored, metrics, link_metrics);
    if disk.lost_power {
        let markers = io.list(&Path::new(DATA).join(unflushed::DIRECTORY)).await;
        assembly.link.unflushed_topics = unflushed::topics_of(&markers.unwrap_or_default());
    }
    *seen.control.borrow_mut() = Some(assembly.control);
    let mut listener = Some(listener);
    for (mut seat, inbox) in assembly.shards.into_iter().zip(&assembly.link.shards) {
        seat.synced_segments = io.synced_segments();
        let shard_io = match seat.id.0 {
            0 => io.clone(),
            _ => io.another_shard(),
        };
        let shard_io = shard_io.on_thread(1 + seat.id.0);
        let shard_io = shard_io.with_clock(assembly.link.clock.clone());
        let store = bucket.as_ref().map(|it| it.access(shard_io.clone()));
        let sockets = Vec::from_iter(listener.take());
        let (shard, serving) =
            seat.start_with_store(shard_io.clone(), sockets, store.unwrap_or_default());
        if let Some(journal) = options.journal {
            let shared = shard.log_shared.clone();
            shard_io.spawn(journal.resize_at_random(shard_io.clone(), shared, RESIZE_PAUSE_MS_MAX));
        }
        let inbox = inbox.clone();
        seen.shards.borrow_mut().push(RunningShard { shard, inbox });
        let stopped = seen.stopped.clone();
        shard_io.clone().spawn(async move {
            match options.is_busy {
                true => now_and_then_late(shard_io, serving).await,
                false => serving.await,
            }
            stopped.set(stopped.get() + 1);
        });
    }
    let ended = Link::run(SimDoor::new(io, options.id, control), assembly.link).await;
    ended.map_err(|error| error.to_string())
}

/// A thread has other things to do at times, so one shard hears of something later than another.
async fn now_and_then_late(io: SimIo, serving: impl Future<Output = ()>) {
    let mut serving = pin!(serving);
    let mut busy = None;
    poll_fn(|context| {
        if busy.is_none() && io.random_u64().is_multiple_of(BUSY_ONE_IN) {
            let end = io.now().after_ms(1 + io.random_u64() % BUSY_MS_MAX);
            let io = io.clone();
            busy = Some(Box::pin(async move { io.sleep_until(end).await }));
        }
        if let Some(pause) = &mut busy {
            ready!(pause.as_mut().poll(context));
            busy = None;
        }
        serving.as_mut().poll(context)
    })
    .await;
}
