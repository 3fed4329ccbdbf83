//! `millrace-broker check`: validates the settings as the start does, inspects the host, and says what to change.

use super::tail_lifetime;
use crate::broker::config::{BrokerConfig, Settings};
use crate::broker::data_directory;
use crate::broker::kept_tails::try_memory;
use crate::broker::listeners::overlap;
use crate::broker::object_store;
use crate::control::disk_file::{DISK_FILE, parse_disk};
use crate::control::load_image;
use crate::io::objects::client::StoreConfig;
use crate::limits::{CONNECTIONS_MAX, connections_max, segment_files_max};
use anyhow::{Context, bail};
use process_support::data_files::check_access;
use ring::directory::{FileSystem, probe_directory};
use ring::host::{HostReport, probe};
use ring::memory::require_tmpfs;
use ring::{Backend, RingError};
use std::fmt::Display;
use std::fs::{self, OpenOptions};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, TcpListener};
use std::path::Path;

struct Finding {
    what: &'static str,
    state: String,
    advice: Option<String>,
    /// The broker cannot start.
    is_fatal: bool,
}

impl Finding {
    fn new(what: &'static str, state: impl Display, advice: Option<&str>) -> Finding {
        Finding {
            what,
            state: state.to_string(),
            advice: advice.map(str::to_owned),
            is_fatal: false,
        }
    }

    fn fatal(what: &'static str, state: impl Display, advice: &str) -> Finding {
        Finding {
            is_fatal: true,
            ..Finding::new(what, state, Some(advice))
        }
    }
}

/// Prints the findings. Returns an error if a broker with these settings cannot start here.
///
/// A missing setting, or a port or directory that is in use, is only a warning: a host may be checked before it is configured, or while
/// its broker runs.
pub fn run(settings: &Settings) -> anyhow::Result<()> {
    let upload_options = settings.upload_options()?;
    let mut config = settings.resolve_partial()?;
    config.fit_tail();
    let report =
        probe(config.backend, config.sizing.tail_bytes).context("cannot inspect this host")?;
    let missing = settings.missing();
    let mut findings = vec![
        Finding::new("kernel", &report.kernel, None),
        backend(&report),
        memory(&config),
        shards(&config),
        memory_lock(&report),
        open_files(&report, config.sizing.shards),
        shared_memory(&config),
    ];
    if let Some(data) = &settings.data {
        findings.push(disk(data, settings.id));
        findings.extend(config.external_journal_dir().map(|it| journal(it, data)));
    }
    findings.extend(
        (config.object_store.as_ref())
            .map(|it| tiered_store(it, &upload_options, settings.data.as_deref())),
    );
    let advice = Some("remove the setting, or add what it needs");
    let unused = config.security.unused_settings.iter();
    findings.extend(unused.map(|warning| Finding::new("security", warning, advice)));
    match missing {
        Some(missing) => {
            let advice = "a broker needs them to start; give `check` the broker's flags or its --config file";
            findings.push(Finding::new("settings", missing, Some(advice)));
        }
        None => {
            findings.push(Finding::new("settings", "valid", None));
            let listeners = config.security.listeners.iter();
            let bound: Vec<_> = listeners.map(|listener| listener.bind).collect();
            let flag = config.listen_flag;
            findings.extend(bound.iter().map(|address| port(flag, *address)));
            findings.extend(config.metrics.map(|it| metrics_port(it, flag, &bound)));
        }
    }
    for finding in &findings {
        let mark = if finding.advice.is_some() { "!!" } else { "ok" };
        println!("{mark}  {:<14} {}", finding.what, finding.state);
        if let Some(advice) = &finding.advice {
            println!("    {:<14} {advice}", "");
        }
    }
    match findings.iter().find(|finding| finding.is_fatal) {
        Some(Finding { what, state, .. }) => bail!("a broker cannot run here: {what}: {state}"),
        None => Ok(()),
    }
}

fn backend(report: &HostReport) -> Finding {
    let what = "io_uring";
    match (&report.ring, &report.fallback) {
        (Ok(Backend::Uring), _) => Finding::new(what, "io_uring is enabled", None),
        (Ok(Backend::Epoll), None) => Finding::new(what, "not used: --io is epoll", None),
        (Ok(Backend::Epoll), Some(reason)) => {
            let advice = "the broker falls back to epoll, which is as durable but uses more CPU";
            Finding::new(what, reason, Some(advice))
        }
        (Err(error @ RingError::Other { source, .. }), _)
            if source.kind() == ErrorKind::OutOfMemory =>
        {
            Finding::fatal("memory", error, "lower --tail-mib or --shards")
        }
        (Err(error), _) => Finding::fatal(what, error, "allow io_uring, or set --io to auto"),
    }
}

