//! Derives the cluster's clock from the clocks that the servers report to the active controller.
//!
//! Pure: the caller passes the monotonic time. Each clock is kept as its distance from that time.

use control_api::clock::{ClockBounds, ClockStatus, SKEW_MS_MAX, Server};
use std::collections::{BTreeMap, BTreeSet};

/// A server that has been silent for this long no longer has a vote.
const SAMPLE_MS_MAX: i64 = 10_000;
/// The medians are reused for this long, so that a heartbeat does not cost a sort.
const MEDIANS_MS_MAX: i64 = 250;
/// A host may run a controller and a broker, so this many clocks can be wrong for one cause.
const CLOCKS_PER_HOST: usize = 2;

pub(crate) struct ClockTracker {
    jump_hold_ms: i64,
    samples: BTreeMap<Server, Sample>,
    medians: Option<Medians>,
    /// The upper median before any jump that is still held.
    trusted_ms: Option<i64>,
    jumped_at_ms: Option<i64>,
}

#[derive(Clone, Copy)]
struct Sample {
    offset_ms: i64,
    taken_ms: i64,
}

/// They differ only with an even number of clocks, or while some are unknown.
#[derive(Clone, Copy)]
struct Medians {
    lower_ms: i64,
    upper_ms: i64,
    /// The medians, widened until the clocks of one host cannot move them past all the others.
    earliest_ms: i64,
    latest_ms: i64,
    taken_ms: i64,
}

impl ClockTracker {
    /// If most clocks jump together, the bounds cover both the old and the new time for
    /// `jump_hold_ms`. A step that is undone by then deletes nothing.
    pub(crate) fn new(jump_hold_ms: i64) -> ClockTracker {
        ClockTracker {
            jump_hold_ms,
            samples: BTreeMap::new(),
            medians: None,
            trusted_ms: None,
            jumped_at_ms: None,
        }
    }

    /// Returns the jump of this server's clock since its last report, if there was one.
    pub(crate) fn record(&mut self, server: Server, clock_ms: i64, now_ms: i64) -> Option<i64> {
        // The clamp keeps any reported value from overflowing a sum.
        let sample = Sample {
            offset_ms: clock_ms.clamp(0, i64::MAX / 4) - now_ms,
            taken_ms: now_ms,
        };
        let before = self.samples.insert(server, sample);
        let jump_ms = before.map(|before| sample.offset_ms - before.offset_ms);
        let jump_ms = jump_ms.filter(|it| it.abs() > SKEW_MS_MAX);
        if before.is_none() || jump_ms.is_some() {
            self.medians = None;
        }
        jump_ms
    }

    /// `expected` lists the servers that should report. One that has not may have any time, so
    /// there are no bounds until more than half have.
    pub(crate) fn bounds(
        &mut self,
        expected: impl FnOnce() -> BTreeSet<Server>,
        now_ms: i64,
    ) -> Option<ClockBounds> {
        let is_fresh = |it: &Medians| now_ms - it.taken_ms < MEDIANS_MS_MAX;
        let fresh = self.medians.filter(is_fresh);
        self.medians = fresh.or_else(|| self.find_medians(&expected(), now_ms));
        let medians = self.medians?;
        let trusted_ms = self.follow(medians.upper_ms, now_ms);
        Some(ClockBounds {
            earliest_ms: medians.earliest_ms.min(trusted_ms) + now_ms,
            latest_ms: medians.latest_ms.max(trusted_ms) + now_ms,
        })
    }

    /// Between two medians, the clock of the controller `own` is the reference.
    pub(crate) fn status(&mut self, own: Server, now_ms: i64) -> ClockStatus {
        let Some(medians) = self.find_medians(&BTreeSet::new(), now_ms) else {
            return ClockStatus::default();
        };
        let own_ms = self.samples.get(&own).map_or(0, |it| it.offset_ms);
        let reference_ms = own_ms.clamp(medians.lower_ms, medians.upper_ms);
        let samples = self.samples.iter();
        let skews = samples.map(|(server, it)| (*server, it.offset_ms - reference_ms));
        let jump_ms = self.trusted_ms.map(|it| reference_ms - it);
        ClockStatus {
            skews_ms: skews.collect(),
            jump_ms: jump_ms.filter(|it| self.jumped_at_ms.is_some() && it.abs() > SKEW_MS_MAX),
        }
    }

    fn find_medians(&mut self, expected: &BTreeSet<Server>, now_ms: i64) -> Option<Medians> {
        (self.samples).retain(|_, it| now_ms - it.taken_ms <= SAMPLE_MS_MAX);
        let is_unknown = |server: &&Server| !self.samples.contains_key(server);
        let unknown = expected.iter().filter(is_unknown).count();
        let mut offsets = Vec::from_iter(self.samples.values().map(|it| it.offset_ms));
        offsets.sort_unstable();
        let count = offsets.len() + unknown;
        let lower = (count.checked_sub(1)? / 2).checked_sub(unknown)?;
        let upper = count / 2;
        let last = offsets.len().checked_sub(1)?;
        Some(Medians {
            lower_ms: *offsets.get(lower)?,
            upper_ms: *offsets.get(upper)?,
            earliest_ms: *offsets.get(lower.min(last.saturating_sub(CLOCKS_PER_HOST)))?,
            latest_ms: *offsets.get(upper.max(last.min(CLOCKS_PER_HOST)))?,
            taken_ms: now_ms,
        })
    }

