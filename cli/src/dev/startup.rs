//! Starts a whole local cluster, prints how to reach it, and stops it on Ctrl-C.

use super::health::{PortInUse, Startup};
use super::process::{self, Age};
use super::stop_request::StopRequest;
use super::supervisor::Supervisor;
use super::temporary::{self, Workspace};
use super::{http, registry, security, status_line};
use crate::files::replace_file;
use crate::local_cluster::external::{Advertise, External, Listen};
use crate::local_cluster::layout::{BROKERS_MAX, Cluster, Kind, Member, PORT_MAX};
use crate::output::{self, Format};
use crate::profile::{self, Profile};
use anyhow::{Context, Result, bail, ensure};
use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};
use process_support::printable::printable_lines;
use process_support::shell::quoted;
use serde_json::json;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// How many random ports a temporary cluster tries.
const PORT_ATTEMPTS_MAX: usize = 20;

/// The data directory remembers the cluster's size and features, so a restart needs none of them.
#[derive(Args)]
pub(super) struct Options {
    /// Return once the cluster is healthy and leave it running. Without this, Ctrl-C stops the cluster
    #[arg(long)]
    detach: bool,
    /// Run a small throw-away cluster: one controller, one shard, a free port and a temporary directory. It is deleted when this command or its parent ends, or with --detach by `dev stop`
    #[arg(long, conflicts_with = "data")]
    temporary: bool,
    /// Copy the servers' logs to standard error, and stop with status 1 when a server ends, except by `dev kill` or `dev stop`. The container image sets this
    #[arg(long, env = "MILLRACE_DEV_SUPERVISE", value_parser = BoolishValueParser::new())]
    supervise: bool,
    /// The address on which the brokers accept clients, such as 0.0.0.0 in a container. Everything else stays on loopback. A restart needs it again [default: 127.0.0.1]
    #[arg(long, env = "MILLRACE_DEV_LISTEN", value_name = "HOST", value_parser = unless_empty::<Listen>)]
    listen: Option<Setting<Listen>>,
    /// The address at which clients reach the first broker, such as a container's published port. Further brokers have the next ports. A restart needs it again [default: --listen, or 127.0.0.1 for all interfaces, and --port]
    #[arg(long, env = "MILLRACE_DEV_ADVERTISE", value_name = "HOST[:PORT]", value_parser = unless_empty::<Advertise>)]
    advertise: Option<Setting<Advertise>>,
    /// Use SASL_SSL and ACLs, with a generated CA and a super user `admin`, and print the client settings. Only for a new --data directory
    #[arg(long)]
    secure: bool,
    /// Give the brokers an object store for tiered topics: the directory `objects` in --data
    #[arg(long)]
    tiered: bool,
    /// Start no schema registry
    #[arg(long, env = "MILLRACE_DEV_NO_REGISTRY", value_parser = BoolishValueParser::new())]
    no_registry: bool,
    /// The schema registry's port. If it is in use, the registry gets a free one [default: 8081,
    /// or a free one with --temporary]
    #[arg(long, value_name = "PORT")]
    registry_port: Option<u16>,
    /// The first broker's port. Broker metrics start at P+1000, controller metrics at P+2000 and controllers at P+3000. With --listen or --advertise, replication starts at P+500 [default: 9092]
    #[arg(long, value_name = "P", value_parser = value_parser!(u16).range(1..=i64::from(PORT_MAX)))]
    port: Option<u16>,
    /// The number of brokers. New topics get one replica per broker, up to three [default: 1]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=i64::from(BROKERS_MAX)))]
    brokers: Option<u16>,
    /// The number of controllers [default: 3]
    #[arg(long, value_name = "N", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|it| it.parse::<u16>()))]
    controllers: Option<u16>,
    /// The number of shards (threads) in each broker [default: one per core, within the CPU quota and the memory]
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=1024))]
    shards: Option<u16>,
    /// The directory that contains millrace-broker and millrace-controller [default: the directory of this program]
    #[arg(long, value_name = "DIR", value_parser = process_support::parse::path())]
    bin_dir: Option<PathBuf>,
}

/// `None` for an empty value, which is how a compose file passes an unset variable.
type Setting<T> = Option<T>;

fn unless_empty<T: FromStr<Err = String>>(text: &str) -> Result<Setting<T>, String> {
    let text = Some(text.trim()).filter(|it| !it.is_empty());
    text.map(str::parse).transpose()
}

pub(super) fn run(data: &Path, options: &Options, format: Format) -> Result<()> {
    let stop = StopRequest::watch(options.temporary && !options.detach)?;
    if !options.detach {
        output::start_queues()?;
    }
    if !options.temporary {
        let created = fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(data);
        created.with_context(|| format!("cannot create {}", data.display()))?;
        // The logs name topics and users. The servers restrict their own files.
        process_support::private::restrict(&data.join("logs"));
        return run_cluster(Cluster::load_or_default(data)?, options, &stop, format);
    }
    let mut attempts = 0;
    loop {
        let workspace = Workspace::create()?;
        let mut cluster = workspace.cluster()?;
        cluster.port = temporary::random_port();
        attempts += 1;
        let may_retry = options.port.is_none() && attempts < PORT_ATTEMPTS_MAX;
        match run_cluster(cluster, options, &stop, format) {
            Err(error) if may_retry && error.is::<PortInUse>() => {}
            Ok(()) if options.detach => {
                workspace.keep();
                return Ok(());
            }
            result => return result,
        }
    }
}

