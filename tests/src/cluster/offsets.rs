//! What controllers keep of consumer groups and transactions, as brokers see it.

use control_api::groups::GroupSummaries;
use control_api::level::Level;
use control_api::message::{ControlError, Request, Response};
use controlplane::command::OffsetsCommand;
use controlplane::offsets::OffsetsState;

const GROUPS_PER_ANSWER: usize = 3;
/// Small enough that groups span pages.
const PAGE_BYTES: usize = 500;

pub(super) fn at_newest_level() -> OffsetsState {
    let mut state = OffsetsState::default();
    state.apply(&OffsetsCommand::RaiseFeatureLevel(Level::NEWEST));
    state
}

/// `Err` for what is not about groups or transactions.
pub(super) fn answer(state: &mut OffsetsState, request: Request) -> Result<Response, ControlError> {
    Ok(match request {
        Request::ClaimCoordinators(claims) => {
            state.apply(&OffsetsCommand::ClaimCoordinators(claims))
        }
        Request::ChangeGroups(changes) => state.apply(&OffsetsCommand::ChangeGroups(changes)),
        Request::ReportLogEnds(_) => Response::Done(vec![Ok(())]),
        Request::LoadGroups { shards, after } => {
            let groups = state.stored_groups(&shards, after.as_deref());
            Response::StoredGroups(groups.take(GROUPS_PER_ANSWER).collect())
        }
        Request::LoadGroupPage { shards, start } => {
            Response::GroupPage(state.group_page(&shards, &start, PAGE_BYTES))
        }
        Request::FetchOffsets { group, which } => Response::Offsets(state.fetch(&group, &which)),
        Request::ListGroups { after } => {
            let groups = state.groups_after(after.as_deref());
            Response::Groups(GroupSummaries(groups.take(GROUPS_PER_ANSWER).collect()))
        }
        Request::ChangeTransactions(changes) => {
            tracing::debug!(?changes, "applying");
            state.apply(&OffsetsCommand::ChangeTransactions(changes))
        }
        Request::LoadTransactions { shards, after } => {
            Response::Transactions(state.transaction_page(&shards, after.as_deref(), PAGE_BYTES))
        }
        Request::ResolveTransactions(entries) => state.resolution_response(&entries),
        Request::FetchStableOffsets { group, which } => {
            Response::StableOffsets(state.fetch_stable(&group, &which))
        }
        _ => return Err(ControlError::Unavailable),
    })
}
