//! What a coordinator decides, and has the control plane keep.

use super::Coordinator;
use crate::groups::changes;
use crate::groups::consumer::NEVER_STORED;
use crate::groups::group::Group;
use crate::io::Io;
use crate::messages::group::{Change, ChangeAnswer, ChangeRefusal, Commit};
use control_api::groups::parts::ConsumersUpdate;
use control_api::groups::{Authority, GroupAction, GroupChange};
use control_api::image::MetadataImage;
use control_api::message::ControlError;
use std::rc::Rc;
use wire::ErrorCode;

impl<I: Io> Coordinator<I> {
    /// Stores a change of a group's members. `never_stored` is the outcome if repeating it would not help.
    pub(super) fn store_members(
        self: &Rc<Self>,
        name: &str,
        action: GroupAction,
        never_stored: ErrorCode,
        then: impl FnOnce(Result<(), ErrorCode>) + 'static,
    ) {
        let by = match self.decide(name) {
            Ok(by) => by,
            Err(error) => return then(Err(error)),
        };
        let (coordinator, name) = (self.clone(), name.to_owned());
        let group = name.clone();
        let change = GroupChange { group, by, action };
        let (io, peers) = (&self.io, &self.peers);
        self.changes.make(io, peers, change, move |result| {
            then(result.map_err(|error| coordinator.not_stored(&name, &error, never_stored)));
        });
    }

    /// Reports a failure of [`Coordinator::store_members`], and returns the error for the members.
    fn not_stored(&self, group: &str, error: &ControlError, never_stored: ErrorCode) -> ErrorCode {
        self.metrics.count_group_store_failure();
        if let Some(suppressed) = self.failure_log.allow(self.io.now()) {
            tracing::warn!(?group, %error, suppressed, "cannot store the members of a consumer group");
        }
        match error {
            ControlError::FencedCommit => ErrorCode::NotCoordinator,
            ControlError::UnknownGroup => ErrorCode::GroupIdNotFound,
            ControlError::InvalidRequest(_) | ControlError::LimitReached(_) => never_stored,
            _ => ErrorCode::CoordinatorNotAvailable,
        }
    }

    /// Has members kept that have changed, and tells the group.
    pub(super) fn store_consumers(self: &Rc<Self>, name: &str, mut update: ConsumersUpdate) {
        update.timestamp_ms = self.io.clock().latest_ms;
        let action = GroupAction::UpdateConsumers(Box::new(update));
        let (coordinator, group) = (self.clone(), name.to_owned());
        let epoch = self.groups.borrow().get(name).map(|held| held.epoch);
        self.store_members(name, action, NEVER_STORED, move |result| {
            // A group that was loaded again meanwhile has its own part in flight.
            if epoch
                == coordinator
                    .groups
                    .borrow()
                    .get(&*group)
                    .map(|held| held.epoch)
            {
                coordinator.stored_consumers(&group, result);
            }
        });
    }

    fn stored_consumers(self: &Rc<Self>, name: &str, result: Result<(), ErrorCode>) {
        self.step_known(name, |group, now| match group {
            Group::Consumer(consumer) => consumer.stored(now, result),
            Group::Classic(_) | Group::Roster(_) => {}
        });
    }

    /// Changes what a group has committed, unless its members are in the way.
    pub(super) fn change(
        self: &Rc<Self>,
        name: &str,
        change: Change,
        then: impl FnOnce(ChangeAnswer) + 'static,
    ) {
        let then = self.measured(&change, then);
        if let Change::Commit(commit) = &change
            && commit.sender.generation >= 0
            && self.is_unloaded(name)
        {
            return self.refuse_commit(name, commit, |error| then(Err(ChangeRefusal::Now(error))));
        }
        let is_in_memory = self.groups.borrow().contains_key(name);
        let allowed = self.step(name, |group, now| match &change {
            Change::Commit(commit) => {
                group.check_commit(now, commit)?;
                let member = &commit.sender.member_id;
                let is_stale = self.removed.borrow().has_old_positions(now, name, member);
                (self.metadata).with_image(|image| check_topics(image, group, commit, is_stale))
            }
            Change::Delete => group.delete(),
            Change::DeleteOffsets(_) => group.check_offset_deletion(),
        });
        let by = match allowed.and_then(|()| self.decide(name)) {
            Ok(by) => by,
            Err(error) => return then(Err(ChangeRefusal::Now(error))),
        };
        let group = name.to_owned();
        let deleted_epoch = match change {
            Change::Delete => self.step_roster(name, |group, _| group.epoch()),
            Change::Commit(_) | Change::DeleteOffsets(_) => None,
        };
        let roster = deleted_epoch.map(|epoch| (self.clone(), name.to_owned(), epoch));
        let is_commit = matches!(change, Change::Commit(_));
        let then = move |result: Result<(), ControlError>| {
            let result = match result {
                // The control plane has a group only from its first commit or assignment on.
                Err(ControlError::UnknownGroup) if is_in_memory && !is_commit => Ok(()),
                result => result,
            };
            if let Some((coordinator, name, epoch)) = roster {
                coordinator.step_roster(&name, |group, now| match result {
                    Ok(()) => group.forget(epoch),
                    Err(_) => group.doubt(now),
                });
            }
            then(result.map_err(ChangeRefusal::Later));
        };
        let action = match change {
            Change::Commit(commit) => changes::commit_action(commit),
            Change::DeleteOffsets(partitions) => GroupAction::DeleteOffsets(partitions),
            Change::Delete => GroupAction::Delete,
        };
        let change = GroupChange { group, by, action };
        self.changes.make(&self.io, &self.peers, change, then);
    }

    /// Counts the offsets of a commit once they are stored, and how long that took.
    fn measured(
        self: &Rc<Self>,
        change: &Change,
        then: impl FnOnce(ChangeAnswer) + 'static,
    ) -> impl FnOnce(ChangeAnswer) + 'static {
        let offsets = match change {
            Change::Commit(commit) => commit.offsets.len(),
            Change::Delete | Change::DeleteOffsets(_) => 0,
        };
        let (coordinator, begun) = (self.clone(), self.io.now());
        move |answer: ChangeAnswer| {
            if offsets > 0 && answer.is_ok() {
                let nanos = coordinator.io.now().nanos_since(begun);
                coordinator.metrics.observe_commit(offsets, nanos);
            }
            then(answer);
        }
    }

    /// The next decision about a group.
    fn decide(&self, name: &str) -> Result<Authority, ErrorCode> {
        let epoch = self.epoch(name)?;
        let number = self.decisions.get() + 1;
        self.decisions.set(number);
        Ok(Authority { epoch, number })
    }
}

/// While a topic's succession is pending or the member `is_stale`, an offset may be a position in
/// the log that had the name before. The shard that found the topic may have newer metadata.
fn check_topics(
    image: &MetadataImage,
    group: &Group,
    commit: &Commit,
    is_stale: bool,
) -> Result<(), ErrorCode> {
    for offsets in commit.offsets.chunk_by(|one, next| one.topic == next.topic) {
        let topic = offsets[0].topic;
        let is_pending = image.has_pending_succession(topic);
        let may_be_old = is_pending || is_stale && image.successions.contains_key(&topic);
        // These clients would repeat the commit with the epoch that they get when they join again.
        if may_be_old && !matches!(group, Group::Classic(_)) && !group.is_empty() {
            return Err(ErrorCode::UnknownMemberId);
        }
        if is_pending || image.visible_topic(topic).is_none() {
            return Err(ErrorCode::CoordinatorLoadInProgress);
        }
    }
    Ok(())
}
