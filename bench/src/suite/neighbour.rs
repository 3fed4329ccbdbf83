//! One group's median commit time while another application commits as fast as it can.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::cluster::Cluster;
use super::lab::{Lab, progress};
use super::rows::{BESIDE_LARGE, BESIDE_SMALL, Row, Sample, Spec};

const NEIGHBOUR: &str = "--groups 1 --partitions 1 --connections 1 --commits-per-second 50";

/// A flood begins this much before the neighbour's run, and ends as much after it.
const MARGIN_SECONDS: u64 = 2;

struct Flood {
    topic: &'static str,
    flags: &'static str,
    line: Spec,
}

const FLOODS: [Flood; 2] = [
    Flood {
        topic: "large",
        flags: "--groups 50 --partitions 1000 --connections 50 --in-flight 1",
        line: BESIDE_LARGE,
    },
    Flood {
        topic: "small",
        flags: "--groups 100 --partitions 10 --connections 8 --in-flight 100",
        line: BESIDE_SMALL,
    },
];

pub(super) fn measure(lab: &Lab) -> Result<Vec<Row>> {
    let cluster = Cluster::start_with_quorum(lab)?;
    let begin = |run: &str, topic: &str, flags: &str, seconds: u64| {
        let words = format!("{flags} --seconds {seconds}");
        cluster.begin_load(run, "offsets", Some(topic), &words)
    };
    let median_ms = |run: &str| -> Result<f64> {
        progress(run);
        let outcome = begin(run, "neighbour", NEIGHBOUR, lab.seconds)?.finish(lab.seconds)?;
        Ok(outcome.latency_ms.p50)
    };
    let mut rows = Vec::new();
    for Flood { topic, flags, line } in FLOODS {
        // The first run makes the topic and the groups.
        begin(&format!("flood-{topic}-first"), topic, flags, 1)?.finish(1)?;
        let mut samples = Vec::new();
        for round in 1..=lab.rounds {
            let alone = median_ms(&format!("neighbour-{topic}-{round}-alone"))?;
            let seconds = lab.seconds + 2 * MARGIN_SECONDS;
            let mut flood = begin(&format!("flood-{topic}-{round}"), topic, flags, seconds)?;
            sleep(Duration::from_secs(MARGIN_SECONDS));
            let beside = median_ms(&format!("neighbour-{topic}-{round}"))?;
            ensure!(
                !flood.has_ended()?,
                "the flood ended before the neighbour's run"
            );
            flood.finish(seconds)?;
            samples.push(Sample::new(beside, alone));
        }
        rows.push(Row::of_rounds(line, "without the flood", &samples));
    }
    Ok(rows)
}
