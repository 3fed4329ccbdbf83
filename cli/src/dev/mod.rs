//! `millrace dev`: a cluster of real processes on this host. `scripts/run`, `start`, `stop` and `kill` are wrappers around it.
//!
//! ```text
//! DIR/cluster.env    the cluster's parameters      DIR/broker-I, DIR/controller-I    each process's data
//! DIR/secret         the shared secret             DIR/pids/, DIR/logs/              one file for each process
//! DIR/security/      the files of --secure         DIR/profile.toml                  for `millrace --profile`
//! DIR/objects/       the store of --tiered
//! ```

mod health;
mod http;
mod memory;
mod process;
mod registry;
mod security;
mod startup;
mod status;
mod status_line;
mod stop_request;
mod supervisor;
mod temporary;

use self::process::Age;
use self::temporary::shut_down;
use crate::local_cluster::layout::{Cluster, Kind, Member};
use crate::output::Format;
use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Subcommand};
use kafka_client::clock::now;
pub(crate) use process::is_new_cluster;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

const START_TIME_MAX: Duration = Duration::from_secs(60);
const READY_TIME_MAX: Duration = Duration::from_secs(10);
const POLL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, args_override_self = true)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    directory: Directory,
    #[command(flatten)]
    options: startup::Options,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Subcommand)]
enum Command {
    /// Show the processes of the cluster. Exit with status 1 unless all are ready
    Status(Directory),
    /// Stop the cluster cleanly: brokers first, then controllers. The data stays, unless the cluster is temporary
    Stop(Directory),
    /// Start one stopped or killed process on its existing data, and wait until it is ready
    Start {
        #[command(flatten)]
        target: Target,
        /// Return as soon as the process is launched
        #[arg(long)]
        no_wait: bool,
    },
    /// Send SIGKILL to one process, and wait until it has exited
    Kill(Target),
}

#[derive(Args)]
struct Directory {
    /// The directory for the cluster's data, logs and pid files
    #[arg(long, value_name = "DIR", default_value = ".millrace", value_parser = process_support::parse::path())]
    data: PathBuf,
}

#[derive(Args)]
struct Target {
    /// The kind of process
    kind: Kind,
    /// The id of the process, starting at 1
    id: u16,
    #[command(flatten)]
    directory: Directory,
}

impl Target {
    fn load(&self) -> Result<(Cluster, Member)> {
        let cluster = Cluster::load(&self.directory.data)?;
        let (kind, id) = (self.kind, self.id);
        let member = Member { kind, id };
        ensure!(
            cluster.members_of(kind).contains(&member),
            "the cluster in {} has no {member}",
            cluster.data.display()
        );
        Ok((cluster, member))
    }
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let format = match arguments.json {
        true => Format::Json,
        false => Format::Text,
    };
    match arguments.command {
        None => startup::run(&arguments.directory.data, &arguments.options, format),
        Some(Command::Status(directory)) => status::run(&Cluster::load(&directory.data)?, format),
        Some(Command::Stop(directory)) => stop(&Cluster::load(&directory.data)?, format),
        Some(Command::Start { target, no_wait }) => start(&target, !no_wait, format),
        Some(Command::Kill(target)) => kill(&target, format),
    }
}

fn stop(cluster: &Cluster, format: Format) -> Result<()> {
    let was_running = process::any_running(cluster);
    shut_down(cluster)?;
    let text = match was_running {
        true => "stopped\n".to_owned(),
        false => format!("nothing runs in {}\n", cluster.data.display()),
    };
    let json = json!({
        "data": cluster.data.to_string_lossy(),
        "was_running": was_running,
        "deleted": cluster.temporary,
    });
    format.print(&text, &json)
}

fn start(target: &Target, wait: bool, format: Format) -> Result<()> {
    let (mut cluster, member) = target.load()?;
    if let Some(pid) = crate::local_cluster::layout::running_pid(&cluster, member) {
        bail!("{member} already runs (pid {})", pid.as_raw_nonzero());
    }
    let mut process = process::spawn(&mut cluster, member, Age::Existing)?;
    if member.kind == Kind::Registry {
        startup::write_profile(&cluster)?;
    }
    if !wait {
        return format.print("", &outcome(&cluster, member, "started"));
    }
    let address = cluster.metrics_address(member);
    let deadline = now() + START_TIME_MAX;
    while crate::http::get(&address, "/healthz").is_err() {
        process.check_alive(&cluster)?;
        if now() >= deadline {
            process::show_log(&cluster, member);
            bail!("{member} did not respond within {START_TIME_MAX:?}");
        }
        sleep(POLL_PAUSE);
    }
    // Readiness depends on the other processes, which may be down on purpose. It is not a failure.
    let deadline = now() + READY_TIME_MAX;
    while crate::http::get(&address, "/readyz").is_err() {
        process.check_alive(&cluster)?;
        if now() >= deadline {
            let text = format!("{member} is alive but not ready yet\n");
            return format.print(&text, &outcome(&cluster, member, "not ready"));
        }
        sleep(POLL_PAUSE);
    }
    format.print("", &outcome(&cluster, member, "ready"))
}

fn kill(target: &Target, format: Format) -> Result<()> {
    let (cluster, member) = target.load()?;
    crate::local_cluster::layout::running_pid(&cluster, member)
        .with_context(|| format!("{member} does not run"))?;
    process::signal(&cluster, member, Signal::KILL)?;
    ensure!(
        process::wait_for_exit(&cluster, member),
        "{member} has not exited after SIGKILL; it may be blocked on its disk"
    );
    format.print("", &outcome(&cluster, member, "stopped"))
}

/// Its fields have the same meaning as those of `dev status`.
fn outcome(cluster: &Cluster, member: Member, state: &str) -> Value {
    let pid = crate::local_cluster::layout::running_pid(cluster, member);
    json!({
        "process": member.to_string(),
        "state": state,
        "pid": pid.map(|it| it.as_raw_nonzero().get()),
    })
}
