//! Starts, recognizes, signals and stops the processes of a local cluster.

use super::{registry, security, temporary};
use crate::files::replace_file;
use crate::local_cluster::external;
use crate::local_cluster::layout::{Cluster, Kind, Member, running_pid, stored_pid};
use crate::output;
use anyhow::{Context, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine};
use kafka_client::clock::now;
use rustix::io::Errno;
use rustix::process::{Resource, Signal, getrlimit, kill_process, setrlimit};
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

const EXEC_TIME_MAX: Duration = Duration::from_secs(2);
const EXEC_POLL_PAUSE: Duration = Duration::from_millis(1);
const STOP_TIME_MAX: Duration = Duration::from_secs(30);
const STOP_POLL_PAUSE: Duration = Duration::from_millis(10);
const LOG_LINES_SHOWN: usize = 20;
const LOG_BYTES_READ: u64 = 64 << 10;
/// Names the data directory of a controller whose cluster this command has just created. Not a
/// flag, which the programs of an earlier release would refuse.
const NEW_DATA_VARIABLE: &str = "MILLRACE_DEV_NEW_DATA";
const STARTED_MESSAGE: &str = "controller started";
const REMOVED_MESSAGE: &str = "was removed from the quorum";

/// Whether a cluster has run before.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    New,
    Existing,
}

/// For a controller: whether `millrace dev` has started it for a cluster that never ran before.
pub(crate) fn is_new_cluster(data: &Path) -> bool {
    std::env::var_os(NEW_DATA_VARIABLE).is_some_and(|it| it == data)
}

/// A process that this command started. It keeps running when the command exits.
pub(super) struct Process {
    pub(super) member: Member,
    child: Child,
}

