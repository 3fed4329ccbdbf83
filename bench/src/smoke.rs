//! `smoke`: tests that a cluster takes one record and returns it.

use std::io::{Write, stdout};

use anyhow::{Context, Result};

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// HOST:PORT of any broker
    #[arg(long, value_parser = kafka_client::settings::parse_address)]
    bootstrap: String,
}

pub fn run(arguments: Arguments) -> Result<()> {
    let bootstrap = arguments.bootstrap;
    crate::block_on(kafka_client::smoke::run(&bootstrap))?;
    writeln!(stdout(), "{bootstrap}: produced and consumed one record")
        .context("cannot write the output")
}
