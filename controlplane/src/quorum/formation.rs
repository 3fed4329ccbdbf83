//! How a new cluster forms.
//!
//! An empty data directory may only lack its mount, so a cluster forms on request. The node with the
//! lowest id forms it, and only while every configured node responds and has an empty log. A node
//! with an empty disk therefore never starts a second cluster beside the others. Nor does it form one
//! after a broker with data has contacted it, because those controllers need a restore.

use crate::config::Formation;
use crate::node::Node;
use crate::raft::member::node_of;
use crate::raft::network::introduce;
use control_api::calls::QuorumProgress;
use control_api::frame::{META_GROUP, OFFSETS_GROUP};
use control_api::message::ControlError;
use openraft::BasicNode;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tracing::{info, warn};

const ATTEMPT_INTERVAL: Duration = Duration::from_millis(100);
/// A single controller has no peer to ask, so it first waits for an existing cluster to contact it.
/// That cluster's leader does so within an election and two checks of its members.
const ALONE_TIME_MIN: Duration = Duration::from_secs(2);
/// Running brokers contact every controller several times in this time.
const BROKER_CONTACT_TIME_MIN: Duration = Duration::from_secs(1);

/// Forms the groups that need no request. `offsets` never does, because it follows `meta`.
pub(crate) async fn run(node: Arc<Node>, formation: Formation) {
    let Some(first) = node.config.peers.0.keys().next() else {
        return;
    };
    if formation == Formation::OnRequest && node.meta.memory.is_blank() {
        warn!(
            data = %node.config.data.display(),
            "the data directory is empty, so this controller waits for its cluster. If its disk is not mounted, mount it; to form a new cluster, run `millrace quorum init`"
        );
    }
    if *first != node.config.id {
        return;
    }
    let mut logged = None;
    while node.meta.memory.is_blank() || node.offsets.memory.is_blank() {
        let outcome = if !node.meta.memory.is_blank() {
            form_offsets(&node, formation).await
        } else if formation == Formation::OnRequest {
            Ok(())
        } else {
            form_cluster(&node, formation).await
        };
        if let Err(why) = outcome
            && logged.as_ref() != Some(&why)
        {
            info!(why, "waiting to form or join a cluster");
            logged = Some(why);
        }
        sleep(ATTEMPT_INTERVAL).await;
    }
}

/// Makes one attempt. No request is remembered, so a later loss of the disks forms nothing.
pub(crate) async fn init(node: &Node) -> Result<QuorumProgress, ControlError> {
    if !node.meta.memory.is_blank() {
        let has_id = (node.meta.shared).read(|state| !state.image().cluster_id.is_empty());
        if has_id && node.offsets.has_quorum(&node.client).await {
            return Ok(QuorumProgress::Done);
        }
        let reason = "the controllers have no leader yet".to_owned();
        return Ok(QuorumProgress::Pending(reason));
    }
    require_first(node)?;
    // While the other controllers have the cluster, this one only waits to be added.
    if let Err(refusal) = check_brokers(node) {
        return match ask_all(node, META_GROUP, Formation::OnRequest).await {
            Ok(_) => Err(ControlError::InvalidRequest(refusal)),
            Err(reason) => Ok(QuorumProgress::Pending(reason)),
        };
    }
    let reason = form_cluster(node, Formation::OnRequest).await.err();
    let reason = reason.unwrap_or_else(|| "the cluster is being formed".to_owned());
    Ok(QuorumProgress::Pending(reason))
}

/// Sends the caller on to the node that forms the cluster.
pub(super) fn require_first(node: &Node) -> Result<(), ControlError> {
    let Some((first, address)) = node.config.peers.0.first_key_value() else {
        let text = "this controller has --join, so it cannot form a cluster";
        return Err(ControlError::InvalidRequest(text.to_owned()));
    };
    if *first != node.config.id {
        let leader = Some(address.clone());
        return Err(ControlError::NotLeader { leader });
    }
    Ok(())
}

/// Forms both groups together, so that a peer that stops just afterwards holds up neither.
async fn form_cluster(node: &Node, formation: Formation) -> Result<(), String> {
    let members = ask_all(node, META_GROUP, formation).await?;
    if formation != Formation::AtOnce && node.now() < BROKER_CONTACT_TIME_MIN {
        return Err("waiting briefly in case a broker with data contacts this controller".into());
    }
    let offsets_members = ask_all(node, OFFSETS_GROUP, formation).await;
    check_brokers(node)?;
    // An error means that another attempt was first, or that Raft has ended, which is reported.
    let _ = node.meta.raft.initialize(members).await;
    let Ok(members) = offsets_members else {
        return form_offsets(node, formation).await;
    };
    let _ = node.offsets.raft.initialize(members).await;
    Ok(())
}

/// A new cluster would refuse these brokers, and `millrace restore` would refuse the new cluster.
fn check_brokers(node: &Node) -> Result<(), String> {
    let Some(cluster_id) = node.identity.brokers_cluster.get() else {
        return Ok(());
    };
    Err(format!(
        "a broker has the data of cluster {cluster_id}, so no new cluster is formed. Mount the \
         controllers' disks, or run `millrace restore`. To start anew, erase the brokers' data \
         directories, and then restart the controllers"
    ))
}

async fn form_offsets(node: &Node, formation: Formation) -> Result<(), String> {
    let members = ask_all(node, OFFSETS_GROUP, formation).await?;
    let _ = node.offsets.raft.initialize(members).await;
    Ok(())
}

/// The members that a new cluster would have, or why there must not be one now.
pub(super) async fn ask_all(
    node: &Node,
    group: u8,
    formation: Formation,
) -> Result<BTreeMap<u64, BasicNode>, String> {
    let peers = &node.config.peers.0;
    if peers.len() == 1 {
        check_alone(node, group, formation)?;
    }
    let mut members = BTreeMap::new();
    for (id, address) in peers {
        let found = match *id == node.config.id {
            true => node.identity.member,
            false => {
                let asked = introduce(&node.identity, address, group).await;
                let (found, theirs) =
                    asked.map_err(|error| format!("controller {id} is unreachable: {error}"))?;
                if theirs.peers != *peers {
                    return Err(format!("controller {id} has a different --peers list"));
                }
                if !theirs.blank {
                    return Err(format!(
                        "controller {id} is already in a cluster; waiting to be added to it"
                    ));
                }
                found
            }
        };
        if node_of(found) != *id {
            return Err(format!(
                "the controller at {address} has id {}, not {id}",
                node_of(found)
            ));
        }
        members.insert(found, BasicNode::new(address));
    }
    Ok(members)
}

/// Whether a node that is to form a cluster alone, and so has nobody to ask, has good reason to think that there is none.
fn check_alone(node: &Node, group: u8, formation: Formation) -> Result<(), String> {
    if group != META_GROUP {
        // Decided once for both: where `meta` came from others, so will this.
        let metrics = node.meta.metrics();
        let voters = metrics.membership_config.voter_ids();
        return match voters.eq([node.identity.member]) {
            true => Ok(()),
            false => Err(
                "this controller did not bootstrap the meta group; waiting to be added".to_owned(),
            ),
        };
    }
    if let Some(cluster_id) = node.identity.called_by.get() {
        return Err(format!(
            "this controller is a member of cluster {cluster_id}; waiting to rejoin with an empty data directory"
        ));
    }
    match formation != Formation::AtOnce && node.now() < ALONE_TIME_MIN {
        true => {
            Err("waiting briefly in case an existing cluster contacts this controller".to_owned())
        }
        false => Ok(()),
    }
}
