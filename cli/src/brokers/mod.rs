//! `millrace brokers`: lists brokers, and cordons, drains or removes one.

pub(crate) mod balancer;
mod cordon;
mod decommission;
pub(crate) mod moves;
mod registration;
pub(crate) mod security;

use self::moves::Move;
use crate::confirm::Confirmed;
use crate::control::args::{AskArgs, MoveArgs};
use crate::control::{check_target, client, form, on_runtime, report, show};
use crate::target::{Access, Identity, Sources};
use anyhow::Result;
use clap::{Args, Subcommand};
use control_api::ids::BrokerId;
use process_support::parse::Addresses;
use serde_json::json;
use std::process::ExitCode;

#[derive(Args)]
pub(crate) struct BrokersArgs {
    #[command(subcommand)]
    command: Option<BrokersCommand>,
    #[command(flatten)]
    ask: AskArgs,
}

#[derive(Subcommand)]
enum BrokersCommand {
    /// List the brokers. This is the default
    #[command(alias = "ls")]
    List(AskArgs),
    /// Unregister a stopped broker, which stays out until it is admitted. The balancer replaces its replicas; partitions that have no other stay offline
    Remove {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Let a removed broker, or a new one with its id, join the cluster
    Admit {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Stop placing new replicas on a broker. It keeps the replicas that it has
    Cordon {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Allow new replicas on a cordoned or drained broker again. This cancels a drain
    #[command(alias = "recommission")]
    Uncordon {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Keep the balancer from replacing a broker's replicas while it is down, and from giving it more
    Maintenance {
        /// Id of the broker
        id: i32,
        /// End the maintenance
        #[arg(long)]
        off: bool,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Cordon a broker, have the controllers move its replicas away, and watch until it can be removed
    #[command(alias = "decommission")]
    Drain {
        /// Id of the broker
        id: i32,
        #[command(flatten)]
        wait: MoveArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
}

pub(crate) fn run(mut command: Confirmed<BrokersArgs>, sources: &Sources) -> Result<ExitCode> {
    let cluster = check_brokers(&mut command.args, sources)?;
    let args = command.confirm(&cluster, |it| match it.command {
        Some(BrokersCommand::Remove { id, .. }) => Some(format!(
            "removes broker {id}; partitions that have no other replica stay offline"
        )),
        _ => None,
    })?;
    on_runtime(execute(args))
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

async fn execute(args: BrokersArgs) -> anyhow::Result<ExitCode> {
    match args.command.unwrap_or(BrokersCommand::List(args.ask)) {
        BrokersCommand::List(ask) => {
            let controllers = Addresses::concat(&ask.controllers);
            let form = form(ask.json);
            let answer = registration::list_brokers(&client(ask)?, &controllers, form).await?;
            Ok(show(answer))
        }
        BrokersCommand::Remove { id, ask } => {
            let json = ask.json;
            let done = registration::remove_broker(&client(ask)?, BrokerId(id)).await?;
            let object = json!({ "broker": id, "removed": true, "report": done.trim_end() });
            Ok(report(json, done.trim_end(), &object))
        }
        BrokersCommand::Admit { id, ask } => {
            let json = ask.json;
            registration::admit_broker(&client(ask)?, BrokerId(id)).await?;
            let object = json!({ "broker": id, "admitted": true });
            Ok(report(json, &format!("broker {id} may join"), &object))
        }
        BrokersCommand::Cordon { id, ask } => set_cordon(id, true, ask).await,
        BrokersCommand::Uncordon { id, ask } => set_cordon(id, false, ask).await,
        BrokersCommand::Maintenance { id, off, ask } => {
            let json = ask.json;
            balancer::set_maintenance(&client(ask)?, BrokerId(id), !off).await?;
            let text = format!(
                "broker {id} is {} maintenance",
                if off { "out of" } else { "in" }
            );
            Ok(report(
                json,
                &text,
                &json!({ "broker": id, "maintenance": !off }),
            ))
        }
        BrokersCommand::Drain { id, wait, ask } => {
            let wanted = Move::Drain(BrokerId(id));
            let json = ask.json;
            let moved = moves::move_and_wait(&client(ask)?, &wanted, &wait).await?;
            match json {
                true => println!("{:#}", json!({ "broker": id, "moved": moved })),
                false => {
                    println!("broker {id} has no replicas left; {moved} partitions were moved")
                }
            }
            Ok(ExitCode::SUCCESS)
        }
    }
}

async fn set_cordon(id: i32, cordoned: bool, ask: AskArgs) -> anyhow::Result<ExitCode> {
    let json = ask.json;
    cordon::set_cordoned(&client(ask)?, BrokerId(id), cordoned).await?;
    let text = format!(
        "broker {id} is {}cordoned",
        if cordoned { "" } else { "not " }
    );
    Ok(report(
        json,
        &text,
        &json!({ "broker": id, "cordoned": cordoned }),
    ))
}
