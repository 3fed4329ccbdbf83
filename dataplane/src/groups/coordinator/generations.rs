//! Stores the generations of classic groups, in several parts if they are large.

use super::Coordinator;
use crate::groups::group::Group;
use crate::groups::stored;
use crate::io::Io;
use crate::messages::group::{Generation, JoinRefusal, Joined, Ticket};
use control_api::groups::GroupAction;
use std::collections::VecDeque;
use std::rc::Rc;
use wire::ErrorCode;

/// The error of a generation that the control plane will never accept, as in Kafka.
const NEVER_STORED: ErrorCode = ErrorCode::UnknownServerError;

/// A static member's new client, which gets its response once its new id is stored.
type Returning = Option<(Ticket, Joined)>;

impl<I: Io> Coordinator<I> {
    /// Has a generation kept, and tells the group, and the member that waits for it.
    pub(super) fn store(self: &Rc<Self>, name: &str, generation: Generation, waiting: Returning) {
        let number = generation.number;
        let generation = stored::to_store(generation, self.io.clock().latest_ms);
        let only = waiting.as_ref().map(|(_, joined)| &*joined.member_id);
        let parts = stored::parts(generation, only);
        self.store_parts(name.to_owned(), number, parts, waiting);
    }

    /// Sends each part when the one before it is stored, so that the commits of other groups wait for one part at most.
    fn store_parts(
        self: &Rc<Self>,
        name: String,
        number: i32,
        mut parts: VecDeque<GroupAction>,
        waiting: Returning,
    ) {
        let Some(part) = parts.pop_front() else {
            return self.stored(&name, number, waiting, Ok(()));
        };
        let (coordinator, group) = (self.clone(), name.clone());
        self.store_members(&group, part, NEVER_STORED, move |result| match result {
            Ok(()) => coordinator.store_parts(name, number, parts, waiting),
            Err(error) => coordinator.stored(&name, number, waiting, Err(error)),
        });
    }

    fn stored(
        self: &Rc<Self>,
        name: &str,
        number: i32,
        waiting: Returning,
        result: Result<(), ErrorCode>,
    ) {
        match waiting {
            Some((ticket, joined)) => {
                let answer = result.map(|()| joined).map_err(JoinRefusal::nameless);
                self.answer_join(ticket, answer);
            }
            None => {
                self.step_known(name, |group, now| match group {
                    Group::Classic(classic) => classic.stored(now, number, result),
                    // Its last member has left since, and others have come.
                    Group::Consumer(_) | Group::Roster(_) => {}
                });
            }
        }
    }
}
