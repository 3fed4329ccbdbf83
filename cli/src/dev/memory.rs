//! Divides a memory limit among the processes of a local cluster.

use crate::local_cluster::layout::{Cluster, Kind};
use anyhow::{Result, anyhow, ensure};
use process_support::host_memory::MemoryLimit;
use process_support::parse;

/// Not the flag, which the programs of an earlier release would refuse.
const VARIABLE: &str = "MILLRACE_MEMORY";
const CONTROLLER_MIB_MIN: usize = 40;
const BROKER_MIB_MIN: usize = 128;

/// The environment variable with one process's share of the cgroup's limit, or of that same variable. `None` if there is no limit.
/// Without the variable, the processes of a temporary cluster get the minimum.
pub(super) fn variable(cluster: &Cluster, kind: Kind) -> Result<Option<(&'static str, String)>> {
    // It has no budgets.
    if kind == Kind::Registry {
        return Ok(None);
    }
    let parse = parse::size(parse::MIB, 1..=MemoryLimit::MIB_MAX);
    let setting = std::env::var(VARIABLE).ok().map(|text| parse(&text));
    if cluster.temporary && setting.is_none() {
        let share = match kind {
            Kind::Controller | Kind::Registry => CONTROLLER_MIB_MIN,
            Kind::Broker => BROKER_MIB_MIN * usize::from(cluster.shards.unwrap_or(1)),
        };
        return Ok(Some((VARIABLE, share.to_string())));
    }
    let total = setting.transpose().and_then(MemoryLimit::resolve);
    let total = total.map_err(|error| anyhow!("{VARIABLE}: {error}"))?;
    if total.is_whole_host() {
        return Ok(None);
    }
    let controller = (total.mib / 16).max(CONTROLLER_MIB_MIN);
    let rest = (total.mib).saturating_sub(controller * usize::from(cluster.controllers));
    let broker = rest / usize::from(cluster.brokers);
    ensure!(
        broker >= BROKER_MIB_MIN,
        "{} MiB of memory is not enough: each controller takes {controller} MiB, and each broker at least {BROKER_MIB_MIN} MiB; raise the limit, or lower --controllers or --brokers",
        total.mib
    );
    let share = match kind {
        Kind::Controller | Kind::Registry => controller,
        Kind::Broker => broker,
    };
    Ok(Some((VARIABLE, share.to_string())))
}
