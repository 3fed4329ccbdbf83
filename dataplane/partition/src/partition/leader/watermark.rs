//! How far all in-sync replicas of a partition have come: the high watermark of a leader that has followers.
//!
//! ```text
//! high watermark = min over { leader } + { in-sync set } + { members whose addition is proposed } of what each has stored
//! ```
//! Pure: the partition says who is in sync and what is stored, and asks. Whoever was proposed counts from that moment on, since the control
//! plane may have committed it before anybody here knows. What followers stored in an earlier leader epoch says nothing of this one's log.

use control_api::ids::BrokerId;
use smallvec::SmallVec;

use crate::log::Offset;

/// With up to this many followers, their state needs no allocation of its own.
pub(crate) const FOLLOWERS_INLINE: usize = 2;

/// How far one replica's log has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Stored {
    pub written: Offset,
    pub flushed: Offset,
}

impl Stored {
    /// What counts as kept: with `write.caching` a record need not be flushed.
    pub fn end(self, write_caching: bool) -> Offset {
        match write_caching {
            true => self.written,
            false => self.flushed,
        }
    }
}

/// One follower, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Follower {
    pub broker: BrokerId,
    pub in_sync: bool,
    /// Its addition to the in-sync set is proposed, and may be committed.
    pub proposed: bool,
    /// Its removal from the ISR is proposed, because it has not caught up in time.
    pub lagging: bool,
    /// `None` until it has agreed with the leader of this epoch on where their logs depart.
    pub stored: Option<Stored>,
    /// It has nothing from before this any more, as far as it has said.
    pub log_start: Offset,
}

/// A leader's followers in one leader epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Watermark {
    followers: SmallVec<[Follower; FOLLOWERS_INLINE]>,
}

impl Watermark {
    /// A new leader epoch: nobody has acknowledged anything yet.
    pub fn new(followers: impl IntoIterator<Item = BrokerId>, in_sync: &[BrokerId]) -> Watermark {
        let mut watermark = Watermark::default();
        watermark.assigned(followers);
        watermark.committed(in_sync);
        watermark
    }

    /// These are the followers from now on, in the same leader epoch. Of those that are new nobody has heard.
    pub fn assigned(&mut self, followers: impl IntoIterator<Item = BrokerId>) {
        let before = std::mem::take(&mut self.followers);
        let follower = |broker| {
            let known = before.iter().find(|known| known.broker == broker);
            known.copied().unwrap_or(Follower {
                broker,
                in_sync: false,
                proposed: false,
                lagging: false,
                stored: None,
                log_start: Offset(0),
            })
        };
        self.followers = followers.into_iter().map(follower).collect();
    }

    /// Changes were missed, by which a broker may have gone and come back with an empty log. Whoever is in sync has not: only the leader
    /// has anybody join.
    pub fn forget_others(&mut self) {
        let followers = self.followers.iter_mut();
        followers
            .filter(|it| !it.in_sync)
            .for_each(|it| it.stored = None);
    }

    pub fn followers(&self) -> &[Follower] {
        &self.followers
    }

    /// The control plane has committed another in-sync set in the same leader epoch. Whatever was proposed is decided by that: a proposal names
    /// the partition epoch that it is for.
    pub fn committed(&mut self, in_sync: &[BrokerId]) {
        for follower in &mut self.followers {
            follower.in_sync = in_sync.contains(&follower.broker);
            follower.proposed = false;
            follower.lagging = false;
        }
    }

    /// The members of the ISR that are not among these are proposed for removal.
    pub fn keep_only(&mut self, members: &[BrokerId]) {
        for follower in &mut self.followers {
            follower.lagging = follower.in_sync && !members.contains(&follower.broker);
        }
    }

    /// From now on `broker` counts, because it may be in the in-sync set at any moment.
    pub fn propose(&mut self, broker: BrokerId) {
        self.with(broker, |follower| follower.proposed = true);
    }

    /// The control plane has refused what was proposed, for certain.
    pub fn refused(&mut self) {
        for follower in &mut self.followers {
            follower.proposed = false;
        }
    }

    /// A follower has stored the leader's log so far. That may be less than before, if it came back without what it had only written.
    pub fn acknowledged(&mut self, broker: BrokerId, stored: Stored) {
        self.with(broker, |follower| follower.stored = Some(stored));
    }

    /// What a follower has stored is not known any more: the stream to it broke, and another process may answer on the next.
    pub fn forget(&mut self, broker: BrokerId) {
        self.with(broker, |follower| {
            follower.stored = None;
            follower.log_start = Offset(0);
        });
    }

    /// What lies before `log_start` is gone for good on a follower.
    pub fn deleted(&mut self, broker: BrokerId, log_start: Offset) {
        self.with(broker, |follower| follower.log_start = log_start);
    }

    /// Whether what lies before `offset` is gone on all that may lead next.
    pub fn have_deleted(&self, offset: Offset) -> bool {
        let mut counting = (self.followers.iter()).filter(|it| it.in_sync || it.proposed);
        counting.all(|follower| follower.log_start >= offset)
    }

