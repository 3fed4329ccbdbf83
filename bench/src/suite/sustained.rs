//! Produce to a broker as installed, for longer than any cache lasts and with retention freeing what gets old. The sink's file is of the
//! same kind as its segments: fresh at first, then written again.

use anyhow::Result;

use super::cluster::Cluster;
use super::lab::Lab;
use super::produce::{PARTITIONS, cpu, megabytes};
use super::rows::{Row, SUSTAINED_CACHED, SUSTAINED_FLUSHED, SUSTAINED_KEPT, Sample, Spec};

/// Small enough for retention to run within a minute on a slow disk.
const SEGMENT_BYTES: u64 = 128 << 20;
const RETENTION_BYTES: u64 = 2 * SEGMENT_BYTES;
/// What a partition has at least when its first segment is used again: that one, what is retained, and the newest.
const PARTITION_BYTES: u64 = RETENTION_BYTES + 2 * SEGMENT_BYTES;

/// `acks=1`. The broker flushes every write, the sink none.
pub(super) fn kept(lab: &Lab) -> Result<Vec<Row>> {
    measure(lab, SUSTAINED_KEPT, "plain", "--acks 1")
}

pub(super) fn cached(lab: &Lab) -> Result<Vec<Row>> {
    measure(
        lab,
        SUSTAINED_CACHED,
        "plain",
        "--acks 1 --config write.caching=true",
    )
}

pub(super) fn flushed(lab: &Lab) -> Result<Vec<Row>> {
    measure(lab, SUSTAINED_FLUSHED, "dsync", "--acks all")
}

/// The sink has a log for each connection, so both sides write in as many places.
fn measure(lab: &Lab, lines: [Spec; 3], mode: &str, level: &str) -> Result<Vec<Row>> {
    let [rate, processor, tail] = lines;
    let load = format!(
        "--connections {PARTITIONS} --in-flight 8 --seconds {}",
        lab.sustained_seconds
    );
    let sink = format!(
        "--logs {PARTITIONS} --file-bytes {}",
        PARTITION_BYTES * u64::from(PARTITIONS)
    );
    let produce = format!(
        "--partitions {PARTITIONS} --config segment.bytes={SEGMENT_BYTES} --config retention.bytes={RETENTION_BYTES} \
         --batch-bytes 64k {level} {load}"
    );
    let pairs = lab.interleave(
        rate.name,
        |run| lab.load_fresh_sink(run, mode, &sink, &format!("--frame-bytes 64k {load}")),
        |run| Cluster::start(lab, 1)?.produce_to(run, run, &produce),
    )?;
    let tails: Vec<Sample> = pairs
        .iter()
        .map(|(broker, sink)| Sample::new(broker.latency_ms.p999, sink.latency_ms.p999))
        .collect();
    let against = format!("sink, {mode}");
    Ok(vec![
        Row::of_rounds(rate, &against, &megabytes(&pairs)),
        Row::of_rounds(processor, &against, &cpu(&pairs)?),
        Row::of_rounds(tail, &against, &tails),
    ])
}
