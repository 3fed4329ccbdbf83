//! An idle controller sleeps between heartbeats.

use crate::controllers::support::Cluster;
use std::fs;
use std::time::Duration;
use tokio::time::sleep;

/// How often the threads of a process have gone to sleep.
fn voluntary_context_switches(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
    let counts = threads.filter_map(|thread| {
        let status = fs::read_to_string(thread.ok()?.path().join("status")).ok()?;
        let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
        rest.split_whitespace().next()?.parse::<u64>().ok()
    });
    counts.sum()
}

/// Waits for a second in which `node` wakes fewer than `limit` times. A slow machine only lowers the count.
async fn becomes_quiet(cluster: &Cluster, node: u64, limit: u64) {
    let mut counts = Vec::new();
    for _ in 0..15 {
        let before = voluntary_context_switches(cluster.pid(node));
        sleep(Duration::from_secs(1)).await;
        // A thread that exits takes its count along.
        match voluntary_context_switches(cluster.pid(node)).checked_sub(before) {
            Some(count) if count < limit => return,
            count => counts.extend(count),
        }
    }
    panic!("wake-ups per second of controller {node}: {counts:?}");
}

#[tokio::test]
async fn a_single_controller_runs_no_raft_timer() {
    // A heartbeat timer would fire 200 times a second.
    let cluster = Cluster::start(1, &["--raft-heartbeat-ms", "5"]).await;
    becomes_quiet(&cluster, 1, 100).await;
}

#[tokio::test]
async fn a_follower_does_not_tick_while_it_hears_its_leader() {
    let cluster = Cluster::start(3, &[]).await;
    let leaders = [cluster.leader().await, cluster.leader_of("offsets").await];
    let follower = (1..=3).find(|node| !leaders.contains(node)).unwrap();
    // The ticks of two groups would fire 200 times a second.
    becomes_quiet(&cluster, follower, 200).await;
}
