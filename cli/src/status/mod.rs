//! `millrace status`: its flags and its steps. `report.rs` collects and prints the findings.

mod clocks;
mod credentials;
mod disks;
mod failures;
pub(crate) mod mirror_status;
pub(crate) mod optional;
mod registries;
pub(crate) mod report;
mod round_trips;
mod tiering;
mod transactions;
mod wait;

use crate::control::args::AskArgs;
use crate::control::{check_target, client, form, on_runtime, show};
use crate::target::{Access, Sources};
use anyhow::Result;
use clap::Args;
use process_support::parse::{self, Addresses, SECONDS};
use std::process::ExitCode;
use std::time::Duration;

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

pub(crate) fn run(mut args: StatusArgs, sources: &Sources) -> Result<ExitCode> {
    let registry = args.registry.as_deref();
    if args.wait {
        let time = Duration::from_secs(args.wait_seconds);
        return wait::run(args.ask, sources, args.verbose, time, registry);
    }
    check_target(&mut args.ask, sources, Access::Read)?;
    on_runtime(show_status(args.ask, args.verbose, registry))
}

pub(crate) async fn show_status(
    args: AskArgs,
    shows_raft: bool,
    registry: Option<&str>,
) -> anyhow::Result<ExitCode> {
    let controllers = Addresses::concat(&args.controllers);
    let form = form(args.json);
    let mut status = report::ClusterStatus::read(&client(args)?, &controllers).await?;
    registries::add_to(&mut status, registry).await?;
    Ok(show(status.answer(form, shows_raft)))
}
