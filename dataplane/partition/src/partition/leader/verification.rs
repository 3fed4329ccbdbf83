//! Compares a restarted replica's log with the others before it is trusted.
//!
//! The broker's replica checkpoint detects most losses at the start. It can be a few seconds old, so there is a second check: a leader
//! that has just restarted, and finds a follower whose log extends its own, hands the partition over instead of truncating that follower.
//! That applies only with `min.insync.replicas=1`: otherwise the election has compared the logs.

use std::cell::Cell;
use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch};

use crate::io::{Instant, Io};
use crate::log::Log;
use crate::partition::leader::role::LeaderRole;
use crate::partition::leader::watermark::Watermark;
use crate::partition::leadership::{HandOver, Leadership};
use crate::partition::maintenance::deletion::Deletion;
use crate::partition::maintenance::worklist::Task;

/// How long a restarted leader waits for its followers before it tells consumers where the log ends.
const FOLLOWERS_MS_MAX: u64 = 2_000;

#[derive(Clone, Default)]
pub(crate) struct VerificationState {
    /// The log has been compared with a leader's since this process opened it.
    is_verified: Cell<bool>,
    elected_at: Cell<Instant>,
}

pub struct Verification<'a, I: Io> {
    pub(crate) io: &'a I,
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
    pub(crate) state: &'a VerificationState,
    pub(crate) leader: LeaderRole<'a, I>,
    pub(crate) deletion: Deletion<'a, I>,
}

impl<I: Io> Verification<'_, I> {
    /// Whether what its log does not have is nowhere. A replica that follows, or did when this process began, may be behind; one that is being
    /// cut has more than there is.
    pub fn knows_its_end(&self) -> bool {
        self.leadership.leads() && !self.log.truncation().is_being_cut() && !self.may_be_replaced()
    }

    /// Whether this leader has compared its log with no other since its process started, and has appended nothing.
    pub fn may_lack_records(&self) -> bool {
        let is_untouched = |(epoch_start, _)| epoch_start == self.log.log_end();
        !self.state.is_verified.get() && self.leader.led_since().is_some_and(is_untouched)
    }

    /// Whether a follower may yet turn out to have a longer log. Consumers must not be told to go back meanwhile.
    fn may_be_replaced(&self) -> bool {
        if let HandOver::To(_) = self.leadership.hand_over.get() {
            return true;
        }
        let has_unheard = |it: &Watermark| it.followers().iter().any(|it| it.stored.is_none());
        !self.state.is_verified.get()
            && self.leadership.epoch() > LeaderEpoch(0)
            && (self.leader.led_since())
                .is_some_and(|(start, _)| self.log.high_watermark() <= start)
            && self.leader.with_followers(has_unheard) == Some(true)
            && self.io.now() < self.state.elected_at.get().after_ms(FOLLOWERS_MS_MAX)
    }

    /// Begins to hand the partition to a follower whose log extends this one, unless something was committed in this leader epoch. The
    /// high watermark stands still from here on, because it waits for that follower. Returns whether it began.
    pub fn begin_hand_over(&self, follower: BrokerId) -> bool {
        if self.leadership.hand_over.get() != HandOver::Possible {
            return false;
        }
        self.leadership.hand_over.set(HandOver::To(follower));
        self.deletion.forget_successor();
        self.leadership.worklists.join(Task::Isr);
        self.successor().is_some()
    }

    /// Allows another hand-over after a refusal. For a follower that holds committed records, it is the only way to keep them.
    pub fn retry_hand_over(&self) {
        if self.leadership.hand_over.get() == HandOver::Refused {
            self.leadership.hand_over.set(HandOver::Possible);
        }
    }

    /// The follower that the partition is being handed to. The caller must propose that to the controllers.
    pub fn successor(&self) -> Option<BrokerId> {
        let HandOver::To(follower) = self.leadership.hand_over.get() else {
            return None;
        };
        let (epoch_start, _) = self.leader.led_since()?;
        if self.log.high_watermark() > epoch_start || !self.leader.has_follower(follower) {
            self.leadership.hand_over.set(HandOver::Refused);
            return None;
        }
        self.leader.propose(&[follower]);
        Some(follower)
    }

    /// The controllers have refused the hand-over, if there was one.
    pub(crate) fn end_hand_over(&self) {
        if let HandOver::To(_) = self.leadership.hand_over.get() {
            self.leadership.hand_over.set(HandOver::Refused);
        }
    }

    /// The recovery rule has compared the logs before the election, so there is nothing to verify after it.
    pub fn skip(&self) {
        self.state.is_verified.set(true);
    }

    pub(crate) fn note_election(&self) {
        self.state.elected_at.set(self.io.now());
    }

    pub(crate) fn note_agreement(&self) {
        self.state.is_verified.set(true);
    }
}
