//! Starts a whole local cluster, waits until it accepts and returns a record, and stops it on Ctrl-C.

use super::layout::{BROKERS_MAX, Cluster, Kind, Member, PORT_MAX, replace_file};
use super::process::{self, Process};
use super::{http, security, status_line};
use crate::output;
use crate::profile::Profile;
use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, value_parser};
use kafka_client::clock::now;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::Duration;

const HEALTHY_TIME_MAX: Duration = Duration::from_secs(60);
const HELPER_TIME_MAX: Duration = Duration::from_secs(15);
const HELPER_POLL_PAUSE: Duration = Duration::from_millis(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The data directory remembers these, so a restart needs none of them.
#[derive(Args)]
pub(super) struct Options {
    /// Return once the cluster is healthy and leave it running. Without this, Ctrl-C stops the cluster
    #[arg(long)]
    detach: bool,
    /// Use SASL_SSL and ACLs, with a generated CA and a super user `admin`, and print the client settings. Only for a new --data directory
    #[arg(long)]
    secure: bool,
    /// Give the brokers an object store for tiered topics: the directory `objects` in --data
    #[arg(long)]
    tiered: bool,
    /// The first broker's port. Broker metrics start at P+1000, controller metrics at P+2000 and controllers at P+3000 [default: 9092]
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

pub(super) fn run(data: &Path, options: &Options) -> Result<()> {
    fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
    let mut cluster = Cluster::load_or_default(data)?;
    let lock = lock(&cluster)?;
    options.apply(&mut cluster)?;
    // Before saving, so that the same directory can be used with another port or size.
    check_ports(&cluster)?;
    super::memory::variable(&cluster, Kind::Broker)?;
    if cluster.secure {
        security::prepare(&cluster)?;
    }
    if cluster.tiered {
        let store = cluster.object_store();
        std::fs::create_dir_all(&store)
            .with_context(|| format!("cannot create {}", store.display()))?;
    }
    cluster.save()?;
    write_profile(&cluster)?;

    let interrupted = watch_signals()?;
    let mut startup = Startup {
        cluster: &mut cluster,
        processes: Vec::new(),
        interrupted: &interrupted,
    };
    let started = startup.start();
    let mut processes = startup.processes;
    if !interrupted.load(Ordering::Relaxed) {
        if let Err(error) = started {
            if let Err(error) = process::stop_all(&cluster) {
                output::report(&error);
            }
            let data = cluster.data.display();
            return Err(error.context(format!("the cluster in {data} did not become healthy")));
        }
        drop(lock);
        let bootstrap = cluster.address(Member::FIRST_BROKER);
        let mut text = format!("bootstrap: {bootstrap}\n");
        if cluster.secure {
            text += &security::instructions(&cluster);
        }
        let printed = output::write(text.as_bytes());
        if options.detach {
            return printed;
        }
        status_line::show(&cluster, &mut processes, &interrupted);
    }
    if !interrupted.load(Ordering::Relaxed) {
        return output::write(b"stopped from elsewhere\n");
    }
    process::stop_all(&cluster)?;
    output::write(b"stopped\n")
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
fn write_profile(cluster: &Cluster) -> Result<()> {
    let mut profile = Profile::default();
    let brokers = cluster.members_of(Kind::Broker).into_iter();
    let brokers: Vec<_> = brokers.map(|it| cluster.address(it)).collect();
    profile.set("bootstrap", brokers.join(","));
    profile.set("controllers", cluster.controller_addresses());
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
    replace_file(
        &cluster.data.join("profile.toml"),
        &profile.to_toml(),
        0o666,
    )
}

/// The lock is held during startup, so that a second command on the same directory fails at any stage of the first.
fn lock(cluster: &Cluster) -> Result<File> {
    let path = cluster.data.join("run.lock");
    let failed = || format!("cannot lock {}", path.display());
    let file = File::create(&path).with_context(failed)?;
    match file.try_lock() {
        Ok(()) if !process::any_running(cluster) => Ok(file),
        Ok(()) | Err(TryLockError::WouldBlock) => bail!(
            "a cluster already runs in {data} on 127.0.0.1:{}; stop it with `millrace dev stop --data {data}`",
            cluster.port,
            data = cluster.data.display()
        ),
        Err(TryLockError::Error(error)) => Err(error).with_context(failed),
    }
}

/// Another program on one of the ports could pass the health checks in place of ours.
fn check_ports(cluster: &Cluster) -> Result<()> {
    for member in cluster.members() {
        for port in [cluster.listen_port(member), cluster.metrics_port(member)] {
            ensure!(
                http::connect(port).is_none(),
                "127.0.0.1:{port} is in use by another program; choose another --port"
            );
        }
    }
    Ok(())
}

/// Returns a flag that SIGINT, SIGTERM and SIGHUP set. Under `nohup`, SIGHUP stays ignored.
fn watch_signals() -> Result<Arc<AtomicBool>> {
    let status = fs::read_to_string("/proc/self/status").context("cannot read /proc")?;
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let ignored = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    let hangup = (ignored.unwrap_or(0) & (1 << (SIGHUP - 1)) == 0).then_some(SIGHUP);
    let flag = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM].into_iter().chain(hangup) {
        signal_hook::flag::register(signal, Arc::clone(&flag)).context("cannot handle signals")?;
    }
    Ok(flag)
}

struct Startup<'a> {
    cluster: &'a mut Cluster,
    processes: Vec<Process>,
    interrupted: &'a AtomicBool,
}

impl Startup<'_> {
    fn start(&mut self) -> Result<()> {
        for member in self.cluster.members() {
            self.processes.push(process::spawn(self.cluster, member)?);
        }
        // Only for a new or resized cluster, so that an operator's later changes stay.
        if self.cluster.factor != self.cluster.wanted_factor() {
            self.retry(set_replication_defaults)?;
            self.cluster.factor = self.cluster.wanted_factor();
            self.cluster.save()?;
        }
        // At every start, so that the printed settings work even if the user was changed or deleted.
        if self.cluster.secure {
            self.retry(create_administrator)?;
        }
        self.retry(check_health)
    }

    /// Repeats a step until it succeeds, a process exits, a signal arrives or the time is up.
    fn retry(&mut self, step: fn(&Cluster) -> Result<(), Failure>) -> Result<()> {
        let deadline = now() + HEALTHY_TIME_MAX;
        loop {
            ensure!(!self.interrupted.load(Ordering::Relaxed), "interrupted");
            for process in &mut self.processes {
                process.check_alive(self.cluster)?;
            }
            match step(self.cluster) {
                Ok(()) => return Ok(()),
                Err((member, error)) if now() >= deadline => {
                    process::show_log(self.cluster, member);
                    return Err(error.context(member));
                }
                Err(_) => sleep(RETRY_PAUSE),
            }
        }
    }
}

