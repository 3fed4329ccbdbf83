//! Where a follower's log departs from its leader's, by what both know of leader epochs (KIP-101, with the whole history at once).
//!
//! ```text
//! leader    | epoch 1 . . . . . | epoch 3 . . . . . . .      epoch 1 is the newest that both have: both are the same up to
//! follower  | epoch 1 . . . | epoch 2 . .                    where the first of them leaves it
//!                           ^ the follower cuts here
//! ```
//! An epoch has one leader, whose batches everybody else has from it in order. So two logs that both have an epoch are the same up to the
//! end of it in the one where it ends first.

use std::ops::Range;

use control_api::ids::LeaderEpoch;

use crate::log::{EpochStart, Offset};

/// What a replica knows of its log: epochs rise, starts never fall, and each epoch ends where the next begins.
#[derive(Clone, Copy, Debug)]
pub struct History<'a> {
    pub log_start: Offset,
    pub log_end: Offset,
    pub epochs: &'a [EpochStart],
}

impl History<'_> {
    /// Where the epoch at this place ends.
    fn end_at(&self, place: usize) -> Offset {
        let next = self.epochs.get(place + 1);
        next.map_or(self.log_end, |next| next.start)
    }

    fn end_of(&self, epoch: LeaderEpoch) -> Option<Offset> {
        let place = self.epochs.binary_search_by_key(&epoch, |it| it.epoch);
        place.ok().map(|place| self.end_at(place))
    }
}

/// The leader's epochs. One that may start inside an `uncertain` range starts where the follower says.
pub(super) fn with_known_starts(
    mut epochs: Vec<EpochStart>,
    uncertain: &[Range<Offset>],
    follower: History<'_>,
) -> Vec<EpochStart> {
    for range in uncertain {
        if let Some(ours) = epochs.iter_mut().rfind(|it| it.start == range.end)
            && let Some(theirs) = follower.epochs.iter().find(|it| it.epoch == ours.epoch)
            && range.contains(&theirs.start)
        {
            ours.start = theirs.start;
        }
    }
    epochs
}

/// The largest offset up to which the follower's log is the leader's. What it has from there on, it has to remove.
pub fn common_end(leader: History<'_>, follower: History<'_>) -> Offset {
    for (place, entry) in follower.epochs.iter().enumerate().rev() {
        // An epoch has one start. A follower in whose log it starts earlier has a batch with a corrupt epoch.
        let shared = leader
            .epochs
            .binary_search_by_key(&entry.epoch, |it| it.epoch);
        if shared.is_ok_and(|at| leader.epochs[at].start > entry.start.max(leader.log_start)) {
            continue;
        }
        if let Some(leader_end) = leader.end_of(entry.epoch) {
            return leader_end.min(follower.end_at(place));
        }
    }
    let (Some(oldest), Some(newest)) = (leader.epochs.first(), follower.epochs.last()) else {
        return follower.log_start;
    };
    // Retention moves the oldest epoch's start to the log's. One that starts later has lost what was before it, where the two may depart.
    let is_whole = oldest.start <= leader.log_start;
    match is_whole && newest.epoch < oldest.epoch {
        // All that the follower has is older than what the leader still has: what the leader deleted is not in question.
        true => follower.log_end.min(leader.log_start),
        false => follower.log_start,
    }
}

/// Where a follower can truncate its log and continue with the leader's. `None` if it must start again at the leader's log start: the
/// leader has deleted what it lacks, or its own log starts on a history that an unclean election gave up.
pub fn resume_point(leader: History<'_>, follower: History<'_>, in_sync: bool) -> Option<Offset> {
    let end = common_end(leader, follower);
    let mut epochs = follower.epochs.iter();
    let shares_epoch = epochs.any(|entry| leader.end_of(entry.epoch).is_some());
    let is_empty_at_start =
        (follower.log_start, follower.log_end) == (leader.log_start, leader.log_start);
    let is_in_both = (leader.log_start.max(follower.log_start)..=leader.log_end).contains(&end);
    (is_in_both && (shares_epoch || in_sync || is_empty_at_start)).then_some(end)
}

