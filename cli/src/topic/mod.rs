//! `millrace topic`: its subcommands and their dispatch.

mod accumulator;
mod admin;
mod backlog;
mod bounds;
mod consume;
mod consumer;
mod deleted;
mod inspect;
mod interrupt;
mod lines;
mod membership;
mod partitioner;
mod printer;
mod produce;
mod producer;
mod progress;
mod purge;
pub(crate) mod record_json;
pub(crate) mod restore;
mod schemas;
mod share_consumer;
mod share_session;
pub(crate) mod storage;
mod subscription;
mod template;
mod trim;
mod undelete;

use self::restore::TopicRestoreArgs;
use crate::client_options::ClientOptions;
use crate::configs::{self, ConfigOptions};
use crate::output::Format;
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
    /// Create topics
    Create(admin::Create),
    /// List the topics
    #[command(alias = "ls")]
    List {
        /// List the deleted topics that can be undeleted, with their size and expiry
        #[arg(long)]
        deleted: bool,
    },
    /// Show a topic's partitions, offsets and configs
    Describe(inspect::Describe),
    /// Show which offsets and how many bytes of each partition are on its leader's disk and in the object store
    DescribeStorage {
        /// The topic to describe
        topic: String,
    },
    /// Change a topic's configs, or add partitions
    #[command(alias = "alter-config")]
    Alter(admin::Alter),
    /// Show, change, export or import a topic's configs
    Config {
        /// The topic
        topic: String,
        #[command(flatten)]
        options: ConfigOptions,
    },
    /// Delete topics. By default they can be undeleted for a day
    Delete(admin::Delete),
    /// Bring back a deleted topic with its records, its configs and its groups' offsets
    Undelete(Box<undelete::Undelete>),
    /// Restore a topic from the continuous backup: to an earlier time, or with the records that it has lost
    Restore(Box<TopicRestoreArgs>),
    /// Delete the oldest records of a topic
    #[command(aliases = ["delete-records", "trim-prefix"])]
    Trim(trim::Trim),
    /// Produce each line of stdin as a record, with acks=all and idempotence.
    Produce(produce::Produce),
    /// Print the committed records of topics, one on each line, and wait for more
    Consume(consume::Consume),
}

pub(crate) fn run(arguments: Arguments, sources: &Sources) -> anyhow::Result<()> {
    if !matches!(&arguments.command, Command::Consume(it) if it.registry().is_some()) {
        return dispatch(arguments, sources);
    }
    // Decoding recurses as deeply as a record is nested.
    let thread = std::thread::Builder::new().stack_size(registry::schema::STACK_BYTES);
    std::thread::scope(|scope| {
        let running = thread.spawn_scoped(scope, || dispatch(arguments, sources))?;
        running.join().expect("the consumer should not panic")
    })
}

fn dispatch(arguments: Arguments, sources: &Sources) -> anyhow::Result<()> {
    let Arguments { command, client } = arguments;
    let access = match &command {
        Command::List { .. } | Command::Describe(_) | Command::DescribeStorage { .. } => {
            Access::Read
        }
        Command::Restore(options) => {
            let is_json = matches!(client.format(), Format::Json);
            return restore::run(options, is_json, sources);
        }
        Command::Config { options, .. } => options.access(),
        Command::Consume(options) => options.access(),
        Command::Produce(_) => Access::Stream,
        Command::Create(_)
        | Command::Alter(_)
        | Command::Delete(_)
        | Command::Undelete(_)
        | Command::Trim(_) => Access::Change,
    };
    let registry = match &command {
        Command::Consume(options) => options.registry(),
        Command::Produce(options) => options.registry(),
        _ => None,
    };
    let registry = registry
        .map(|it| it.connect(&client.brokers()?))
        .transpose()?;
    client.run(
        sources,
        access,
        async |client, cluster, format| match &command {
            Command::Create(options) => admin::create(client, cluster, options, format).await,
            Command::Restore(_) => unreachable!("it needs no broker"),
            Command::List { deleted: true } => deleted::list(client, format).await,
            Command::Undelete(options) => undelete::run(client, cluster, options, format).await,
            Command::List { deleted: false } => inspect::list(client, format).await,
            Command::Describe(options) => inspect::describe(client, options, format).await,
            Command::DescribeStorage { topic } => storage::describe(client, topic, format).await,
            Command::Alter(options) => admin::alter(client, cluster, options, format).await,
            Command::Config { topic, options } => {
                configs::run(client, cluster, Resource::Topic(topic), options, format).await
            }
            Command::Delete(options) => admin::delete(client, cluster, options, format).await,
            Command::Trim(options) => trim::run(client, cluster, options, format).await,
            Command::Produce(options) => produce::run(client, options, registry, format).await,
            Command::Consume(options) => consume::run(client, options, registry, format).await,
        },
    )
}