    /// Returns the trusted offset, which follows a jump only once that has lasted.
    fn follow(&mut self, upper_ms: i64, now_ms: i64) -> i64 {
        let trusted_ms = self.trusted_ms.get_or_insert(upper_ms);
        let has_jumped = (upper_ms - *trusted_ms).abs() > SKEW_MS_MAX;
        if !has_jumped || now_ms - *self.jumped_at_ms.get_or_insert(now_ms) >= self.jump_hold_ms {
            *trusted_ms = upper_ms;
            self.jumped_at_ms = None;
        }
        *trusted_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::BrokerId;

    const START_MS: i64 = 1_800_000_000_000;
    const MONTH_MS: i64 = 30 * 86_400_000;
    const HOLD_MS: i64 = 600_000;

    /// The first server is the controller. Returns how far each bound is from the true time.
    fn errors(tracker: &mut ClockTracker, skews: &[Option<i64>], now_ms: i64) -> Option<[i64; 2]> {
        let server = |index| match index {
            0 => Server::Controller(1),
            _ => Server::Broker(BrokerId(index as i32)),
        };
        for (index, skew_ms) in skews.iter().enumerate() {
            if let Some(skew_ms) = skew_ms {
                tracker.record(server(index), START_MS + now_ms + skew_ms, now_ms);
            }
        }
        let bounds = tracker.bounds(|| (0..skews.len()).map(server).collect(), now_ms)?;
        Some([bounds.earliest_ms, bounds.latest_ms].map(|it| it - START_MS - now_ms))
    }

    #[test]
    fn the_true_time_stays_within_the_bounds_whichever_clock_is_wrong() {
        for count in 2..8 {
            for (wrong, skew_ms) in (0..count).flat_map(|it| [(it, MONTH_MS), (it, -MONTH_MS)]) {
                let mut skews = vec![Some(0); count];
                skews[wrong] = Some(skew_ms);
                let found = errors(&mut ClockTracker::new(HOLD_MS), &skews, 0).unwrap();
                let expected = match count {
                    2 | 3 => [skew_ms.min(0), skew_ms.max(0)],
                    _ => [0, 0],
                };
                assert_eq!(found, expected, "{skews:?}");
            }
        }
    }

    #[test]
    fn the_two_clocks_of_one_host_do_not_outvote_the_others() {
        for count in 3..8 {
            for skew_ms in [MONTH_MS, -MONTH_MS] {
                let mut skews = vec![Some(0); count];
                skews[..2].fill(Some(skew_ms));
                for stopped in 0..=count - 2 {
                    skews[count - stopped..].fill(None);
                    let found = errors(&mut ClockTracker::new(HOLD_MS), &skews, 0);
                    let has_other_host = stopped < count - 2;
                    let is_right = found.is_none_or(|[early, late]| early <= 0 && 0 <= late);
                    assert!(is_right || !has_other_host, "{skews:?}: {found:?}");
                }
            }
        }
    }

    #[test]
    fn the_first_servers_to_report_do_not_decide() {
        let mut tracker = ClockTracker::new(HOLD_MS);
        let mut skews = [Some(MONTH_MS), Some(MONTH_MS), None, None];
        assert_eq!(errors(&mut tracker, &skews, 0), None);
        skews[2] = Some(0);
        assert_eq!(errors(&mut tracker, &skews, 10), Some([0, MONTH_MS]));
    }

    #[test]
    fn a_jump_of_all_clocks_counts_only_once_it_has_lasted() {
        for jump_ms in [MONTH_MS, -MONTH_MS] {
            let mut tracker = ClockTracker::new(HOLD_MS);
            let mut at = |now_ms, skew_ms| {
                let found = errors(&mut tracker, &[Some(skew_ms); 2], now_ms).unwrap();
                (found, tracker.status(Server::Controller(1), now_ms).jump_ms)
            };
            let held = ([jump_ms.min(0), jump_ms.max(0)], Some(jump_ms));
            assert_eq!(at(0, 0), ([0, 0], None));
            assert_eq!(at(1_000, jump_ms), held);
            assert_eq!(at(HOLD_MS, 0), ([0, 0], None));
            assert_eq!(at(HOLD_MS + 1_000, jump_ms), held);
            assert_eq!(at(2 * HOLD_MS, jump_ms), held);
            assert_eq!(at(2 * HOLD_MS + 1_000, jump_ms), ([jump_ms; 2], None));
        }
    }

    #[test]
    fn the_status_blames_the_clock_that_differs_from_most() {
        let mut tracker = ClockTracker::new(HOLD_MS);
        errors(&mut tracker, &[Some(MONTH_MS), Some(0), Some(0)], 0);
        let skews = tracker.status(Server::Controller(1), 0).skews_ms;
        let wrong = Vec::from_iter(skews.into_iter().filter(|(_, skew_ms)| *skew_ms != 0));
        assert_eq!(wrong, [(Server::Controller(1), MONTH_MS)]);
    }
}
