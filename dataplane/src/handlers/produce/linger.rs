//! Detects a producer that lingers: one that collects records for some milliseconds, and then sends them whether it has a response or not.
//!
//! Such a producer has chosen efficiency over latency, so its batches may wait for a replication round (`partition/rounds.rs`). A producer
//! that sends as fast as it is acknowledged must not wait, because that would lower its throughput.

use std::cell::Cell;

use crate::io::Instant;

/// A producer lingers if its requests span this much time on average.
const SPAN_MICROS_MIN: u64 = 2_000;

/// With these, it takes at least three requests to start lingering, and a few more to stop.
const SPAN_MICROS_MAX: u64 = 8_000;
const REQUESTS_IN_MEAN: u64 = 8;

/// A request that does not wait for an earlier one's response counts for this many requests.
const OVERLAP_REQUESTS: u32 = 512;

/// A producer overlaps its requests only if a response takes longer than its linger. To find out whether it would, this many of its
/// requests may wait without that evidence.
const PROBE_REQUESTS: u32 = 48;

/// The requests between two probes. That grows fourfold with each probe that shows no overlap.
const PROBE_GAP_REQUESTS_MIN: u32 = 512;
const PROBE_GAP_REQUESTS_MAX: u32 = 32 * 1024;

/// A larger request is efficient by itself.
const REQUEST_BYTES_MAX: usize = 16 * 1024;

/// Timestamps further from the broker's clock show a backlog, or say nothing about when the records were sent.
const AGE_MS_MAX: u64 = 100;

/// The range of the timestamps in one request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Timestamps(Option<(i64, i64)>);

impl Timestamps {
    #[inline]
    pub(super) fn add(&mut self, first: i64, max: i64) {
        let (oldest, newest) = self.0.unwrap_or((first, max));
        self.0 = Some((oldest.min(first), newest.max(max)));
    }
}

/// The recent requests of one connection.
#[derive(Default)]
pub(crate) struct Linger {
    last_received: Cell<Instant>,
    mean_span_micros: Cell<u64>,
    overlap: Cell<Overlap>,
}

/// Whether a producer sends requests without waiting for earlier responses. All fields count requests.
#[derive(Clone, Copy, Default)]
struct Overlap {
    /// What is left of [`OVERLAP_REQUESTS`] or [`PROBE_REQUESTS`].
    credit: u32,
    until_probe: u32,
    probe_gap: u32,
}

impl Overlap {
    const SEEN: Overlap = Overlap {
        credit: OVERLAP_REQUESTS,
        until_probe: 0,
        probe_gap: 0,
    };

    /// After a request that has shown no overlap. `may_probe`: the producer's requests span enough time.
    #[inline]
    fn unseen(mut self, may_probe: bool) -> Overlap {
        if self.credit > 0 {
            self.credit -= 1;
        } else if self.until_probe > 0 {
            self.until_probe -= 1;
        } else if may_probe {
            self.probe_gap =
                (4 * self.probe_gap).clamp(PROBE_GAP_REQUESTS_MIN, PROBE_GAP_REQUESTS_MAX);
            (self.credit, self.until_probe) = (PROBE_REQUESTS, self.probe_gap);
        }
        self
    }
}

impl Linger {
    /// Whether the batches of the next request, of this size, may wait.
    #[inline]
    pub(crate) fn may_wait(&self, request_bytes: usize) -> bool {
        request_bytes <= REQUEST_BYTES_MAX
            && self.mean_span_micros.get() >= SPAN_MICROS_MIN
            && self.overlap.get().credit > 0
    }

