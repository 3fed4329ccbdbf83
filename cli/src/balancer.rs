//! `millrace balancer`: shows what the balancer does, and changes its mode and its manual topics.

use crate::brokers::balancer;
use crate::control::args::AskArgs;
use crate::control::{check_target, client, form, on_runtime, report, show};
use crate::target::{Access, Identity, Sources};
use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use config_tables::balancer::Mode;
use serde_json::json;
use std::process::ExitCode;

#[derive(Args)]
pub(crate) struct BalancerArgs {
    #[command(subcommand)]
    command: Option<BalancerCommand>,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Subcommand)]
enum BalancerCommand {
    /// Show the load of each broker, and the running, proposed and blocked moves. Exits with 1 if a move is blocked
    Status(AskArgs),
    /// Switch the balancer on or off, or have it only show its plan. Moves in progress finish
    Mode {
        /// In every mode, it empties drained and removed brokers
        #[arg(value_parser = mode_parser())]
        mode: Mode,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Let the balancer move the replicas of topics that were assigned manually
    Include(TopicNames),
    /// Keep the replicas of topics where they are, unless their broker leaves
    Exclude(TopicNames),
}

#[derive(Args)]
struct TopicNames {
    /// Names of the topics
    #[arg(required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    #[command(flatten)]
    ask: AskArgs,
}

pub(crate) fn run(mut args: BalancerArgs, sources: &Sources) -> Result<ExitCode> {
    check_balancer(&mut args, sources)?;
    on_runtime(execute(args))
}

fn mode_parser() -> impl TypedValueParser<Value = Mode> {
    let find = |name: String| Mode::ALL.into_iter().find(|it| it.name() == name);
    PossibleValuesParser::new(Mode::ALL.map(Mode::name))
        .try_map(move |it| find(it).ok_or("unknown mode"))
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

async fn execute(args: BalancerArgs) -> anyhow::Result<ExitCode> {
    match args.command.unwrap_or(BalancerCommand::Status(args.ask)) {
        BalancerCommand::Status(ask) => {
            let form = form(ask.json);
            Ok(show(balancer::balancer_status(&client(ask)?, form).await?))
        }
        BalancerCommand::Mode { mode, ask } => {
            let json = ask.json;
            balancer::set_balancer_mode(&client(ask)?, mode).await?;
            let text = format!("the balancer's mode is {}", mode.name());
            Ok(report(json, &text, &json!({ "mode": mode.name() })))
        }
        BalancerCommand::Include(names) => set_manual(names, false).await,
        BalancerCommand::Exclude(names) => set_manual(names, true).await,
    }
}

async fn set_manual(names: TopicNames, is_manual: bool) -> anyhow::Result<ExitCode> {
    let json = names.ask.json;
    balancer::set_manual_topics(&client(names.ask)?, &names.topics, is_manual).await?;
    let verb = if is_manual {
        "does not move"
    } else {
        "may move"
    };
    let text = format!("the balancer {verb} {}", names.topics.join(", "));
    let object = json!({ "topics": names.topics, "manual": is_manual });
    Ok(report(json, &text, &object))
}