fn tiered_store(
    store: &StoreConfig,
    options: &crate::io::objects::client::UploadOptions,
    data: Option<&Path>,
) -> Finding {
    let what = "object store";
    // The check of the data directory reports an image that cannot be read.
    let cluster = data
        .and_then(|it| load_image(it).ok()?)
        .map(|it| it.cluster_id);
    match object_store::probe(store, options) {
        Ok(Some(owner)) if cluster.is_some_and(|it| !it.is_empty() && it != owner) => Finding::new(
            what,
            format!("{store} belongs to another cluster, {owner}"),
            Some("give each cluster a prefix or directory of its own"),
        ),
        Ok(Some(owner)) => Finding::new(
            what,
            format!("{store} works, and belongs to cluster {owner}"),
            None,
        ),
        Ok(None) => Finding::new(
            what,
            format!("{store} can be written, read, listed and deleted from"),
            None,
        ),
        Err(error) => {
            let advice = "tiered topics keep all records on the disk until the store works; check the --tiered-* settings";
            Finding::new(
                what,
                format!("{store}: {}: {error}", error.cause.name()),
                Some(advice),
            )
        }
    }
}

fn memory(config: &BrokerConfig) -> Finding {
    let (sizing, memory) = (config.sizing, config.sizing.memory);
    let partitions = sizing.budgets.partitions * sizing.shards;
    let connections = sizing.budgets.connections * sizing.shards;
    let (tail, frame) = (sizing.tail_bytes >> 20, sizing.budgets.frame >> 20);
    let state = format!(
        "{} MiB ({}): a tail of {tail} MiB, requests up to {frame} MiB, about {partitions} partitions, up to {connections} connections",
        memory.mib, memory.source
    );
    Finding::new("memory", state, None)
}

fn shards(config: &BrokerConfig) -> Finding {
    let pinning = if config.pins { "pinned" } else { "not pinned" };
    Finding::new(
        "shards",
        format!("{}, {pinning}", config.sizing.shards),
        None,
    )
}

fn memory_lock(report: &HostReport) -> Finding {
    let limit = report
        .memlock_bytes
        .map_or("unlimited".to_owned(), |bytes| {
            format!("{} KiB", bytes >> 10)
        });
    let advice = (!report.memory_is_registered && matches!(report.ring, Ok(Backend::Uring))).then_some(
        "too low to register buffers, so writes use about 25% more CPU; set `LimitMEMLOCK=infinity` for the service",
    );
    Finding::new("memlock", limit, advice)
}

fn open_files(report: &HostReport, shards: usize) -> Finding {
    let (soft, hard) = (report.open_files.soft, report.open_files.hard);
    let advice = (hard < CONNECTIONS_MAX as u64).then(|| {
        let (connections, segments) = (connections_max(hard), shards * segment_files_max(hard, shards));
        format!("enough for {connections} connections and {segments} open segments; further segments are reopened on demand. For more, set `LimitNOFILE={CONNECTIONS_MAX}` for the service, or `--ulimit nofile` for a container")
    });
    let state = format!("soft limit {soft}, hard limit {hard}");
    Finding::new("open files", state, advice.as_deref())
}

/// Whether the tail can be in shared memory. If not, the broker still starts.
fn shared_memory(config: &BrokerConfig) -> Finding {
    let what = "shared memory";
    let Some(directory) = &config.tail_dir else {
        return Finding::new(what, "not used: acknowledgements wait for the disk", None);
    };
    let (shown, mib) = (directory.display(), (config.sizing.tail_bytes >> 20) + 1);
    if let Ok(false) = tail_lifetime::outlives_process(directory) {
        let text = format!("{shown} is not used: {}", tail_lifetime::NOT_LASTING);
        return Finding::new(what, text, None);
    }
    match try_memory(directory, config.sizing.tail_bytes) {
        Ok(()) => Finding::new(what, format!("{shown} has room for {mib} MiB"), None),
        Err(error) => {
            let mib = config.sizing.tmpfs_mib_min();
            let advice = format!(
                "the broker starts, but acks=1 and write.caching wait for the disk; set --tail-dir to a tmpfs with {mib} MiB free"
            );
            Finding::new(what, format!("{shown}: {error}"), Some(&advice))
        }
    }
}

/// Whether this broker can store its data in the directory, and how.
fn disk(data: &Path, id: Option<i32>) -> Finding {
    let (what, shown) = ("data directory", data.display());
    let found = match without_creating(data, || probe_directory(data)) {
        Ok(found) => found,
        Err(error) => {
            let advice = "set --data to a directory that the broker's user can write to";
            return Finding::fatal(what, format!("{shown}: {error}"), advice);
        }
    };
    if let Some(Err(error)) = id.map(|id| data_directory::check_owner(data, id)) {
        return Finding::fatal(what, format!("{error:#}"), "correct --id or --data");
    }
    if let Err(error) = open_stored_files(data) {
        let is_denied = |it: &io::Error| it.kind() == ErrorKind::PermissionDenied;
        let advice = match error.downcast_ref().is_some_and(is_denied) {
            true => "make the broker's user the owner of the directory and all its files",
            false => "restore the file, or replace this broker's disk (docs/operate/cluster.md)",
        };
        return Finding::fatal(what, format!("{error:#}"), advice);
    }
    let advice = match data_directory::is_locked(data) {
        true => Some("a running broker has locked it; stop that broker before starting this one"),
        false => advice(&found),
    };
    Finding::new(what, format!("{shown}: {}", describe(&found)), advice)
}

