//! The calls that back up running controllers, and restore empty ones.

use super::{Backend, Handlers, PinnedState, RaftGroup};
use crate::raft::machine::Machine;
use control_api::calls::{Handler, Outcome, ReadState, RestoreQuorum};
use control_api::message::ControlError;
use control_api::quorum_backup::{PART_BYTES_MAX, StatePart};
use std::sync::{MutexGuard, PoisonError};

impl<B: Backend> Handler<ReadState> for Handlers<B> {
    async fn handle(&self, call: ReadState) -> Outcome<ReadState> {
        let token = call.token;
        if call.position == 0 {
            self.pinned_state().take();
            let bytes = match call.group.try_into()? {
                RaftGroup::Meta => self.scan_meta(Machine::to_bytes).await?,
                RaftGroup::Offsets => self.scan_offsets(Machine::to_bytes).await?,
            };
            *self.pinned_state() = Some(PinnedState { token, bytes });
        }
        let mut pinned = self.pinned_state();
        let own = pinned.as_ref().filter(|it| it.token == token);
        let rest = own.and_then(|it| it.bytes.get(usize::try_from(call.position).ok()?..));
        let rest = rest.ok_or_else(|| {
            let text = "an election or another backup has interrupted this one; repeat the command";
            ControlError::InvalidRequest(text.to_owned())
        })?;
        let part = StatePart {
            total_bytes: call.position + rest.len() as u64,
            bytes: rest[..rest.len().min(PART_BYTES_MAX)].to_vec(),
        };
        if part.bytes.len() == rest.len() {
            pinned.take();
        }
        Ok(part)
    }
}

impl<B: Backend> Handler<RestoreQuorum> for Handlers<B> {
    async fn handle(&self, RestoreQuorum(step): RestoreQuorum) -> Outcome<RestoreQuorum> {
        self.0.restore_quorum(step).await
    }
}

impl<B: Backend> Handlers<B> {
    fn pinned_state(&self) -> MutexGuard<'_, Option<PinnedState>> {
        let pinned = self.0.state().pinned_state.lock();
        pinned.unwrap_or_else(PoisonError::into_inner)
    }
}
