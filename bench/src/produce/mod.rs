//! `produce`: as fast as the broker answers, or at a fixed rate.

mod closed;
mod open;

use anyhow::{Result, ensure};

use crate::meter::Output;
use crate::open::Linger;
use crate::run::Limits;
use crate::workload::Workload;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    workload: Workload,
    /// Target produce rate, summed over all partitions; latency is measured from each record's scheduled send time
    /// [default: maximum throughput]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    records_per_second: Option<u64>,
    #[command(flatten)]
    linger: Linger,
    #[command(flatten)]
    limits: Limits,
    #[command(flatten)]
    output: Output,
}

pub fn run(arguments: Arguments) -> Result<()> {
    arguments.workload.check()?;
    match arguments.records_per_second {
        None => {
            let linger_ms = arguments.linger.linger_ms;
            ensure!(
                linger_ms.is_none(),
                "--linger-ms needs --records-per-second: without a rate every batch is full"
            );
            closed::run(arguments)
        }
        Some(records_per_second) => open::run(&arguments, records_per_second),
    }
}
