//! `millrace`: parses the command line, runs a subcommand and turns its result into an exit status.

use crate::backup::args::{BackupArgs, DeleteBackupArgs, RestoreArgs};
use crate::balancer::{self, BalancerArgs};
use crate::brokers::{self, BrokersArgs};
use crate::confirm::Confirmed;
use crate::losses::{self, LossesArgs};
use crate::output::{self, StdoutClosed};
use crate::quorum::features::{self, FeaturesArgs};
use crate::quorum::{self, QuorumArgs};
use crate::replicas::{self, ReassignArgs, ReplicasArgs};
use crate::status::{self, StatusArgs};
use crate::target::Sources;
use crate::{
    acl, backup, clients, cluster, convert, dev, generate, group, log_level, mirror, partition,
    profile, quota, registry_server, schema, secrets, setup, support_bundle, top, topic,
    transaction, user,
};
use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::Shell;
use process_support::printable::printable_lines;
use std::process::ExitCode;

/// Run a local Millrace cluster, and operate any cluster
#[derive(Parser)]
#[command(name = "millrace", version = process_support::process::BUILD)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    /// Take the cluster's addresses and credentials from this profile, or from this file if it has a `/`. Flags override it, and their variables are ignored
    #[arg(
        long,
        global = true,
        env = "MILLRACE_CLIENT_PROFILE",
        value_name = "NAME"
    )]
    profile: Option<String>,
}

#[derive(Subcommand)]
enum Command {
    /// Run a cluster on this machine, for development and tests
    Dev(dev::Arguments),
    /// Write the certificates, secrets and settings of a secured cluster's hosts. Run it again to add a host
    Setup(setup::Arguments),
    /// Convert a server.properties of Kafka to settings and cluster configs, and list the keys that have no counterpart
    Convert(convert::Arguments),
    /// Manage topics, and produce and consume records
    #[command(alias = "topics")]
    Topic(topic::Arguments),
    /// Inspect and manage consumer groups
    #[command(alias = "groups")]
    Group(group::Arguments),
    /// Manage the schemas of a schema registry
    #[command(alias = "schemas")]
    Schema(schema::Arguments),
    /// Run a schema registry
    #[command(subcommand)]
    Registry(registry_server::Command),
    /// Elect leaders, and move single partitions
    #[command(alias = "partitions")]
    Partition(partition::Arguments),
    /// List and abort transactions
    #[command(aliases = ["txns", "transaction", "transactions"])]
    Txn(transaction::Arguments),
    /// Inspect the cluster and change its configs, through its brokers
    Cluster(cluster::Arguments),
    /// List the connected clients, with their traffic, errors and throttling
    #[command(alias = "client")]
    Clients(clients::Arguments),
    /// Show brokers, shards, topic rates, group lag, moves and clients, live
    Top(top::Arguments),
    #[command(flatten)]
    Controllers(Box<ControllerCommand>),
    /// Show or change the log levels of running servers
    #[command(alias = "log-levels")]
    LogLevel(log_level::Arguments),
    /// Write an archive with the cluster's state, configs and logs, without secrets or records
    SupportBundle(support_bundle::Arguments),
    /// Manage client quotas
    #[command(alias = "quotas")]
    Quota(quota::Arguments),
    /// Manage the users that log in with SCRAM or PLAIN
    #[command(alias = "users")]
    User(user::Arguments),
    /// Manage access control lists
    #[command(alias = "acls")]
    Acl(Box<acl::Arguments>),
    /// Manage connection profiles
    #[command(subcommand, alias = "profiles")]
    Profile(profile::Command),
    /// Print a shell completion script
    Completions {
        /// The shell to write the script for
        shell: Shell,
    },
    /// Generate documentation for all programs
    #[command(hide = true, subcommand)]
    Generate(generate::Command),
}

// These use the controllers. Each checks its target, and asks before a change that cannot be undone.
#[derive(Subcommand)]
enum ControllerCommand {
    /// Show whether the cluster is well and what to do if not, through its controllers. Exits with 0 only if it is well
    #[command(alias = "health")]
    Status(StatusArgs),
    /// List the brokers, or cordon, drain, remove or maintain one
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    #[command(alias = "broker")]
    Brokers(Confirmed<BrokersArgs>),
    /// Show what the balancer moves and why, or change its mode
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Balancer(BalancerArgs),
    /// List each partition's leader, replicas and ISR, as the controllers have them. It needs no broker
    Replicas(ReplicasArgs),
    /// Reassign a topic to the given brokers or change its replication factor. The balancer then leaves it alone
    Reassign(Confirmed<ReassignArgs>),
    /// Form a new cluster, or show or change the voters and the leader of the controller quorum
    Quorum(Confirmed<QuorumArgs>),
    /// Show the versions of all servers, or finish an upgrade
    #[command(alias = "feature")]
    Features(Confirmed<FeaturesArgs>),
    /// List the partitions that may have lost acknowledged records, or acknowledge that
    #[command(alias = "loss")]
    Losses(Confirmed<LossesArgs>),
    /// Back up the metadata and the committed offsets of the running controllers to a file
    Backup(BackupArgs),
    /// Form a cluster on empty controllers, from the brokers' metadata or from the object store
    Restore(Confirmed<RestoreArgs>),
    /// Delete a paused continuous backup from the object store
    DeleteBackup(Confirmed<DeleteBackupArgs>),
    /// Copy topics from Kafka or another Millrace cluster at the same offsets, and take them over
    #[command(subcommand, alias = "mirrors")]
    Mirror(mirror::Command),
}

