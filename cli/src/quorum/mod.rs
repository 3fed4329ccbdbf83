//! `millrace quorum`: forms a cluster, and shows or changes its voters.

pub(crate) mod features;
pub(crate) mod members;

use crate::confirm::Confirmed;
use crate::control::args::{AskArgs, WaitArgs};
use crate::control::{check_target, client, form, on_runtime, report, users};
use crate::password;
use crate::setup::directory::ADMINISTRATOR;
use crate::target::{Access, Identity, Sources};
use anyhow::Result;
use clap::{Args, Subcommand};
use control_api::message::QuorumChange;
use controlplane::config::parse_node;
use process_support::parse;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

#[derive(Subcommand)]
enum QuorumCommand {
    /// Show each controller's role in both Raft groups, as their leaders see it
    Status(AskArgs),
    /// Form a new cluster from running controllers whose data directories are empty. It leaves an existing cluster as it is
    Init {
        /// Then create the user `admin` with the password in this file, unless the cluster has users
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        admin_password_file: Option<PathBuf>,
        /// Then create the schema registry's user `registry` and its ACLs, unless that user exists
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        registry_password_file: Option<PathBuf>,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Make a running controller a voter: a new one, one with an empty disk, or one with a new address
    Add {
        /// Id and address of the controller. ID=HOST:PORT also works
        #[arg(value_name = "ID@HOST:PORT", value_parser = parse_node)]
        controller: (u64, String),
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Remove a controller from the quorum. If it is running, it exits
    Remove {
        /// Id of the controller
        id: u64,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Transfer the leadership of both Raft groups to a controller
    Transfer {
        /// Id of the controller
        id: u64,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Args)]
pub(crate) struct QuorumArgs {
    #[command(subcommand)]
    command: QuorumCommand,
}

pub(crate) fn run(mut command: Confirmed<QuorumArgs>, sources: &Sources) -> Result<ExitCode> {
    let cluster = check_quorum(&mut command.args.command, sources)?;
    let args = command.confirm(&cluster, |it| match it.command {
        QuorumCommand::Remove { id, .. } => Some(format!(
            "removes controller {id}, which can return only with an empty data directory"
        )),
        _ => None,
    })?;
    on_runtime(execute(args.command))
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

async fn execute(command: QuorumCommand) -> anyhow::Result<ExitCode> {
    let (change, wait, args) = match command {
        QuorumCommand::Status(args) => {
            let form = form(args.json);
            let table = members::quorum(&client(args)?, form).await?;
            print!("{table}");
            return Ok(ExitCode::SUCCESS);
        }
        QuorumCommand::Init {
            admin_password_file,
            registry_password_file,
            wait,
            ask,
        } => {
            let json = ask.json;
            let read = |file: Option<PathBuf>| file.map(|it| password::read(Some(&it))).transpose();
            let password = read(admin_password_file)?;
            let registry_password = read(registry_password_file)?;
            let client = client(ask)?;
            members::init_quorum(&client, Duration::from_secs(wait.wait_seconds)).await?;
            if let Some(password) = password {
                users::create_first_user(&client, ADMINISTRATOR, password.as_bytes()).await?;
            }
            if let Some(password) = registry_password {
                crate::setup::registry_user::create(&client, &password).await?;
            }
            let object = json!({ "status": "formed" });
            return Ok(report(json, "the cluster is formed", &object));
        }
        QuorumCommand::Add {
            controller: (node, address),
            wait,
            ask,
        } => {
            let disk = None;
            let change = QuorumChange::Add {
                node,
                disk,
                address,
            };
            (change, wait, ask)
        }
        QuorumCommand::Remove { id, wait, ask } => {
            let (node, disk) = (id, None);
            (QuorumChange::Remove { node, disk }, wait, ask)
        }
        QuorumCommand::Transfer { id, wait, ask } => {
            (QuorumChange::Transfer { node: id }, wait, ask)
        }
    };
    let time = Duration::from_secs(wait.wait_seconds);
    let (id, status) = match &change {
        QuorumChange::Add { node, .. } | QuorumChange::Move { node, .. } => (*node, "added"),
        QuorumChange::Remove { node, .. } => (*node, "removed"),
        QuorumChange::Transfer { node } => (*node, "made the leader"),
    };
    let json = args.json;
    members::change_quorum(&client(args)?, change, time).await?;
    let object = json!({ "controller": id, "status": status });
    Ok(report(
        json,
        &format!("controller {id} was {status}"),
        &object,
    ))
}
