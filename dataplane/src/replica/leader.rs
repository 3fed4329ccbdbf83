//! What a leader does next for each follower of a partition, and whom it wants in the in-sync set.
//!
//! ```text
//!        Open sent        Opened came: Cut sent      Ready came
//!  New ------------> Opening ------------> Cutting ------------> Sending { next offset }
//!   ^                   |                     |                     |
//!   |__ pause is over __|________ Refused ____|_____________________|
//! ```
//! Pure: `sender.rs` reads the log and speaks to the follower, and a [`Feed`] says what and when.

use control_api::ids::BrokerId;

use super::protocol::Refusal;
use crate::io::Instant;
use crate::limits::return_ms;
use crate::log::Offset;
use crate::partition::CleaningProgress;
use crate::partition::leader::watermark::{Stored, Watermark};

/// A follower that refused is asked again after so long: its metadata, or its log, is on its way.
pub const REFUSED_PAUSE_MS: u64 = 20;

/// And one whose log has failed, after this long.
pub const FAILED_PAUSE_MS: u64 = 1_000;

/// How far one follower has been told about one partition, in one leader epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Feed {
    state: State,
    /// The high watermark that was sent last.
    told: Offset,
    /// The log start that was sent last.
    told_start: Offset,
    told_cleaning: Option<CleaningProgress>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    New,
    Opening,
    Cutting,
    Sending { next: Offset },
    Paused { until: Instant },
}

/// What to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// `Open`, for a new slot.
    Open,
    /// Batches from here on, with the high watermark.
    Append { from: Offset },
    /// The high watermark alone.
    Progress,
    /// Nothing, until something is new or the follower has answered.
    Wait,
    /// Nothing before this.
    Pause { until: Instant },
}

impl Default for Feed {
    fn default() -> Feed {
        Feed {
            state: State::New,
            told: Offset(0),
            told_start: Offset(0),
            told_cleaning: None,
        }
    }
}

impl Feed {
    /// Feeds for so many replicas of a follower that is back. They begin one after the other: a thousand reads and sends at once take the
    /// leader from its producers.
    pub fn staggered(replicas: usize, now: Instant) -> impl Iterator<Item = Feed> {
        let replicas = replicas as u64;
        let all_ms = return_ms(replicas);
        (0..replicas).map(move |place| Feed {
            state: State::Paused {
                until: now.after_ms(all_ms * place / replicas),
            },
            ..Feed::default()
        })
    }

    pub fn next(&self, log_end: Offset, high_watermark: Offset, now: Instant) -> Step {
        match self.state {
            State::New => Step::Open,
            State::Opening | State::Cutting => Step::Wait,
            State::Sending { next } if next < log_end => Step::Append { from: next },
            State::Sending { .. } if self.told < high_watermark => Step::Progress,
            State::Sending { .. } => Step::Wait,
            State::Paused { until } if now < until => Step::Pause { until },
            State::Paused { .. } => Step::Open,
        }
    }

    /// `Open` was sent.
    pub fn opening(&mut self) {
        self.state = State::Opening;
    }

    /// The follower has opened the slot, and is told where to cut; false if nobody had asked it.
    pub fn cutting(&mut self) -> bool {
        let asked = self.state == State::Opening;
        if asked {
            self.state = State::Cutting;
        }
        asked
    }

    /// The follower's log ends here and is the leader's up to there; false if nobody had asked it.
    pub fn ready(&mut self, log_end: Offset) -> bool {
        let asked = self.state == State::Cutting;
        if asked {
            self.state = State::Sending { next: log_end };
            (self.told, self.told_start) = (Offset(0), Offset(0));
            self.told_cleaning = None;
        }
        asked
    }

    /// Whether the follower's log is known to be a prefix of the leader's.
    pub fn is_reconciled(&self) -> bool {
        matches!(self.state, State::Sending { .. })
    }

    /// Whether batches from `from` on are next.
    pub fn is_sending(&self, from: Offset) -> bool {
        self.state == State::Sending { next: from }
    }

    /// Batches up to `next` were sent, or none, with this high watermark.
    pub fn sent(&mut self, next: Option<Offset>, high_watermark: Offset) {
        if let Some(next) = next {
            self.state = State::Sending { next };
        }
        self.told = high_watermark;
    }

    /// Whether the follower has yet to hear that the log starts here.
    pub fn lacks_start(&self, log_start: Offset) -> bool {
        self.told_start < log_start && matches!(self.state, State::Sending { .. })
    }

