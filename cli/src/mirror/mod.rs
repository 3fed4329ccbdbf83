//! `millrace mirror`: its subcommands and their dispatch.

pub(crate) mod changes;
pub(crate) mod check;
pub(crate) mod failback;
pub(crate) mod records;
pub(crate) mod reverse;
pub(crate) mod rollback;

use self::changes::Mirrors;
use self::failback::{Clusters, ReverseOptions};
use self::rollback::RollbackOptions;
use crate::client_options::BrokerOptions;
use crate::confirm::Confirmation;
use crate::control::answers::Answer;
use crate::control::args::AskArgs;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::model::records::{RecordCount, name_all};
use crate::target::{Access, Identity, Sources};
use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use control_api::mirror::{MirrorChange, MirrorDefinition, MirrorFilter};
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
        #[command(flatten)]
        destination: BrokerOptions,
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
    #[command(aliases = ["list", "ls"])]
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
    /// Make this cluster's topics copies of the ones that were promoted from them, from the cut on. Run it against the former source
    Reverse {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        source: SourceArgs,
        #[command(flatten)]
        brokers: BrokerOptions,
        /// A directory for the records here that the source lacks, as after a forced promotion
        #[arg(long, value_name = "DIRECTORY", value_parser = parse::path())]
        save_to: Option<PathBuf>,
        #[command(flatten)]
        limits: Limits,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Make promoted topics read-only, append what they got since their cut to the cluster that they came from, and set their groups' offsets there
    Rollback {
        /// One or more brokers of the former source, separated by commas
        #[arg(long, required = true, value_name = "HOST:PORT", value_parser = parse_addresses)]
        source: Vec<Addresses>,
        /// A properties file with the former source's TLS and SASL settings
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        source_config: Option<PathBuf>,
        /// Roll back the promoted topics whose whole name matches; repeatable
        #[arg(long, required = true, value_name = "REGEX")]
        topic: Vec<String>,
        #[command(flatten)]
        options: RollbackOptions,
        #[command(flatten)]
        brokers: BrokerOptions,
        /// Print JSON instead of text
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    /// Replace a mirror's address, settings file or filters. The copies that it has stay
    Alter {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        changes: Alterations,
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
        brokers: BrokerOptions,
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
    /// Do not copy ACLs, and copy the topics even if anybody can then read them here
    #[arg(long)]
    no_acls: bool,
    /// Do not copy quotas
    #[arg(long)]
    no_quotas: bool,
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub(crate) struct Alterations {
    /// One or more brokers of the same source cluster, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_addresses)]
    source: Vec<Addresses>,
    /// A properties file with the source's TLS and SASL settings, at this path on every broker
    #[arg(long, value_name = "FILE", value_parser = parse::path())]
    source_config: Option<PathBuf>,
    /// Connect to the source without TLS and SASL
    #[arg(long, conflicts_with = "source_config")]
    no_source_config: bool,
    /// Copy the topics whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX")]
    topic: Vec<String>,
    /// Leave out the topics whose whole name matches; repeatable. An empty text leaves out none
    #[arg(long, value_name = "REGEX")]
    exclude_topic: Vec<String>,
    /// Copy the offsets of the groups whose whole name matches; repeatable
    #[arg(long, value_name = "REGEX")]
    group: Vec<String>,
    /// Whether to copy ACLs. With false, topics are copied even if anybody can then read them here
    #[arg(long, value_name = "BOOL")]
    acls: Option<bool>,
    /// Whether to copy quotas
    #[arg(long, value_name = "BOOL")]
    quotas: Option<bool>,
}

impl Alterations {
    fn apply(self, definition: &mut MirrorDefinition) -> Result<()> {
        let replace = |list: &mut Vec<String>, new: Vec<String>| {
            if !new.is_empty() {
                *list = new;
            }
        };
        replace(&mut definition.bootstrap, Addresses::concat(&self.source));
        replace(&mut definition.filter.topics, self.topic);
        replace(&mut definition.filter.excluded_topics, self.exclude_topic);
        replace(&mut definition.filter.groups, self.group);
        definition.client_config.take_if(|_| self.no_source_config);
        if let Some(path) = self.source_config {
            definition.client_config = Some(absolute_text(path)?);
        }
        definition.copies_acls = self.acls.unwrap_or(definition.copies_acls);
        definition.copies_quotas = self.quotas.unwrap_or(definition.copies_quotas);
        Selection::new(&definition.filter).map(drop)
    }
}

fn absolute_text(path: PathBuf) -> Result<String> {
    let text = std::path::absolute(path)?.into_os_string().into_string();
    text.ok()
        .context("the path of --source-config is not UTF-8")
}

#[derive(Args)]
pub(crate) struct Limits {
    /// Bytes per second for the whole mirror, such as 50MiB; 0 is no limit
    #[arg(long, value_name = "BYTES", value_parser = parse::size(BYTES, 0..=1_u64 << 40))]
    rate: Option<u64>,
    /// Continue at the source's log start if it has deleted records before they were copied, instead of stopping the partition [default for a new mirror: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    skip_expired: Option<bool>,
}

impl Limits {
    fn creation(&self, definition: MirrorDefinition) -> MirrorChange {
        MirrorChange::Create {
            definition,
            bytes_per_second: self.rate.unwrap_or(0),
            skips_expired: self.skip_expired.unwrap_or(true),
        }
    }
}

impl SourceArgs {
    fn definition(self, replication_factor: Option<i16>) -> Result<MirrorDefinition> {
        let filter = MirrorFilter {
            topics: self.topic,
            excluded_topics: self.exclude_topic,
            groups: self.group,
        };
        Selection::new(&filter)?;
        Ok(MirrorDefinition {
            bootstrap: Addresses::concat(&self.source),
            client_config: self.source_config.map(absolute_text).transpose()?,
            filter,
            replication_factor,
            copies_acls: !self.no_acls,
            copies_quotas: !self.no_quotas,
        })
    }
}

pub(crate) fn run(command: Command, sources: &Sources) -> Result<ExitCode> {
    let change = |target: &mut Target| check_target(&mut target.ask, sources, Access::Change);
    let answer = match command {
        Command::Check {
            source,
            destination,
            json,
        } => check::run(&source.definition(None)?, &destination.load()?, form(json)),
        Command::Reverse {
            mut target,
            source,
            brokers,
            save_to,
            limits,
            confirmation,
        } => {
            let definition = source.definition(None)?;
            let brokers = brokers.load()?;
            let cluster = change(&mut target)?;
            let clusters = Clusters {
                brokers: &brokers,
                cluster_id: cluster.id.as_deref(),
                source: &definition,
            };
            let options = ReverseOptions {
                mirror: &target.name,
                creation: limits.creation(definition.clone()),
                save_to: save_to.as_deref(),
                form: form(target.ask.json),
            };
            with_mirrors(target.ask, async |it| {
                failback::reverse(&it, &clusters, options, |risk| {
                    confirmation.ask(&cluster, risk)
                })
                .await
            })
        }
        Command::Rollback {
            source,
            source_config,
            topic,
            options,
            brokers,
            json,
            confirmation,
        } => {
            let source = SourceArgs {
                source,
                source_config,
                topic,
                exclude_topic: Vec::new(),
                group: Vec::new(),
                no_acls: true,
                no_quotas: true,
            };
            let brokers = brokers.load()?;
            let connecting =
                crate::target::connect_brokers(sources, &brokers, None, Access::Change);
            let cluster = kafka_client::block_on(async { Ok(connecting.await?.cluster) })?;
            let clusters = Clusters {
                brokers: &brokers,
                cluster_id: None,
                source: &source.definition(None)?,
            };
            failback::rollback(&clusters, &options, form(json), |risk| {
                confirmation.ask(&cluster, risk)
            })
        }
        Command::Alter {
            mut target,
            changes,
        } => {
            change(&mut target)?;
            with_mirrors(target.ask, async |it| {
                it.alter(&target.name, |definition| changes.apply(definition))
                    .await
            })
        }
        Command::Create {
            mut target,
            source,
            replicas,
            limits,
        } => {
            let creation = limits.creation(source.definition(replicas)?);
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
            brokers,
            confirmation,
        } => {
            let cluster = change(&mut target)?;
            with_mirrors(target.ask, async |it| {
                let name = &target.name;
                if delete_topics {
                    let effect = describe_deletion(&it, name, &brokers, &cluster).await;
                    confirmation.ask(&cluster, &effect)?;
                }
                let change = MirrorChange::Delete {
                    deletes_topics: delete_topics,
                };
                it.apply(name, change, "deleted").await
            })
        }
    };
    answer.map(show)
}

/// Without `--bootstrap`, it counts the records at the addresses that the brokers have registered.
async fn describe_deletion(
    mirrors: &Mirrors<'_>,
    name: &str,
    options: &BrokerOptions,
    cluster: &Identity,
) -> String {
    let mut topics = Vec::new();
    let counting = async {
        let copies = mirrors.find(name).await?.topics.into_iter();
        topics.extend(
            copies
                .filter(|it| !it.record.is_promoted())
                .map(|it| it.name),
        );
        let topics = Vec::from_iter(topics.iter().map(String::as_str));
        let mut brokers = options.load()?;
        if brokers.addresses.is_empty() {
            brokers.addresses = mirrors.broker_addresses().await?;
            ensure!(!brokers.addresses.is_empty(), "no broker is live");
        }
        kafka_client::block_on(async {
            let mut client = brokers.connect().await?;
            ensure!(
                client.metadata(Some(&[])).await?.cluster_id == cluster.id,
                "--bootstrap and --controllers name different clusters"
            );
            RecordCount::of_topics(&mut client, &topics).await
        })
    };
    let records = RecordCount::describe(counting.await);
    let topics = name_all("topic", &topics);
    format!("deletes the copies of mirror {name} that are not promoted: {topics} with {records}")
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