/// The member whose log may explain an error, and the error.
type Failure = (Member, anyhow::Error);

fn set_replication_defaults(cluster: &Cluster) -> Result<(), Failure> {
    let factor = cluster.wanted_factor();
    let mut command = Command::new(cluster.program(Kind::Controller));
    command.args(["configs", "set"]);
    command.arg(format!("default.replication.factor={factor}"));
    command.arg(format!("min.insync.replicas={}", factor.div_ceil(2)));
    ask_controllers(cluster, command)
}

fn create_administrator(cluster: &Cluster) -> Result<(), Failure> {
    let mut command = Command::new(cluster.program(Kind::Controller));
    command.args(["user", "create", security::ADMINISTRATOR, "--password-file"]);
    command.arg(security::path(cluster, security::PASSWORD_FILE));
    ask_controllers(cluster, command)
}

fn ask_controllers(cluster: &Cluster, mut command: Command) -> Result<(), Failure> {
    let kind = Kind::Controller;
    command.args(["--controllers", &cluster.controller_addresses()]);
    command.arg("--secret-file").arg(cluster.secret_file());
    run_helper(command, b"").map_err(|error| (Member { kind, id: 1 }, error))
}

fn check_health(cluster: &Cluster) -> Result<(), Failure> {
    for member in cluster.members() {
        if http::get(cluster.metrics_port(member), "/readyz").is_none() {
            return Err((member, anyhow!("not ready within {HEALTHY_TIME_MAX:?}")));
        }
    }
    let broker = Member::FIRST_BROKER;
    if cluster.secure {
        return smoke_test_as_administrator(cluster).map_err(|error| (broker, error));
    }
    let mut command = Command::new(cluster.program(Kind::Broker));
    command.args(["smoke", "--bootstrap", &cluster.address(broker)]);
    run_helper(command, b"").map_err(|error| (broker, error))
}

/// The `millrace-broker smoke` of a release in --bin-dir cannot log in, so this program does the same steps, with the settings that it prints.
fn smoke_test_as_administrator(cluster: &Cluster) -> Result<()> {
    let name = format!("millrace-smoke-{:016x}", rand::random::<u64>());
    let topic = |arguments: &[&str], input: &[u8]| {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("topic").args(arguments).arg(&name);
        command.args(["--bootstrap", &cluster.address(Member::FIRST_BROKER)]);
        command.arg("--command-config");
        command.arg(security::path(cluster, security::JAVA_FILE));
        run_helper(command, input)
    };
    topic(&["create", "--partitions", "1"], b"")?;
    let exchanged = topic(&["produce"], b"smoke\n");
    let exchanged = exchanged.and_then(|()| topic(&["consume", "--count", "1"], b""));
    exchanged.and(topic(&["delete"], b""))
}

/// Runs a subcommand of the cluster's own programs, which may belong to another release than this one.
fn run_helper(mut command: Command, input: &[u8]) -> Result<()> {
    let (reader, mut writer) = std::io::pipe()?;
    writer.write_all(input)?;
    drop(writer);
    command.stdin(reader).stdout(Stdio::null());
    let child = command.stderr(Stdio::piped()).spawn();
    let mut child = child.with_context(|| format!("cannot run {command:?}"))?;
    let deadline = now() + HELPER_TIME_MAX;
    while child.try_wait()?.is_none() {
        if now() >= deadline {
            child.kill()?;
            child.wait()?;
            bail!("{command:?} did not finish within {HELPER_TIME_MAX:?}");
        }
        sleep(HELPER_POLL_PAUSE);
    }
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", stderr.trim_end());
    Ok(())
}
