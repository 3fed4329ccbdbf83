//! `suite --instructions`: counts every request shape in one build or two.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kafka_client::settings::Settings;
use monoio::net::TcpListener;

use super::callgrind::Counts;
use super::children::{Core, Process, Program};
use super::cluster::Cluster;
use super::costs::{Cost, Report, ShapeCosts};
use super::lab::{Lab, progress, require_file};
use super::lockstep::Lockstep;
use super::shapes::{Load, SHAPES, Shape};
use super::{build_of, empty_directory, print, write};
use kafka_client::connection::Connection;

/// Each shape first sends one uncounted request for this many counted ones.
const WARM_UP_DIVISOR: u32 = 10;
const OPENSSL_TIME_MAX: Duration = Duration::from_secs(30);

/// The programs of the build to compare with.
pub(super) struct Baseline {
    broker: PathBuf,
    controller: PathBuf,
}

impl Baseline {
    pub(super) fn find(directory: &Path) -> Result<Self> {
        Ok(Self {
            broker: require_file(&directory.join("millrace-broker"))?,
            controller: require_file(&directory.join("millrace-controller"))?,
        })
    }
}

pub(super) fn run(
    mut lab: Lab,
    baseline: Option<Baseline>,
    only: &[String],
    requests: u32,
    threshold_percent: f64,
) -> Result<()> {
    let is_chosen = |shape: &&Shape| only.is_empty() || only.iter().any(|it| it == shape.name);
    let shapes: Vec<_> = SHAPES.iter().filter(is_chosen).collect();
    let costs = count_build(&lab, "measured", &shapes, requests)?;
    let rows = shapes.iter().zip(costs);
    let mut report = Report {
        measured: build_of(&lab.broker)?,
        baseline: None,
        requests,
        threshold_percent,
        shapes: rows
            .map(|(shape, cost)| ShapeCosts::new(shape.name, cost))
            .collect(),
    };
    if let Some(baseline) = baseline {
        lab.broker = baseline.broker;
        lab.controller = baseline.controller;
        let build = build_of(&lab.broker)?;
        progress(&format!("baseline: {build}"));
        report.compare(build, count_build(&lab, "baseline", &shapes, requests)?);
    }
    write(&lab.runs.join("counts.json"), &report)?;
    print(&report)?;
    report.check()
}

fn count_build(
    lab: &Lab,
    build: &str,
    shapes: &[&'static Shape],
    requests: u32,
) -> Result<Vec<Cost>> {
    let profiles = empty_directory(lab.runs.join(build))?;
    let tls = create_certificate(lab).context("cannot create a certificate with openssl")?;
    let counted = crate::block_on(async {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let broker = Lockstep::broker(lab, &listener)?
            .arg("--ssl-keystore-location")
            .arg(lab.scratch.join("certificate.pem"))
            .arg("--ssl-key-location")
            .arg(lab.scratch.join("key.pem"));
        let cluster = Cluster::start_for_lockstep(lab, broker)?;
        let mut lockstep = Lockstep::accept(lab, &listener).await?;
        let mut costs = Vec::new();
        for shape in shapes {
            let connection = match cluster.tls_address.as_ref().filter(|_| shape.tls) {
                Some(address) => Connection::open_with(address, &tls).await?,
                None => Connection::open_with(&cluster.bootstrap, &Settings::default()).await?,
            };
            progress(&format!("{build}: {}", shape.name));
            let profile = profiles.join(format!("{}.callgrind", shape.name));
            let mut load = Load::prepare(shape, connection).await.context(shape.name)?;
            let cost = count(&mut lockstep, &mut load, &profile, requests).await;
            costs.push(cost.context(shape.name)?);
            // With several topics, random hash collisions change a count by up to 3%.
            load.delete_topic().await?;
        }
        Ok(costs)
    });
    counted.with_context(|| format!("cannot count the {build} build"))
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

/// Returns the settings of a client that trusts it.
fn create_certificate(lab: &Lab) -> Result<Settings> {
    let certificate = lab.scratch.join("certificate.pem");
    let openssl = Program::new("openssl")
        .args("req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=bench")
        .args("-addext subjectAltName=IP:127.0.0.1 -keyout")
        .arg(lab.scratch.join("key.pem"))
        .arg("-out")
        .arg(&certificate);
    let log = lab.scratch.join("openssl.log");
    Process::start(&lab.children, Core::Client, &openssl, log)?.wait(OPENSSL_TIME_MAX)?;
    let properties = lab.scratch.join("client.properties");
    let pem = fs::read_to_string(certificate)?.replace('\n', "\\n");
    fs::write(
        &properties,
        format!("security.protocol=SSL\nssl.ca.pem={pem}\n"),
    )?;
    Settings::load(&properties)
}
