//! Group commit for replication: a shard flushes and replicates the batches of lingering producers in rounds, `replica.linger.ms` apart.
//!
//! Rounds start at multiples of the interval on the wall clock, so those of all leaders coincide. A shard then writes its own batches and
//! those of all its leaders to the journal together. A batch that may not wait is written and sent at once, and takes the waiting ones
//! with it.

use std::cell::Cell;

use crate::io::{Instant, Io};
use crate::log::Acknowledgement;

/// A journal write waits for the other leaders' messages for at most the interval divided by this.
const FLUSH_DELAY_DIVISOR: u64 = 4;

/// Requests wait while more than this many arrive per interval, as a numerator and a denominator.
const REQUESTS_PER_ROUND_MIN: (u64, u64) = (3, 2);

/// The capacity of the leaky bucket that measures that rate, and the level from which requests wait, in intervals.
const BUCKET_INTERVALS_MAX: u64 = 8;
const BUCKET_INTERVALS_BUSY: u64 = 3;

#[derive(Default)]
pub struct Rounds {
    interval_nanos: Cell<u64>,
    /// The start of the last round, or of the next one if a batch waits for it.
    start: Cell<Instant>,
    /// The time and the producer id of the last request.
    last_request: Cell<(Instant, i64)>,
    bucket_empty_at: Cell<Instant>,
    inbound: Cell<Inbound>,
}

/// The messages of the latest round that this shard has received as a follower.
#[derive(Clone, Copy, Default)]
struct Inbound {
    first_at: Instant,
    received: u32,
    /// The most that either of the two previous rounds had.
    expected: u32,
    previous: u32,
}

impl Rounds {
    pub fn set_interval_ms(&self, interval_ms: u64) {
        self.interval_nanos.set(interval_ms * 1_000_000);
    }

    /// As a leader: when to send and to flush a batch that may wait.
    #[inline]
    pub(super) fn join<I: Io>(&self, io: &I, producer_id: i64) -> Acknowledgement {
        let read_clocks = || (io.wall_clock_nanos(), io.now());
        self.join_at(io.coarse_now(), producer_id, read_clocks)
    }

    /// `read_clocks` returns the exact wall-clock and monotonic times. It is called once per round.
    #[inline]
    fn join_at(
        &self,
        now: Instant,
        producer_id: i64,
        read_clocks: impl FnOnce() -> (u64, Instant),
    ) -> Acknowledgement {
        let interval = self.interval_nanos.get();
        if interval == 0 || !self.is_busy(now, producer_id) {
            return Acknowledgement::AfterFlush;
        }
        if now >= self.start.get() {
            let (wall_clock, exact_now) = read_clocks();
            (self.start).set(exact_now.after_nanos(interval - wall_clock % interval));
        }
        let send_by = self.start.get();
        let flush_by = match self.has_recent_inbound(now) {
            true => send_by.after_nanos(interval / FLUSH_DELAY_DIVISOR),
            false => send_by,
        };
        Acknowledgement::InRound { send_by, flush_by }
    }

    /// Counts the batch's request, and returns whether a round would hold several.
    #[inline]
    fn is_busy(&self, now: Instant, producer_id: i64) -> bool {
        let interval = self.interval_nanos.get();
        let mut level = self.bucket_empty_at.get().nanos_since(now);
        if self.last_request.replace((now, producer_id)) != (now, producer_id) {
            let (requests, rounds) = REQUESTS_PER_ROUND_MIN;
            level = (level + interval * rounds / requests).min(BUCKET_INTERVALS_MAX * interval);
            self.bucket_empty_at.set(now.after_nanos(level));
        }
        level >= BUCKET_INTERVALS_BUSY * interval
    }

    fn has_recent_inbound(&self, now: Instant) -> bool {
        now.nanos_since(self.inbound.get().first_at) < 3 * self.interval_nanos.get()
    }

    /// As a follower: counts a leader's message of a round, and returns when to flush its batches.
    pub fn receive(&self, now: Instant) -> Acknowledgement {
        let interval = self.interval_nanos.get();
        let mut round = match self.has_recent_inbound(now) {
            true => self.inbound.get(),
            false => Inbound::default(),
        };
        if now >= round.first_at.after_nanos(interval / 2) {
            round = Inbound {
                first_at: now,
                received: 0,
                expected: round.received.max(round.previous),
                previous: round.received,
            };
        }
        round.received += 1;
        self.inbound.set(round);
        match round.received < round.expected {
            true => Acknowledgement::InRound {
                send_by: now,
                flush_by: round.first_at.after_nanos(interval / FLUSH_DELAY_DIVISOR),
            },
            false => Acknowledgement::AfterFlush,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant(0).after_ms(ms)
    }

    fn every_20_ms() -> Rounds {
        let rounds = Rounds::default();
        rounds.set_interval_ms(20);
        rounds
    }

    fn deadlines_ms(acknowledgement: Acknowledgement) -> Option<[u64; 2]> {
        let Acknowledgement::InRound { send_by, flush_by } = acknowledgement else {
            return None;
        };
        Some([send_by, flush_by].map(|it| it.0 / 1_000_000))
    }

    /// The deadlines of the last batch, after three batches of each producer.
    fn join(rounds: &Rounds, now_ms: u64, wall_clock_ms: u64, producers: i64) -> Option<[u64; 2]> {
        let clocks = || (wall_clock_ms * 1_000_000, at(now_ms));
        (0..3 * producers).fold(None, |_, batch| {
            deadlines_ms(rounds.join_at(at(now_ms), batch / 3, clocks))
        })
    }

    #[test]
    fn rounds_follow_the_wall_clock_and_a_step_of_it_delays_no_batch_beyond_the_interval() {
        let rounds = every_20_ms();
        let starts = [(100, 903), (110, 7), (117, 20), (140, 9_999)]
            .map(|(now_ms, wall_clock_ms)| join(&rounds, now_ms, wall_clock_ms, 9));
        assert_eq!(starts, [117, 117, 137, 141].map(|ms| Some([ms, ms])));
        rounds.set_interval_ms(0);
        assert_eq!(join(&rounds, 150, 150, 9), None);
    }

    #[test]
    fn requests_wait_only_while_a_round_would_hold_several() {
        let rounds = every_20_ms();
        let waiting = |from_ms: u64, gap_ms: u64| {
            let times = (0..100).map(|number| from_ms + number * gap_ms);
            times.filter_map(|ms| join(&rounds, ms, ms, 1)).count()
        };
        assert_eq!(waiting(1_000, 15), 0);
        assert!(waiting(3_000, 10) > 80);
        assert!(waiting(4_000, 25) < 10);
    }

    #[test]
    fn a_flush_waits_for_as_many_leaders_as_the_last_rounds_had() {
        let rounds = every_20_ms();
        let receive = |ms| deadlines_ms(rounds.receive(at(ms))).map(|[_, flush_by]| flush_by);
        assert_eq!([100, 101, 102].map(receive), [None; 3]);
        assert_eq!([120, 121, 122].map(receive), [Some(125), Some(125), None]);
        assert_eq!(join(&rounds, 130, 130, 9), Some([140, 145]));
        assert_eq!([140, 160, 180].map(receive), [Some(145), Some(165), None]);
        assert_eq!([181, 300].map(receive), [None; 2]);
        assert_eq!(join(&rounds, 390, 390, 9), Some([400, 400]));
    }
}