    pub fn told_start(&mut self, log_start: Offset) {
        self.told_start = log_start;
    }

    /// Whether this is news to the follower. It then counts as sent.
    pub fn tells_cleaning(&mut self, progress: CleaningProgress) -> bool {
        let is_news = matches!(self.state, State::Sending { .. })
            && self.told_cleaning.replace(progress) != Some(progress);
        if is_news {
            // The follower needs a later high watermark to end transactions whose markers were compacted.
            self.told = Offset(0);
        }
        is_news
    }

    /// It may have lost what it had, and is asked anew where its log ends.
    pub fn forgotten(&mut self) {
        if let State::Sending { .. } = self.state {
            self.state = State::New;
        }
    }

    pub fn refused(&mut self, refusal: Refusal, now: Instant) {
        let pause_ms = match refusal {
            Refusal::NotYet | Refusal::Superseded => REFUSED_PAUSE_MS,
            Refusal::Failed | Refusal::Committed => FAILED_PAUSE_MS,
        };
        let until = now.after_ms(pause_ms);
        self.state = State::Paused { until };
    }

    /// Shortens the pause of a follower that producers wait for, and that has been refusing since `since`. In a new leader epoch its
    /// metadata is often a millisecond behind, so the pauses start there and double.
    pub fn retry_early(&mut self, since: Instant, now: Instant) {
        if let State::Paused { until } = &mut self.state {
            let doubled = now.after_nanos(now.nanos_since(since));
            *until = doubled.max(now.after_ms(1)).min(*until);
        }
    }
}

/// A follower that the control plane did not let into the in-sync set is proposed again after this long. Others are proposed before: a
/// proposal is refused as a whole.
pub const INELIGIBLE_PAUSE_MS: u64 = 2_000;

/// Where a leader's log stands when its followers are looked at.
#[derive(Clone, Copy, Debug)]
pub struct Standing {
    pub log_end: Offset,
    pub high_watermark: Offset,
    /// Where the leader's epoch began.
    pub epoch_start: Offset,
    pub write_caching: bool,
}

/// When each follower of a partition was last as far as its leader.
#[derive(Clone, Debug)]
pub struct Lags {
    followers: Vec<Lag>,
}

#[derive(Clone, Debug)]
struct Lag {
    broker: BrokerId,
    caught_up: Instant,
    /// Once it has come to this offset it was caught up at that time.
    target: (Offset, Instant),
    /// How far it had come when it was heard last.
    end: Offset,
    /// It does not join the in-sync set before this.
    ineligible_until: Instant,
}

/// An in-sync set that the leader wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wanted {
    /// The followers among them.
    pub in_sync: Vec<BrokerId>,
    /// Those that are not in it yet, and count from now on.
    pub joining: Vec<BrokerId>,
}

impl Lags {
    /// At the start of a leader epoch: nobody is late yet.
    pub fn new(followers: impl IntoIterator<Item = BrokerId>, now: Instant) -> Lags {
        let mut lags = Lags {
            followers: Vec::new(),
        };
        lags.assigned(followers, now);
        lags
    }

    /// These are the followers from now on, in the same leader epoch.
    pub fn assigned(&mut self, followers: impl IntoIterator<Item = BrokerId>, now: Instant) {
        let before = std::mem::take(&mut self.followers);
        let lag = |broker| {
            let known = before.iter().find(|known| known.broker == broker);
            known.cloned().unwrap_or(Lag {
                broker,
                caught_up: now,
                target: (Offset(i64::MAX), now),
                end: Offset(0),
                ineligible_until: now,
            })
        };
        self.followers = followers.into_iter().map(lag).collect();
    }

    /// The control plane has refused this one.
    pub fn ineligible(&mut self, broker: BrokerId, now: Instant) {
        let mut lags = self.followers.iter_mut();
        if let Some(lag) = lags.find(|lag| lag.broker == broker) {
            lag.ineligible_until = now.after_ms(INELIGIBLE_PAUSE_MS);
        }
    }

    /// All followers were still caught up at this time, although they were not looked at.
    pub(super) fn caught_up_until(&mut self, at: Instant) {
        for lag in &mut self.followers {
            lag.caught_up = lag.caught_up.max(at);
            lag.target.1 = lag.target.1.max(at);
        }
    }

    /// Each follower, how far it has come, and when it was last as far as its leader.
    pub fn iter(&self) -> impl Iterator<Item = (BrokerId, Offset, Instant)> {
        let followers = self.followers.iter();
        followers.map(|lag| (lag.broker, lag.end, lag.caught_up))
    }

