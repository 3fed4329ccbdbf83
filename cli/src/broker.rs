//! `millrace-broker`: runs a broker, checks a host, or tests a running cluster.

use crate::confirm::Confirmation;
use crate::output::counted;
use crate::server_args::MonitoringArgs;
use crate::server_args::names::Server;
use crate::server_process::{self, FlushLogOnExit};
use anyhow::{Context, ensure};
use clap::{CommandFactory, Parser, Subcommand};
use dataplane::broker::config::Settings;
use dataplane::broker::{check, smoke};
use dataplane::control::stray_files;
use process_support::parse::{self, Addresses};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    name = "millrace-broker",
    version = process_support::process::BUILD,
    about = "Run a Millrace broker, which stores partitions and serves Kafka clients",
    after_help = "Without a command, runs the broker until SIGTERM or SIGINT. --id, --controllers and --data are required."
)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    /// TOML file whose keys are these flags with underscores. A flag overrides a variable, and a variable overrides the file
    #[arg(long, global = true, env = "MILLRACE_CONFIG", value_name = "FILE", value_parser = parse::path())]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
    #[command(flatten)]
    monitoring: MonitoringArgs,
}

#[derive(Subcommand)]
enum Command {
    /// Check the settings and this host (kernel, io_uring, limits, shared memory, disk), and say what to change
    Check,
    /// Test a running cluster: create a topic, produce and consume one record, and delete the topic
    Smoke {
        /// Address of any broker. With several addresses, the test runs once for each
        #[arg(long, value_name = "HOST:PORT,...", value_parser = parse::addresses)]
        bootstrap: Addresses,
        /// A properties file with the TLS and SASL settings, as for `millrace`
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        command_config: Option<PathBuf>,
    },
    /// List or delete the unassigned partitions in stray/ of the data directory. The broker may be running
    Strays {
        /// Only the partitions of this topic
        #[arg(long, value_name = "TOPIC")]
        topic: Option<String>,
        /// Delete the listed partitions permanently
        #[arg(long)]
        delete: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

/// The command line's definition, for man pages and reference pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

pub fn main(controller: &clap::Command) -> ExitCode {
    let (command_line, warnings) = match Server::Broker.parse::<CommandLine>(controller) {
        Ok(parsed) => parsed,
        Err(status) => return status,
    };
    let monitoring = command_line.monitoring;
    process_support::logging::init("info,object_store=warn", monitoring.log_format);
    let _flush = FlushLogOnExit;
    process_support::scrapers::set_partition_metrics(monitoring.partition_metrics);
    abort_on_panic();
    // A server's warnings must go through the log queue.
    if command_line.command.is_none()
        && let Err(error) = prepare_to_serve()
    {
        return Server::Broker.fail(&format!("{error:#}"), monitoring.log_format);
    }
    warnings.log();
    let result = match command_line.command {
        Some(Command::Check) => check::run(&command_line.settings).and_then(|()| {
            // The check has reported settings that are missing.
            let config = command_line.settings.resolve();
            config.map_or(Ok(()), |it| monitoring.protect_metrics(&it.credentials))
        }),
        Some(Command::Smoke {
            bootstrap,
            command_config,
        }) => {
            kafka_client::settings::Settings::install(command_config.as_deref(), "millrace-smoke")
                .and_then(|_| bootstrap.0.iter().try_for_each(|it| smoke::run(it)))
        }
        Some(Command::Strays {
            topic,
            delete,
            confirmation,
        }) => strays(
            command_line.settings.data.as_deref(),
            topic.as_deref(),
            delete.then_some(confirmation),
        ),
        None => command_line.settings.resolve().and_then(|config| {
            monitoring.protect_metrics(&config.credentials)?;
            dataplane::broker::run_with(config, &command_line.settings.upload_options()?)
        }),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => Server::Broker.fail(&format!("{error:#}"), monitoring.log_format),
    }
}

fn prepare_to_serve() -> anyhow::Result<()> {
    // Every thread must inherit the blocked signals, and the log's is the first.
    ring::signals::termination().context("cannot install the signal handlers")?;
    server_process::prepare()
}

fn strays(
    data: Option<&Path>,
    topic: Option<&str>,
    deletion: Option<Confirmation>,
) -> anyhow::Result<()> {
    let data = data.context("--data is required")?;
    ensure!(data.is_dir(), "{} is not a directory", data.display());
    let mut strays = stray_files::list(data)
        .with_context(|| format!("cannot list stray/ in {}", data.display()))?;
    strays.retain(|stray| topic.is_none_or(|topic| stray.topic == topic));
    let delete = deletion.is_some();
    if let Some(confirmation) = deletion.filter(|_| !strays.is_empty()) {
        let partitions = counted(strays.len() as u64, "stray partition");
        let bytes: u64 = strays.iter().map(|it| it.bytes).sum();
        let effect = format!("deletes {partitions} with {bytes} bytes of records");
        confirmation.ask_on_terminal(&"this host", &effect)?;
    }
    for stray in &strays {
        let directory = stray.directory.display();
        if delete {
            stray
                .delete()
                .with_context(|| format!("cannot delete {directory}"))?;
        }
        println!("{:>14} bytes  {directory}", stray.bytes);
    }
    let verb = if delete { "deleted" } else { "found" };
    println!("{verb} {} stray partitions", strays.len());
    Ok(())
}

/// A panic is a bug of ours. One shard going on without another would serve a part of the partitions and look healthy, so the
/// process ends; what was acknowledged is on disk.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        server_process::report_panic(panic);
        process_support::logging::flush();
        std::process::abort();
    }));
}
