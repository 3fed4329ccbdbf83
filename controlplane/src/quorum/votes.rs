//! Responds to requests for votes.
//!
//! openraft's leader lease is fixed when it starts, and is also the deadline after which a leader
//! refuses writes, so it is configured long. The short lease that keeps a follower from deposing a
//! live leader is checked here instead. Safety depends on neither: every read asks a majority.

use crate::group::Group;
use crate::raft::TypeConfig;
use crate::raft::machine::Machine;
use openraft::error::RaftError;
use openraft::raft::{VoteRequest, VoteResponse};

type Outcome = Result<VoteResponse<TypeConfig>, RaftError<TypeConfig>>;

pub(crate) async fn vote<M: Machine>(
    group: &Group<M>,
    mut request: VoteRequest<TypeConfig>,
) -> Outcome {
    if !request.leadership_transfer && group.has_live_leader() {
        return Ok(VoteResponse::new(group.metrics().vote, None, false));
    }
    // openraft then skips its lease, and checks only the term and the log.
    request.leadership_transfer = true;
    group.raft.vote(request).await
}

/// Whether [`vote`] would grant the request. It changes no state of Raft.
pub(crate) async fn pre_vote<M: Machine>(
    group: &Group<M>,
    request: VoteRequest<TypeConfig>,
) -> Outcome {
    let state = (group.raft).with_raft_state(|it| (*it.vote_ref(), it.log_ids.last().copied()));
    let (vote, last_log_id) = state.await?;
    let is_granted =
        !group.has_live_leader() && request.last_log_id >= last_log_id && request.vote >= vote;
    if is_granted {
        group.note_pre_vote(request.vote.leader_id.term);
    }
    Ok(VoteResponse::new(vote, last_log_id, is_granted))
}