    /// Everything before this is stored on all that count, the leader's own log included; `None` while one of them has not said.
    pub fn end(&self, own: Stored, write_caching: bool) -> Option<Offset> {
        let mut counting = (self.followers.iter()).filter(|it| it.in_sync || it.proposed);
        counting.try_fold(own.end(write_caching), |end, follower| {
            Some(end.min(follower.stored?.end(write_caching)))
        })
    }

    fn with(&mut self, broker: BrokerId, change: impl FnOnce(&mut Follower)) {
        let mut followers = self.followers.iter_mut();
        if let Some(follower) = followers.find(|follower| follower.broker == broker) {
            change(follower);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: BrokerId = BrokerId(1);
    const TWO: BrokerId = BrokerId(2);

    fn stored(written: i64, flushed: i64) -> Stored {
        Stored {
            written: Offset(written),
            flushed: Offset(flushed),
        }
    }

    #[test]
    fn the_slowest_in_sync_replica_says_how_far_consumers_see() {
        let mut watermark = Watermark::new([ONE, TWO], &[BrokerId(0), ONE, TWO]);
        let own = stored(10, 8);
        assert_eq!(watermark.end(own, false), None, "nobody has said anything");
        watermark.acknowledged(ONE, stored(9, 5));
        assert_eq!(watermark.end(own, false), None);
        watermark.acknowledged(TWO, stored(7, 6));
        assert_eq!(watermark.end(own, false), Some(Offset(5)));
        assert_eq!(watermark.end(own, true), Some(Offset(7)));
        watermark.acknowledged(ONE, stored(20, 20));
        watermark.acknowledged(TWO, stored(20, 20));
        assert_eq!(watermark.end(own, false), Some(Offset(8)), "its own counts");
    }

    /// What the in-sync set was, or may be, at any moment of one leader epoch: every order of changes, up to a length.
    #[test]
    fn whoever_may_be_in_sync_counts_in_every_short_history() {
        #[derive(Clone, Copy, Debug)]
        enum Step {
            Acknowledge(BrokerId),
            ProposeTwo,
            CommitTwo,
            CommitWithoutTwo,
            RefuseTwo,
        }
        let steps = [
            Step::Acknowledge(ONE),
            Step::Acknowledge(TWO),
            Step::ProposeTwo,
            Step::CommitTwo,
            Step::CommitWithoutTwo,
            Step::RefuseTwo,
        ];
        const LENGTH: u32 = 6;
        for history in 0..steps.len().pow(LENGTH) {
            let mut watermark = Watermark::new([ONE, TWO], &[ONE]);
            let (mut ends, mut committed, mut proposed) = ([None, None], false, false);
            for place in 0..LENGTH {
                let step = steps[history / steps.len().pow(place) % steps.len()];
                match step {
                    Step::Acknowledge(broker) => {
                        let end = i64::from(place) + 1;
                        ends[broker.0 as usize - 1] = Some(Offset(end));
                        watermark.acknowledged(broker, stored(end, end));
                    }
                    Step::ProposeTwo => {
                        proposed = true;
                        watermark.propose(TWO);
                    }
                    Step::CommitTwo => {
                        (committed, proposed) = (true, false);
                        watermark.committed(&[ONE, TWO]);
                    }
                    Step::CommitWithoutTwo => {
                        (committed, proposed) = (false, false);
                        watermark.committed(&[ONE]);
                    }
                    Step::RefuseTwo => {
                        proposed = false;
                        watermark.refused();
                    }
                }
                let expected = match committed || proposed {
                    true => ends[0].zip(ends[1]).map(|(one, two)| one.min(two)),
                    false => ends[0],
                };
                assert_eq!(watermark.end(stored(100, 100), false), expected, "{step:?}");
            }
        }
    }

    #[test]
    fn a_follower_that_was_taken_away_and_given_back_has_to_say_what_it_has() {
        let mut watermark = Watermark::new([ONE, TWO], &[ONE, TWO]);
        watermark.acknowledged(ONE, stored(9, 9));
        watermark.acknowledged(TWO, stored(5, 5));
        watermark.assigned([ONE]);
        watermark.committed(&[ONE]);
        assert_eq!(watermark.end(stored(9, 9), false), Some(Offset(9)));
        watermark.assigned([ONE, TWO]);
        watermark.propose(TWO);
        assert_eq!(watermark.end(stored(9, 9), false), None);
    }

    #[test]
    fn whoever_is_out_of_sync_may_have_lost_everything_while_nobody_looked() {
        let mut watermark = Watermark::new([ONE, TWO], &[ONE]);
        watermark.acknowledged(ONE, stored(9, 9));
        watermark.acknowledged(TWO, stored(9, 9));
        watermark.forget_others();
        let known = watermark.followers().iter().map(|it| it.stored.is_some());
        assert!(known.eq([true, false]));
    }

    #[test]
    fn a_broker_that_is_no_follower_changes_nothing() {
        let mut watermark = Watermark::new([ONE], &[ONE]);
        watermark.acknowledged(TWO, stored(5, 5));
        watermark.propose(TWO);
        assert_eq!(watermark.end(stored(9, 9), false), None);
        watermark.acknowledged(ONE, stored(4, 4));
        assert_eq!(watermark.end(stored(9, 9), false), Some(Offset(4)));
    }
}
