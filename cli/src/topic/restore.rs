//! `millrace topic restore`, which asks the controllers and not the brokers.

use crate::backup::continuous::{LostCopiesRequest, load_lost_copies};
use crate::backup::time_restore::{
    RestoreTarget, TimeRestoreRequest, cancel_replacement, restore_topic_at,
};
use crate::confirm::Confirmation;
use crate::control::args::AskArgs;
use crate::control::credentials::CredentialArgs;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::output;
use crate::target::{Access, Sources};
use crate::time::parse_restore_time;
use anyhow::{Context, ensure};
use clap::{ArgGroup, Args};
use process_support::parse::{self, Addresses, SECONDS};
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
#[command(group(ArgGroup::new("state").required(true).args(["at", "lost", "cancel"])))]
#[command(group(ArgGroup::new("target").required(true).args(["new_name", "replace", "cancel"])))]
pub(crate) struct TopicRestoreArgs {
    /// The topic, which may have been deleted since
    topic: String,
    /// Restore the last backup before this time: a time of day on this host (10:00), a time with its zone (2026-01-31T12:00:00Z), an age (15m), or Unix milliseconds
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_restore_time)]
    at: Option<i64>,
    /// Load each partition as it was before it lost records, or else its newest copy
    #[arg(long, conflicts_with = "replace")]
    lost: bool,
    /// With --lost: load only these partitions, and leave the others empty [default: all]
    #[arg(long = "partition", value_name = "N,...", value_delimiter = ',')]
    #[arg(conflicts_with_all = ["at", "cancel"], value_parser = parse::number(0..=u32::MAX))]
    partitions: Option<Vec<u32>>,
    /// Restore it as a new topic with this name
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Once the restored topic is loaded, give it the name of the live one, which can be undeleted
    #[arg(long)]
    replace: bool,
    /// Discard the replacement that an interrupted or refused command has loaded
    #[arg(long)]
    cancel: bool,
    /// Restore it although the ACLs of its name let clients read it that could not before
    #[arg(long)]
    allow_new_readers: bool,
    /// How long to wait for the load, in seconds or with a unit. After a timeout it continues, and you can repeat the command
    #[arg(long, value_name = "DURATION", default_value = "1d")]
    #[arg(value_parser = parse::duration(SECONDS, 1..=u64::from(u32::MAX)))]
    wait_seconds: u64,
    /// Addresses of the controllers
    #[arg(long, env = "MILLRACE_CONTROLLERS", value_name = "HOST:PORT,...")]
    #[arg(required = true, value_parser = parse::addresses)]
    controllers: Vec<Addresses>,
    #[command(flatten)]
    credentials: CredentialArgs,
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(crate) fn run(args: &TopicRestoreArgs, json: bool, sources: &Sources) -> anyhow::Result<()> {
    let mut ask = AskArgs {
        controllers: args.controllers.clone(),
        json,
        credentials: args.credentials.clone(),
        checked: None,
    };
    let cluster = check_target(&mut ask, sources, Access::Change)?;
    let confirm = |effect: &str| args.confirmation.ask(&cluster, effect);
    let wait = Duration::from_secs(args.wait_seconds);
    let restoring = async {
        let client = client(ask)?;
        match (args.at, args.new_name.as_deref()) {
            (Some(at_ms), new_name) => {
                let replacement = RestoreTarget::Name {
                    name: &args.topic,
                    may_replace: true,
                };
                let request = TimeRestoreRequest {
                    name: &args.topic,
                    source: None,
                    at_ms,
                    target: new_name.map_or(replacement, RestoreTarget::Copy),
                    allows_new_readers: args.allow_new_readers,
                    wait,
                };
                restore_topic_at(&client, &request, confirm, output::note, form(json)).await
            }
            (None, Some(new_name)) => {
                let request = LostCopiesRequest {
                    name: &args.topic,
                    new_name,
                    partitions: args.partitions.clone(),
                    allows_new_readers: args.allow_new_readers,
                    wait,
                };
                load_lost_copies(&client, &request, form(json)).await
            }
            (None, None) => cancel_replacement(&client, &args.topic, form(json)).await,
        }
    };
    let answer = on_runtime(restoring);
    let answer = answer.with_context(|| format!("cannot restore topic {}", args.topic))?;
    ensure!(
        show(answer) == ExitCode::SUCCESS,
        "the restored topic is incomplete"
    );
    Ok(())
}
