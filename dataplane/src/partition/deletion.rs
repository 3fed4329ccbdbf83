//! Records that are deleted by request, before an offset: from the leader's log, and from those of all replicas that may lead next.

use control_api::ids::{BrokerId, LeaderEpoch};
use wire::ErrorCode;

use super::{Partition, errors};
use crate::io::{Instant, Io};
use crate::log::{LogError, Offset, ReadError};
use crate::partition::leadership::SuccessorDeletion;
use crate::partition::watermark::Watermark;
use crate::task::select;

/// A hand-over waits at most this long for the successor to delete records.
const SUCCESSOR_WAIT_MS_MAX: u64 = 2_000;

impl<I: Io> Partition<I> {
    /// Deletes the records before an offset, -1 standing for the high watermark; returns where the log starts then, once no replica in sync
    /// has them any more. As in Kafka, the deadline applies only to the wait for followers.
    pub async fn delete_records(
        &self,
        before: i64,
        deadline: Instant,
    ) -> Result<Offset, ErrorCode> {
        if self.is_being_cut() || !self.leads() {
            return Err(ErrorCode::NotLeaderOrFollower);
        }
        let high_watermark = self.high_watermark();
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
        self.deleted_before.set(self.deleted_before.get().max(to));
        self.leadership.tell_streams();
        let followed = select::until(&self.io, deadline, self.wait_for_followers_to_delete(to));
        followed.await.unwrap_or(Err(ErrorCode::RequestTimedOut))
    }

    async fn wait_for_followers_to_delete(&self, to: Offset) -> Result<Offset, ErrorCode> {
        loop {
            let seen = self.leadership.deletions.generation();
            if !self.leads() {
                return Err(ErrorCode::NotLeaderOrFollower);
            }
            if self.with_followers(|known| known.have_deleted(to)) != Some(false) {
                return Ok(self.log_start());
            }
            self.leadership.deletions.changed_since(seen).await;
        }
    }

    /// As a leader: whether a follower has deleted everything that DeleteRecords was acknowledged for. It must not join the ISR before.
    pub fn has_followed_deletions(&self, follower: BrokerId) -> bool {
        let deleted = self.deleted_before.get().min(self.log_start());
        (self.follower(follower)).is_some_and(|it| it.log_start >= deleted)
    }

    /// During a hand-over: the offset below which the successor must still delete records, or they would reappear when it leads. Its
    /// log starts at `log_start`, and only the records below `common_end` are known to be the ones that this leader deleted.
    pub fn deletion_for_successor(&self, log_start: Offset, common_end: Offset) -> Option<Offset> {
        let deleted = self.deleted_before.get().min(self.log_start());
        let before = deleted.min(common_end);
        let deadline = match self.successor_deletion.get() {
            Some(begun) => begun.deadline,
            None => self.io.now().after_ms(SUCCESSOR_WAIT_MS_MAX),
        };
        let deletion = (log_start < before).then_some(SuccessorDeletion { before, deadline });
        self.successor_deletion.set(deletion);
        deletion.map(|deletion| deletion.before)
    }

    /// Whether the hand-over still waits for [`Partition::deletion_for_successor`].
    pub fn awaits_deletion_by(&self, successor: BrokerId) -> bool {
        self.successor_deletion.get().is_some_and(|deletion| {
            self.io.now() < deletion.deadline
                && (self.follower(successor)).is_some_and(|it| it.log_start < deletion.before)
        })
    }

    /// Gives up what lies before an offset in this replica's log; returns where that starts then.
    pub async fn delete_before(&self, to: Offset) -> Result<Offset, LogError> {
        self.log.delete_before(to).await?;
        Ok(self.log_start())
    }

    /// As a leader: a follower has nothing from before `log_start` any more, in this leader epoch.
    pub fn deleted(&self, epoch: LeaderEpoch, follower: BrokerId, log_start: Offset) {
        if epoch == self.leadership.epoch() {
            let note = |watermark: &mut Watermark| watermark.deleted(follower, log_start);
            self.leadership.with_watermark(note);
            self.leadership.deletions.notify();
        }
    }
}
