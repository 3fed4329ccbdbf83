//! `millrace mirror`: its subcommands and their dispatch.

use super::admin::{check_target, client, form, on_runtime, show};
use super::args::AskArgs;
use super::mirror_check;
use crate::confirm::Confirmation;
use crate::target::{Access, Sources};
use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use control_api::mirror::{MirrorChange, MirrorDefinition, MirrorFilter};
use controlplane::operator::Answer;
use controlplane::operator::mirror::Mirrors;
use dataplane::mirror::selection::Selection;
use kafka_client::settings::parse_addresses;
use process_support::parse::{self, Addresses, BYTES, SECONDS};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Read a source cluster from this host, and list what a mirror would and would not copy. Exits with 1 if something would stop it
    Check {
        #[command(flatten)]
        source: SourceArgs,
        /// Print JSON instead of a table
        #[arg(long)]
        json: bool,
    },
    /// Start to copy topics with their configs, group offsets, ACLs and quotas. The copies are read-only until they are promoted
    Create {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        source: SourceArgs,
        /// Replicas of each copy [default: as at the source, but at most one for each broker]
        #[arg(long, value_name = "COUNT", value_parser = parse::number(1..=i16::MAX))]
        replicas: Option<i16>,
        #[command(flatten)]
        limits: Limits,
    },
    /// Show the lag, the time left and the problems. Exits with 1 if there are problems
    Status {
        /// The mirror [default: all]
        name: Option<String>,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Wait until the source is idle and nothing is missing, then make the topics writable
    Promote {
        #[command(flatten)]
        target: Target,
        /// Promote only this topic; repeatable. Name all topics of an application together
        #[arg(long, value_name = "NAME")]
        topic: Vec<String>,
        /// Promote although groups have members at the source, or their offsets cannot be copied
        #[arg(long, conflicts_with = "force")]
        ignore_groups: bool,
        /// Promote at once, without the source. Records that were not copied are lost
        #[arg(long)]
        force: bool,
        /// Cancel the promotion after this time
        #[arg(long, default_value = "120", value_name = "SECONDS", value_parser = parse::duration(SECONDS, 1..=604_800_u64))]
        timeout: u64,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Stop copying for now
    Pause(Target),
    /// Copy again after a pause, retry the stopped partitions, cancel a waiting promotion, or change the limits
    Resume {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        limits: Limits,
    },
    /// Remove a mirror. Promoted topics stay
    Delete {
        #[command(flatten)]
        target: Target,
        /// Also delete its topics here that are not promoted
        #[arg(long)]
        delete_topics: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(Args)]
pub(crate) struct Target {
    /// The mirror's name
    name: String,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Args)]
pub(crate) struct SourceArgs {
    /// One or more brokers of the source, separated by commas
    #[arg(long, required = true, value_name = "HOST:PORT", value_parser = parse_addresses)]
    source: Vec<Addresses>,
    /// A properties file with the source's TLS and SASL settings. For `create`, it must be at this path on every broker
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    source_config: Option<PathBuf>,
    /// Copy the topics whose whole name matches; repeatable [default: all but the internal ones]
    #[arg(long, value_name = "REGEX")]
    topic: Vec<String>,
    /// Leave out the topics whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX")]
    exclude_topic: Vec<String>,
    /// Copy the offsets of the groups whose whole name matches; repeatable [default: all]
    #[arg(long, value_name = "REGEX")]
    group: Vec<String>,
    /// Do not copy ACLs
    #[arg(long)]
    no_acls: bool,
    /// Do not copy quotas
    #[arg(long)]
    no_quotas: bool,
}

#[derive(Args)]
pub(crate) struct Limits {
    /// Bytes per second for the whole mirror, such as 50MiB; 0 is no limit
    #[arg(long, value_name = "BYTES", value_parser = parse::size(BYTES, 0..=1_u64 << 40))]
    rate: Option<u64>,
    /// Continue at the source's log start if it has deleted records before they were copied, instead of stopping the partition
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_expired: Option<bool>,
}

impl SourceArgs {
    fn definition(self, replication_factor: Option<i16>) -> Result<MirrorDefinition> {
        let filter = MirrorFilter {
            topics: self.topic,
            excluded_topics: self.exclude_topic,
            groups: self.group,
        };
        Selection::new(&filter)?;
        let path = self.source_config.map(std::path::absolute).transpose()?;
        let path = path.map(|it| {
            it.into_os_string()
                .into_string()
                .ok()
                .context("the path of --source-config is not UTF-8")
        });
        Ok(MirrorDefinition {
            bootstrap: Addresses::concat(&self.source),
            client_config: path.transpose()?,
            filter,
            replication_factor,
            copies_acls: !self.no_acls,
            copies_quotas: !self.no_quotas,
        })
    }
}

pub(super) fn run(command: Command, sources: &Sources) -> Result<ExitCode> {
    let change = |target: &mut Target| check_target(&mut target.ask, sources, Access::Change);
    let answer = match command {
        Command::Check { source, json } => mirror_check::run(&source.definition(None)?, form(json)),
        Command::Create {
            mut target,
            source,
            replicas,
            limits,
        } => {
            let creation = MirrorChange::Create {
                definition: source.definition(replicas)?,
                bytes_per_second: limits.rate.unwrap_or(0),
                skips_expired: limits.skip_expired.unwrap_or(false),
            };
            change(&mut target)?;
            with_mirrors(target.ask, async |it| {
                it.create(&target.name, creation).await
            })
        }
        Command::Status { name, mut ask } => {
            check_target(&mut ask, sources, Access::Read)?;
            with_mirrors(ask, async |it| it.status(name.as_deref()).await)
        }
        Command::Promote {
            mut target,
            topic,
            force: true,
            confirmation,
            ..
        } => {
            let cluster = change(&mut target)?;
            with_mirrors(target.ask, async |it| {
                it.force_promote(&target.name, &topic, |risk| {
                    confirmation.ask(&cluster, risk)
                })
                .await
            })
        }
        Command::Promote {
            mut target,
            topic,
            ignore_groups,
            timeout,
            ..
        } => {
            change(&mut target)?;
            with_mirrors(target.ask, async |it| {
                it.promote(
                    &target.name,
                    &topic,
                    ignore_groups,
                    Duration::from_secs(timeout),
                )
                .await
            })
        }
        Command::Pause(mut target) => {
            change(&mut target)?;
            apply(target, MirrorChange::Pause, "paused")
        }
        Command::Resume { mut target, limits } => {
            change(&mut target)?;
            apply(
                target,
                MirrorChange::Resume {
                    bytes_per_second: limits.rate,
                    skips_expired: limits.skip_expired,
                },
                "resumed",
            )
        }
        Command::Delete {
            mut target,
            delete_topics,
            confirmation,
        } => {
            let cluster = change(&mut target)?;
            if delete_topics {
                confirmation.ask(
                    &cluster,
                    &format!(
                        "deletes the topics of mirror {} that are not promoted",
                        target.name
                    ),
                )?;
            }
            apply(
                target,
                MirrorChange::Delete {
                    deletes_topics: delete_topics,
                },
                "deleted",
            )
        }
    };
    answer.map(show)
}

fn apply(target: Target, change: MirrorChange, done: &str) -> Result<Answer> {
    with_mirrors(target.ask, async |it| {
        it.apply(&target.name, change, done).await
    })
}

fn with_mirrors(
    ask: AskArgs,
    command: impl AsyncFnOnce(Mirrors<'_>) -> Result<Answer>,
) -> Result<Answer> {
    on_runtime(async {
        let (form, client) = (form(ask.json), client(ask)?);
        command(Mirrors::new(&client, form).await?).await
    })
}
