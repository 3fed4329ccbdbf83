//! Forms a new cluster from restored states, on empty controllers that are running.
//!
//! The node that would form the cluster installs each state as a snapshot whose members are all the
//! peers. It then wins the election, and Raft sends the snapshot to the others.

use super::formation;
use crate::backup::backup_file::QuorumStates;
use crate::backup::restore_upload::{interrupted, refusal};
use crate::config::Formation;
use crate::group::Group;
use crate::node::Node;
use crate::raft::machine::{Machine, first_snapshot};
use crate::raft::wire::WireVote;
use control_api::calls::QuorumProgress;
use control_api::frame::META_GROUP;
use control_api::ids::Position;
use control_api::message::ControlError;
use control_api::quorum_backup::RestoreStep;
use openraft::BasicNode;
use std::collections::BTreeMap;
use tokio::task::spawn_blocking;
use tracing::info;

pub(crate) async fn take_step(
    node: &Node,
    step: RestoreStep,
) -> Result<QuorumProgress, ControlError> {
    formation::require_first(node)?;
    let mut upload = node.upload.lock().await;
    let token = upload.token;
    if upload.is_installed && step == (RestoreStep::Form { token }) {
        return formation::init(node).await;
    }
    if !node.meta.memory.is_blank() {
        return Err(refusal(
            "the controllers already have a cluster. If an earlier restore has formed it, that continues, and `millrace status` shows its end. A new restore needs empty controllers, without `millrace quorum init`",
        ));
    }
    if let RestoreStep::Upload {
        token,
        position,
        bytes,
    } = step
    {
        return upload.add(token, position, &bytes);
    }
    let members = match formation::ask_all(node, META_GROUP, Formation::OnRequest).await {
        Ok(members) => members,
        Err(reason) => return Ok(QuorumProgress::Pending(reason)),
    };
    if step == RestoreStep::Check {
        return Ok(QuorumProgress::Done);
    }
    if step != (RestoreStep::Form { token }) {
        return Err(interrupted());
    }
    install_both(node, std::mem::take(&mut upload.bytes), &members).await?;
    upload.is_installed = true;
    let reason = "the controllers have no leader yet".to_owned();
    Ok(QuorumProgress::Pending(reason))
}

/// `offsets` goes first, because a node that has only `meta` would form it empty.
async fn install_both(
    node: &Node,
    bytes: Vec<u8>,
    members: &BTreeMap<u64, BasicNode>,
) -> Result<(), ControlError> {
    let decoded = spawn_blocking(move || QuorumStates::decode(&bytes)).await;
    let states = decoded.map_err(|_| ControlError::Unavailable)?;
    let states = states.map_err(|error| refusal(&format!("cannot read the upload: {error}")))?;
    let image = states.meta.image();
    let at = image.position();
    if image.cluster_id.is_empty() || at.index == 0 {
        return Err(refusal("the upload has no cluster"));
    }
    let cluster_id = image.cluster_id.clone();
    if node.offsets.memory.is_blank() {
        install(&node.offsets, at, states.offsets, members).await?;
    } else if node.offsets.status().snapshot_index != at.index {
        return Err(refusal(
            "a restore of other data was interrupted; start the controllers with empty directories again",
        ));
    }
    install(&node.meta, at, states.meta, members).await?;
    info!(cluster_id, index = at.index, "installed a restored cluster");
    Ok(())
}

async fn install<M: Machine>(
    group: &Group<M>,
    at: Position,
    state: M,
    members: &BTreeMap<u64, BasicNode>,
) -> Result<(), ControlError> {
    let members = members.clone();
    let snapshot = spawn_blocking(move || first_snapshot(at, &state, members)).await;
    let snapshot = snapshot.map_err(|_| ControlError::Unavailable)?;
    // As if a leader had sent it that is no member. The next election is in a later term.
    let vote = WireVote {
        term: at.term,
        node: 0,
        committed: true,
    };
    let installed = group.raft.install_full_snapshot(vote.into(), snapshot);
    installed.await.map_err(|_| ControlError::Unavailable)?;
    if *group.shared.applied().borrow() < at.index {
        return Err(refusal("the controller has joined a cluster meanwhile"));
    }
    Ok(())
}
