//! `millrace-broker`: runs a broker, checks a host, or tests a running cluster.

use crate::server_args::{MonitoringArgs, Server};
use clap::{CommandFactory, Parser, Subcommand};
use control_api::parse::{self, Addresses};
use dataplane::broker::config::Settings;
use dataplane::broker::{check, smoke};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(Parser)]
#[command(
    name = "millrace-broker",
    version = control_api::process::BUILD,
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
    },
}

/// The command line's definition, for man pages and reference pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

pub fn main() -> ExitCode {
    let command_line: CommandLine = match Server::Broker.parse() {
        Ok(command_line) => command_line,
        Err(status) => return status,
    };
    let monitoring = command_line.monitoring;
    control_api::logging::init("info", monitoring.log_format);
    control_api::scrapers::set_partition_metrics(monitoring.partition_metrics);
    abort_on_panic();
    let result = match command_line.command {
        Some(Command::Check) => check::run(&command_line.settings),
        Some(Command::Smoke { bootstrap }) => bootstrap.0.iter().try_for_each(|it| smoke::run(it)),
        None => command_line
            .settings
            .resolve()
            .and_then(dataplane::broker::run),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => Server::Broker.fail(&format!("{error:#}"), monitoring.log_format),
    }
}

/// A panic is a bug of ours. One shard going on without another would serve a part of the partitions and look healthy, so the
/// process ends; what was acknowledged is on disk.
fn abort_on_panic() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        default(panic);
        std::process::abort();
    }));
}
