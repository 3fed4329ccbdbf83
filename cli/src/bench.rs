//! `millrace-bench`: the command line. Every command lives in a file of its own in the library; a failure is one line on stderr and exit
//! status 1.

use std::path::PathBuf;
use std::process::ExitCode;

use crate::secrets;
use bench::{consume, e2e, instructions, limits, offsets, produce, ramp, smoke};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use kafka_client::settings::Settings;

/// Load generator for Millrace and other Kafka brokers.
#[derive(Parser)]
#[command(name = "millrace-bench", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// A properties file with the TLS and SASL settings, as for `millrace`
    #[arg(long, global = true, value_name = "FILE", value_parser = process_support::parse::path())]
    command_config: Option<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Produce one record to a new topic, consume it, and delete the topic
    Smoke(smoke::Arguments),
    /// Produce at maximum throughput or at a fixed rate
    Produce(produce::Arguments),
    /// Consume a topic from start to end, once or repeatedly
    Consume(consume::Arguments),
    /// Measure this host's limits: loopback, disk, memory and thread wakeups
    Limits(limits::Arguments),
    /// Measure end-to-end latency from producer to consumers at a fixed rate
    E2e(e2e::Arguments),
    /// Raise the produce rate in steps and print the highest rate that the broker sustains
    Ramp(ramp::Arguments),
    /// Measure offset commit throughput and latency across many groups
    Offsets(offsets::Arguments),
    /// The client of `scripts/bench --instructions`
    #[command(hide = true)]
    Instructions(instructions::Arguments),
}

/// The command line, for the reference and the man pages.
pub fn command() -> clap::Command {
    Arguments::command()
}

pub fn main() -> ExitCode {
    let arguments = match parse() {
        Ok(arguments) => arguments,
        Err(error) if error.use_stderr() => return fail(&one_line(&error)),
        Err(help) => help.exit(),
    };
    if let Err(error) = Settings::install(arguments.command_config.as_deref(), bench::CLIENT_ID) {
        return fail(&format!("{error:#}"));
    }
    let result = match arguments.command {
        Command::Smoke(arguments) => smoke::run(arguments),
        Command::Produce(arguments) => produce::run(arguments),
        Command::Consume(arguments) => consume::run(arguments),
        Command::Limits(arguments) => limits::run(arguments),
        Command::E2e(arguments) => e2e::run(arguments),
        Command::Ramp(arguments) => ramp::run(arguments),
        Command::Offsets(arguments) => offsets::run(arguments),
        Command::Instructions(arguments) => instructions::run(arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("{error:#}")),
    }
}

fn parse() -> Result<Arguments, clap::Error> {
    Arguments::from_arg_matches(&secrets::hide_in_help(command()).try_get_matches()?)
}

fn fail(why: &str) -> ExitCode {
    eprintln!("millrace-bench: {why}");
    ExitCode::FAILURE
}

/// What was wrong with the command line, without the usage that follows it.
fn one_line(error: &clap::Error) -> String {
    let text = secrets::error_text(error);
    let lines = text
        .split("\n\n")
        .next()
        .unwrap_or_default()
        .lines()
        .map(str::trim);
    let line = lines.collect::<Vec<_>>().join(" ");
    format!("{} (see --help)", line.trim_start_matches("error: "))
}
