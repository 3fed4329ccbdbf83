//! `millrace topic restore`, which asks the controllers and not the brokers.

use super::admin::{check_target, client, form, on_runtime, show};
use super::args::AskArgs;
use super::credentials::CredentialArgs;
use crate::confirm::Confirmation;
use crate::output;
use crate::target::{Access, Sources};
use anyhow::{Context, ensure};
use clap::Args;
use controlplane::operator::{TimeRestoreRequest, parse_restore_time, restore_topic_at};
use process_support::parse::{self, Addresses, SECONDS};
use std::process::ExitCode;
use std::time::Duration;

#[derive(Args)]
pub(crate) struct TopicRestoreArgs {
    /// The topic, which may have been deleted since
    topic: String,
    /// Restore the last backup before this time: a time of day on this host (10:00), a time with its zone (2026-01-31T12:00:00Z), an age (15m), or Unix milliseconds
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, value_parser = parse_restore_time)]
    at: i64,
    /// Restore it as a new topic with this name
    #[arg(long = "as", value_name = "NAME", required_unless_present = "replace")]
    new_name: Option<String>,
    /// Delete the live topic once the restored one is loaded, and give that its name
    #[arg(long, conflicts_with = "new_name")]
    replace: bool,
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
    let request = TimeRestoreRequest {
        name: &args.topic,
        at_ms: args.at,
        new_name: args.new_name.as_deref(),
        wait: Duration::from_secs(args.wait_seconds),
    };
    let confirm = |effect: &str| args.confirmation.ask(&cluster, effect);
    let restoring = async {
        restore_topic_at(&client(ask)?, &request, confirm, output::note, form(json)).await
    };
    let answer = on_runtime(restoring);
    let answer = answer.with_context(|| format!("cannot restore topic {}", args.topic))?;
    ensure!(
        show(answer) == ExitCode::SUCCESS,
        "the restored topic is incomplete"
    );
    Ok(())
}
