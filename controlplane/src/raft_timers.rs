//! Runs openraft's tick only while an election may be due.
//!
//! openraft ticks five times per heartbeat interval in every group on every node, and each tick is a full pass of its event loop. A tick
//! only sends a leader's heartbeats and checks a follower's election timeout. So a leader sends heartbeats from a timer here, and a follower
//! ticks only after its leader has gone silent. openraft still decides when to start an election.

use crate::config::Times;
use crate::group::Group;
use crate::node::Node;
use crate::raft::machine::Machine;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use std::sync::Arc;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until};

pub(crate) async fn run(node: Arc<Node>) {
    // With a common origin, one wake-up sends the heartbeats of both groups.
    let (times, origin) = (node.config.times, Instant::now());
    tokio::join!(
        run_group(&node.meta, times, origin),
        run_group(&node.offsets, times, origin)
    );
}

/// Returns when the group has stopped.
async fn run_group<M: Machine>(group: &Group<M>, times: Times, origin: Instant) {
    let mut metrics = group.raft.server_metrics();
    loop {
        let server = metrics.borrow_watched().clone();
        let timers = async {
            if server.state != ServerState::Leader {
                return tick_while_silent(group, server.vote.leader_id.term, times).await;
            }
            group.raft.runtime_config().tick(false);
            let mut members = server.membership_config.membership().nodes();
            if members.any(|(member, _)| *member != server.id) {
                send_heartbeats(group, times, origin).await;
            }
            std::future::pending().await
        };
        tokio::select! {
            () = timers => {}
            changed = metrics.changed() => if changed.is_err() {
                return;
            }
        }
    }
}

/// Returns when the group has stopped.
async fn send_heartbeats<M: Machine>(group: &Group<M>, times: Times, origin: Instant) {
    let mut interval = interval_at(origin, times.heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        interval.tick().await;
        if group.raft.trigger().heartbeat().await.is_err() {
            return;
        }
    }
}

async fn tick_while_silent<M: Machine>(group: &Group<M>, term: u64, times: Times) {
    loop {
        // openraft starts no election before this deadline, even after a leadership transfer has cancelled the leader's lease.
        let heard = group.memory.last_append_since(term);
        let deadline = heard.map(|heard| heard + times.election_min());
        let deadline = deadline.filter(|deadline| *deadline > Instant::now());
        group.raft.runtime_config().tick(deadline.is_none());
        match deadline {
            Some(deadline) => sleep_until(deadline).await,
            None => sleep(times.heartbeat).await,
        }
    }
}