fn run_cluster(
    mut cluster: Cluster,
    options: &Options,
    stop: &StopRequest,
    format: Format,
) -> Result<()> {
    let lock = lock(&cluster)?;
    let has_data = |member| cluster.data_of(member).exists();
    let age = match cluster.exists() || cluster.members().into_iter().any(has_data) {
        true => Age::Existing,
        false => Age::New,
    };
    // It may have outlived its servers.
    process::stop_registry(&cluster)?;
    options.apply(&mut cluster)?;
    prepare(&cluster)?;
    let mut supervisor = options.supervise.then(|| Supervisor::new(&cluster));
    let mut supervised = Ok(());

    let mut startup = Startup {
        cluster: &mut cluster,
        processes: Vec::new(),
        stop,
    };
    let started = startup.start(age);
    let mut processes = startup.processes;
    if !stop.is_made() {
        // Again, in case a controller has turned out to be removed.
        if let Err(error) = started.and_then(|()| write_profile(&cluster)) {
            if let Err(error) = super::temporary::shut_down(&cluster) {
                output::report(&error);
            }
            let data = cluster.data.display();
            return Err(error.context(format!("the cluster in {data} did not become healthy")));
        }
        drop(lock);
        if let Some(supervisor) = &mut supervisor {
            supervisor.copy_logs(&cluster);
        }
        warn(&cluster);
        let printed = announce(&cluster, format);
        if options.detach {
            return printed;
        }
        supervised = status_line::show(&cluster, &mut processes, stop, supervisor.as_mut(), format);
    }
    let text = match stop.is_made() {
        true => "stopped\n",
        false => "stopped from elsewhere\n",
    };
    let has_crashed = cluster.temporary && !stop.is_made() && !temporary::is_destroyed(&cluster);
    if stop.is_made() || cluster.temporary || supervised.is_err() {
        let stopped = super::temporary::shut_down(&cluster);
        if let Some(supervisor) = &mut supervisor {
            supervisor.copy_logs(&cluster);
        }
        supervised.and(stopped)?;
    } else {
        process::stop_registry(&cluster)?;
    }
    ensure!(!has_crashed, "all servers of the cluster have ended");
    ensure!(
        !options.detach,
        "interrupted before the cluster was healthy"
    );
    match format {
        Format::Text => output::write(text.as_bytes()),
        Format::Json => Ok(()),
    }
}

/// Writes the cluster's files.
fn prepare(cluster: &Cluster) -> Result<()> {
    // Before saving, so that the same directory can be used with another port or size.
    check_ports(cluster)?;
    super::memory::variable(cluster, Kind::Broker)?;
    if cluster.secure {
        security::prepare(cluster)?;
    }
    if cluster.tiered {
        let store = cluster.object_store();
        std::fs::create_dir_all(&store)
            .with_context(|| format!("cannot create {}", store.display()))?;
    }
    cluster.save()?;
    write_profile(cluster)
}

fn warn(cluster: &Cluster) {
    if let Some(external) = &cluster.external
        && !external.ip.is_loopback()
        && !cluster.secure
    {
        output::note(&format!(
            "warning: listening on {} without authentication: whoever can connect controls the cluster; --secure requires a login",
            external.socket(cluster, Member::FIRST_BROKER)
        ));
    }
    if let Ok(Some(name)) = profile::current() {
        output::note(&format!(
            "commands still use the current profile {name}; for this cluster, add --profile {}",
            quoted(cluster.profile_file())
        ));
    }
}

/// JSON takes one line, so that a program can read it while this command keeps running.
fn announce(cluster: &Cluster, format: Format) -> Result<()> {
    let bootstrap = cluster.client_address(Member::FIRST_BROKER);
    if format == Format::Json {
        let json = json!({
            "bootstrap": bootstrap,
            "registry": registry::client_url(cluster),
            "port": cluster.port,
            "controllers": cluster.controller_addresses(),
            "data": cluster.data.to_string_lossy(),
            "profile": cluster.profile_file().to_string_lossy(),
            "security": cluster.secure.then(|| security::json(cluster)),
        });
        return output::write(printable_lines(&format!("{json}\n")).as_bytes());
    }
    let mut text = format!("bootstrap: {bootstrap}\n");
    if let Some(url) = registry::client_url(cluster) {
        text += &format!("registry: {url}\n");
    }
    if cluster.temporary {
        text += &format!("data: {}\n", quoted(&cluster.data));
    }
    if cluster.secure {
        text += &security::instructions(cluster);
    }
    output::write(text.as_bytes())
}

