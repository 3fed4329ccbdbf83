//! `millrace-controller serve`: the controller's settings, and running it until a signal arrives.

use crate::control::credentials::CredentialArgs;
use crate::server_args::MonitoringArgs;
use anyhow::Context;
use clap::builder::BoolishValueParser;
use clap::{ArgAction, Args};
use controlplane::config::{Formation, NodeConfig, NodeOptions, Peers, Times};
use controlplane::process::running::RunningNode;
use controlplane::raft::member::NODE_MAX;
use process_support::host_memory::MemoryLimit;
use process_support::parse::{self, Addresses, BYTES, MILLISECONDS, MINUTES, SECONDS};
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

#[derive(Args)]
pub(super) struct ServeArgs {
    /// TOML file whose keys are these flags with underscores. A flag overrides a variable, and a variable overrides the file
    #[arg(long, env = "MILLRACE_CONTROLLER_CONFIG", value_name = "FILE", value_parser = parse::path())]
    config: Option<PathBuf>,
    /// Id of this controller, as it appears in --peers
    #[arg(long, env = "MILLRACE_CONTROLLER_ID", value_parser = parse::number(1..=NODE_MAX))]
    id: u64,
    /// Address to listen on for brokers, other controllers and administrative commands
    #[arg(long, env = "MILLRACE_CONTROLLER_LISTEN", value_name = "HOST:PORT", value_parser = parse::listen_address)]
    listen: String,
    /// The 1, 3 or 5 controllers that `millrace quorum init` forms a new cluster of, including this one. Give each of them the same list. Required without --join
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_PEERS",
        value_name = "ID@HOST:PORT,..."
    )]
    #[arg(required_unless_present = "join")]
    peers: Option<Peers>,
    /// Controllers of an existing cluster to join, instead of --peers. This controller waits until `quorum add` adds it
    #[arg(long, env = "MILLRACE_CONTROLLER_JOIN", value_name = "HOST:PORT,...")]
    #[arg(value_parser = parse::addresses, conflicts_with = "peers")]
    join: Vec<Addresses>,
    /// Form a new cluster whenever all data directories are empty, without `millrace quorum init`. Only for throw-away clusters
    #[arg(long, env = "MILLRACE_CONTROLLER_AUTO_INIT", value_name = "BOOL")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), default_value = "false")]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    auto_init: bool,
    /// Address that other servers use to reach this controller [default: its address in --peers, or else --listen]
    #[arg(long, env = "MILLRACE_CONTROLLER_ADVERTISE", value_name = "HOST:PORT", value_parser = parse::address)]
    advertise: Option<String>,
    /// Address to serve /metrics, /healthz and /readyz on
    #[arg(long, env = "MILLRACE_CONTROLLER_METRICS", value_name = "HOST:PORT", value_parser = parse::listen_address)]
    metrics: String,
    /// Data directory. It is created if it does not exist
    #[arg(long, env = "MILLRACE_CONTROLLER_DATA", value_name = "DIR", value_parser = parse::path())]
    data: PathBuf,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Also accept and connect to peers that have no TLS, while you turn mutual TLS on or off
    #[arg(long, env = "MILLRACE_TLS_OPTIONAL", value_name = "BOOL")]
    #[arg(action = ArgAction::Set, value_parser = BoolishValueParser::new(), default_value = "false")]
    tls_optional: bool,
    /// Fence a broker that sends no heartbeat for this long, in milliseconds or with a unit
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_SESSION_MS",
        value_name = "DURATION",
        default_value = "1s"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, 100..=600_000_u64))]
    session_ms: u64,
    /// Start a Raft election after one to two times this long without a leader, plus measured round trips and flushes, in milliseconds or with a unit [default: 200ms, at most a third of the session]
    #[arg(long, env = "MILLRACE_CONTROLLER_ELECTION_MS", value_name = "DURATION")]
    #[arg(value_parser = parse::duration(MILLISECONDS, 10..=60_000_u64))]
    election_ms: Option<u64>,
    /// Interval between the Raft leader's heartbeats, in milliseconds or with a unit [default: 50ms, at most a twelfth of the session]
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_RAFT_HEARTBEAT_MS",
        value_name = "DURATION"
    )]
    #[arg(value_parser = parse::duration(MILLISECONDS, 1..=20_000_u64))]
    raft_heartbeat_ms: Option<u64>,
    /// Retention of committed offsets, like Kafka's offsets.retention.minutes, in minutes or with a unit
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_OFFSETS_RETENTION_MINUTES",
        value_name = "DURATION",
        default_value = "7d"
    )]
    #[arg(value_parser = parse::duration(MINUTES, 1..=i32::MAX.unsigned_abs()))]
    offsets_retention_minutes: u32,
    /// Interval between preferred leader elections, in seconds or with a unit. 0 turns them off
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_LEADER_BALANCE_SECONDS",
        value_name = "DURATION",
        default_value = "5m"
    )]
    #[arg(value_parser = parse::duration(SECONDS, 0..=u32::MAX))]
    leader_balance_seconds: u32,
    /// Take a snapshot when the Raft log since the last one exceeds both this size and that snapshot's size, in bytes or with a unit
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_SNAPSHOT_LOG_BYTES",
        value_name = "SIZE",
        default_value = "16MiB"
    )]
    #[arg(value_parser = parse::size(BYTES, 1..=u64::MAX))]
    snapshot_log_bytes: u64,
    /// Number of Raft log entries to retain before a snapshot, so that a lagging follower can catch up without the snapshot
    #[arg(
        long,
        env = "MILLRACE_CONTROLLER_LOG_ENTRIES_KEPT",
        value_name = "N",
        default_value = "1000"
    )]
    #[arg(value_parser = parse::number(0..=u64::MAX))]
    log_entries_kept: u64,
    /// Memory that sizes the Raft logs' caches and the budgets for groups and transactions, in MiB or with a unit [default and maximum: half of the cgroup's limit, or of the host's memory]
    #[arg(long, env = "MILLRACE_MEMORY", value_name = "SIZE")]
    #[arg(value_parser = parse::size(parse::MIB, 32..=MemoryLimit::MIB_MAX))]
    memory: Option<usize>,
    /// Limit on the series of each metric that is by partition, or by group and topic. Totals by group remain
    #[arg(long, env = "MILLRACE_CONTROLLER_METRICS_SERIES_MAX", value_name = "N")]
    #[arg(value_parser = parse::number(0..=10_000_000_usize))]
    #[arg(default_value_t = NodeOptions::default().metrics_series_max)]
    metrics_series_max: usize,
    #[command(flatten)]
    pub(super) monitoring: MonitoringArgs,
}

