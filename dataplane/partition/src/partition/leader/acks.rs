//! How durable a batch must be before it is acknowledged, and the wait for that.

use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use crate::io::{Instant, Io};
use crate::log::limits::SHORTAGE_RETRY_MS;
use crate::log::{Appended, Level, Log, Supply, WaitError};
use crate::partition::admission::lease::Lease;
use crate::partition::leadership::{Leadership, Tenure};
use crate::task::select;

pub struct Acks<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
}

impl<I: Io> Acks<'_, I> {
    /// The `acks` that a batch must reach. A successor would lack what only this leader has.
    #[inline]
    pub fn required(&self, acks: i16, batch: &Appended, lease: &Lease) -> i16 {
        let leadership = self.leadership;
        if acks != 1 || leadership.is_alone() {
            return acks;
        }
        if leadership.tenure.get() != Tenure::Stable
            || lease.is_in_doubt() && leadership.has_enough_in_sync()
        {
            return -1;
        }
        let end = &leadership.leader_acked_end;
        end.set(end.get().max(batch.next_offset));
        acks
    }

    /// How safe a batch must be before it is acknowledged; `None` when `acks` asks for no answer.
    pub fn level_for(&self, acks: i16, batch: &Appended) -> Option<Level> {
        let must_flush = acks != 0 && self.log.flush_if_due(batch.next_offset);
        match acks {
            0 => None,
            -1 if !self.leadership.is_alone() && must_flush => Some(Level::FlushedAndVisible),
            -1 if !self.leadership.is_alone() => Some(Level::Visible),
            _ if must_flush => Some(Level::Flushed),
            -1 if !self.log.config().write_caching => Some(Level::Flushed),
            _ => Some(Level::Kept),
        }
    }

    /// Waits until a batch has reached `level`; where the system is short of what that takes, until `deadline`. Any other wait is for the
    /// disk, which has no deadline.
    pub async fn wait_until(
        &self,
        batch: &Appended,
        level: Level,
        deadline: Instant,
    ) -> Result<(), WaitError> {
        if level.needs_followers() {
            // Whether other brokers store it, and when, is not for this one to say.
            let waited = select::until(self.io, deadline, self.wait(batch, level));
            return waited.await.unwrap_or(Err(WaitError::Stalled));
        }
        loop {
            let waited = self.wait(batch, level).await;
            if waited != Err(WaitError::Stalled) || self.io.now() >= deadline {
                return waited;
            }
            let again = deadline.min(self.io.now().after_ms(SHORTAGE_RETRY_MS));
            self.io.sleep_until(again).await;
        }
    }

    /// As [`Self::wait_until`], with [`WaitError::Stalled`] as soon as the system is short of something.
    async fn wait(&self, batch: &Appended, level: Level) -> Result<(), WaitError> {
        poll_fn(|context| {
            if self.has_reached(batch, level) {
                return Poll::Ready(Ok(()));
            }
            if !self.is_enough(level) && self.leads_with(batch) {
                return Poll::Ready(Err(WaitError::TooFewReplicas));
            }
            if !self.leads_with(batch) || self.leadership.tenure.get() == Tenure::Deposed {
                return Poll::Ready(Err(WaitError::LeaderEpochChanged));
            }
            if let Err(error) = self.log.may_be_reached(Supply::Short) {
                return Poll::Ready(Err(error));
            }
            let (leadership, waker) = (&self.leadership, context.waker());
            leadership.wake_at(batch.next_offset, level, waker);
            Poll::Pending
        })
        .await
    }

    /// Whether [`Self::wait_until`] would return at once with success.
    pub fn has_reached(&self, batch: &Appended, level: Level) -> bool {
        let reached = self.log.has_reached(batch.next_offset, level);
        reached && self.leads_with(batch) && self.is_enough(level)
    }

    /// Whether as many replicas are in sync as the topic wants, if that is asked for.
    fn is_enough(&self, level: Level) -> bool {
        !level.needs_followers() || self.leadership.has_enough_in_sync()
    }

    /// Whether this broker leads a log that has the batch. Of an offset of another epoch nobody knows whose batch is there.
    fn leads_with(&self, batch: &Appended) -> bool {
        let in_log = |epoch| self.log.epoch_at(batch.base_offset) == Some(epoch);
        let epoch = batch.leader_epoch;
        let is_deleted = batch.duplicate && batch.base_offset < self.log.log_start();
        self.leadership.leads() && (epoch == self.leadership.epoch() || in_log(epoch) || is_deleted)
    }
}
