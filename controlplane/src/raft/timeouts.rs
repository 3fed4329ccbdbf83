//! Raft's timeouts, from the configured election timeout and the measured round trips and flushes.

use std::time::Duration;

/// The pause after failed elections doubles up to this.
const BACKOFF_MAX: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeouts {
    /// `--election-ms`.
    pub election: Duration,
    /// To the last known leader.
    pub leader_round_trip: Duration,
    /// To the slowest member.
    pub round_trip: Duration,
    /// Of this node's log.
    pub flush: Duration,
}

impl Timeouts {
    /// For this long after an append, a follower refuses to vote. A leader sends its next
    /// heartbeat after the response to the last, and some of its work waits for a flush.
    pub(crate) fn lease(self) -> Duration {
        self.election + 2 * self.leader_round_trip + self.flush
    }

    /// How long after the last append a follower asks for votes. Followers take turns by `rank`,
    /// far enough apart that one hears of another's election before it starts its own.
    pub(crate) fn silence(self, rank: u32) -> Duration {
        let turn = self.election / 4 + 2 * self.round_trip;
        self.lease() + self.election * 3 / 4 + turn * rank
    }

    /// How long an election may take before the next one starts. It needs a round trip each for
    /// the pre-vote and the vote, and flushes on the candidate, the voter and the winner.
    /// `failures` counts the terms that have ended without a leader.
    pub(crate) fn election_round(self, failures: u32) -> Duration {
        let round = self.election * 3 / 4 + 2 * self.round_trip + 3 * self.flush;
        let backed_off = round.saturating_mul(2_u32.saturating_pow(failures));
        backed_off.min(BACKOFF_MAX).max(round)
    }

    /// What a deadline for a commit adds to its value on a fast network with fast disks.
    pub(crate) fn commit_allowance(self) -> Duration {
        4 * (self.round_trip + self.flush)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    fn timeouts(round_trip_ms: u64, flush_ms: u64) -> Timeouts {
        Timeouts {
            election: ms(200),
            leader_round_trip: ms(round_trip_ms),
            round_trip: ms(round_trip_ms),
            flush: ms(flush_ms),
        }
    }

    #[test]
    fn a_nearby_follower_asks_for_votes_within_two_election_timeouts() {
        let nearby = timeouts(0, 0);
        assert_eq!(nearby.lease(), ms(200));
        assert_eq!([0, 1].map(|rank| nearby.silence(rank)), [ms(350), ms(400)]);
    }

    #[test]
    fn an_election_has_time_for_its_round_trips_and_flushes() {
        for (round_trip_ms, flush_ms) in [(0, 160), (70, 0), (150, 200), (1_000, 1_000)] {
            let timeouts = timeouts(round_trip_ms, flush_ms);
            assert!(timeouts.lease() > ms(round_trip_ms + 50));
            assert!(timeouts.election_round(0) > ms(2 * round_trip_ms + 3 * flush_ms));
        }
    }

    #[test]
    fn the_pause_doubles_with_each_failed_election_up_to_a_limit() {
        let rounds = [0, 1, 2, 6, u32::MAX].map(|it| timeouts(0, 0).election_round(it));
        assert_eq!(rounds, [150, 300, 600, 8_000, 8_000].map(ms));
    }
}
