//! `millrace-controller`: runs a controller, or administers a cluster through its controllers.

mod admin;
mod args;
mod bucket_restore;
mod credentials;
mod deletions;
pub(crate) mod embedded;
mod mirror;
mod mirror_check;
mod mirror_failback;
mod mirror_records;
mod mirror_reverse;
mod mirror_rollback;
mod optional;
mod serve;
mod store_owner;

pub(crate) use self::admin::on_runtime;
use self::args::{Command, CommandLine};
pub(crate) use self::credentials::CredentialArgs;
pub(crate) use self::optional::{Controllers, OptionalControllers};
use crate::server_args::Server;
use crate::server_process::{self, FlushLogOnExit};
use clap::CommandFactory;
use process_support::logging::LogFormat;
use std::process::ExitCode;

const LOG_FILTER_DEFAULT: &str =
    "warn,controlplane=info,control_api::tls=info,control_api::audit=info,openraft=error";

/// The command line's definition, for man pages and reference pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

pub fn main() -> ExitCode {
    let (command, warnings) = match Server::Controller.parse::<CommandLine>() {
        Ok((command_line, warnings)) => (command_line.command, warnings),
        Err(status) => return status,
    };
    let log_format = match &command {
        Command::Serve(args) => args.monitoring.log_format,
        _ => LogFormat::Text,
    };
    process_support::logging::init(LOG_FILTER_DEFAULT, log_format);
    let _flush = FlushLogOnExit;
    if matches!(command, Command::Serve(_)) {
        std::panic::set_hook(Box::new(server_process::report_panic));
        if let Err(error) = server_process::prepare() {
            return Server::Controller.fail(&format!("{error:#}"), log_format);
        }
    }
    warnings.log();
    let ended = admin::block_on(command);
    ended.unwrap_or_else(|error| Server::Controller.fail(&format!("{error:#}"), log_format))
}
