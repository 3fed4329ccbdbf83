//! The `millrace` commands that use the controllers. Each checks its target, and asks before a
//! change that cannot be undone.

use super::admin::{self, check_target, on_runtime};
use super::args::{
    AskArgs, BackupArgs, BalancerArgs, BalancerCommand, BrokersArgs, BrokersCommand,
    DeleteBackupArgs, FeaturesArgs, LossesArgs, QuorumCommand, ReassignArgs, ReplicasArgs,
    RestoreArgs,
};
use super::status_wait;
use super::{bucket_restore, mirror, quorum_restore};
use crate::confirm::Confirmation;
use crate::target::{Access, Identity, Sources, refuse_guess};
use anyhow::Result;
use clap::{Args, Subcommand};
use process_support::parse::{self, SECONDS};
use std::fmt::Display;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Subcommand)]
pub(crate) enum Command {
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

#[derive(Args)]
pub(crate) struct Confirmed<T: Args> {
    #[command(flatten)]
    args: T,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(Args)]
pub(crate) struct StatusArgs {
    /// Also show each controller's state in both Raft groups
    #[arg(short, long)]
    verbose: bool,
    /// First wait until you may stop another server: every controller votes, and every replica is in sync. Prints what is missing
    #[arg(long)]
    wait: bool,
    /// How long --wait waits, in seconds or with a unit
    #[arg(long, value_name = "DURATION", default_value = "1d", requires = "wait")]
    #[arg(value_parser = parse::duration(SECONDS, 1..=u64::from(u32::MAX)))]
    wait_seconds: u64,
    /// Also check these instances of the schema registry, if the cluster has schemas
    #[arg(long, env = "MILLRACE_REGISTRY", value_name = "URL,...")]
    registry: Option<String>,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct QuorumArgs {
    #[command(subcommand)]
    command: QuorumCommand,
}

impl<T: Args> Confirmed<T> {
    /// Asks if `effect` finds one.
    fn confirm(self, target: &dyn Display, effect: impl FnOnce(&T) -> Option<String>) -> Result<T> {
        effect(&self.args).map_or(Ok(()), |it| self.confirmation.ask(target, &it))?;
        Ok(self.args)
    }
}

pub(crate) fn run(command: Command, sources: &Sources) -> Result<ExitCode> {
    if let Command::Restore(it) = &command {
        refuse_guess(sources, Access::change_if(!it.args.bucket.dry_run))?;
    }
    match command {
        Command::Mirror(command) => mirror::run(command, sources),
        Command::Backup(args) => on_runtime(quorum_restore::backup(args)),
        Command::Restore(it) if it.args.bucket.from_bucket => {
            on_runtime(bucket_restore::run(&it.args, it.confirmation)).map(admin::show)
        }
        Command::Restore(it) => on_runtime(quorum_restore::restore(it.args, it.confirmation)),
        Command::Status(it) if it.wait => {
            let time = Duration::from_secs(it.wait_seconds);
            status_wait::run(it.ask, sources, it.verbose, time, it.registry.as_deref())
        }
        Command::Status(mut it) => {
            check_target(&mut it.ask, sources, Access::Read)?;
            on_runtime(admin::status(it.ask, it.verbose, it.registry.as_deref()))
        }
        Command::Replicas(mut args) => {
            check_target(&mut args.ask, sources, Access::Read)?;
            on_runtime(admin::replicas(args))
        }
        Command::Balancer(mut args) => {
            check_balancer(&mut args, sources)?;
            on_runtime(admin::balancer(args))
        }
        Command::Brokers(mut it) => {
            let cluster = check_brokers(&mut it.args, sources)?;
            let args = it.confirm(&cluster, |it| match it.command {
                Some(BrokersCommand::Remove { id, .. }) => Some(format!(
                    "removes broker {id}; partitions that have no other replica stay offline"
                )),
                _ => None,
            })?;
            on_runtime(admin::brokers(args))
        }
        Command::Reassign(mut it) => {
            let cluster = check_target(&mut it.args.ask, sources, Access::Change)?;
            let args = it.confirm(&cluster, |it| {
                let (name, count) = (&it.name, it.replicas?);
                Some(format!(
                    "gives topic {name} {count} replicas, and deletes any further ones"
                ))
            })?;
            on_runtime(admin::reassign(args))
        }
        Command::Quorum(mut it) => {
            let cluster = check_quorum(&mut it.args.command, sources)?;
            let args = it.confirm(&cluster, |it| match it.command {
                QuorumCommand::Remove { id, .. } => Some(format!(
                    "removes controller {id}, which can return only with an empty data directory"
                )),
                _ => None,
            })?;
            on_runtime(admin::quorum(args.command))
        }
        Command::Features(mut it) => {
            let access = Access::change_if(it.args.raise.is_some());
            let cluster = check_target(&mut it.args.ask, sources, access)?;
            let args = it.confirm(&cluster, |it| {
                Some(format!(
                    "raises the feature level to {}, so that earlier releases can no longer run",
                    it.raise?
                ))
            })?;
            on_runtime(admin::features(args))
        }
        Command::Losses(mut it) => {
            let access = Access::change_if(it.args.acknowledge);
            let cluster = check_target(&mut it.args.ask, sources, access)?;
            let args = it.confirm(&cluster, |it| {
                (it.acknowledge).then(|| "erases the record of these losses".to_owned())
            })?;
            on_runtime(admin::losses(args))
        }
        Command::DeleteBackup(mut it) => {
            let cluster = check_target(&mut it.args.ask, sources, Access::Change)?;
            let confirm = |effect: &str| it.confirmation.ask(&cluster, effect);
            on_runtime(admin::delete_backup(it.args, confirm))
        }
    }
}

fn check_balancer(args: &mut BalancerArgs, sources: &Sources) -> Result<Identity> {
    match &mut args.command {
        None => check_target(&mut args.ask, sources, Access::Read),
        Some(BalancerCommand::Status(ask)) => check_target(ask, sources, Access::Read),
        Some(BalancerCommand::Mode { ask, .. }) => check_target(ask, sources, Access::Change),
        Some(BalancerCommand::Include(it) | BalancerCommand::Exclude(it)) => {
            check_target(&mut it.ask, sources, Access::Change)
        }
    }
}

fn check_brokers(args: &mut BrokersArgs, sources: &Sources) -> Result<Identity> {
    match &mut args.command {
        None => check_target(&mut args.ask, sources, Access::Read),
        Some(BrokersCommand::List(ask)) => check_target(ask, sources, Access::Read),
        Some(
            BrokersCommand::Remove { ask, .. }
            | BrokersCommand::Admit { ask, .. }
            | BrokersCommand::Cordon { ask, .. }
            | BrokersCommand::Uncordon { ask, .. }
            | BrokersCommand::Maintenance { ask, .. }
            | BrokersCommand::Drain { ask, .. },
        ) => check_target(ask, sources, Access::Change),
    }
}

fn check_quorum(command: &mut QuorumCommand, sources: &Sources) -> Result<Identity> {
    match command {
        QuorumCommand::Status(ask) => check_target(ask, sources, Access::Read),
        QuorumCommand::Init { ask, .. }
        | QuorumCommand::Add { ask, .. }
        | QuorumCommand::Remove { ask, .. }
        | QuorumCommand::Transfer { ask, .. } => check_target(ask, sources, Access::Change),
    }
}