    /// Looks at all followers, as often as it likes: whoever was not caught up for `lag_ms_max` leaves the in-sync set, and whoever was
    /// and has all that consumers may have seen, and the start of this leader epoch, joins it. `None` while that is the set that there is.
    pub fn review(
        &mut self,
        watermark: &Watermark,
        standing: Standing,
        now: Instant,
        lag_ms_max: u64,
    ) -> Option<Wanted> {
        let Standing {
            log_end,
            high_watermark,
            epoch_start,
            write_caching,
        } = standing;
        let mut wanted = Wanted {
            in_sync: Vec::new(),
            joining: Vec::new(),
        };
        let mut changes = false;
        for follower in watermark.followers() {
            let mut lags = self.followers.iter_mut();
            let Some(lag) = lags.find(|lag| lag.broker == follower.broker) else {
                continue;
            };
            let end = |stored: Stored| stored.end(write_caching);
            let end = follower.stored.map(end);
            lag.note(end, log_end, now);
            let is_late = now >= lag.caught_up.after_ms(lag_ms_max);
            let has_all = end.is_some_and(|end| end >= high_watermark.max(epoch_start));
            let stays = follower.in_sync && !is_late;
            // While too few are in sync the high watermark stands still, so that one who is stuck has all, and would come and go.
            let joins = !follower.in_sync && !is_late && has_all && now >= lag.ineligible_until;
            changes |= follower.in_sync != (stays || joins);
            if stays || joins {
                wanted.in_sync.push(follower.broker);
            }
            if joins {
                wanted.joining.push(follower.broker);
            }
        }
        changes.then_some(wanted)
    }
}

