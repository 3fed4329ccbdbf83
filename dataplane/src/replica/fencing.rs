//! Epoch fencing on a follower: it takes frames from, and reports to, only the current leader.
//!
//! A slot is for one leader epoch. The follower takes frames for it while its own metadata names that epoch, and says what it has stored only
//! then: after another leader's epoch the same offsets may hold other records, and a deposed leader must not hear that its own are kept.

use control_api::ids::LeaderEpoch;

use super::protocol::Refusal;
use crate::partition::leader::watermark::Stored;

/// What a broker's metadata and log say of one of its partitions at this moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    pub leads: bool,
    pub leader_epoch: LeaderEpoch,
    pub has_failed: bool,
}

/// A slot that was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Following {
    leader_epoch: LeaderEpoch,
    /// The logs are known to be the same up to this one's end.
    agreed: bool,
    told: Option<Stored>,
}

impl Following {
    /// `None` for a partition whose log is not open here, or not yet.
    pub fn open(
        leader_epoch: LeaderEpoch,
        standing: Option<Standing>,
    ) -> Result<Following, Refusal> {
        let following = Following {
            leader_epoch,
            agreed: false,
            told: None,
        };
        following.check(standing).map(|()| following)
    }

    /// Whether a frame for this slot still counts.
    pub fn check(&self, standing: Option<Standing>) -> Result<(), Refusal> {
        let standing = standing.ok_or(Refusal::NotYet)?;
        if standing.leader_epoch > self.leader_epoch {
            return Err(Refusal::Superseded);
        }
        if standing.leader_epoch < self.leader_epoch {
            return Err(Refusal::NotYet);
        }
        if standing.has_failed || standing.leads {
            return Err(Refusal::Failed);
        }
        Ok(())
    }

    /// The log was cut to where it departed from the leader's, and is this long; the leader is told so.
    pub fn agree(&mut self, stored: Stored) {
        self.agreed = true;
        self.told = Some(stored);
    }

    /// As [`Following::check`], for batches: none comes before the logs agree.
    pub fn check_append(&self, standing: Option<Standing>) -> Result<(), Refusal> {
        self.check(standing)?;
        match self.agreed {
            true => Ok(()),
            false => Err(Refusal::Failed),
        }
    }

    /// What to tell the leader of the log, if there is anything new, and it is still its leader.
    pub fn report(&mut self, standing: Option<Standing>, stored: Stored) -> Option<Stored> {
        let counts = self.agreed && self.check(standing).is_ok();
        let news = counts && self.told != Some(stored);
        news.then(|| *self.told.insert(stored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::Offset;

    fn standing(leader_epoch: i32) -> Standing {
        Standing {
            leads: false,
            leader_epoch: LeaderEpoch(leader_epoch),
            has_failed: false,
        }
    }

    fn stored(end: i64) -> Stored {
        Stored {
            written: Offset(end),
            flushed: Offset(end),
        }
    }

    #[test]
    fn frames_count_in_the_leader_epoch_that_the_metadata_names() {
        let open = |known| Following::open(LeaderEpoch(5), known).err();
        assert_eq!(open(None), Some(Refusal::NotYet));
        assert_eq!(open(Some(standing(4))), Some(Refusal::NotYet));
        assert_eq!(open(Some(standing(5))), None);
        assert_eq!(open(Some(standing(6))), Some(Refusal::Superseded));
        let leads = Standing {
            leads: true,
            ..standing(5)
        };
        let has_failed = Standing {
            has_failed: true,
            ..standing(5)
        };
        assert_eq!(open(Some(leads)), Some(Refusal::Failed));
        assert_eq!(open(Some(has_failed)), Some(Refusal::Failed));
    }

    #[test]
    fn a_deposed_leader_hears_nothing_more_of_the_log() {
        let mut following = Following::open(LeaderEpoch(5), Some(standing(5))).unwrap();
        assert_eq!(following.report(Some(standing(5)), stored(3)), None);
        assert_eq!(
            following.check_append(Some(standing(5))),
            Err(Refusal::Failed)
        );
        following.agree(stored(3));
        assert_eq!(following.check_append(Some(standing(5))), Ok(()));
        assert_eq!(following.report(Some(standing(5)), stored(3)), None);
        let news = Some(stored(4));
        assert_eq!(following.report(Some(standing(5)), stored(4)), news);
        assert_eq!(following.report(Some(standing(5)), stored(4)), None);
        assert_eq!(following.report(Some(standing(6)), stored(9)), None);
        assert_eq!(following.report(None, stored(9)), None);
    }
}