impl Options {
    fn apply(&self, cluster: &mut Cluster) -> Result<()> {
        // The controllers' addresses are part of their data.
        let fixed = [
            ("--port", self.port, cluster.port),
            ("--controllers", self.controllers, cluster.controllers),
        ];
        for (flag, asked, stored) in fixed {
            ensure!(
                !cluster.exists() || asked.is_none_or(|asked| asked == stored),
                "{} was made with {flag} {stored}; choose another --data",
                cluster.data.display()
            );
        }
        ensure!(
            !cluster.exists() || cluster.secure || !self.secure,
            "{} was made without --secure; choose another --data",
            cluster.data.display()
        );
        if let Some(fewer) = self.brokers.filter(|asked| *asked < cluster.brokers) {
            output::warn(format!(
                "millrace: starting {fewer} of the {all} brokers in {}; partitions may stay offline until a restart with --brokers {all}",
                cluster.data.display(),
                all = cluster.brokers
            ));
        }
        cluster.secure |= self.secure;
        cluster.tiered |= self.tiered;
        cluster.port = self.port.unwrap_or(cluster.port);
        cluster.controllers = self.controllers.unwrap_or(cluster.controllers);
        cluster.brokers = self.brokers.unwrap_or(cluster.brokers);
        cluster.shards = self.shards.or(cluster.shards);
        let default_port = if cluster.temporary {
            0
        } else {
            registry::DEFAULT_PORT
        };
        cluster.wanted_registry_port = self.registry_port.or(cluster.wanted_registry_port);
        let registry_port = cluster.wanted_registry_port.unwrap_or(default_port);
        cluster.registry_port = (!self.no_registry).then_some(registry_port);
        let listen = self.listen.as_ref().and_then(Option::as_ref);
        let advertise = self.advertise.as_ref().and_then(Option::as_ref);
        cluster.external = External::plan(listen, advertise, cluster)?;
        cluster.bin = match &self.bin_dir {
            Some(directory) => std::path::absolute(directory)?,
            None => {
                let mut path = std::env::current_exe().context("cannot locate this program")?;
                path.pop();
                path
            }
        };
        for program in [Kind::Broker, Kind::Controller].map(|kind| cluster.program(kind)) {
            ensure!(
                program.is_file(),
                "{} does not exist; install it there, or name its directory with --bin-dir",
                program.display()
            );
        }
        Ok(())
    }
}

/// Its paths are relative, so the directory can be moved.
pub(super) fn write_profile(cluster: &Cluster) -> Result<()> {
    let mut profile = Profile::default();
    let brokers = cluster.members_of(Kind::Broker).into_iter();
    let brokers: Vec<_> = brokers.map(|it| cluster.address(it)).collect();
    profile.set("bootstrap", brokers.join(","));
    let mut controllers = cluster.members_of(Kind::Controller);
    controllers.retain(|it| !process::was_removed(cluster, *it));
    let controllers: Vec<_> = controllers
        .into_iter()
        .map(|it| cluster.address(it))
        .collect();
    profile.set("controllers", controllers.join(","));
    if let Some(url) = registry::local_url(cluster) {
        profile.set(profile::REGISTRY, url);
    }
    let relative = |path: PathBuf| {
        Ok::<_, anyhow::Error>(path.strip_prefix(&cluster.data)?.display().to_string())
    };
    profile.set("secret_file", relative(cluster.secret_file())?);
    if cluster.secure {
        profile.set(
            "command_config",
            relative(security::path(cluster, security::JAVA_FILE))?,
        );
    }
    replace_file(&cluster.profile_file(), &profile.to_toml(), 0o666)
}

/// The lock is held during startup, so that a second command on the same directory fails at any stage of the first.
fn lock(cluster: &Cluster) -> Result<File> {
    let path = cluster.data.join("run.lock");
    let failed = || format!("cannot lock {}", path.display());
    let file = File::create(&path).with_context(failed)?;
    match file.try_lock() {
        Ok(()) if !process::any_running(cluster) => Ok(file),
        Ok(()) | Err(TryLockError::WouldBlock) => bail!(
            "a cluster already runs in {} on 127.0.0.1:{}; stop it with `millrace dev stop --data {}`",
            cluster.data.display(),
            cluster.port,
            quoted(&cluster.data)
        ),
        Err(TryLockError::Error(error)) => Err(error).with_context(failed),
    }
}

/// Another program on one of the ports could pass the health checks in place of ours.
fn check_ports(cluster: &Cluster) -> Result<()> {
    for member in cluster.servers() {
        for port in [cluster.internal_port(member), cluster.metrics_port(member)] {
            ensure!(
                http::connect(port).is_none(),
                PortInUse(format!("127.0.0.1:{port}"))
            );
        }
        if let Some(external) = &cluster.external
            && member.kind == Kind::Broker
        {
            let address = external.socket(cluster, member);
            match TcpListener::bind(address) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {
                    bail!(PortInUse(address.to_string()))
                }
                bound => bound.with_context(|| {
                    format!("cannot listen on {address}; --listen must be an address of this host")
                })?,
            };
        }
    }
    Ok(())
}