/// Runs a probe, and removes the directories that it created for `path`: one that root left behind would stop a broker of another user.
fn without_creating<T>(path: &Path, probe: impl FnOnce() -> T) -> T {
    let is_new = |path: &&Path| !path.as_os_str().is_empty() && !path.exists();
    let created: Vec<&Path> = path.ancestors().take_while(is_new).collect();
    let probed = probe();
    for directory in created {
        let _ = fs::remove_dir(directory);
    }
    probed
}

fn journal(directory: &Path, data: &Path) -> Finding {
    let probe = || without_creating(directory, || journal_directory(directory, data));
    match without_creating(data, probe) {
        Ok(()) => Finding::new("journal", directory.display(), None),
        Err(error) => {
            let advice = "set --journal-dir to a writable directory on a disk, or leave it out";
            Finding::fatal("journal", format!("{error:#}"), advice)
        }
    }
}

/// Creates a journal directory outside the data directory. An error if it cannot be written like the data directory, or is less durable.
pub(super) fn journal_directory(directory: &Path, data: &Path) -> anyhow::Result<()> {
    let unusable = || {
        format!(
            "cannot use the journal directory {} (--journal-dir)",
            directory.display()
        )
    };
    let found = probe_directory(directory).with_context(unusable)?;
    let Ok(of_data) = probe_directory(data) else {
        return Ok(());
    };
    if require_tmpfs(directory).is_ok() && require_tmpfs(data).is_err() {
        bail!("{}: a tmpfs does not survive a power loss", unusable());
    }
    if of_data.unbuffered && !found.unbuffered {
        bail!(
            "{}: its file system does not support direct I/O",
            unusable()
        );
    }
    Ok(())
}

/// Opens the files that a start opens before it serves, and changes none of them.
fn open_stored_files(data: &Path) -> anyhow::Result<()> {
    if data.exists() {
        check_access(data)?;
    }
    let lock = data.join("lock");
    if lock.exists() {
        let opened = OpenOptions::new().write(true).open(&lock);
        opened.with_context(|| format!("cannot write to {}", lock.display()))?;
    }
    let disk = data.join(DISK_FILE);
    if disk.exists() {
        let shown = disk.display();
        let text = fs::read_to_string(&disk).with_context(|| format!("cannot read {shown}"))?;
        parse_disk(&text).with_context(|| format!("{shown} is corrupt"))?;
    }
    load_image(data).context("cannot load the stored metadata")?;
    Ok(())
}

fn metrics_port(metrics: SocketAddr, flag: &str, listeners: &[SocketAddr]) -> Finding {
    if listeners.iter().any(|it| overlap(metrics, *it)) {
        let state = format!("--{flag} also uses port {}", metrics.port());
        return Finding::fatal("metrics", state, "give --metrics a port of its own");
    }
    port("metrics", metrics)
}

fn port(flag: &'static str, address: SocketAddr) -> Finding {
    match TcpListener::bind(address) {
        Ok(_) => Finding::new(flag, format!("{address} is free"), None),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            let advice = format!("stop the process that listens there, or change --{flag}");
            Finding::new(flag, format!("{address} is in use"), Some(&advice))
        }
        Err(error) => {
            let advice = match error.kind() {
                ErrorKind::PermissionDenied => format!("set --{flag} to a port above 1023"),
                _ => format!("set --{flag} to an address of this host"),
            };
            Finding::fatal(
                flag,
                format!("cannot listen on {address}: {error}"),
                &advice,
            )
        }
    }
}

/// How records are stored on a file system.
pub(crate) fn describe(found: &FileSystem) -> &'static str {
    match (found.full, found.unbuffered, found.reserves) {
        (true, _, _) => "the disk is full; partitions accept no records until space is freed",
        (false, true, true) => "direct I/O and fallocate are supported",
        (false, true, false) => "fallocate is not supported, so segments are zero-filled first",
        (false, false, true) => "direct I/O is not supported, so writes use the page cache",
        (false, false, false) => {
            "direct I/O and fallocate are not supported, so writes use the page cache and segments are zero-filled first"
        }
    }
}

/// What to change, if the file system is full or slower than it could be.
pub(crate) fn advice(found: &FileSystem) -> Option<&'static str> {
    if found.full {
        Some("free some disk space")
    } else if found.unbuffered && found.reserves {
        None
    } else {
        Some("the broker works, but is faster on ext4 or XFS with 4 KiB blocks")
    }
}
