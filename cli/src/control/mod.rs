//! What the commands share that call the controllers.

pub(crate) mod answers;
pub(crate) mod args;
pub(crate) mod broker_client;
pub(crate) mod configs;
pub(crate) mod credentials;
pub(crate) mod polling;
pub(crate) mod problems;
pub(crate) mod users;
pub(crate) mod waiting;

use self::answers::{Answer, Form};
use self::args::AskArgs;
use crate::output::{self, StdoutClosed};
use crate::target::{self, Access, Identity, Sources};
use anyhow::Context;
use control_api::client::ControlClient;
use control_api::handshake::{Party, Role};
use process_support::parse::Addresses;
use process_support::printable::printable_lines;
use rustix::fs::Mode;
use serde_json::Value;
use std::process::ExitCode;

pub(crate) fn on_runtime<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    // The Raft log and the snapshots hold SCRAM keys.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build();
    runtime
        .context("cannot start the async runtime")?
        .block_on(work)
}

pub(crate) fn client(args: AskArgs) -> anyhow::Result<ControlClient> {
    let controllers = Addresses::concat(&args.controllers);
    let party = match args.checked {
        Some(party) => *party,
        None => Party::client(args.credentials.load_for(&controllers)?, String::new()),
    };
    Ok(ControlClient::new(controllers, party, Role::Operator))
}

/// Checks the target of a `millrace` command, and holds its [`client`] to that cluster.
pub(crate) fn check_target(
    args: &mut AskArgs,
    sources: &Sources,
    access: Access,
) -> anyhow::Result<Identity> {
    let controllers = Addresses::concat(&args.controllers);
    let credentials = args.credentials.load_for(&controllers)?;
    let cluster = target::check_controllers(sources, controllers, &credentials, access)?;
    let party = Party::client(credentials, cluster.id.clone().unwrap_or_default());
    args.checked = Some(Box::new(party));
    Ok(cluster)
}

pub(crate) fn form(json: bool) -> Form {
    match json {
        true => Form::Json,
        false => Form::Table,
    }
}

/// Its exit status says whether all is well.
pub(crate) fn show(answer: Answer) -> ExitCode {
    if let Err(error) = output::write(printable_lines(&answer.text).as_bytes())
        && !error.is::<StdoutClosed>()
    {
        output::report(&error);
        return ExitCode::FAILURE;
    }
    match answer.healthy {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// Prints the result of a change that has succeeded.
pub(crate) fn report(is_json: bool, text: &str, object: &Value) -> ExitCode {
    show(Answer {
        text: match is_json {
            true => format!("{object:#}\n"),
            false => format!("{text}\n"),
        },
        healthy: true,
    })
}

/// For a change that prints nothing as text.
pub(crate) fn report_json(is_json: bool, object: &Value) -> ExitCode {
    match is_json {
        true => report(true, "", object),
        false => ExitCode::SUCCESS,
    }
}