impl Lag {
    fn note(&mut self, end: Option<Offset>, log_end: Offset, now: Instant) {
        let Some(end) = end else {
            return;
        };
        self.end = end;
        if end >= log_end {
            self.caught_up = now;
        } else if end >= self.target.0 {
            self.caught_up = self.caught_up.max(self.target.1);
        } else if self.target.0 != Offset(i64::MAX) {
            // It is still on its way to where the log ended then.
            return;
        }
        self.target = (log_end, now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::{RETURN_APART_MS, RETURN_MS_MAX};

    const ONE: BrokerId = BrokerId(1);
    const TWO: BrokerId = BrokerId(2);
    const LAG_MS: u64 = 1000;

    fn at(ms: u64) -> Instant {
        Instant::default().after_ms(ms)
    }

    fn standing(log_end: i64, high_watermark: i64, epoch_start: i64) -> Standing {
        Standing {
            log_end: Offset(log_end),
            high_watermark: Offset(high_watermark),
            epoch_start: Offset(epoch_start),
            write_caching: false,
        }
    }

    fn stored(end: i64) -> Stored {
        Stored {
            written: Offset(end),
            flushed: Offset(end),
        }
    }

    #[test]
    fn however_many_replicas_return_the_last_begins_in_time() {
        let begun = |replicas, ms| {
            let opens = |feed: &Feed| feed.next(Offset(9), Offset(9), at(ms)) == Step::Open;
            Feed::staggered(replicas, at(0)).filter(opens).count()
        };
        assert_eq!([0, 1, 100].map(|replicas| begun(replicas, 0)), [0, 1, 1]);
        assert_eq!(begun(100, 9 * RETURN_APART_MS), 10);
        assert_eq!(begun(50_000, RETURN_MS_MAX / 2 - 1), 25_000);
        assert_eq!(begun(50_000, RETURN_MS_MAX), 50_000);
    }

    #[test]
    fn a_follower_agrees_before_it_is_sent_anything() {
        let mut feed = Feed::default();
        let next = |feed: &Feed, end, seen| feed.next(Offset(end), Offset(seen), at(0));
        assert_eq!(next(&feed, 9, 0), Step::Open);
        assert!(!feed.ready(Offset(4)), "nobody asked");
        feed.opening();
        assert_eq!(next(&feed, 9, 0), Step::Wait);
        assert!(feed.cutting());
        assert!(!feed.cutting(), "a repeated answer");
        assert_eq!(next(&feed, 9, 0), Step::Wait);
        assert!(feed.ready(Offset(4)));
        assert_eq!(next(&feed, 9, 0), Step::Append { from: Offset(4) });
        feed.sent(Some(Offset(9)), Offset(0));
        assert_eq!(next(&feed, 9, 0), Step::Wait);
        assert_eq!(next(&feed, 9, 3), Step::Progress);
        feed.sent(None, Offset(3));
        assert_eq!(next(&feed, 9, 3), Step::Wait);
        assert_eq!(next(&feed, 10, 3), Step::Append { from: Offset(9) });
    }

    #[test]
    fn a_follower_hears_once_on_each_slot_where_the_log_starts() {
        let mut feed = Feed::default();
        for _ in 0..2 {
            feed.opening();
            assert!(feed.cutting());
            assert!(!feed.lacks_start(Offset(3)), "the logs do not agree yet");
            assert!(feed.ready(Offset(4)));
            assert!(feed.lacks_start(Offset(3)));
            feed.told_start(Offset(3));
            assert!(!feed.lacks_start(Offset(3)));
            assert!(feed.lacks_start(Offset(4)));
            feed.forgotten();
        }
    }

    #[test]
    fn early_retries_double_from_a_millisecond_to_the_usual_pause() {
        let (mut feed, mut now) = (Feed::default(), at(100));
        for retry_ms in [101, 102, 104, 108, 116, 132, 152, 172] {
            feed.refused(Refusal::NotYet, now);
            feed.retry_early(at(100), now);
            let until = at(retry_ms);
            assert_eq!(feed.next(Offset(1), Offset(0), now), Step::Pause { until });
            now = until;
        }
    }

    #[test]
    fn a_refusal_is_followed_by_a_pause_and_a_new_slot() {
        for (refusal, pause_ms) in [
            (Refusal::NotYet, REFUSED_PAUSE_MS),
            (Refusal::Superseded, REFUSED_PAUSE_MS),
            (Refusal::Failed, FAILED_PAUSE_MS),
        ] {
            let mut feed = Feed::default();
            feed.opening();
            feed.refused(refusal, at(5));
            let until = at(5 + pause_ms);
            assert_eq!(
                feed.next(Offset(1), Offset(0), at(5)),
                Step::Pause { until }
            );
            assert_eq!(feed.next(Offset(1), Offset(0), until), Step::Open);
        }
    }

    #[test]
    fn a_follower_leaves_once_it_was_behind_for_long_and_not_before() {
        let mut watermark = Watermark::new([ONE, TWO], &[ONE, TWO]);
        let mut lags = Lags::new([ONE, TWO], at(0));
        let mut behind = None;
        // Both get the log late: one by 300 ms, which is no matter, the other stands still from 2 s on.
        for ms in (0..6000).step_by(100) {
            let end = ms as i64;
            watermark.acknowledged(ONE, stored((end - 300).max(0)));
            watermark.acknowledged(TWO, stored((end - 300).clamp(0, 2000)));
            let wanted = lags.review(&watermark, standing(end, 0, 0), at(ms), LAG_MS);
            if let Some(wanted) = wanted {
                assert_eq!(wanted.in_sync, [ONE]);
                behind.get_or_insert(ms);
            }
        }
        let behind = behind.expect("it leaves");
        assert!((2600..3400).contains(&behind), "{behind}");
    }

    #[test]
    fn a_follower_that_never_answered_leaves_and_a_quiet_log_makes_nobody_late() {
        let mut watermark = Watermark::new([ONE, TWO], &[ONE, TWO]);
        watermark.acknowledged(ONE, stored(5));
        let mut lags = Lags::new([ONE, TWO], at(0));
        let mut review = |ms| lags.review(&watermark, standing(5, 5, 0), at(ms), LAG_MS);
        assert_eq!(review(LAG_MS - 1), None);
        assert_eq!(review(LAG_MS).map(|wanted| wanted.in_sync), Some(vec![ONE]));
        assert_eq!(
            review(90 * LAG_MS).map(|wanted| wanted.in_sync),
            Some(vec![ONE])
        );
    }

    #[test]
    fn a_follower_joins_with_all_that_was_seen_and_the_start_of_the_epoch() {
        let mut watermark = Watermark::new([ONE, TWO], &[ONE]);
        watermark.acknowledged(ONE, stored(9));
        let mut lags = Lags::new([ONE, TWO], at(0));
        let mut review = |watermark: &Watermark, seen, start| {
            let wanted = lags.review(watermark, standing(9, seen, start), at(1), LAG_MS);
            wanted.map(|wanted| wanted.joining)
        };
        assert_eq!(review(&watermark, 5, 7), None, "it has said nothing");
        watermark.acknowledged(TWO, stored(6));
        assert_eq!(review(&watermark, 5, 7), None);
        assert_eq!(review(&watermark, 7, 5), None);
        assert_eq!(review(&watermark, 6, 6), Some(vec![TWO]));
    }
}
