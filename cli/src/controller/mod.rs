//! `millrace-controller`: runs a controller, or prepares a cluster that has no brokers yet.

mod admin;
mod args;
mod deletions;
mod dump;
mod serve;

use self::args::{Command, CommandLine};
use crate::control::on_runtime;
use crate::server_args::names::Server;
use crate::server_process::{self, FlushLogOnExit};
use clap::CommandFactory;
use process_support::logging::LogFormat;
use std::process::ExitCode;

const LOG_FILTER_DEFAULT: &str = "warn,controlplane=info,control_api::secret=info,control_api::tls=info,control_api::audit=info,openraft=error";

/// The command line's definition, for man pages and reference pages.
pub fn command() -> clap::Command {
    CommandLine::command()
}

pub fn main(broker: &clap::Command) -> ExitCode {
    let (command, warnings) = match Server::Controller.parse::<CommandLine>(broker) {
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
    let ended = on_runtime(run(command));
    ended.unwrap_or_else(|error| Server::Controller.fail(&format!("{error:#}"), log_format))
}

async fn run(command: Command) -> anyhow::Result<ExitCode> {
    match command {
        Command::Serve(args) => serve::run(*args).await?,
        Command::Dump(args) => {
            let form = crate::control::form(args.json);
            dump::dump(&args.path, form, &mut std::io::stdout().lock())?;
        }
        Command::Status(ask) => return crate::status::show_status(ask, true, None).await,
        Command::Configs(args) => return admin::configs(args.command, args.ask).await,
        Command::User(command) => return admin::user(command).await,
    }
    Ok(ExitCode::SUCCESS)
}
