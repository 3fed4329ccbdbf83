//! Starts the processes of a local cluster, configures it, and waits until it returns a record.

use super::process::{self, Age, Process};
use super::stop_request::StopRequest;
use super::{http, security};
use crate::local_cluster::layout::{Cluster, Kind, Member};
use crate::output;
use anyhow::{Context, Result, anyhow, bail, ensure};
use kafka_client::clock::now;
use std::fmt::{self, Display};
use std::io::Write;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

const HEALTHY_TIME_MAX: Duration = Duration::from_secs(60);
const IN_SYNC_TIME_MAX: Duration = Duration::from_secs(5);
const HELPER_TIME_MAX: Duration = Duration::from_secs(15);
const HELPER_POLL_PAUSE: Duration = Duration::from_millis(2);
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The pause between two attempts is the time so far, divided by this.
const RETRY_PAUSE_DIVISOR: u32 = 20;

/// Another program listens on one of the cluster's ports.
#[derive(Debug)]
pub(super) struct PortInUse(pub(super) String);

impl Display for PortInUse {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{} is in use by another program; choose another --port",
            self.0
        )
    }
}

impl std::error::Error for PortInUse {}

pub(super) struct Startup<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) processes: Vec<Process>,
    pub(super) stop: &'a StopRequest,
}

impl Startup<'_> {
    pub(super) fn start(&mut self, age: Age) -> Result<()> {
        for member in self.cluster.servers() {
            if !skip_if_removed(self.cluster, member) {
                self.processes
                    .push(process::spawn(self.cluster, member, age)?);
            }
        }
        // First, because a helper would keep waiting for a server that has exited.
        self.retry(check_ready)?;
        // Only for a new or resized cluster, so that an operator's later changes stay.
        let is_resized = self.cluster.factor != self.cluster.wanted_factor();
        if is_resized || (self.cluster.temporary && age == Age::New) {
            self.retry(set_defaults)?;
            self.cluster.factor = self.cluster.wanted_factor();
            self.cluster.save()?;
        }
        // At every start, so that the printed settings work even if the user was changed or deleted.
        if self.cluster.secure {
            self.retry(create_administrator)?;
        }
        for member in self.cluster.members_of(Kind::Registry) {
            let process = process::spawn(self.cluster, member, age)?;
            self.processes.push(process);
        }
        self.retry(smoke_test)?;
        if age == Age::Existing && self.cluster.brokers > 1 {
            self.wait_for_replicas();
        }
        Ok(())
    }

    /// It gives up silently, because a damaged or shrunken cluster must start too.
    fn wait_for_replicas(&self) {
        let deadline = now() + IN_SYNC_TIME_MAX;
        for broker in self.cluster.members_of(Kind::Broker) {
            let port = self.cluster.metrics_port(broker);
            let is_in_sync = || http::get(port, "/readyz/in-sync").is_some();
            while !is_in_sync() && now() < deadline && !self.stop.is_made() {
                sleep(RETRY_PAUSE_MAX);
            }
        }
    }

    /// Repeats a step until it succeeds, a process exits, a stop is requested or the time is up.
    fn retry(&mut self, step: fn(&Cluster) -> Result<(), Failure>) -> Result<()> {
        let start = now();
        loop {
            ensure!(!self.stop.is_made(), "interrupted");
            self.check_processes()?;
            let result = step(self.cluster);
            let elapsed = now() - start;
            match result {
                Ok(()) => return Ok(()),
                Err((member, error)) if elapsed >= HEALTHY_TIME_MAX => {
                    process::show_log(self.cluster, member);
                    return Err(error.context(member));
                }
                Err(_) => {
                    sleep((elapsed / RETRY_PAUSE_DIVISOR).clamp(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX))
                }
            }
        }
    }

    fn check_processes(&mut self) -> Result<()> {
        let cluster = &*self.cluster;
        let mut result = Ok(());
        self.processes.retain_mut(|process| {
            let member = process.member;
            if result.is_err() || !process.has_exited() {
                return true;
            }
            if let Some(line) = port_conflict(cluster, member) {
                result = Err(anyhow!(line).context(PortInUse(format!("a port of {member}"))));
            } else if !skip_if_removed(cluster, member) {
                result = process.check_alive(cluster);
            }
            false
        });
        result
    }
}

/// A removed controller exits, so the cluster starts without it.
fn skip_if_removed(cluster: &Cluster, member: Member) -> bool {
    let was_removed = process::was_removed(cluster, member);
    if was_removed {
        output::note(&format!(
            "{member} was removed from the quorum, and stays stopped"
        ));
    }
    was_removed
}

/// The last line of the log, if it says that a port was taken after it had been checked.
fn port_conflict(cluster: &Cluster, member: Member) -> Option<String> {
    let message = std::io::Error::from(rustix::io::Errno::ADDRINUSE).to_string();
    let log = process::log_end(cluster, member).unwrap_or_default();
    let line = log.lines().last()?;
    line.contains(&message).then(|| line.to_owned())
}

/// The member whose log may explain an error, and the error.
type Failure = (Member, anyhow::Error);

fn set_defaults(cluster: &Cluster) -> Result<(), Failure> {
    let factor = cluster.wanted_factor();
    let mut command = Command::new(cluster.program(Kind::Controller));
    command.args(["configs", "set"]);
    command.arg(format!("default.replication.factor={factor}"));
    command.arg(format!("min.insync.replicas={}", factor.div_ceil(2)));
    if cluster.temporary {
        // Each test that starts a consumer group would wait three seconds.
        command.arg("group.initial.rebalance.delay.ms=0");
        command.arg("deleted.topic.retention.ms=0");
    }
    ask_controllers(cluster, command)
}

fn create_administrator(cluster: &Cluster) -> Result<(), Failure> {
    let mut command = Command::new(cluster.program(Kind::Controller));
    command.args([
        "user",
        "create",
        crate::setup::directory::ADMINISTRATOR,
        "--password-file",
    ]);
    command.arg(security::path(cluster, security::PASSWORD_FILE));
    ask_controllers(cluster, command)
}

fn ask_controllers(cluster: &Cluster, mut command: Command) -> Result<(), Failure> {
    let kind = Kind::Controller;
    command.args(["--controllers", &cluster.controller_addresses()]);
    command.arg("--secret-file").arg(cluster.secret_file());
    run_helper(command, b"").map_err(|error| (Member { kind, id: 1 }, error))
}

fn check_ready(cluster: &Cluster) -> Result<(), Failure> {
    for member in cluster.servers() {
        let is_ready = http::get(cluster.metrics_port(member), "/readyz").is_some();
        if !is_ready && !process::was_removed(cluster, member) {
            return Err((member, anyhow!("not ready within {HEALTHY_TIME_MAX:?}")));
        }
    }
    Ok(())
}

fn smoke_test(cluster: &Cluster) -> Result<(), Failure> {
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