/// Whether the follower has every record that the leader had at its election, and more from before that election.
pub fn extends(leader: History<'_>, follower: History<'_>, elected: EpochStart) -> bool {
    follower.log_end > elected.start
        && common_end(leader, follower) >= elected.start
        && has_newer_records(leader, follower, elected)
}

/// Whether the follower's last record was written after the last one that the leader had at its election, and before that election.
/// The two logs may have diverged.
pub fn has_newer_records(leader: History<'_>, follower: History<'_>, elected: EpochStart) -> bool {
    let last_before = |history: History<'_>, end: Offset| {
        let mut epochs = history.epochs.iter();
        (epochs.rfind(|it| it.start < end).map(|it| it.epoch), end)
    };
    let theirs = last_before(follower, follower.log_end);
    let is_later = match last_before(leader, elected.start) {
        // The leader has deleted those records, so all of them were committed.
        (None, end) => follower.log_end > end,
        ours => theirs > ours,
    };
    is_later && theirs.0.is_some_and(|it| it < elected.epoch)
}

/// Whether the follower has deleted all its records, up to an offset that the leader has not reached. No epoch tells which history they
/// belonged to, so only a follower that is known to be complete may take over for this reason.
pub fn is_emptied_beyond(leader: History<'_>, follower: History<'_>) -> bool {
    follower.log_start == follower.log_end && follower.log_start > leader.log_end
}