pub(super) async fn run(args: ServeArgs) -> anyhow::Result<()> {
    // Otherwise each thread that has written a snapshot keeps its buffers.
    ring::allocations::limit_kept_memory();
    let mut terminate = signal(SignalKind::terminate()).context("cannot handle SIGTERM")?;
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot handle SIGINT")?;
    process_support::scrapers::set_partition_metrics(args.monitoring.partition_metrics);
    let mut options = NodeOptions {
        metrics_series_max: args.metrics_series_max,
        ..NodeOptions::default()
    };
    if crate::dev::is_new_cluster(&args.data) {
        options.formation = Formation::AtOnce;
    } else if args.auto_init {
        options.formation = Formation::Automatic;
    }
    let monitoring = args.monitoring.clone();
    let config = args.resolve()?;
    monitoring.protect_metrics(&config.credentials)?;
    (config.credentials.reload_secret_in_background()).context("cannot start a thread")?;
    let node = RunningNode::start_with(config, options).await?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        error = node.failed() => return Err(error),
    }
    node.stop().await;
    Ok(())
}

/// The memory to size the budgets for. A controller whose budgets are all full needs twice that
/// while it installs a snapshot, because it then holds the old state, the file and the new state.
fn budget_mib(setting_mib: Option<usize>) -> Result<usize, String> {
    let wanted_mib = MemoryLimit::resolve(setting_mib)?.mib;
    let limit = MemoryLimit::resolve(None)?;
    let budget_mib = wanted_mib.min(limit.mib / 2);
    if setting_mib.is_some() && budget_mib < wanted_mib {
        tracing::warn!(
            wanted_mib,
            budget_mib,
            "--memory is lowered to half of {}, because snapshots need the other half",
            limit.source
        );
    }
    Ok(budget_mib)
}

impl ServeArgs {
    fn resolve(self) -> anyhow::Result<NodeConfig> {
        let peers = self.peers.unwrap_or_default();
        let own = peers.0.get(&self.id).cloned();
        anyhow::ensure!(
            own.is_some() || !self.join.is_empty(),
            "--id {} is not among the peers {peers}: correct --id or --peers, or use --join for an existing cluster",
            self.id,
        );
        let advertise = self.advertise.or(own);
        let advertise = advertise.map_or_else(|| parse::address(&self.listen), Ok);
        let advertise =
            advertise.map_err(|why| anyhow::anyhow!("--advertise is missing: {why}"))?;
        if advertise.starts_with("0.0.0.0:") || advertise.starts_with("[::]:") {
            tracing::warn!(
                advertise,
                "other hosts cannot connect to a wildcard address; set --advertise to an address of this host"
            );
        }
        let credentials = self
            .credentials
            .load()?
            .with_optional_tls(self.tls_optional);
        Ok(NodeConfig {
            id: self.id,
            credentials: credentials.map_err(anyhow::Error::msg)?,
            listen: self.listen,
            peers,
            join: Addresses::concat(&self.join),
            advertise,
            metrics: self.metrics,
            data: self.data,
            times: Times::derive(self.session_ms, self.election_ms, self.raft_heartbeat_ms),
            snapshot_log_bytes: self.snapshot_log_bytes,
            log_entries_kept: self.log_entries_kept,
            memory_bytes: budget_mib(self.memory).map_err(anyhow::Error::msg)? << 20,
            offsets_retention: Duration::from_secs(60 * u64::from(self.offsets_retention_minutes)),
            leader_balance: (self.leader_balance_seconds > 0)
                .then(|| Duration::from_secs(self.leader_balance_seconds.into())),
        })
    }
}
