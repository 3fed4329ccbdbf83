//! Offset commits through three controllers, each of which has a commit on stable storage before it counts; and beside them what ZooKeeper and
//! etcd make of the same.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;

use super::children::{Core, Process, Program, remove};
use super::cluster::Cluster;
use super::lab::{Lab, Outcome, progress};
use super::rows::{
    OFFSETS, OFFSETS_CPU, OFFSETS_ETCD, OFFSETS_P99, OFFSETS_ZOOKEEPER, Row, Sample, Spec,
};

/// What is asked for: so many a second, and at half of that rate hardly one that takes longer.
const COMMITS_PER_SECOND: f64 = 100_000.0;
const P99_MS: f64 = 50.0;

const LOAD: &str = "--groups 1000 --partitions 10 --connections 200";
/// A connection has one commit under way, as that of a consumer has.
const PEAK: &str = "--in-flight 1";

/// By the names that the program for them knows.
const STORES: [(&str, &str, Spec); 2] = [
    ("zookeeper", "ZooKeeper", OFFSETS_ZOOKEEPER),
    ("etcd", "etcd", OFFSETS_ETCD),
];

/// What a store may take beyond the seconds of its run: to start, to elect a leader and to make what is written to.
const STORE_EXTRA: Duration = Duration::from_secs(120);

pub(super) fn measure(lab: &Lab) -> Result<Vec<Row>> {
    let cluster = Cluster::start_with_quorum(lab)?;
    let commit = |run: &str, more: &str| -> Result<(Outcome, f64)> {
        progress(run);
        let before = cluster.controllers_cpu()?;
        let seconds = lab.seconds;
        let words = format!("{LOAD} --seconds {seconds} {more}");
        let outcome = cluster.load(run, "offsets", Some("offsets"), &words)?;
        Ok((outcome, cluster.controllers_cpu()? - before))
    };
    // The first run makes the topic and the groups.
    commit("offset-commits-first", PEAK)?;
    let (mut rates, mut costs, mut waits) = (Vec::new(), Vec::new(), Vec::new());
    let mut beside = STORES.map(|_| Vec::new());
    for round in 1..=lab.rounds {
        let (peak, controllers) = commit(&format!("offset-commits-{round}"), PEAK)?;
        let commits = peak.records as f64;
        rates.push(Sample::new(commits / peak.seconds, COMMITS_PER_SECOND));
        let broker = peak.server_cpu()? * peak.bytes as f64 / 1e9;
        costs.push(Sample::new(
            broker * 1e6 / commits,
            controllers * 1e6 / commits,
        ));
        let half = format!("--commits-per-second {:.0}", COMMITS_PER_SECOND / 2.0);
        let (steady, _) = commit(&format!("offset-commits-{round}-half"), &half)?;
        waits.push(Sample::new(steady.latency_ms.p99, P99_MS));
        let Some(program) = &lab.stores else { continue };
        for ((name, ..), samples) in STORES.iter().zip(&mut beside) {
            progress(&format!("offset-commits-{round}-{name}"));
            let theirs = commits_to(lab, program, name)?;
            samples.push(Sample::new(commits / peak.seconds, theirs));
        }
    }
    rates.first().context("no round completed")?;
    let mut rows = vec![
        Row::of_rounds(OFFSETS, "asked", &rates),
        Row::of_rounds(OFFSETS_CPU, "three controllers", &costs),
        Row::of_rounds(OFFSETS_P99, "asked at half that rate", &waits),
    ];
    if lab.stores.is_some() {
        let others = STORES.iter().zip(&beside);
        rows.extend(others.map(|((_, name, line), samples)| Row::of_rounds(*line, *name, samples)));
    }
    Ok(rows)
}

/// Commits a second that three nodes of a store take from as many clients, groups and partitions.
fn commits_to(lab: &Lab, program: &Path, store: &str) -> Result<f64> {
    #[derive(Deserialize)]
    struct Written {
        commits_per_second: f64,
    }
    let data = lab.scratch.join(store);
    let json = lab.scratch.join(format!("{store}.json"));
    let program = Program::new(program)
        .args(&format!("{LOAD} --seconds {}", lab.seconds))
        .arg("--data")
        .arg(&data)
        .arg("--json")
        .arg(&json)
        .arg(store);
    let log = lab.scratch.join(format!("{store}.log"));
    let most = STORE_EXTRA + Duration::from_secs(lab.seconds);
    Process::start(&lab.children, Core::Both, &program, log)?.wait(most)?;
    remove(&data);
    let text = fs::read_to_string(&json).with_context(|| format!("{store} wrote no result"))?;
    Ok(serde_json::from_str::<Written>(&text)?.commits_per_second)
}