impl Process {
    /// Also reaps the process.
    pub(super) fn has_exited(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// A line for the user, if the process has crashed or was killed.
    pub(super) fn failure(&mut self, cluster: &Cluster) -> Option<String> {
        let status = self.child.try_wait().ok()??;
        let (member, log) = (self.member, cluster.log_file(self.member));
        (!status.success()).then(|| format!("{member} ended ({status}); see {}", log.display()))
    }

    /// The command line in /proc is empty during an exec. Until `setsid` has become the server, `running_pid` could miss the process,
    /// and a stop would leave it running.
    fn wait_for_exec(&mut self) {
        let path = format!("/proc/{}/cmdline", self.child.id());
        let deadline = now() + EXEC_TIME_MAX;
        while !self.has_exited() && now() < deadline {
            let command_line = fs::read(&path).unwrap_or_default();
            if !command_line.is_empty() && !command_line.starts_with(b"setsid\0") {
                return;
            }
            sleep(EXEC_POLL_PAUSE);
        }
    }

    /// Fails, and shows the end of the log, if the process has exited.
    pub(super) fn check_alive(&mut self, cluster: &Cluster) -> Result<()> {
        if self.has_exited() {
            show_log(cluster, self.member);
            bail!("{} ended while starting", self.member);
        }
        Ok(())
    }
}

/// Starts a member in its own session, so that Ctrl-C reaches only this command, which stops the members in order.
pub(super) fn spawn(cluster: &mut Cluster, member: Member, age: Age) -> Result<Process> {
    for name in ["pids", "logs"] {
        let directory = cluster.data.join(name);
        fs::create_dir_all(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    create_secret(cluster)?;
    raise_limits();
    let path = cluster.log_file(member);
    let log = File::options().create(true).append(true).open(&path);
    let log = log.with_context(|| format!("cannot open {}", path.display()))?;
    let memory = super::memory::variable(cluster, member.kind)?;
    let is_new_controller = age == Age::New && member.kind == Kind::Controller;
    let input = if member.kind == Kind::Registry {
        Stdio::from(OwnedFd::from(registry::listen(cluster)?))
    } else {
        Stdio::null()
    };
    let child = command(cluster, member)?
        .envs(memory)
        .env("MILLRACE_CONTROLLER_AUTO_INIT", "true")
        .envs(is_new_controller.then(|| (NEW_DATA_VARIABLE, cluster.data_of(member))))
        .stdin(input)
        .stdout(log.try_clone()?)
        .stderr(log)
        .spawn()
        .with_context(|| format!("cannot start {member} with `setsid` (from util-linux)"))?;
    let pid = format!("{}\n", child.id());
    replace_file(&cluster.pid_file(member), &pid, 0o666)?;
    let mut process = Process { member, child };
    process.wait_for_exec();
    // Usually there is none.
    let _ = fs::remove_file(cluster.signalled_file(member));
    Ok(process)
}

fn command(cluster: &Cluster, member: Member) -> Result<Command> {
    let (id, address) = (member.id.to_string(), cluster.address(member));
    let mut command = Command::new("setsid");
    match member.kind {
        Kind::Registry => {
            command.arg(std::env::current_exe().context("cannot locate this program")?);
            registry::configure(cluster, &mut command);
            return Ok(command);
        }
        Kind::Broker => {
            command.arg(cluster.program(member.kind));
            command.args(["--id", &id]);
            if cluster.tiered {
                command.arg("--tiered-store").arg(cluster.object_store());
            }
            if cluster.secure {
                security::configure_broker(cluster, &mut command);
            }
            if cluster.temporary {
                temporary::configure_broker(&mut command);
            }
            command.args(external::listener_flags(cluster, member));
            command.args(["--controllers", &cluster.controller_addresses()]);
            if let Some(shards) = cluster.shards {
                command.args(["--shards", &shards.to_string()]);
            }
        }
        Kind::Controller => {
            command.arg(cluster.program(member.kind));
            let peer = |peer: Member| format!("{}={}", peer.id, cluster.address(peer));
            let peers = cluster.members_of(Kind::Controller).into_iter().map(peer);
            command.args(["serve", "--id", &id, "--listen", &address]);
            command.args(["--peers", &peers.collect::<Vec<_>>().join(",")]);
        }
    }
    command.arg("--secret-file").arg(cluster.secret_file());
    command.args(["--metrics", &cluster.metrics_address(member)]);
    command.arg("--data").arg(cluster.data_of(member));
    Ok(command)
}

fn create_secret(cluster: &Cluster) -> Result<()> {
    let path = cluster.secret_file();
    if fs::metadata(&path).is_ok_and(|file| file.len() > 0) {
        return Ok(());
    }
    let secret = BASE64_STANDARD.encode(rand::random::<[u8; 32]>());
    replace_file(&path, &format!("{secret}\n"), 0o600)
}

/// Each connection needs a file descriptor, and registered buffers are locked memory. The children inherit the limits.
fn raise_limits() {
    for resource in [Resource::Nofile, Resource::Memlock] {
        let mut limit = getrlimit(resource);
        limit.current = limit.maximum;
        if let Err(error) = setrlimit(resource, limit) {
            output::warn(format!("cannot raise the {resource:?} limit: {error}"));
        }
    }
}

/// A process loses its command line before its threads have closed its files and ports.
fn is_exiting(cluster: &Cluster, member: Member) -> bool {
    let read =
        |name| fs::read_to_string(format!("/proc/{}/{name}", stored_pid(cluster, member)?)).ok();
    let (Some(command_line), Some(status)) = (read("cmdline"), read("status")) else {
        return false;
    };
    command_line.is_empty() && !status.contains("\nThreads:\t1\n")
}

/// A registry without its servers does not count.
pub(super) fn any_running(cluster: &Cluster) -> bool {
    let mut members = cluster.servers().into_iter();
    members.any(|member| running_pid(cluster, member).is_some())
}

/// Does nothing if the member is not running.
pub(super) fn signal(cluster: &Cluster, member: Member, signal: Signal) -> Result<()> {
    // A full disk must not prevent a stop. Without the file, a supervisor reports a failure.
    let _ = fs::write(cluster.signalled_file(member), "");
    match running_pid(cluster, member).map(|pid| kill_process(pid, signal)) {
        None | Some(Ok(()) | Err(Errno::SRCH)) => Ok(()),
        Some(Err(error)) => Err(error).with_context(|| format!("cannot signal {member}")),
    }
}

/// Returns whether the member exited in time, and removes its pid file if so.
pub(super) fn wait_for_exit(cluster: &Cluster, member: Member) -> bool {
    let deadline = now() + STOP_TIME_MAX;
    while running_pid(cluster, member).is_some() || is_exiting(cluster, member) {
        if now() >= deadline {
            return false;
        }
        sleep(STOP_POLL_PAUSE);
    }
    // A stale pid file is harmless: `running_pid` does not trust it.
    let _ = fs::remove_file(cluster.pid_file(member));
    true
}

/// It has no data, so it needs no clean shutdown.
pub(super) fn stop_registry(cluster: &Cluster) -> Result<()> {
    for member in cluster.members_of(Kind::Registry) {
        signal(cluster, member, Signal::KILL)?;
        ensure!(wait_for_exit(cluster, member), "{member} has not exited");
    }
    Ok(())
}

/// Stops the brokers first, because a controlled shutdown needs the controllers. Fails if a process had to be killed.
pub(super) fn stop_all(cluster: &Cluster) -> Result<()> {
    stop_registry(cluster)?;
    let mut killed = Vec::new();
    for kind in [Kind::Broker, Kind::Controller] {
        for member in cluster.members_of(kind) {
            signal(cluster, member, Signal::TERM)?;
        }
        for member in cluster.members_of(kind) {
            if !wait_for_exit(cluster, member) {
                signal(cluster, member, Signal::KILL)?;
                wait_for_exit(cluster, member);
                killed.push(member.to_string());
            }
        }
    }
    ensure!(
        killed.is_empty(),
        "{} did not stop within {} s: killed",
        killed.join(", "),
        STOP_TIME_MAX.as_secs()
    );
    Ok(())
}

/// Whether a controller's last run ended because `quorum remove` had removed it.
pub(super) fn was_removed(cluster: &Cluster, member: Member) -> bool {
    let is_last = |log: String| log.rfind(REMOVED_MESSAGE) > log.rfind(STARTED_MESSAGE);
    member.kind == Kind::Controller
        && running_pid(cluster, member).is_none()
        && log_end(cluster, member).is_ok_and(is_last)
}

pub(super) fn log_end(cluster: &Cluster, member: Member) -> std::io::Result<String> {
    let mut file = File::open(cluster.log_file(member))?;
    let start = file.metadata()?.len().saturating_sub(LOG_BYTES_READ);
    file.seek(SeekFrom::Start(start))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_READ).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Prints the end of a member's log on stderr.
pub(super) fn show_log(cluster: &Cluster, member: Member) {
    let path = cluster.log_file(member);
    output::warn(format!("--- last lines of {}:", path.display()));
    let text = match log_end(cluster, member) {
        Ok(text) => text,
        Err(error) => return output::warn(format!("cannot read the log: {error}")),
    };
    let skipped = text.lines().count().saturating_sub(LOG_LINES_SHOWN);
    text.lines().skip(skipped).for_each(output::warn);
}
