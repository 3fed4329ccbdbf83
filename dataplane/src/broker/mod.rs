//! The broker's process: data directory, one thread per shard, the control link's, and the end of it all on SIGTERM.
//!
//! What the threads run is put together in `assembly.rs`.

pub mod assembly;
pub mod check;
pub mod config;
pub mod data_directory;
pub mod http;
mod kept_tails;
mod listeners;
mod lock_guard;
mod memory_watch;
pub mod object_store;
mod page_cache;
mod permissions;
mod reserve;
pub mod restore;
mod restore_check;
mod secure;
mod sizing;
pub mod smoke;
mod tail_lifetime;
mod tail_size;
mod tail_watch;

use self::assembly::{Assembly, Shape, ShardSeat};
use self::http::Pages;
use crate::broker::config::BrokerConfig;
use crate::broker::data_directory::DataDirectory;
use crate::broker::kept_tails::{KeptTails, ListedTail};
use crate::control::disk_file::{BOOT_FILE, DISK_FILE, boot_of_host, format_disk, open_disk};
use crate::control::stray_report::StrayReporter;
use crate::control::{Controllers, Link, LinkError, LinkMetrics, TokioDoor, load_image};
use crate::io::objects::client::{StoreClient, StoreThreads, UploadOptions};
use crate::io::ring::RingIo;
use crate::io::{ClusterClock, Io};
use crate::limits::*;
use crate::log::journal::JournalConfig;
use crate::log::limits::{JOURNAL_WRITES_APART_NANOS, STAGED_MS_MAX};
use crate::log::remote::tier::StoreAccess;
use crate::metrics::Metrics;
use crate::metrics::sends::SendReporter;
use crate::partition::placement::routes::ShardId;
use crate::security::Listener;
use crate::shard::calls::mesh::Sender;
use crate::shard::calls::message::ControlMessage;
use crate::shard::storage::unflushed;
use anyhow::Context;
use control_api::ids::{BrokerId, DiskId, Incarnation, TopicId};
use control_api::image::MetadataImage;
use control_api::level::Levels;
use control_api::message::{BrokerDisk, BrokerRegistration};
use process_support::data_files::PinnedPath;
use process_support::process::BUILD;
use prometheus::IntCounter;
use ring::directory::{probe_directory, volume_bytes};
use ring::signals::Termination;
use ring::{Backend, Ring, RingConfig};
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::{Arc, Once, mpsc};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const BLOCKING_THREAD_KEPT: Duration = Duration::from_secs(100 * 365 * 86_400);

const LISTEN_BACKLOG: u32 = 4096;

/// Runs a broker until SIGTERM or SIGINT; everything is flushed when it returns.
pub fn run(config: BrokerConfig) -> anyhow::Result<()> {
    run_with(config, &UploadOptions::default())
}

