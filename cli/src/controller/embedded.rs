//! The administrative commands of `millrace-controller`, as subcommands of `millrace`. Here they ask before what cannot be undone.

use super::args::{
    AskArgs, BackupArgs, BalancerArgs, BrokersArgs, BrokersCommand, Command, FeaturesArgs,
    LossesArgs, QuorumCommand, ReassignArgs, RestoreArgs, RestoreTopicArgs,
};
use super::{admin, mirror};
use crate::confirm::Confirmation;
use anyhow::Result;
use clap::{Args, Subcommand};
use std::process::ExitCode;

#[derive(Subcommand)]
pub(crate) enum Embedded {
    /// Show the health of the whole cluster, through its controllers. Exits with 0 only if all is well
    Status(AskArgs),
    /// List the brokers, or cordon, drain, remove or maintain one
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Brokers(Confirmed<BrokersArgs>),
    /// Show what the balancer moves and why, or change its mode
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Balancer(BalancerArgs),
    /// Reassign a topic to the given brokers or change its replication factor. The balancer then leaves it alone
    Reassign(Confirmed<ReassignArgs>),
    /// Show or change the voters and the leader of the controller quorum
    Quorum(Confirmed<QuorumArgs>),
    /// Show the versions of all servers, or finish an upgrade
    Features(Confirmed<FeaturesArgs>),
    /// List the partitions that may have lost acknowledged records, or acknowledge that
    Losses(Confirmed<LossesArgs>),
    /// Copy and verify the data directory of a stopped controller
    Backup(BackupArgs),
    /// Update a stopped controller with the brokers' newer metadata, or restore it from the object store
    Restore(Confirmed<RestoreArgs>),
    /// Bring back a deleted tiered topic with the records that were uploaded
    RestoreTopic(RestoreTopicArgs),
    /// Copy topics from Kafka or another Millrace cluster at the same offsets, and take them over
    #[command(subcommand)]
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
pub(crate) struct QuorumArgs {
    #[command(subcommand)]
    command: QuorumCommand,
}

impl<T: Args> Confirmed<T> {
    /// Asks if `effect` finds one.
    fn confirm(self, effect: impl FnOnce(&T) -> Option<String>) -> Result<T> {
        effect(&self.args).map_or(Ok(()), |it| self.confirmation.ask(&it))?;
        Ok(self.args)
    }
}

pub(crate) fn run(command: Embedded) -> Result<ExitCode> {
    let command = match command {
        Embedded::Mirror(command) => return mirror::run(command),
        Embedded::Status(args) => Command::Status(args),
        Embedded::Balancer(args) => Command::Balancer(args),
        Embedded::Backup(args) => Command::Backup(args),
        Embedded::Brokers(it) => Command::Brokers(it.confirm(|it| match it.command {
            Some(BrokersCommand::Remove { id, .. }) => Some(format!(
                "removes broker {id}; partitions that have no other replica stay offline"
            )),
            _ => None,
        })?),
        Embedded::Reassign(it) => Command::Reassign(it.confirm(|it| {
            let (name, count) = (&it.name, it.replicas?);
            Some(format!(
                "gives topic {name} {count} replicas, and deletes any further ones"
            ))
        })?),
        Embedded::Quorum(it) => {
            let args = it.confirm(|it| match it.command {
                QuorumCommand::Remove { id, .. } => Some(format!(
                    "removes controller {id}, which can return only with an empty data directory"
                )),
                _ => None,
            })?;
            Command::Quorum(args.command)
        }
        Embedded::Features(it) => Command::Features(it.confirm(|it| {
            Some(format!(
                "raises the feature level to {}, so that earlier releases can no longer run",
                it.raise?
            ))
        })?),
        Embedded::Losses(it) => Command::Losses(it.confirm(|it| {
            (it.acknowledge).then(|| "erases the record of these losses".to_owned())
        })?),
        Embedded::Restore(it) => Command::Restore(it.confirm(|it| {
            let effect = format!("replaces the metadata in {}", it.data.display());
            match it.bucket.from_bucket {
                true if it.bucket.dry_run => None,
                true => Some(format!(
                    "{effect}, and takes the object store from the old cluster"
                )),
                false => Some(effect),
            }
        })?),
        Embedded::RestoreTopic(args) => Command::RestoreTopic(args),
    };
    admin::block_on(command)
}
