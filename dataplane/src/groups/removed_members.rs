//! The members that a coordinator has removed because their topic was restored. They may still have
//! positions in the log that had its name before.

use crate::io::Instant;
use crate::messages::group::{Change, GroupQuestion, Name};
use std::collections::{BTreeMap, BTreeSet};

/// The default of `max.poll.interval.ms`. A consumer that keeps its positions elsewhere never
/// fetches its offsets, so the refusal of its commits must end.
const POLL_WAIT_MS: u64 = 300_000;

#[derive(Default)]
pub(super) struct RemovedMembers {
    /// They have not been told yet.
    unaware: BTreeSet<Name>,
    /// Members of classic groups that no heartbeat has told. kafka-python keeps its positions if it
    /// learns of its removal in the middle of a rebalance.
    doubtful: BTreeSet<Name>,
    /// Whether a refused commit ends the doubt too. It may have been the first step of a rebalance,
    /// but a member that commits after every poll is hardly ever told in another way.
    pub(super) trusts_commits: bool,
    /// By group, those that have not fetched their offsets since, each with the end of the wait.
    stale: BTreeMap<String, BTreeMap<Name, Instant>>,
}

impl RemovedMembers {
    pub(super) fn add(&mut self, now: Instant, group: &str, member: Name, is_classic: bool) {
        self.doubtful.extend(is_classic.then(|| member.clone()));
        self.unaware.insert(member.clone());
        let stale = self.stale.entry(group.to_owned()).or_default();
        stale.insert(member, now.after_ms(POLL_WAIT_MS));
    }

    pub(super) fn are_all_aware(&self) -> bool {
        self.unaware.is_empty()
    }

    pub(super) fn is_aware(&self, member: &str) -> bool {
        !self.unaware.contains(member)
    }

    pub(super) fn may_keep_positions(&self, member: &Name) -> bool {
        self.doubtful.contains(member)
    }

    /// Stops waiting for heartbeats, and forgets the members whose wait has ended.
    pub(super) fn prune(&mut self, now: Instant) {
        self.unaware.clear();
        self.doubtful.clear();
        self.stale.retain(|_, members| {
            members.retain(|_, until| now < *until);
            !members.is_empty()
        });
    }

    pub(super) fn note_request(&mut self, question: &GroupQuestion) {
        if self.unaware.is_empty() {
            return;
        }
        let (member, ends_doubt) = match question {
            GroupQuestion::Join(_, _, join) => (&join.member_id, false),
            GroupQuestion::Sync(_, _, sync) => (&sync.sender.member_id, false),
            GroupQuestion::Change(_, _, change) => match &**change {
                // In the other protocols, only a heartbeat makes a member rejoin.
                Change::Commit(commit) if self.doubtful.contains(&commit.sender.member_id) => {
                    (&commit.sender.member_id, self.trusts_commits)
                }
                _ => return,
            },
            GroupQuestion::Heartbeat(_, _, sender) => (&sender.member_id, true),
            GroupQuestion::Beat(_, _, beat) => (&beat.member_id, true),
            GroupQuestion::RosterHeartbeat(_, _, heartbeat) => (&heartbeat.member_id, true),
            _ => return,
        };
        if self.unaware.remove(member) && ends_doubt {
            self.doubtful.remove(member);
        }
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
