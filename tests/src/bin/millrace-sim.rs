//! Runs simulated clusters, one seed after the other; `scripts/sim` starts it. Says which seed failed and how to run it again.

use std::fmt;
use std::ops::Range;
use std::process::ExitCode;

use millrace_tests::cluster::coverage::Coverage;
use millrace_tests::cluster::kinds::Kinds;
use millrace_tests::cluster::logged_effects;
use millrace_tests::cluster::run::{Length, run_with};
use millrace_tests::cluster::undeletion::purges;
use millrace_tests::cluster::undo;
use millrace_tests::sim::speaker;
use millrace_tests::sweep::parse_seeds;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::prelude::*;

const USAGE: &str = "usage: scripts/sim [--seed S | --seeds A..B] [--steps N=20 | --minutes M] [--factor F=3] [--faults KINDS] [--always KINDS] [--undo | --purges] [--keep-going] [--twice] [--log]
  --steps   number of faults to inject, one after another
  --minutes simulated minutes during which faults are injected
  --factor  replication factor, up to 3
  --faults  optional fault kinds to draw from: all, none, or a list such as restore,bit-flip of retention, recycling,
            delete-records, unclean-election, restore, bit-flip, missing-file, hung-disk, full-disk, silent-connection, journal,
            compaction, transactions, balancing, tiering, shares, mirror, incident, shard-moves, small-budgets, backup,
            wrong-clock, vanishing-directory, undelete and controller-restore
  --always  kinds that every seed has, beside those that it draws
  --undo    runs histories of undeletions, replacements and purges of one name, with --steps of those
  --purges  runs histories of purges and restores to a time, with outages of the store
  --keep-going  runs the remaining seeds after one has failed
  --twice   runs each seed a second time and fails if anything differs
  --log     prints what brokers and controllers log, with the simulated time and host number on each line";

struct Options {
    seeds: Range<u64>,
    history: History,
    twice: bool,
    keep_going: bool,
    shows_log: bool,
}

/// What a seed makes a history of.
#[derive(Clone, Copy)]
struct History {
    length: Length,
    factor: i16,
    kinds: Kinds,
    always: Kinds,
    scenario: Scenario,
}

#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    Faults,
    Undo,
    Purges,
}

impl Options {
    fn parse(mut arguments: impl Iterator<Item = String>) -> Option<Options> {
        let mut options = Options {
            seeds: 0..1,
            history: History {
                length: Length::Steps(20),
                factor: 3,
                kinds: Kinds::ALL,
                always: Kinds::NONE,
                scenario: Scenario::Faults,
            },
            twice: false,
            keep_going: false,
            shows_log: false,
        };
        let history = &mut options.history;
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "--undo" => history.scenario = Scenario::Undo,
                "--purges" => history.scenario = Scenario::Purges,
                "--twice" => options.twice = true,
                "--keep-going" => options.keep_going = true,
                "--faults" => history.kinds = Kinds::parse(&arguments.next()?)?,
                "--always" => history.always = Kinds::parse(&arguments.next()?)?,
                "--log" => options.shows_log = true,
                "--factor" => history.factor = arguments.next()?.parse().ok()?,
                "--steps" => history.length = Length::Steps(arguments.next()?.parse().ok()?),
                "--minutes" => history.length = Length::Minutes(arguments.next()?.parse().ok()?),
                "--seeds" => options.seeds = parse_seeds(&arguments.next()?)?,
                "--seed" => {
                    let seed: u64 = arguments.next()?.parse().ok()?;
                    options.seeds = seed..seed.checked_add(1)?;
                }
                _ => return None,
            }
        }
        let has_minutes = matches!(options.history.length, Length::Minutes(_));
        (options.history.scenario == Scenario::Faults || !has_minutes).then_some(options)
    }
}

/// The world's time and whose line it is: 0 are the controllers, 1 the clients, and then come the brokers.
struct Speaker;

impl FormatTime for Speaker {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        let (host, nanos) = speaker();
        write!(w, "{:>10.3} ms host {host}", nanos as f64 / 1e6)
    }
}

fn subscribe(shows_log: bool) {
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_timer(Speaker)
        .with_writer(std::io::stderr)
        .with_filter(match shows_log {
            true => LevelFilter::DEBUG,
            false => LevelFilter::OFF,
        });
    let registry = tracing_subscriber::registry();
    registry.with(logged_effects::layer()).with(log).init();
}

/// As arguments.
impl fmt::Display for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.length {
            Length::Steps(steps) => write!(f, "--steps {steps}")?,
            Length::Minutes(minutes) => write!(f, "--minutes {minutes}")?,
        }
        match self.scenario {
            Scenario::Undo => return f.write_str(" --undo"),
            Scenario::Purges => return f.write_str(" --purges"),
            Scenario::Faults => {}
        }
        write!(f, " --factor {} --faults {}", self.factor, self.kinds)?;
        match self.always {
            Kinds::NONE => Ok(()),
            always => write!(f, " --always {always}"),
        }
    }
}

fn main() -> ExitCode {
    let Some(options) = Options::parse(std::env::args().skip(1)) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    let Options {
        seeds,
        history,
        twice,
        keep_going,
        shows_log,
    } = options;
    subscribe(shows_log);
    let count = seeds.end.saturating_sub(seeds.start);
    let (mut virtual_ms, mut acknowledged, mut failed) = (0, 0, 0);
    let coverage = Coverage::default();
    for seed in seeds {
        let kinds = history.kinds.draw(seed).union(history.always);
        let once = || match (history.scenario, history.length) {
            (Scenario::Undo, Length::Steps(steps)) => undo::run(seed, steps),
            (Scenario::Purges, _) => purges::run(seed),
            (_, length) => run_with(seed, length, history.factor, kinds),
        };
        let outcome = std::panic::catch_unwind(|| {
            let outcome = once();
            if twice {
                assert_eq!(outcome, once(), "two runs of the same seed differ");
            }
            outcome
        });
        let Ok(outcome) = outcome else {
            eprintln!("failed at seed {seed}; again: scripts/sim --seed {seed} {history}");
            failed += 1;
            match keep_going {
                true => continue,
                false => return ExitCode::FAILURE,
            }
        };
        if count == 1 {
            println!("{outcome:?}");
        }
        virtual_ms += outcome.virtual_ms;
        acknowledged += outcome.acknowledged;
        coverage.merge(&outcome.coverage);
    }
    for (effect, times) in coverage.counts() {
        println!("{times:>9} {effect:?}");
    }
    if failed > 0 {
        println!("{count} seeds, {history}: {failed} failed");
        return ExitCode::FAILURE;
    }
    println!(
        "{count} seeds, {history}: no violation in {} s of simulated time, {acknowledged} records acknowledged",
        virtual_ms / 1_000
    );
    ExitCode::SUCCESS
}
