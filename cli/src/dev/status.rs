//! `millrace dev status`: which processes of a local cluster run, and where.

use super::process;
use crate::http;
use crate::local_cluster::layout::{self, Cluster};
use crate::output::{Format, Table};
use anyhow::{Result, ensure};
use serde_json::json;

/// Fails unless every process is ready, apart from controllers that have left the quorum.
pub(super) fn run(cluster: &Cluster, format: Format) -> Result<()> {
    let mut table = Table::new(&["process", "state", "pid", "address", "metrics", "log"]);
    let mut unready = Vec::new();
    for member in cluster.members() {
        let pid = layout::running_pid(cluster, member);
        let metrics = cluster.metrics_address(member);
        let state = match pid {
            None if process::was_removed(cluster, member) => "removed",
            None => "stopped",
            Some(_) if http::get(&metrics, "/readyz").is_ok() => "ready",
            Some(_) => "not ready",
        };
        if !matches!(state, "ready" | "removed") {
            unready.push(format!("{member} is {state}"));
        }
        table.row([
            json!(member.to_string()),
            json!(state),
            json!(pid.map(|it| it.as_raw_nonzero().get())),
            json!(cluster.address(member)),
            json!(metrics),
            json!(cluster.log_file(member).to_string_lossy()),
        ]);
    }
    let printed = format.table(&table);
    ensure!(unready.is_empty(), "{}", unready.join("; "));
    printed
}
