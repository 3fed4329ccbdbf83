//! Produce to topics with a replica on each of three brokers, against a sink that has two others store what it gets before it answers.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use super::cluster::Cluster;
use super::lab::{Lab, Outcome, progress};
use super::produce::{cpu, megabytes};
use super::rows::{REPLICATED, REPLICATED_CPU, REPLICATION_LAG, Row, Sample};

const PARTITIONS: u32 = 8;
/// What fits the segment files that each broker has prepared.
const BYTES_MAX: &str = "1700m";
const LAG_POLL: Duration = Duration::from_millis(20);
/// The share of the best rate at which followers are watched.
const LAG_LOAD: f64 = 0.5;

/// As many unanswered requests on both sides, all six servers on one core, and everything on stable storage three times before an answer.
pub(super) fn measure(lab: &Lab) -> Result<Vec<Row>> {
    let sink = lab.sink_chain("dsync", &format!("--logs {PARTITIONS}"))?;
    let cluster = Cluster::start_replicated(lab, PARTITIONS)?;
    let limits = format!("--seconds {} --bytes {BYTES_MAX}", lab.seconds);
    let window = "--connections 4 --in-flight 16";
    let produce =
        format!("--partitions {PARTITIONS} --acks all --batch-bytes 64k {window} {limits}");
    let pairs = lab.interleave(
        "replicated-64k",
        |run| {
            cluster.wait_prepared()?;
            sink.load(lab, run, &format!("--frame-bytes 64k {window} {limits}"))
        },
        |run| cluster.produce(run, &produce),
    )?;
    let rates = pairs
        .iter()
        .map(|(broker, _)| broker.records as f64 / broker.seconds);
    let best = rates.fold(0.0, f64::max);
    let against = "three sinks, dsync";
    Ok(vec![
        Row::of_rounds(REPLICATED, against, &megabytes(&pairs)),
        Row::of_rounds(REPLICATED_CPU, against, &cpu(&pairs)?),
        lag(
            lab,
            &cluster,
            &format!("{produce} --records-per-second {:.0}", best * LAG_LOAD),
        )?,
    ])
}

/// How far the slowest follower is behind, looked at again and again, beside what a producer waits.
fn lag(lab: &Lab, cluster: &Cluster<'_>, produce: &str) -> Result<Row> {
    progress("replication-lag");
    cluster.wait_prepared()?;
    let name = "replication-lag";
    let mut running = cluster.begin_produce(name, name, produce)?;
    let mut lags = Vec::new();
    while !running.has_ended()? {
        lags.push(cluster.metric_max("millrace_replica_lag_seconds{")? * 1e3);
        sleep(LAG_POLL);
    }
    let outcome: Outcome = running.finish(lab.seconds)?;
    cluster.delete_topic(name)?;
    lags.sort_by(f64::total_cmp);
    let place = lags.len().saturating_sub(1) * 99 / 100;
    let p99 = *lags
        .get(place)
        .context("the run ended before the replication lag was sampled")?;
    let sample = Sample::new(p99, outcome.latency_ms.p99);
    Ok(Row::of_one(REPLICATION_LAG, "p99 of the answers", sample))
}