pub fn main() -> ExitCode {
    if let Some(status) = registry::schema::run_if_worker() {
        return status;
    }
    crate::server_args::read_later_level();
    // The profile supplies required flags, so the first pass must accept a command line that lacks them.
    let lenient = Cli::command().ignore_errors(true).try_get_matches();
    let sources = match lenient.map_or_else(|_| Ok(Sources::default()), |it| Sources::read(&it)) {
        Ok(sources) => sources,
        Err(error) => {
            output::report(&error);
            return ExitCode::FAILURE;
        }
    };
    let matches = secrets::hide_in_help(sources.apply(Cli::command())).try_get_matches();
    let cli = match matches.and_then(|it| Cli::from_arg_matches(&it)) {
        Ok(cli) => cli,
        Err(help) if !help.use_stderr() => help.exit(),
        // Every Millrace program exits with 1 on a usage error. clap would exit with 2.
        Err(error) => {
            output::warn(printable_lines(secrets::error_text(&error).trim_end()));
            if error.kind() == ErrorKind::MissingRequiredArgument
                && let Some(reason) = sources.hint()
            {
                output::note(reason);
            }
            return ExitCode::FAILURE;
        }
    };
    let status = match run(cli, &sources) {
        Ok(status) => status,
        Err(error) if error.is::<StdoutClosed>() => ExitCode::SUCCESS,
        Err(error) => {
            output::report(&error);
            ExitCode::FAILURE
        }
    };
    output::flush();
    status
}

fn run(cli: Cli, sources: &Sources) -> anyhow::Result<ExitCode> {
    let result = match cli.command {
        Command::Controllers(command) => return run_with_controllers(*command, sources),
        Command::Partition(arguments) => partition::run(arguments, sources),
        Command::Schema(arguments) => schema::run(&arguments, sources),
        Command::Registry(command) => registry_server::run(command, sources),
        Command::Txn(arguments) => transaction::run(arguments, sources),
        Command::Clients(arguments) => clients::run(arguments, sources),
        Command::Top(arguments) => top::run(arguments, sources),
        Command::LogLevel(arguments) => log_level::run(arguments, sources),
        Command::SupportBundle(arguments) => support_bundle::run(arguments, cli.profile.as_deref()),
        Command::Quota(arguments) => quota::run(arguments, sources),
        Command::Profile(command) => profile::run(command),
        Command::Setup(arguments) => setup::run(&arguments),
        Command::Convert(arguments) => convert::run(&arguments),
        Command::Dev(arguments) => dev::run(arguments),
        Command::Topic(arguments) => topic::run(arguments, sources),
        Command::Group(arguments) => group::run(arguments, sources),
        Command::Cluster(arguments) => cluster::run(arguments, sources),
        Command::User(arguments) => user::run(arguments, sources),
        Command::Acl(arguments) => acl::run(*arguments, sources),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "millrace", &mut script);
            output::write(&script)
        }
        Command::Generate(command) => {
            let programs = [
                Cli::command(),
                crate::broker::command(),
                crate::controller::command(),
                crate::bench::command(),
            ];
            generate::run(command, programs)
        }
    };
    result.map(|()| ExitCode::SUCCESS)
}

fn run_with_controllers(command: ControllerCommand, sources: &Sources) -> anyhow::Result<ExitCode> {
    match command {
        ControllerCommand::Status(it) => status::run(it, sources),
        ControllerCommand::Brokers(it) => brokers::run(it, sources),
        ControllerCommand::Balancer(it) => balancer::run(it, sources),
        ControllerCommand::Replicas(it) => replicas::run(it, sources),
        ControllerCommand::Reassign(it) => replicas::reassign(it, sources),
        ControllerCommand::Quorum(it) => quorum::run(it, sources),
        ControllerCommand::Features(it) => features::run(it, sources),
        ControllerCommand::Losses(it) => losses::run(it, sources),
        ControllerCommand::Backup(it) => backup::back_up(it),
        ControllerCommand::Restore(it) => backup::restore(it, sources),
        ControllerCommand::DeleteBackup(it) => backup::delete(it, sources),
        ControllerCommand::Mirror(it) => mirror::run(it, sources),
    }
}
