//! The arguments of `millrace-controller`. The doc comments are its help text.

use super::serve::ServeArgs;
use crate::confirm::Confirmation;
use crate::control::args::AskArgs;
use clap::{Args, Parser, Subcommand};
use control_api::security::scram::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};
use process_support::parse;
use std::path::PathBuf;

#[derive(Parser)]
#[command(
    name = "millrace-controller",
    version = process_support::process::BUILD,
    about = "Run a Millrace controller, or prepare a cluster that has no brokers yet"
)]
pub(super) struct CommandLine {
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Run a controller until SIGTERM or SIGINT
    Serve(Box<ServeArgs>),
    /// Show the health of each controller and its Raft groups. Exits with 0 only if all are healthy
    Status(AskArgs),
    /// Show or change the cluster-wide broker configs
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Configs(ConfigsArgs),
    /// List, create or delete SCRAM users without a Kafka login, such as the first administrator
    #[command(subcommand)]
    User(UserCommand),
    /// Print the snapshots and Raft logs of a stopped controller, one line for each entry
    Dump(DumpArgs),
}

#[derive(Args)]
pub(super) struct ConfigsArgs {
    #[command(subcommand)]
    pub(super) command: Option<ConfigsCommand>,
    #[command(flatten)]
    pub(super) ask: AskArgs,
}

#[derive(Subcommand)]
pub(super) enum ConfigsCommand {
    /// Change configs for all brokers, without a restart
    Set {
        /// A Kafka broker config and its new value. NAME= restores the default
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = parse_setting)]
        settings: Vec<(String, String)>,
        #[command(flatten)]
        confirmation: Confirmation,
        #[command(flatten)]
        ask: AskArgs,
    },
}

#[derive(Subcommand)]
pub(super) enum UserCommand {
    /// Create a user, or change a user's password. The password comes from --password-file, from stdin or from a prompt
    Create {
        /// The user's name, without `User:`
        name: String,
        /// A file that holds the password on one line
        #[arg(long, value_name = "FILE", value_parser = parse::path())]
        password_file: Option<PathBuf>,
        /// Store a credential only for SCRAM-SHA-256 or SCRAM-SHA-512, and delete the other. PLAIN works with either [default: both]
        #[arg(long, value_parser = parse_mechanism)]
        mechanism: Option<ScramMechanism>,
        /// The iterations of the password hash
        #[arg(long, value_name = "N", default_value_t = ITERATIONS_MIN, value_parser = parse::number(ITERATIONS_MIN..=ITERATIONS_MAX))]
        iterations: u32,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// Delete a user. Its ACLs and its open connections stay
    Delete {
        /// The user's name
        name: String,
        #[command(flatten)]
        ask: AskArgs,
    },
    /// List the users and their mechanisms
    List(AskArgs),
}

#[derive(Args)]
pub(super) struct DumpArgs {
    /// A controller's data directory, or its `meta` or `offsets` subdirectory
    #[arg(value_parser = parse::path())]
    pub(super) path: PathBuf,
    /// Print one JSON object per line
    #[arg(long)]
    pub(super) json: bool,
}

fn parse_mechanism(text: &str) -> Result<ScramMechanism, &'static str> {
    ScramMechanism::from_name(&text.to_uppercase()).ok_or("expected SCRAM-SHA-256 or SCRAM-SHA-512")
}

fn parse_setting(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.trim().to_owned(), value.to_owned()))
}
