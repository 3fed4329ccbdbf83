//! The members that a coordinator has removed because their topic was restored. They may still have
//! positions in the log that had its name before.

use crate::io::Instant;
use crate::messages::group::{GroupQuestion, Name};
use std::collections::{BTreeMap, BTreeSet};

/// The default of `max.poll.interval.ms`. A consumer that keeps its positions elsewhere never
/// fetches its offsets, so the refusal of its commits must end.
const POLL_WAIT_MS: u64 = 300_000;

#[derive(Default)]
pub(super) struct RemovedMembers {
    /// They have sent no heartbeat since.
    unaware: BTreeSet<Name>,
    /// By group, those that have not fetched their offsets since, each with the end of the wait.
    stale: BTreeMap<String, BTreeMap<Name, Instant>>,
}

impl RemovedMembers {
    pub(super) fn add(&mut self, now: Instant, group: &str, member: Name) {
        self.unaware.insert(member.clone());
        let stale = self.stale.entry(group.to_owned()).or_default();
        stale.insert(member, now.after_ms(POLL_WAIT_MS));
    }

    pub(super) fn are_all_aware(&self) -> bool {
        self.unaware.is_empty()
    }

    /// Stops waiting for heartbeats, and forgets the members whose wait has ended.
    pub(super) fn prune(&mut self, now: Instant) {
        self.unaware.clear();
        self.stale.retain(|_, members| {
            members.retain(|_, until| now < *until);
            !members.is_empty()
        });
    }

    pub(super) fn note_heartbeat(&mut self, question: &GroupQuestion) {
        let member = match question {
            GroupQuestion::Join(_, _, join) => &join.member_id,
            GroupQuestion::Heartbeat(_, _, sender) => &sender.member_id,
            GroupQuestion::Beat(_, _, beat) => &beat.member_id,
            GroupQuestion::RosterHeartbeat(_, _, heartbeat) => &heartbeat.member_id,
            _ => return,
        };
        self.unaware.remove(member);
    }

    pub(super) fn note_offset_fetch(&mut self, group: &str, member: &str) {
        if let Some(stale) = self.stale.get_mut(group) {
            stale.remove(member);
        }
    }

    /// Outside the classic protocol, a consumer joins again in the background and keeps its id. Its
    /// application may meanwhile commit what it has polled from the old log.
    pub(super) fn has_old_positions(&self, now: Instant, group: &str, member: &str) -> bool {
        let until = self.stale.get(group).and_then(|it| it.get(member));
        until.is_some_and(|until| now < *until)
    }
}
