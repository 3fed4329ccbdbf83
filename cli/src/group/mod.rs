//! `millrace group`: its subcommands and their dispatch.

mod change;
mod inspect;
mod offsets;
mod offsets_file;
mod reset_target;

use crate::client_options::ClientOptions;
use crate::configs::{self, ConfigOptions};
use crate::target::{Access, Sources};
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
    /// List the consumer groups, share groups and Streams groups
    #[command(alias = "ls")]
    List,
    /// Show a group's members, committed offsets and lag
    Describe {
        /// The group to describe
        group: String,
    },
    /// Delete groups that have no members, and their committed offsets
    Delete(change::Delete),
    /// Reset the committed offsets, or the start offsets of a share group, if the group has no members. Without --execute, only show the new offsets
    ResetOffsets(change::Reset),
    /// Print a group's offsets as `TOPIC PARTITION OFFSET` lines, for `group import`
    Export(offsets::Export),
    /// Set the offsets of a group that has no members from a file. Other partitions stay as they are. Without --execute, only show the new offsets
    Import(offsets::Import),
    /// Delete a group's offsets in topics that its members do not read. Without --execute, only show those offsets
    #[command(alias = "offset-delete")]
    DeleteOffsets(offsets::DeleteOffsets),
    /// Show, change, export or import a group's configs
    Config {
        /// The group, which need not exist yet
        group: String,
        #[command(flatten)]
        options: ConfigOptions,
    },
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> anyhow::Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List | Command::Describe { .. } | Command::Export(_) => Access::Read,
        Command::Import(options) => Access::change_if(options.execute),
        Command::DeleteOffsets(options) => Access::change_if(options.execute),
        Command::Delete(_) => Access::Change,
        Command::ResetOffsets(options) => Access::change_if(options.execute),
        Command::Config { options, .. } => options.access(),
    };
    client.run(
        sources,
        access,
        async |client, cluster, format| match &command {
            Command::List => inspect::list(client, format).await,
            Command::Describe { group } => inspect::describe(client, group, format).await,
            Command::Delete(options) => change::delete(client, cluster, options, format).await,
            Command::Config { group, options } => {
                configs::run(client, cluster, Resource::Group(group), options, format).await
            }
            Command::Export(options) => offsets::export(client, options, format).await,
            Command::Import(options) => offsets::import(client, options, format).await,
            Command::DeleteOffsets(options) => {
                offsets::delete(client, cluster, options, format).await
            }
            Command::ResetOffsets(options) => change::reset(client, options, format).await,
        },
    )
}