    /// A request spans the time between its records, but no more than the time since the request before it.
    ///
    /// `overlaps`: an earlier request has no response yet. That shows nothing if the producer sent both together.
    #[inline]
    pub(crate) fn note(
        &self,
        timestamps: Timestamps,
        received: Instant,
        wall_clock_ms: i64,
        overlaps: bool,
    ) {
        let gap_micros = received.nanos_since(self.last_received.replace(received)) / 1_000;
        let is_recent = |(_, newest): &(i64, i64)| newest.abs_diff(wall_clock_ms) <= AGE_MS_MAX;
        let mean = timestamps.0.filter(is_recent).map(|(oldest, newest)| {
            let span = newest.abs_diff(oldest).saturating_mul(1_000);
            let span = span.min(gap_micros).min(SPAN_MICROS_MAX);
            (self.mean_span_micros.get() * (REQUESTS_IN_MEAN - 1) + span) / REQUESTS_IN_MEAN
        });
        self.mean_span_micros.set(mean.unwrap_or(0));
        self.overlap
            .update(|overlap| match overlaps && gap_micros >= SPAN_MICROS_MIN {
                true => Overlap::SEEN,
                false => overlap.unseen(mean >= Some(SPAN_MICROS_MIN)),
            });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The milliseconds since the last request, between its records and of its age, and whether an earlier one has no response yet.
    type Request = (u64, i64, i64, bool);

    const LINGERING: [Request; 3] = [(6, 4, 1, false), (6, 1, 5, true), (5, 5, 0, false)];

    /// Whether a small request may wait after these.
    fn lingers(requests: &[Request]) -> bool {
        let (linger, mut now) = (Linger::default(), Instant(0));
        for (gap, span, age, overlaps) in requests {
            now = now.after_ms(*gap);
            let mut timestamps = Timestamps::default();
            timestamps.add(-age, -age);
            timestamps.add((-age).saturating_sub(*span), -age - 1);
            linger.note(timestamps, now, 0, *overlaps);
        }
        assert!(!linger.may_wait(REQUEST_BYTES_MAX + 1));
        linger.may_wait(REQUEST_BYTES_MAX)
    }

    fn lingers_after_lingering(requests: &[Request]) -> bool {
        lingers(&[&LINGERING.repeat(10), requests].concat())
    }

    #[test]
    fn a_producer_that_sends_current_records_by_a_timer_lingers() {
        assert!(lingers(&[(6, 4, 1, false); 10]), "a probe");
        assert!(lingers_after_lingering(&[]));
        assert!(lingers_after_lingering(&[(6, 4, 1, false); 30]));
    }

    #[test]
    fn a_producer_without_linger_does_not_even_after_a_pause() {
        let steady = [(6, 1, 0, true); 30];
        assert!(!lingers(
            &[&steady[..], &[(900, i64::MAX, 0, true)]].concat()
        ));
        assert!(!lingers_after_lingering(&steady));
    }

    #[test]
    fn a_producer_that_waits_for_its_responses_does_not() {
        assert!(!lingers(&[(6, 900, 0, false); 60]));
        assert!(!lingers_after_lingering(&[(6, 4, 1, false); 600]));
        let two_and_a_flush = [(9, 9, 0, false), (0, 9, 0, true)];
        assert!(!lingers(&two_and_a_flush.repeat(30)));
    }

    #[test]
    fn probes_become_rare_while_they_show_no_overlap() {
        let (mut overlap, mut probes, mut held) = (Overlap::default(), Vec::new(), 0);
        for request in 0..100_000 {
            overlap = overlap.unseen(true);
            probes.extend((overlap.credit == PROBE_REQUESTS).then_some(request));
            held += u32::from(overlap.credit > 0);
        }
        assert_eq!(probes, [0, 561, 2_658, 10_899, 43_716, 76_533]);
        assert_eq!(held, 6 * PROBE_REQUESTS);
        assert_eq!(Overlap::default().unseen(false).credit, 0);
    }

    #[test]
    fn a_producer_that_is_limited_by_its_requests_in_flight_or_has_a_backlog_does_not() {
        let five_in_flight = [50, 0, 0, 0, 0].map(|gap| (gap, 9, 0, true));
        assert!(!lingers(&five_in_flight.repeat(20)));
        assert!(!lingers_after_lingering(&[(6, 4, 101, true)]));
    }
}