/// As [`run`], for an object store that demands more of each upload.
pub fn run_with(mut config: BrokerConfig, uploads: &UploadOptions) -> anyhow::Result<()> {
    // Before any thread is started: they inherit the blocked signals.
    let termination = ring::signals::termination().context("cannot install the signal handlers")?;
    ring::allocations::limit_kept_memory();
    let open_files = ring::host::raise_open_files().context("cannot raise the open file limit")?;
    process_support::private::restrict_new_files();
    let directory = DataDirectory::open(&config.data, config.id)?;
    let boot = boot_of_host().context("cannot read the host's boot id from /proc")?;
    let data = config.data.display().to_string();
    let unusable = || format!("cannot use the data directory {data}");
    let free_bytes = || volume_bytes(&config.data).map_or(u64::MAX, |volume| volume.usable);
    reserve::remove_unused(&config.data, config.sizing.shards);
    reserve::release_for_start(&config.data, free_bytes());
    let file_system = probe_directory(&config.data).with_context(unusable)?;
    let ring_config = RingConfig {
        backend: config.backend,
        receive_buffer_bytes: RECEIVE_BUFFER_BYTES,
        receive_buffers: RECEIVE_BUFFERS,
        unread_bytes_max: config.sizing.budgets.unread,
        pool_buffer_bytes: TAIL_BUFFER_BYTES,
        unbuffered_files: file_system.unbuffered,
        ..RingConfig::default()
    };
    if config.data.join(BOOT_FILE).exists() {
        page_cache::discard(&config.data, config.journal_dir.as_deref());
    }
    let recover = || {
        KeptTails::recover(
            &config.data,
            config.tail_dir.as_deref(),
            &boot,
            &ring_config,
        )
    };
    let synced_segments = reserve::retrying(&config.data, recover)?;
    reserve::release_for_start(&config.data, free_bytes());
    config.fit_tail();
    // Only now: the replay must notice a directory that is missing.
    if let Some(directory) = config.external_journal_dir() {
        check::journal_directory(directory, &config.data)?;
    }
    let follows_clean_stop = matches!(config.data.join(BOOT_FILE).try_exists(), Ok(false));
    let open = || open_disk(&config.data, &boot, draw_id).with_context(unusable);
    let disk = reserve::retrying(&config.data, open)?;
    if disk.lost_power {
        tracing::warn!(
            "unclean shutdown followed by a reboot or by the removal of shared memory: unflushed records may be lost on this broker"
        );
    }
    if check::advice(&file_system).is_some() {
        let how = check::describe(&file_system);
        tracing::warn!(data = %config.data.display(), "{how}. See `millrace-broker check`");
    }
    let stored = load_image(&config.data)?.unwrap_or_default();
    permissions::restrict_existing(&config, &journal_prefix(&config, disk.id));
    let metrics = Metrics::new().context("cannot register the metrics")?;
    metrics
        .resources
        .memory_limit_bytes
        .set((config.sizing.memory.mib << 20) as i64);
    secure::start(&config.security, &metrics)?;
    let link_metrics =
        LinkMetrics::new(&metrics.registry).context("cannot register the metrics")?;
    let strays = StrayReporter::new(BrokerId(config.id), config.data.clone(), &metrics.registry)
        .context("cannot register the metrics")?;
    let controllers = Controllers {
        addresses: config.controllers.clone(),
        credentials: config.credentials.clone(),
        cluster_id: stored.cluster_id.clone(),
        data: config.data.clone(),
        boot: boot.clone(),
        disk_file: Arc::new(PinnedPath::open(config.data.join(DISK_FILE)).with_context(unusable)?),
    };
    let shape = shape(&config, disk.id, connections_max(open_files));
    let registration = registration(&config, &stored, disk)?;
    let Assembly {
        mut shards,
        mut link,
        control,
        opening,
    } = Assembly::new(shape, registration, stored, metrics.clone(), link_metrics);
    for shard in &mut shards {
        shard.synced_segments = synced_segments.clone();
    }
    link.follows_clean_stop = follows_clean_stop;
    if disk.lost_power {
        link.unflushed_topics = unflushed_topics(&config.data).with_context(unusable)?;
    }
    end_on_signal(termination, control)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // tokio panics if it has no blocking thread and cannot start one, so the first one stays.
        .thread_keep_alive(BLOCKING_THREAD_KEPT)
        .build()
        .context("cannot start the controller client")?;
    runtime.spawn_blocking(|| ());
    if let Some(address) = config.metrics {
        let pages = Pages {
            registry: metrics.registry.clone(),
            in_service: link.in_service.clone(),
            opening,
            link: link.metrics.clone(),
            lease: link.lease.clone(),
            now: crate::io::ring::now,
        };
        http::start(address, pages)
            .with_context(|| format!("cannot serve metrics on {address} (--metrics)"))?;
    }
    let tails = keep_tails(&config, disk.id, &boot);
    let places = Places {
        lock: &directory,
        clock: &link.clock,
        tails: tails.as_ref(),
        ring: &ring_config,
        files_max: segment_files_max(open_files, config.sizing.shards),
    };
    let started = start_shards(&config, uploads, &places, shards, &metrics);
    // Nobody has appended anything yet.
    let threads = started.inspect_err(|_| tails.iter().for_each(KeptTails::remove))?;
    (config.credentials.reload_secret_in_background()).context("cannot start a thread")?;
    memory_watch::start(&config.sizing, metrics.resources.memory_pressure.clone())?;
    tracing::info!(id = config.id, build = BUILD, listen = %config.security.registered().bind, listeners = config.security.described.get("listeners"), shards = config.sizing.shards, pinned = config.pins, memory_mib = config.sizing.memory.mib, tail_mib = config.sizing.tail_bytes >> 20, "broker started");
    let serve = async {
        let door = TokioDoor::open(controllers);
        door.report_strays(strays);
        door.report_security(BrokerId(config.id), config.security.only_audits());
        Link::run(door, link).await
    };
    let ended = tokio::task::LocalSet::new().block_on(&runtime, serve);
    if let Err(error @ LinkError::DirectoryLost(_)) = ended {
        return Err(error.into());
    }
    for thread in threads {
        // A panic on a shard has already ended the process.
        let _ = thread.join();
    }
    if let Some(tails) = tails {
        tails.end(&ring_config)?;
    }
    ended?;
    tracing::info!("broker stopped");
    Ok(())
}

