//! `millrace`: parses the command line, runs a subcommand and turns its result into an exit status.

use crate::output::{self, StdoutClosed};
use crate::{acl, cluster, dev, generate, group, topic, user};
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use process_support::printable::printable_lines;
use std::process::ExitCode;

/// Run a local Millrace cluster, and manage the topics, consumer groups, users and ACLs of any cluster
#[derive(Parser)]
#[command(name = "millrace", version = process_support::process::BUILD)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a cluster on this machine, for development and tests
    Dev(dev::Arguments),
    /// Manage topics, and produce and consume records
    Topic(topic::Arguments),
    /// Inspect and manage consumer groups
    Group(group::Arguments),
    /// Inspect the cluster
    Cluster(cluster::Arguments),
    /// Manage the users that log in with SCRAM or PLAIN
    User(user::Arguments),
    /// Manage access control lists
    Acl(Box<acl::Arguments>),
    /// Print a shell completion script
    Completions {
        /// The shell to write the script for
        shell: Shell,
    },
    /// Generate documentation for all programs
    #[command(hide = true, subcommand)]
    Generate(generate::Command),
}

pub fn main() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(help) if !help.use_stderr() => help.exit(),
        // Every Millrace program exits with 1 on a usage error. clap would exit with 2.
        Err(error) => {
            output::warn(printable_lines(error.to_string().trim_end()));
            return ExitCode::FAILURE;
        }
    };
    match run(cli.command) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) if error.is::<StdoutClosed>() => ExitCode::SUCCESS,
        Err(error) => {
            output::report(&error);
            ExitCode::FAILURE
        }
    }
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Dev(arguments) => dev::run(arguments),
        Command::Topic(arguments) => topic::run(arguments),
        Command::Group(arguments) => group::run(arguments),
        Command::Cluster(arguments) => cluster::run(arguments),
        Command::User(arguments) => user::run(arguments),
        Command::Acl(arguments) => acl::run(*arguments),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "millrace", &mut script);
            output::write(&script)
        }
        Command::Generate(command) => {
            let programs = [
                Cli::command(),
                crate::broker::command(),
                crate::controller::command(),
                crate::bench::command(),
            ];
            generate::run(command, programs)
        }
    }
}
