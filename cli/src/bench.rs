//! `millrace-bench`: the command line. Every command lives in a file of its own in the library; a failure is one line on stderr and exit
//! status 1.

use std::path::PathBuf;
use std::process::ExitCode;

use bench::{
    compare, consume, e2e, failover, limits, offsets, page, produce, ramp, sink, smoke, suite,
};
use clap::{CommandFactory, Parser, Subcommand};
use kafka_client::settings::Settings;

/// Load generator and benchmark suite for Millrace and other Kafka brokers.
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
    /// Measure this host's limits: loopback, disk, memory, thread wakeups and the baseline server
    Limits(limits::Arguments),
    /// Measure end-to-end latency from producer to consumers at a fixed rate
    E2e(e2e::Arguments),
    /// Raise the produce rate in steps and print the highest rate that the broker sustains
    Ramp(ramp::Arguments),
    /// Measure offset commit throughput and latency across many groups
    Offsets(offsets::Arguments),
    /// Kill a process and measure how long produce and offset commits take to recover
    Failover(failover::Arguments),
    /// Run the same workload against two clusters in alternating rounds
    Compare(compare::Arguments),
    /// Generate an HTML report from JSON results
    Report(page::Arguments),
    /// Run the baseline server (sink), which only copies frames from sockets to a file
    Sink(sink::server::Arguments),
    /// Generate load for a sink
    SinkLoad(sink::load::Arguments),
    /// Run the benchmark suite, which compares Millrace with baselines measured on this host
    Suite(suite::Arguments),
}

/// The command line, for the reference and the man pages.
pub fn command() -> clap::Command {
    Arguments::command()
}

pub fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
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
        Command::Failover(arguments) => failover::run(arguments),
        Command::Compare(arguments) => compare::run(arguments),
        Command::Report(arguments) => page::run(arguments),
        Command::Sink(arguments) => sink::server::run(arguments),
        Command::SinkLoad(arguments) => sink::load::run(arguments),
        Command::Suite(arguments) => suite::run(arguments),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(&format!("{error:#}")),
    }
}

fn fail(why: &str) -> ExitCode {
    eprintln!("millrace-bench: {why}");
    ExitCode::FAILURE
}

/// What was wrong with the command line, without the usage that follows it.
fn one_line(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines = text
        .split("\n\n")
        .next()
        .unwrap_or_default()
        .lines()
        .map(str::trim);
    let line = lines.collect::<Vec<_>>().join(" ");
    format!("{} (see --help)", line.trim_start_matches("error: "))
}
