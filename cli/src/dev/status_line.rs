//! The status line of a cluster that runs in the foreground.

use super::process::{self, Process};
use super::stop_request::StopRequest;
use super::supervisor::Supervisor;
use super::{http, temporary};
use crate::local_cluster::layout::{self, Cluster, Kind};
use crate::output::{self, Format};
use anyhow::Result;
use kafka_client::clock::now;
use std::io::IsTerminal;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_PAUSE: Duration = Duration::from_millis(100);
const TRAFFIC_METRICS: [&str; 2] = [
    "kafka_server_brokertopicmetrics_bytesin_total{",
    "kafka_server_brokertopicmetrics_bytesout_total{",
];

/// Returns when a stop is requested or no process is left. A terminal gets one line that is rewritten every second, a file a new line
/// every ten seconds. Write errors are ignored: losing the terminal must not leave the cluster without its supervisor.
/// JSON has no status line. Nor has a temporary cluster's pipe, which a test may never read again.
/// With a supervisor, it fails when a server ends unexpectedly.
pub(super) fn show(
    cluster: &Cluster,
    processes: &mut Vec<Process>,
    stop: &StopRequest,
    mut supervisor: Option<&mut Supervisor>,
    format: Format,
) -> Result<()> {
    // The copied logs would run into a line that is rewritten.
    let terminal =
        format == Format::Text && supervisor.is_none() && std::io::stdout().is_terminal();
    let has_line = terminal || (format == Format::Text && !cluster.temporary);
    let (seconds, start, end) = match terminal {
        true => (1, "\r\x1b[K", ""),
        false => (10, "", "\n"),
    };
    let mut previous = has_line.then(|| Traffic::sample(cluster));
    let mut check = || supervisor.as_mut().map_or(Ok(()), |it| it.check(cluster));
    while !stop.is_made() && process::any_running(cluster) {
        sleep(POLL_PAUSE);
        processes.retain_mut(|process| {
            let exited = process.has_exited();
            if exited {
                report_exit(cluster, process, start);
            }
            !exited
        });
        check()?;
        if let Some(previous) = &mut previous
            && now() - previous.time >= Duration::from_secs(seconds)
        {
            let current = Traffic::sample(cluster);
            let line = line(cluster, current.megabytes_per_second(previous));
            let _ = output::write(format!("{start}{line}{end}").as_bytes());
            *previous = current;
        }
    }
    if terminal {
        let _ = output::write(b"\n");
    }
    check()
}

/// The logs of a temporary cluster are deleted with it, so their ends are printed.
fn report_exit(cluster: &Cluster, process: &mut Process, line_start: &str) {
    let Some(failure) = process.failure(cluster) else {
        return;
    };
    if cluster.temporary && temporary::is_destroyed(cluster) {
        return;
    }
    let _ = output::write(line_start.as_bytes());
    output::warn(format!("millrace: {failure}"));
    if cluster.temporary {
        process::show_log(cluster, process.member);
    }
}

fn line(cluster: &Cluster, [rate_in, rate_out]: [f64; 2]) -> String {
    let [brokers, controllers] = [Kind::Broker, Kind::Controller].map(|kind| {
        let members = cluster.members_of(kind);
        let pids = members.iter().map(|it| layout::running_pid(cluster, *it));
        format!("{}/{}", pids.flatten().count(), members.len())
    });
    let (leader, topics) = match pages(cluster, Kind::Controller)
        .find(|(_, page)| sum(page, "millrace_raft_leader{group=\"meta\"}") > 0.0)
    {
        Some((id, page)) => {
            let topics = sum(&page, "millrace_controller_topics ");
            (id.to_string(), topics.to_string())
        }
        None => ("none".to_owned(), "?".to_owned()),
    };
    format!(
        "brokers {brokers}  controllers {controllers} (leader {leader})  topics {topics}  in {rate_in:.1} MB/s  out {rate_out:.1} MB/s  Ctrl-C stops"
    )
}

/// Bytes in and out, over all brokers and topics.
struct Traffic {
    time: Instant,
    bytes: [f64; 2],
}

impl Traffic {
    fn sample(cluster: &Cluster) -> Self {
        let pages: String = pages(cluster, Kind::Broker).map(|(_, page)| page).collect();
        let bytes = TRAFFIC_METRICS.map(|name| sum(&pages, name));
        Traffic { time: now(), bytes }
    }

    fn megabytes_per_second(&self, earlier: &Traffic) -> [f64; 2] {
        let seconds = (self.time - earlier.time).as_secs_f64();
        [0, 1].map(|i| (self.bytes[i] - earlier.bytes[i]).max(0.0) / seconds / 1e6)
    }
}

/// The id and the metrics of each process that responds.
fn pages(cluster: &Cluster, kind: Kind) -> impl Iterator<Item = (u16, String)> {
    cluster.members_of(kind).into_iter().filter_map(|member| {
        let page = http::get(cluster.metrics_port(member), "/metrics")?;
        Some((member.id, page))
    })
}

fn sum(page: &str, prefix: &str) -> f64 {
    let lines = page.lines().filter(|line| line.starts_with(prefix));
    let values = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    values.fold(0.0, |sum, value| sum + value)
}
