//! Requests of members to a group that is not in memory, because it is empty or does not exist.
//!
//! No such request changes anything. Kafka's error code depends on whether the group exists and on its type, which only the control plane knows.

use super::Coordinator;
use super::lookups::{Lookup, Stored};
use crate::io::Io;
use crate::messages::group::{Commit, JoinRefusal, Name, Ticket};
use std::rc::Rc;
use wire::ErrorCode;

impl<I: Io> Coordinator<I> {
    /// Whether this shard coordinates the group, does not have it in memory, and can ask the control plane about it.
    pub(super) fn is_unloaded(&self, name: &str) -> bool {
        !self.groups.borrow().contains_key(name) && self.epoch(name).is_ok()
    }

    /// For a JoinGroup with a member id and without protocols.
    pub(super) fn refuse_join(self: &Rc<Self>, name: &str, ticket: Ticket, id: Name) {
        let coordinator = self.clone();
        self.look_up(name, move |stored| {
            let error = match stored {
                Ok(Stored::Classic) => ErrorCode::InconsistentGroupProtocol,
                Ok(Stored::Nothing | Stored::Consumer) => ErrorCode::UnknownMemberId,
                Err(error) => error,
            };
            coordinator.answer_join(ticket, Err(JoinRefusal::new(error, &id)));
        });
    }

    /// For a ConsumerGroupHeartbeat that does not join.
    pub(super) fn refuse_beat(self: &Rc<Self>, name: &str, ticket: Ticket) {
        let coordinator = self.clone();
        self.look_up(name, move |stored| {
            let error = match stored {
                Ok(Stored::Consumer) => ErrorCode::UnknownMemberId,
                Ok(Stored::Nothing | Stored::Classic) => ErrorCode::GroupIdNotFound,
                Err(error) => error,
            };
            coordinator.answer_beat(ticket, Err(error));
        });
    }

    /// For an OffsetCommit with a generation or a member epoch.
    pub(super) fn refuse_commit(
        &self,
        name: &str,
        commit: &Commit,
        then: impl FnOnce(ErrorCode) + 'static,
    ) {
        let not_found = match commit.knows_member_epochs {
            true => ErrorCode::GroupIdNotFound,
            false => ErrorCode::IllegalGeneration,
        };
        self.look_up(name, move |stored| {
            then(match stored {
                Ok(Stored::Nothing) => not_found,
                Ok(Stored::Classic | Stored::Consumer) => ErrorCode::UnknownMemberId,
                Err(error) => error,
            });
        });
    }

    /// For an OffsetFetch that names a member. Only a consumer-protocol group checks that.
    pub(super) fn check_unknown_reader(
        &self,
        name: &str,
        then: impl FnOnce(Result<(), ErrorCode>) + 'static,
    ) {
        self.look_up(name, move |stored| {
            then(stored.and_then(|stored| match stored {
                Stored::Consumer => Err(ErrorCode::UnknownMemberId),
                Stored::Nothing | Stored::Classic => Ok(()),
            }));
        });
    }

    fn look_up(&self, name: &str, then: impl FnOnce(Result<Stored, ErrorCode>) + 'static) {
        let lookup = Lookup {
            group: name.to_owned(),
            then: Box::new(then),
        };
        self.lookups.add(&self.io, &self.peers, lookup);
    }
}