/// Whether a follower that resumes at `resume` needs the leader's producer state, because it keeps no batch. An empty log outside the
/// ISR counts too: the follower may have crashed before it stored the state that came with an earlier `Begin`.
pub fn lacks_producers(resume: Option<Offset>, theirs: History<'_>, in_sync: bool) -> bool {
    resume.is_none_or(|to| to == theirs.log_start && !in_sync)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_keeps_no_batch_gets_the_producer_state() {
        let theirs = History {
            log_start: Offset(10),
            log_end: Offset(20),
            epochs: &[],
        };
        let lacks = |to: Option<i64>, in_sync| lacks_producers(to.map(Offset), theirs, in_sync);
        assert!(lacks(None, true));
        assert!(lacks(Some(10), false));
        assert!(!lacks(Some(10), true));
        assert!(!lacks(Some(11), false));
    }

    #[test]
    fn records_that_the_leader_has_deleted_are_not_newer() {
        let (ours, theirs) = (entries(&[(2, 10)]), entries(&[(0, 0)]));
        let history = |start, end, epochs| History {
            log_start: Offset(start),
            log_end: Offset(end),
            epochs,
        };
        let is_newer =
            |end| has_newer_records(history(10, 10, &ours), history(0, end, &theirs), ours[0]);
        assert_eq!([3, 10, 11].map(is_newer), [false, false, true]);
    }

    fn entries(epochs: &[(i32, i64)]) -> Vec<EpochStart> {
        let entry = |&(epoch, start)| EpochStart {
            epoch: LeaderEpoch(epoch),
            start: Offset(start),
        };
        epochs.iter().map(entry).collect()
    }

    fn common(leader: (i64, i64, &[(i32, i64)]), follower: (i64, i64, &[(i32, i64)])) -> i64 {
        let (of_leader, of_follower) = (entries(leader.2), entries(follower.2));
        let history = |(start, end, _), epochs| History {
            log_start: Offset(start),
            log_end: Offset(end),
            epochs,
        };
        common_end(history(leader, &of_leader), history(follower, &of_follower)).0
    }

    #[test]
    fn both_are_the_same_up_to_the_first_end_of_the_newest_epoch_that_both_have() {
        let leader = (0, 30, &[(1, 0), (3, 10), (7, 20)][..]);
        assert_eq!(common(leader, (0, 30, &[(1, 0), (3, 10), (7, 20)])), 30);
        assert_eq!(common(leader, (0, 25, &[(1, 0), (3, 10), (7, 20)])), 25);
        assert_eq!(common(leader, (0, 40, &[(1, 0), (3, 10), (7, 20)])), 30);
        assert_eq!(common(leader, (0, 15, &[(1, 0), (2, 8)])), 8);
        assert_eq!(common(leader, (0, 15, &[(1, 0), (2, 12)])), 10);
        assert_eq!(common(leader, (0, 29, &[(1, 0), (3, 10), (5, 15)])), 15);
        assert_eq!(common(leader, (0, 5, &[(2, 0)])), 0, "nothing in common");
        assert_eq!(common(leader, (0, 0, &[])), 0);
    }

    #[test]
    fn what_the_leader_has_deleted_is_not_in_question() {
        let leader = (50, 90, &[(4, 50), (5, 60)][..]);
        assert_eq!(common(leader, (0, 30, &[(1, 0), (3, 10)])), 30);
        assert_eq!(common(leader, (0, 70, &[(1, 0), (3, 10)])), 50);
        assert_eq!(common(leader, (0, 70, &[(1, 0), (4, 40)])), 60);
        // The leader's history has lost its oldest epochs: the follower's may have ended anywhere.
        let forgetful = (0, 90, &[(4, 50), (5, 60)][..]);
        assert_eq!(common(forgetful, (0, 30, &[(1, 0), (3, 10)])), 0);
    }

    /// A replica's records, each by its epoch and its number in it, and the epochs that it knows.
    #[derive(Clone, Debug, Default)]
    struct Replica {
        records: Vec<(i32, i64)>,
        epochs: Vec<(i32, i64)>,
    }

    impl Replica {
        fn end(&self) -> i64 {
            self.records.len() as i64
        }

        /// As `Log::begin_epoch` does: an epoch without records gives way.
        fn begin(&mut self, epoch: i32) {
            let end = self.end();
            if self.epochs.last().is_none_or(|&(last, _)| last < epoch) {
                self.epochs.retain(|&(_, start)| start < end);
                self.epochs.push((epoch, end));
            }
        }

        fn append(&mut self, record: (i32, i64)) {
            self.begin(record.0);
            self.records.push(record);
        }

        fn cut(&mut self, end: usize) {
            self.records.truncate(end);
            self.epochs.retain(|&(_, start)| start < end as i64);
        }
    }

    /// Every short history of three replicas: in each epoch one of them leads and appends some records, and each of the others copies some
    /// of its log after having cut where they depart, or hears nothing.
    #[test]
    fn three_replicas_find_where_they_depart_in_every_short_history() {
        const CHOICES: usize = 3 * 3 * 4 * 4;
        let mut departed = 0;
        // They begin alike, so the first leader may be any of them.
        for history in (0..CHOICES.pow(3)).step_by(3) {
            let mut replicas: [Replica; 3] = Default::default();
            for epoch in 0..3 {
                let choice = history / CHOICES.pow(epoch) % CHOICES;
                let (leader, appended) = (choice % 3, choice / 3 % 3);
                let copied = [choice / 9 % 4, choice / 36];
                replicas[leader].begin(epoch as i32);
                for number in 0..appended as i64 {
                    replicas[leader].append((epoch as i32, number));
                }
                let ours = replicas[leader].clone();
                let others = (0..3).filter(|replica| *replica != leader);
                // Three of them: it hears nothing of this leader.
                for (follower, copied) in others.zip(copied).filter(|(_, copied)| *copied < 3) {
                    let theirs = &mut replicas[follower];
                    let cut = common(
                        (0, ours.end(), &ours.epochs),
                        (0, theirs.end(), &theirs.epochs),
                    ) as usize;
                    let both = ours.records.iter().zip(&theirs.records);
                    let same = both.take_while(|(our, their)| our == their).count();
                    assert_eq!(cut, same, "{ours:?} {theirs:?}");
                    departed += usize::from(same < theirs.records.len());
                    theirs.cut(cut);
                    let more = ours.records.iter().skip(cut).take(copied);
                    more.for_each(|record| theirs.append(*record));
                }
            }
        }
        assert!(departed > 40_000, "{departed}");
    }
}
