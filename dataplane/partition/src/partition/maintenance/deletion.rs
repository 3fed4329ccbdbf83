//! Records that are deleted by request, before an offset: from the leader's log, and from those of all replicas that may lead next.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch};
use wire::ErrorCode;

use crate::io::{Instant, Io};
use crate::log::{Log, LogError, Offset, ReadError};
use crate::partition::errors;
use crate::partition::key::PartitionKey;
use crate::partition::leader::role::LeaderRole;
use crate::partition::leader::watermark::Watermark;
use crate::partition::leadership::Leadership;
use crate::task::event::Event;
use crate::task::select;

/// A hand-over waits at most this long for the successor to delete records.
const SUCCESSOR_WAIT_MS_MAX: u64 = 2_000;

#[derive(Clone, Default)]
pub(crate) struct DeletionState {
    /// As a leader: DeleteRecords may have been acknowledged up to here.
    acknowledged: Cell<Offset>,
    /// The part of that which earlier leaders may have acknowledged.
    inherited: Cell<Offset>,
    /// The same without what earlier leaders or retention may have deleted.
    requested: Cell<Offset>,
    successor: Cell<Option<SuccessorDeletion>>,
    /// The newest deletion of this leader that the controllers have stored.
    committed: Cell<Option<LeaderDeletion>>,
}

/// The leader of `epoch` has deleted the records below `before`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderDeletion {
    pub epoch: LeaderEpoch,
    pub before: Offset,
}

/// The deletions of a shard that the controllers have yet to store. `shard/recovery/log_starts.rs` sends them.
#[derive(Default)]
pub struct UncommittedDeletions {
    newest: RefCell<BTreeMap<PartitionKey, LeaderDeletion>>,
    pub added: Event,
}

impl UncommittedDeletions {
    pub fn add(&self, key: PartitionKey, deletion: LeaderDeletion) {
        let mut newest = self.newest.borrow_mut();
        let known = newest.entry(key).or_insert(deletion);
        *known = deletion.max(*known);
        self.added.notify();
    }

    pub fn list(&self) -> Vec<(PartitionKey, LeaderDeletion)> {
        Vec::from_iter(self.newest.borrow().clone())
    }

    /// A newer deletion of the same partition stays.
    pub fn remove(&self, key: PartitionKey, deletion: LeaderDeletion) {
        let mut newest = self.newest.borrow_mut();
        if newest.get(&key) == Some(&deletion) {
            newest.remove(&key);
        }
    }
}

/// The log start that the successor of a hand-over must reach before it leads.
#[derive(Clone, Copy)]
struct SuccessorDeletion {
    before: Offset,
    deadline: Instant,
}

pub struct Deletion<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a DeletionState,
    pub(crate) leader: LeaderRole<'a, I>,
}

