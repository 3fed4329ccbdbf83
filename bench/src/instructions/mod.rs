//! `instructions`: sends each request shape to a broker under callgrind, and prints the counts.
//! `bench/driver/suites/instructions.py` starts the broker and compares builds.

mod callgrind;
mod lockstep;
mod shapes;

use std::collections::BTreeMap;
use std::fs;
use std::io::stdout;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use kafka_client::connection::Connection;
use kafka_client::settings::Settings;
use serde::Serialize;

use callgrind::Counts;
use lockstep::Lockstep;
use shapes::{Load, SHAPES};

/// Each shape first sends one uncounted request for this many counted ones.
const WARM_UP_DIVISOR: u32 = 10;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// HOST:PORT of the broker's plaintext listener
    #[arg(long)]
    bootstrap: String,
    /// HOST:PORT of its TLS listener, which --command-config describes
    #[arg(long)]
    tls_bootstrap: String,
    /// The directory that callgrind writes to
    #[arg(long, value_name = "DIR")]
    dumps: PathBuf,
    /// The directory for each shape's profile
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Count only this shape; may be repeated
    #[arg(long, value_name = "SHAPE", value_parser = SHAPES.map(|it| it.name))]
    only: Vec<String>,
    /// Number of requests to count for each shape
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=2000))]
    requests: u32,
}

/// The mean of one request.
#[derive(Serialize)]
struct Cost {
    instructions: f64,
    allocations: f64,
}

pub fn run(arguments: Arguments) -> Result<()> {
    let costs = crate::block_on(count_shapes(&arguments))?;
    serde_json::to_writer(stdout(), &costs).context("cannot print the results")
}

async fn count_shapes(arguments: &Arguments) -> Result<BTreeMap<&'static str, Cost>> {
    let mut lockstep = Lockstep::from_stdin(&arguments.dumps)?;
    let mut costs = BTreeMap::new();
    for shape in &SHAPES {
        if !arguments.only.is_empty() && !arguments.only.iter().any(|it| it == shape.name) {
            continue;
        }
        let connection = if shape.tls {
            Connection::open(&arguments.tls_bootstrap).await?
        } else {
            Connection::open_with(&arguments.bootstrap, &Settings::default()).await?
        };
        let profile = arguments.out.join(format!("{}.callgrind", shape.name));
        let mut load = Load::prepare(shape, connection).await.context(shape.name)?;
        let cost = count(&mut lockstep, &mut load, &profile, arguments.requests).await;
        costs.insert(shape.name, cost.context(shape.name)?);
        // With several topics, random hash collisions change a count by up to 3%.
        load.delete_topic().await?;
    }
    Ok(costs)
}

async fn count(
    lockstep: &mut Lockstep,
    load: &mut Load,
    profile: &Path,
    requests: u32,
) -> Result<Cost> {
    lockstep.tick().await?;
    // A whole second ends the pauses of background work, and resets the broker's load estimates.
    lockstep.tick().await?;
    lockstep.step(load.produce()).await?;
    for _ in 0..requests.div_ceil(WARM_UP_DIVISOR) {
        lockstep.step(load.request()).await?;
    }
    let mut counts = count_once(lockstep, load, profile, requests).await?;
    if load.is_cheap() {
        let second_profile = profile.with_extension("second");
        let second = count_once(lockstep, load, &second_profile, requests).await?;
        if second.instructions < counts.instructions {
            counts = second;
            fs::rename(second_profile, profile)?;
        } else {
            fs::remove_file(second_profile)?;
        }
    }
    lockstep.resume().await?;
    Ok(Cost {
        instructions: counts.instructions as f64 / f64::from(requests),
        allocations: counts.allocations as f64 / f64::from(requests),
    })
}

async fn count_once(
    lockstep: &mut Lockstep,
    load: &mut Load,
    profile: &Path,
    requests: u32,
) -> Result<Counts> {
    lockstep.start_count().await?;
    for _ in 0..requests {
        lockstep.step(load.request()).await?;
    }
    lockstep.finish_count(profile).await
}
