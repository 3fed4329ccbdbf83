//! `limits`: what this host can do at all, in one run of about a minute. Every figure of a broker is to be read against these.
//!
//! ```text
//! host       what this machine is        figure     the table and the JSON
//! network    loopback, monoio            timing     how long and how often
//! disk       the same jobs twice: disk_ring, disk_glommio
//! memory     CRC-32C, memcpy             scratch    the file that the disk is measured with
//! wake       from one core to another
//! ```

mod disk;
mod disk_glommio;
mod disk_ring;
mod figure;
mod host;
mod memory;
mod network;
mod scratch;
mod timing;
mod wake;

use std::path::PathBuf;

use anyhow::{Context, Result};

use figure::Figures;
use scratch::Scratch;
use timing::Timing;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory on the disk to measure; no files are left behind
    #[arg(long, value_name = "DIR", default_value = ".")]
    data: PathBuf,
    /// Run each measurement for only 0.2 s, to check that all of them work
    #[arg(long)]
    quick: bool,
    /// Also write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

pub fn run(arguments: Arguments) -> Result<()> {
    let timing = Timing::new(arguments.quick);
    let scratch = Scratch::open(&arguments.data, timing.file_bytes)?;
    let host = host::look(scratch.directory())?;
    let mut figures = Figures::default();
    memory::measure(&timing, &mut figures);
    wake::measure(&timing, &mut figures).context("cannot measure thread wakeups")?;
    network::measure(&timing, &mut figures).context("cannot measure loopback")?;
    disk::measure(&timing, scratch.file(), &mut figures).context("cannot measure the disk")?;
    // A disk that it filled has room for the results again.
    drop(scratch);
    figures.finish(&host, arguments.json.as_deref())
}