impl<I: Io> Deletion<'_, I> {
    /// Deletes the records before an offset, -1 standing for the high watermark; returns where the log starts then, once no replica in sync
    /// has them any more. As in Kafka, the deadline applies only to the wait for followers.
    pub async fn delete_records(
        &self,
        before: i64,
        deadline: Instant,
    ) -> Result<Offset, ErrorCode> {
        if self.log.truncation().is_being_cut() || !self.leadership.is_serving() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let high_watermark = self.log.high_watermark();
        let to = match before {
            -1 => high_watermark,
            before => Offset(before),
        };
        if to < Offset(0) || to > high_watermark {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let deleted = self.delete_before(to).await;
        deleted.map_err(|error| {
            errors::read_error_code(&ReadError::Io(std::io::Error::other(error)))
        })?;
        self.state
            .acknowledged
            .set(self.state.acknowledged.get().max(to));
        self.state.requested.update(|it| it.max(to));
        self.leadership.tell_streams();
        let followed = select::until(self.io, deadline, self.wait_for_followers_to_delete(to));
        followed.await.unwrap_or(Err(ErrorCode::RequestTimedOut))
    }

    async fn wait_for_followers_to_delete(&self, to: Offset) -> Result<Offset, ErrorCode> {
        loop {
            let seen = self.leadership.deletions.generation();
            if !self.leadership.is_serving() {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if self.leader.with_followers(|known| known.have_deleted(to)) != Some(false) {
                return Ok(self.log.log_start());
            }
            self.leadership.deletions.changed_since(seen).await;
        }
    }

    /// Whether later leaders will learn of this deletion from the controllers, or need not.
    pub(crate) fn is_committed(&self, deletion: LeaderDeletion) -> bool {
        self.leadership.is_alone() || self.state.committed.get() >= Some(deletion)
    }

    pub fn note_committed(&self, deletion: LeaderDeletion) {
        self.state.committed.update(|it| it.max(Some(deletion)));
        self.leadership.deletions.notify();
    }

    pub(crate) async fn wait_for_commit(&self, deletion: LeaderDeletion) -> Result<(), ErrorCode> {
        loop {
            let seen = self.leadership.deletions.generation();
            if !self.leadership.is_serving() || self.leadership.epoch() != deletion.epoch {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if self.is_committed(deletion) {
                return Ok(());
            }
            self.leadership.deletions.changed_since(seen).await;
        }
    }

    /// How far DeleteRecords requests to this process have moved the log start.
    pub fn requested_start(&self) -> Offset {
        self.state.requested.get().min(self.log.log_start())
    }

    /// As a leader: whether a follower has deleted everything that DeleteRecords was acknowledged for. It must not join the ISR before.
    pub fn has_followed_deletions(&self, follower: BrokerId) -> bool {
        let deleted = self.state.acknowledged.get().min(self.log.log_start());
        (self.leader.follower(follower)).is_some_and(|it| it.log_start >= deleted)
    }

    /// Whether a follower has missed a DeleteRecords that this leader acknowledged.
    pub fn has_missed_deletion(&self, follower: BrokerId) -> bool {
        self.state.acknowledged.get() > self.state.inherited.get()
            && !self.has_followed_deletions(follower)
    }

    /// During a hand-over: the offset below which the successor must still delete records, or they would reappear when it leads. Its
    /// log starts at `log_start`, and only the records below `common_end` are known to be the ones that this leader deleted.
    pub fn deletion_for_successor(&self, log_start: Offset, common_end: Offset) -> Option<Offset> {
        let deleted = self.state.acknowledged.get().min(self.log.log_start());
        let before = deleted.min(common_end);
        let deadline = match self.state.successor.get() {
            Some(begun) => begun.deadline,
            None => self.io.now().after_ms(SUCCESSOR_WAIT_MS_MAX),
        };
        let deletion = (log_start < before).then_some(SuccessorDeletion { before, deadline });
        self.state.successor.set(deletion);
        deletion.map(|deletion| deletion.before)
    }

    /// Whether the hand-over still waits for [`Self::deletion_for_successor`].
    pub fn awaits_deletion_by(&self, successor: BrokerId) -> bool {
        self.state.successor.get().is_some_and(|deletion| {
            self.io.now() < deletion.deadline
                && (self.leader.follower(successor))
                    .is_some_and(|it| it.log_start < deletion.before)
        })
    }

    /// Gives up what lies before an offset in this replica's log; returns where that starts then.
    pub async fn delete_before(&self, to: Offset) -> Result<Offset, LogError> {
        self.log.retention().delete_before(to).await?;
        Ok(self.log.log_start())
    }

    /// As a leader: a follower has nothing from before `log_start` any more, in this leader epoch.
    pub fn deleted(&self, epoch: LeaderEpoch, follower: BrokerId, log_start: Offset) {
        if epoch == self.leadership.epoch() {
            let note = |watermark: &mut Watermark| watermark.deleted(follower, log_start);
            self.leadership.with_watermark(note);
            self.leadership.deletions.notify();
        }
    }

    /// An earlier leader may have acknowledged any deletion that this log has followed.
    pub(crate) fn note_election(&self) {
        self.state.acknowledged.set(self.log.log_start());
        self.state.inherited.set(self.log.log_start());
    }

    pub(crate) fn forget_successor(&self) {
        self.state.successor.set(None);
    }
}
