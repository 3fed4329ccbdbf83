//! Who votes, and how a node whose disk was replaced is taken in again.
//!
//! A node with an empty disk waits. The leader finds it there under a new member id, lets it follow without a vote until it has caught
//! up, and then commits that it votes in place of the disk that is gone, for which the majority of the old voters is needed.
//!
//! After [`formation`] the members are what the log says. [`change`] is what an operator may have done to them, [`plan`] decides in which
//! steps, and [`follow`] is what each node does by itself as they change.

pub(crate) mod change;
pub(crate) mod follow;
pub(crate) mod formation;
pub(crate) mod levels;
pub(crate) mod peer;
pub mod plan;
pub(crate) mod restoration;
pub(crate) mod timers;
pub(crate) mod votes;

use self::plan::{Members, Plan, Step};
use crate::group::{Group, silence, stored_index};
use crate::node::Node;
use crate::raft::machine::Machine;
use crate::raft::member::node_of;
use crate::raft::network::introduce;
use crate::raft::{Membership, group_name};
use control_api::message::ControlError;
use openraft::{BasicNode, ChangeMembers, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

type Metrics = RaftMetrics<crate::raft::TypeConfig>;

const MEMBERS_LOOK: Duration = Duration::from_millis(500);
/// A voter that has not answered for so long may have another disk now.
const VOTER_SILENCE_MAX: Duration = Duration::from_secs(1);
/// Several heartbeats. With what follows it is shorter than a client waits for its answer.
const ANSWER_TIME_MAX: Duration = Duration::from_millis(400);
const ANSWER_LOOK: Duration = Duration::from_millis(10);
const CHANGE_TIME_MAX: Duration = Duration::from_millis(1_000);

/// While this node leads a group: keeps its members what they should be.
pub(crate) async fn keep(node: Arc<Node>) {
    tokio::join!(
        keep_group(&node, &node.meta),
        keep_group(&node, &node.offsets)
    );
}

async fn keep_group<M: Machine>(node: &Node, group: &Group<M>) {
    loop {
        sleep(MEMBERS_LOOK).await;
        if group.led_term().is_none() {
            continue;
        }
        let metrics = group.metrics();
        let membership = metrics.membership_config.membership().clone();
        if membership.get_joint_config().len() > 1 {
            // A change that its leader did not live to end. What fails now is tried again at the next look.
            let _ = commit(group, ChangeMembers::AddVoterIds(BTreeSet::new())).await;
            continue;
        }
        for voter in membership.voter_ids() {
            keep_voter(node, group, voter, &metrics, &membership).await;
        }
    }
}

/// Where a voter is silent, makes the disk that its node has now the voter.
async fn keep_voter<M: Machine>(
    node: &Node,
    group: &Group<M>,
    voter: u64,
    metrics: &Metrics,
    membership: &Membership,
) {
    let address = membership.get_node(&voter).map(|node| &node.addr);
    let Some(address) = address.filter(|_| !is_heard(metrics, voter)) else {
        return;
    };
    let Ok((found, theirs)) = introduce(&node.identity, address, group.id).await else {
        return;
    };
    if found != voter && node_of(found) == node_of(voter) {
        if let Err(error) = levels::check_joining(node, found, theirs.levels) {
            warn!(group = group_name(group.id), %error, "cannot add a controller to the quorum");
            return;
        }
        // What fails now is tried again at the next look.
        let _ = take(
            group,
            plan::admit(&members(group).await, found, address),
            address,
        )
        .await;
    }
}

/// What this node knows of the group's members. To have been heard a moment ago is not enough, as one that has just died would leave
/// a change half done and the group without any leader: all are given the time to answer from now on.
async fn members<M: Machine>(group: &Group<M>) -> Members {
    let asked = Instant::now();
    loop {
        let (metrics, time) = (group.metrics(), asked.elapsed());
        let membership = metrics.membership_config.membership();
        let nodes = membership.nodes();
        let addresses = nodes.map(|(member, node)| (*member, node.addr.clone()));
        let addresses: BTreeMap<u64, String> = addresses.collect();
        let all = addresses.keys().copied();
        let heard: BTreeSet<u64> = all
            .clone()
            .filter(|member| silence(&metrics, *member).is_some_and(|silence| silence < time))
            .collect();
        if heard.len() < addresses.len() && time < group.deadline(ANSWER_TIME_MAX) {
            sleep(ANSWER_LOOK).await;
            continue;
        }
        return Members {
            leader: metrics.id,
            voters: membership.voter_ids().collect(),
            heard,
            lag: all.map(|member| (member, lag(&metrics, member))).collect(),
            addresses,
        };
    }
}

/// Takes one step. Answers what is left to wait for; whoever wants the change plans again.
async fn take<M: Machine>(
    group: &Group<M>,
    plan: Plan,
    address: &str,
) -> Result<Option<String>, ControlError> {
    let there = |member| BTreeMap::from([(member, BasicNode::new(address))]);
    let step = plan.map_err(ControlError::InvalidRequest)?;
    let change = match step.clone() {
        Step::Done => return Ok(None),
        Step::Wait(why) => return Ok(Some(why)),
        Step::HandOver(successor) => {
            change::hand_over(group, successor).await;
            return Ok(Some(format!(
                "transferring leadership to controller {}",
                node_of(successor)
            )));
        }
        Step::Forget(members) => ChangeMembers::RemoveNodes(members),
        Step::Follow(member) => ChangeMembers::AddNodes(there(member)),
        Step::Locate(member) => ChangeMembers::SetNodes(there(member)),
        Step::Vote(voters) => ChangeMembers::ReplaceAllVoters(voters),
    };
    commit(group, change).await?;
    let name = group_name(group.id);
    match step {
        Step::Follow(member) => info!(
            group = name,
            node = node_of(member),
            "controller added as a learner; it becomes a voter after it catches up"
        ),
        Step::Locate(member) => info!(
            group = name,
            node = node_of(member),
            address,
            "controller address changed"
        ),
        Step::Vote(voters) => {
            let nodes: Vec<u64> = voters.into_iter().map(node_of).collect();
            info!(group = name, ?nodes, "quorum voters changed");
        }
        Step::Done | Step::Wait(_) | Step::HandOver(_) | Step::Forget(_) => {}
    }
    Ok(Some(
        "a committed membership change is being applied".to_owned(),
    ))
}

/// Commits a change of the members, and of the voters in both steps that Raft takes.
async fn commit<M: Machine>(
    group: &Group<M>,
    change: ChangeMembers<u64, BasicNode>,
) -> Result<(), ControlError> {
    let changing = group.raft.change_membership(change.clone(), false);
    match timeout(group.deadline(CHANGE_TIME_MAX), changing).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error)) => {
            warn!(group = group_name(group.id), %change, %error, "quorum membership change failed");
            Err(ControlError::Unavailable)
        }
        Err(_) => Err(ControlError::Unavailable),
    }
}

/// Whether the leader has heard from a member of late, or is it.
fn is_heard(metrics: &Metrics, member: u64) -> bool {
    let silence = silence(metrics, member);
    silence.is_some_and(|silence| silence < VOTER_SILENCE_MAX)
}

/// How many entries a follower lacks.
fn lag(metrics: &Metrics, follower: u64) -> u64 {
    let stored = stored_index(metrics, follower).map_or(0, |index| index + 1);
    let last = metrics.last_log_index.map_or(0, |index| index + 1);
    last.saturating_sub(stored)
}
