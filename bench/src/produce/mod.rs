//! `produce`: as fast as the broker answers, or at a fixed rate.

mod closed;
mod open;

use anyhow::{Result, ensure};

use crate::meter::Output;
use crate::open::{Demand, Linger, Rate};
use crate::run::Limits;
use crate::units;
use crate::workload::Workload;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    workload: Workload,
    /// Target produce rate, summed over all partitions; latency is measured from each record's scheduled send time
    /// [default: maximum throughput]
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1_000_000_000))]
    records_per_second: Option<u64>,
    /// With --keyed at maximum throughput, the bytes of unacknowledged records that each producer may hold
    #[arg(long, default_value = "5m", value_parser = units::message_bytes, requires = "keyed", conflicts_with = "records_per_second")]
    buffer_bytes: usize,
    /// Send an empty Fetch request on each connection first, so that Millrace does not move the connection to another shard
    #[arg(long, hide = true, conflicts_with_all = ["keyed", "records_per_second"])]
    fetch_first: bool,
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
        None if arguments.workload.keyed => {
            let buffer_bytes = arguments.buffer_bytes;
            open::run(&arguments, Demand::Peak { buffer_bytes })
        }
        None => {
            let linger_ms = arguments.linger.linger_ms;
            ensure!(
                linger_ms.is_none(),
                "--linger-ms needs --records-per-second or --keyed: otherwise every batch is full"
            );
            closed::run(arguments)
        }
        Some(rate) => open::run(&arguments, Demand::Fixed(Rate::patient(rate))),
    }
}