/// The topics that had acknowledged records in memory when the last process ended.
fn unflushed_topics(data: &Path) -> io::Result<Vec<TopicId>> {
    let entries = match std::fs::read_dir(data.join(unflushed::DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let names = entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    Ok(unflushed::topics_of(
        &names.collect::<io::Result<Vec<_>>>()?,
    ))
}

/// Names this broker's journals. In a directory of their own they also depend on the data directory's path, so that a broker which is
/// started on a copy does not overwrite them.
fn journal_prefix(config: &BrokerConfig, disk: DiskId) -> String {
    let disk = format_disk(disk).trim().to_owned();
    if config.external_journal_dir().is_none() {
        return disk;
    }
    let data = config.data.canonicalize().unwrap_or(config.data.clone());
    format!(
        "{disk}-{:08x}",
        crc32c::crc32c(data.as_os_str().as_encoded_bytes())
    )
}

/// Where the newest records survive this process, if there is shared memory for them.
fn keep_tails(config: &BrokerConfig, disk: DiskId, boot: &str) -> Option<KeptTails> {
    let (data, directory) = (&config.data, config.tail_dir.as_ref()?);
    let (buffers, extra) = (buffers_of_shard(config), extra_buffers_of_shard(config));
    let lasts = ring::memory::require_tmpfs(directory)
        .and_then(|()| tail_lifetime::outlives_process(directory));
    if let Ok(false) = lasts {
        tracing::info!(directory = %directory.display(), "not using shared memory: {}", tail_lifetime::NOT_LASTING);
        return None;
    }
    let begun = lasts.and_then(|_| {
        KeptTails::begin(
            data,
            directory,
            disk,
            boot,
            config.sizing.shards,
            buffers,
            extra,
        )
    });
    let refused = |error: &io::Error| {
        tracing::warn!(directory = %directory.display(), %error, needed_mib = config.sizing.tmpfs_mib_min(), "cannot use shared memory, so every acknowledgement waits for the disk; set --tail-dir to a tmpfs with enough free space");
    };
    begun.inspect_err(refused).ok()
}

fn shape(config: &BrokerConfig, disk: DiskId, connections_max: usize) -> Shape {
    Shape {
        broker: BrokerId(config.id),
        data: config.data.clone(),
        shards: config.sizing.shards,
        buffers: buffers_of_shard(config),
        in_place_buffers: assembly::in_place_buffers(buffers_of_shard(config)),
        budgets: config.sizing.budgets,
        settings: config.shard.clone(),
        spare_segment_bytes: config.shard.spare_segment_bytes(),
        journal: config.journal_dir.clone().map(|directory| JournalConfig {
            data: config.data.clone(),
            directory,
            prefix: journal_prefix(config, disk),
            shard: 0,
            shards: config.sizing.shards,
            slots: assembly::journal_slots(buffers_of_shard(config)),
            device: Arc::default(),
            writes_apart_nanos: JOURNAL_WRITES_APART_NANOS,
            staged_ms_max: STAGED_MS_MAX,
        }),
        connections_max,
        secret: config.credentials.secret().clone(),
        security: config.security.clone(),
    }
}

fn buffers_of_shard(config: &BrokerConfig) -> usize {
    config.sizing.tail_bytes / config.sizing.shards / TAIL_BUFFER_BYTES
}

fn extra_buffers_of_shard(config: &BrokerConfig) -> usize {
    config.sizing.tail_bytes_extra / config.sizing.shards / TAIL_BUFFER_BYTES
}

fn registration(
    config: &BrokerConfig,
    stored: &MetadataImage,
    disk: BrokerDisk,
) -> anyhow::Result<BrokerRegistration> {
    let incarnation = draw_id().context("cannot read /dev/urandom")?;
    Ok(BrokerRegistration {
        id: BrokerId(config.id),
        incarnation: Incarnation(incarnation),
        host: config.security.registered().host.clone(),
        port: config.security.registered().port,
        rack: config.rack.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: stored.cluster_id.clone(),
        levels: Levels::supported(),
        disk: Some(disk),
    })
}

/// Tells the control link at the first SIGTERM or SIGINT.
fn end_on_signal(termination: Termination, control: Sender<ControlMessage>) -> anyhow::Result<()> {
    let waiting = thread::Builder::new()
        .name("signals".to_owned())
        .spawn(move || {
            let signal = termination.wait();
            tracing::info!(signal, "stopping");
            while control.try_send(ControlMessage::ShutDown).is_err() {
                thread::sleep(Duration::from_millis(INBOX_FULL_PAUSE_MS));
            }
            // A second one means that the operator does not want to wait.
            termination.wait();
            process_support::logging::flush();
            std::process::exit(1);
        });
    waiting.context("cannot start a thread")?;
    Ok(())
}

fn draw_id() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    File::open("/dev/urandom")?.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Starts every shard on a thread of its own and waits until each can serve, or the first cannot.
fn start_shards(
    config: &BrokerConfig,
    uploads: &UploadOptions,
    places: &Places<'_>,
    seats: Vec<ShardSeat<RingIo>>,
    metrics: &Metrics,
) -> anyhow::Result<Vec<JoinHandle<()>>> {
    let (started, outcomes) = mpsc::channel();
    let mut threads = Vec::new();
    let tails_removed =
        tail_watch::register_counter(&metrics.registry).context("cannot register the metrics")?;
    let store_threads = StoreThreads::for_broker(seats.len(), config.sizing.budgets.remote_reads);
    let open_store = |store| StoreClient::open_with(store, uploads, store_threads);
    let store = config.object_store.as_ref().map(open_store).transpose();
    let store = store.context("cannot use --tiered-store")?;
    for seat in seats {
        let thread = thread::Builder::new().name(format!("shard-{}", seat.id.0));
        let shard = ShardThread {
            listeners: match seat.id.0 {
                0 => config.security.listeners.clone(),
                _ => Vec::new(),
            },
            listen_flag: config.listen_flag,
            ring: RingConfig {
                pool_buffers: buffers_of_shard(config),
                pool_buffers_extra: extra_buffers_of_shard(config),
                pool_file: places.tails.map(|tails| tails.pool_file(seat.id.0)),
                ..places.ring.clone()
            },
            pins: config.pins,
            tail_dir: places.tails.and(config.tail_dir.clone()),
            lock: places.lock.lock()?,
            clock: places.clock.clone(),
            listed_tail: places.tails.map(|tails| tails.listed(seat.id.0)),
            tails_removed: tails_removed.clone(),
            files_max: places.files_max,
            store: store.as_ref().map(StoreClient::for_shard),
            metrics: metrics.clone(),
            seat,
        };
        let started = started.clone();
        threads.push(
            thread
                .spawn(move || shard.run(&started))
                .context("cannot start a thread")?,
        );
    }
    drop(started);
    for _ in 0..threads.len() {
        outcomes.recv().context("a shard exited during startup")??;
    }
    Ok(threads)
}

/// Where shards keep what they have.
struct Places<'a> {
    lock: &'a DataDirectory,
    clock: &'a ClusterClock,
    tails: Option<&'a KeptTails>,
    ring: &'a RingConfig,
    /// Open segment files of each shard.
    files_max: usize,
}

/// What a shard's thread needs to start.
struct ShardThread {
    seat: ShardSeat<RingIo>,
    /// Where clients come in, if they do so here.
    listeners: Vec<Arc<Listener>>,
    listen_flag: &'static str,
    ring: RingConfig,
    pins: bool,
    /// Where the file of the ring's pool is.
    tail_dir: Option<PathBuf>,
    /// Of the data directory.
    lock: File,
    clock: ClusterClock,
    listed_tail: Option<ListedTail>,
    tails_removed: IntCounter,
    files_max: usize,
    store: Option<StoreClient>,
    metrics: Metrics,
}

impl ShardThread {
    fn run(self, started: &mpsc::Sender<anyhow::Result<()>>) {
        let result = self.serve(started);
        // Only a shard that could not start has an error to tell, and then someone still listens.
        if let Err(error) = result {
            let _ = started.send(Err(error));
        }
    }

    fn serve(self, started: &mpsc::Sender<anyhow::Result<()>>) -> anyhow::Result<()> {
        let id = self.seat.id;
        if self.pins
            && let Err(error) = ring::host::pin_to_cpu(id.0)
        {
            tracing::warn!(shard = id.0, %error, "cannot pin the shard to a CPU core; running unpinned");
        }
        let extra_buffers = self.ring.pool_buffers_extra;
        let ring = Ring::new(self.ring)?;
        report_backend(&ring, &self.metrics);
        ring.hold(&self.lock)
            .context("cannot keep the data directory locked")?;
        if id.0 == 0 && ring.backend() == Backend::Uring && !ring.memory_is_registered() {
            tracing::warn!(
                "the memlock limit is too low to register buffers, so writes use more CPU; set LimitMEMLOCK=infinity or `ulimit -l unlimited`"
            );
        }
        let sockets = self.listeners.iter();
        let sockets = sockets.map(|listener| ring.listen(listener.bind, LISTEN_BACKLOG));
        let sockets = sockets.collect::<Result<_, _>>();
        let sockets = sockets.with_context(|| format!("--{}", self.listen_flag))?;
        let io = RingIo::of_shard(ring.clone(), self.files_max, self.clock);
        let access = StoreAccess {
            store: self.store.map(|store| Rc::new(store) as _),
            ..StoreAccess::default()
        };
        let (shard, serving) = self.seat.start_with_store(io.clone(), sockets, access);
        if let Some(tail) = self.listed_tail {
            tail_watch::start(&shard, tail, self.tails_removed);
        }
        // Nobody waits any more if another shard could not start.
        let _ = started.send(Ok(()));
        ring.spawn(tail_size::follow_load(
            ring.clone(),
            shard.log_shared.clone(),
            extra_buffers,
            self.tail_dir,
            self.metrics
                .tail_bytes
                .with_label_values(&[&id.0.to_string()]),
        ));
        ring.spawn(report_ring(ring.clone(), io, self.metrics, id));
        ring.block_on(serving);
        ring.drop_tasks();
        Ok(())
    }
}

fn report_backend(ring: &Ring, metrics: &Metrics) {
    static LOGGED: Once = Once::new();
    let cause = ring.fallback().map_or("none", |reason| reason.cause());
    let labels = [&ring.backend().to_string(), cause];
    metrics
        .resources
        .io_backend
        .with_label_values(&labels)
        .inc();
    if let Some(reason) = ring.fallback() {
        LOGGED.call_once(|| tracing::warn!(%reason, "falling back to epoll, which is as durable as io_uring but uses more CPU"));
    }
}

/// Publishes how busy the ring was, once a second.
async fn report_ring(ring: Ring, io: RingIo, metrics: Metrics, shard: ShardId) {
    let label = shard.0.to_string();
    let shard_busy = metrics.shard_busy.with_label_values(&[&label]);
    let ring_enters = metrics.ring_enters.with_label_values(&[&label]);
    let allocations = metrics.shard_allocations.with_label_values(&[&label]);
    let allocated_bytes = metrics.shard_allocated_bytes.with_label_values(&[&label]);
    let mut sends = SendReporter::new(metrics.sends.clone(), label.clone());
    let mut before = ring.counters();
    let (mut enters_shown, mut allocations_shown) = (0, 0);
    loop {
        io.sleep_until(io.now().after_ms(1000)).await;
        let now = ring.counters();
        let total = now.total_nanos.saturating_sub(before.total_nanos).max(1);
        let parked = now.parked_nanos.saturating_sub(before.parked_nanos);
        let busy = 1.0 - parked as f64 / total as f64;
        shard_busy.set(busy.clamp(0.0, 1.0));
        ring_enters.inc_by(now.enters - enters_shown);
        enters_shown = now.enters;
        metrics
            .resources
            .file_evictions
            .inc_by(io.take_file_evictions());
        sends.publish(now.sends, io.now());
        let allocated = ring::allocations::of_this_thread();
        allocations.inc_by(allocated - allocations_shown);
        allocations_shown = allocated;
        let bytes = ring::allocations::bytes_of_this_thread();
        allocated_bytes.inc_by(bytes.saturating_sub(allocated_bytes.get()));
        before = now;
    }
}
