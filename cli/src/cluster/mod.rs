//! `millrace cluster`: its subcommands and their dispatch.

mod log_dirs;
mod status;

use crate::client_options::ClientOptions;
use crate::configs::{self, ConfigOptions};
use crate::status::optional::OptionalControllers;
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
    /// Show the verdict, the brokers and the controllers, through a broker. Exit with status 1 if the cluster is not well, and
    /// also if a partition is under-replicated
    #[command(aliases = ["health", "info"])]
    Status(OptionalControllers),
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
        Command::Status(_) | Command::LogDirs(_) => Access::Read,
        Command::Config { options, .. } => options.access(),
    };
    client.run(
        sources,
        access,
        async |client, cluster, format| match &command {
            Command::Status(controllers) => status::run(client, cluster, controllers, format).await,
            Command::Config { broker, options } => {
                ensure!(
                    broker.is_some() || !options.all,
                    "only a broker knows the defaults: add --broker"
                );
                configs::run(client, cluster, Resource::Broker(*broker), options, format).await
            }
            Command::LogDirs(options) => log_dirs::run(client, options, format).await,
        },
    )
}
