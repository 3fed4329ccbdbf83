//! `millrace cluster`: its subcommands and their dispatch.

mod log_dirs;
mod status;

use crate::client_options::ClientOptions;
use crate::configs::{self, ConfigOptions};
use crate::target::{Access, Sources};
use anyhow::{Result, ensure};
use clap::{Args, Subcommand};
use kafka_client::configs::Resource;

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    client: ClientOptions,
}

#[derive(Subcommand)]
enum Command {
    /// Show the brokers, the controllers and the partition counts. Exit with status 1 if a broker is fenced, a controller is
    /// unreachable, or a partition is offline or under-replicated
    #[command(aliases = ["health", "info"])]
    Status,
    /// Show, change, export or import the broker configs, without a restart
    Config {
        /// Only this broker [default: the cluster-wide values]
        #[arg(long, value_name = "ID")]
        broker: Option<i32>,
        #[command(flatten)]
        options: ConfigOptions,
    },
    /// Show the disk space of each broker, and how much its replicas take
    #[command(alias = "logdirs")]
    LogDirs(log_dirs::Options),
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::Status | Command::LogDirs(_) => Access::Read,
        Command::Config { options, .. } => options.access(),
    };
    client.run(sources, access, async |client, _, format| match &command {
        Command::Status => status::run(client, format).await,
        Command::Config { broker, options } => {
            ensure!(
                broker.is_some() || !options.all,
                "only a broker knows the defaults: add --broker"
            );
            configs::run(client, Resource::Broker(*broker), options, format).await
        }
        Command::LogDirs(options) => log_dirs::run(client, options, format).await,
    })
}
