//! Sends a leader's heartbeats and starts a follower's elections.
//!
//! openraft's own timers are off. Their timeouts cannot follow the network and the disks, and their
//! tick would be most of an idle controller's work.

use crate::config::MEMBERS_MAX;
use crate::group::Group;
use crate::node::Node;
use crate::raft::TypeConfig;
use crate::raft::machine::Machine;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::error::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::raft::TransferLeaderRequest;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, sleep_until};

/// No member has this id.
const NO_MEMBER: u64 = 0;
/// A leader that was only paused regains its majority with fewer heartbeats than this.
const FAILED_HEARTBEATS_MAX: u32 = 20;

type Server = RaftServerMetrics<TypeConfig>;
type Stopped = Result<Infallible, Fatal<TypeConfig>>;

pub(crate) async fn run(node: Arc<Node>) {
    // With a common origin, one wake-up sends the heartbeats of both groups.
    let origin = Instant::now();
    let heartbeat = node.config.times.heartbeat;
    tokio::join!(
        run_group(&node.meta, heartbeat, origin),
        run_group(&node.offsets, heartbeat, origin)
    );
}

/// Returns when the group has stopped.
async fn run_group<M: Machine>(group: &Group<M>, heartbeat: Duration, origin: Instant) {
    let mut metrics = group.raft.server_metrics();
    let mut term = metrics.borrow_watched().vote.leader_id.term;
    // The terms that have begun since the last leader.
    let mut elections: u32 = 0;
    loop {
        let server = metrics.borrow_watched().clone();
        let is_new_term = std::mem::replace(&mut term, server.vote.leader_id.term) != term;
        if server.current_leader.is_some() {
            elections = 0;
        } else if is_new_term {
            elections = elections.saturating_add(1);
        }
        if is_new_term {
            group.note_election();
        }
        let timers = async {
            match server.state {
                ServerState::Leader => send_heartbeats(group, &server, heartbeat, origin).await,
                _ => start_elections(group, &server, elections.saturating_sub(1)).await,
            }
        };
        tokio::select! {
            biased;
            changed = metrics.changed() => if changed.is_err() {
                return;
            },
            _ = timers => return,
        }
    }
}

/// A leader without a majority falls silent now and then, for long enough that the members which
/// still hear it can elect another.
async fn send_heartbeats<M: Machine>(
    group: &Group<M>,
    server: &Server,
    heartbeat: Duration,
    origin: Instant,
) -> Stopped {
    let mut members = server.membership_config.membership().nodes();
    if members.all(|(member, _)| *member == server.id) {
        return pending().await;
    }
    let mut interval = interval_at(origin, heartbeat);
    interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
    let mut failed_heartbeats = 0;
    loop {
        interval.tick().await;
        group.raft.trigger().heartbeat().await?;
        if group.leads_majority() {
            failed_heartbeats = 0;
            continue;
        }
        failed_heartbeats += 1;
        if failed_heartbeats == FAILED_HEARTBEATS_MAX {
            failed_heartbeats = 0;
            let timeouts = group.timeouts(None);
            let last_turn = timeouts.silence(MEMBERS_MAX as u32);
            let end = Instant::now() + 2 * (last_turn + timeouts.election_round(0));
            while Instant::now() < end && !group.leads_majority() {
                sleep(heartbeat).await;
            }
        }
    }
}

async fn start_elections<M: Machine>(group: &Group<M>, server: &Server, failures: u32) -> Stopped {
    let voters = Vec::from_iter(server.membership_config.voter_ids());
    let leader = server.current_leader;
    let before = |voter: &&u64| **voter < server.id && Some(**voter) != leader;
    let rank = voters.iter().filter(before).count() as u32;
    if voters == [server.id] && group.last_election().is_none() {
        campaign(group).await?;
    }
    loop {
        let jitter: f64 = rand::random_range(1.0..1.5);
        let due = || {
            let timeouts = group.timeouts(leader);
            let heard = group.memory.last_append_since(server.vote.leader_id.term);
            let silent = heard.unwrap_or(group.started) + timeouts.silence(rank);
            let round = timeouts.election_round(failures).mul_f64(jitter);
            group
                .last_election()
                .map_or(silent, |at| silent.max(at + round))
        };
        sleep_until(due()).await;
        if due() > Instant::now() {
            continue;
        }
        // Waits for a vote that is being flushed, which starts a term and measures the disk.
        group.raft.with_raft_state(|_| ()).await?;
        if due() <= Instant::now() {
            campaign(group).await?;
        }
    }
}

/// Asks for pre-votes, and then for votes. openraft ignores this on a learner.
async fn campaign<M: Machine>(group: &Group<M>) -> Result<(), Fatal<TypeConfig>> {
    group.note_election();
    // A transfer to nobody only ends openraft's lease, during which it would start no election.
    let transfer = TransferLeaderRequest::new(group.metrics().vote, NO_MEMBER, None);
    let _ = group.raft.handle_transfer_leader(transfer).await?;
    group.raft.trigger().elect(true).await
}
