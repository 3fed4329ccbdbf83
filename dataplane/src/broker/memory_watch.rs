//! The thread that returns freed memory to the system, and that raises the
//! [memory pressure](dataplane_base::io::pressure) when the broker nears its limit.

use super::sizing::Sizing;
use crate::limits::FREED_MEMORY_KEPT;
use anyhow::Context;
use dataplane_base::io::pressure;
use process_support::host_memory::unreclaimable_bytes;
use prometheus::IntGauge;
use std::thread;
use std::time::{Duration, Instant};

/// A shard touches new memory at most this fast. The thread checks before they can reach the limit.
const SHARD_BYTES_PER_SECOND: f64 = 1e9;
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// Under pressure, freed memory is returned this often. That can delay allocations.
const TRIM_INTERVAL_MIN: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
struct Threshold {
    bytes: usize,
    /// The part that is never freed.
    tail_bytes: usize,
    shards: usize,
}

pub(super) fn start(sizing: &Sizing, gauge: IntGauge) -> anyhow::Result<()> {
    unreclaimable_bytes().context("cannot read the memory in use from /proc/self/status")?;
    let threshold = Threshold {
        bytes: sizing.pressure_bytes(),
        tail_bytes: sizing.tail_bytes + sizing.tail_bytes_extra,
        shards: sizing.shards,
    };
    let thread = thread::Builder::new().name("memory".to_owned());
    let started = thread.spawn(move || watch(threshold, &gauge));
    started.map(drop).context("cannot start a thread")
}

#[expect(clippy::disallowed_methods, reason = "this thread is not a shard")]
fn watch(threshold: Threshold, gauge: &IntGauge) {
    let mut trimmed = Instant::now();
    let mut next_warning = trimmed;
    let mut used = 0;
    loop {
        // Reading fails while the process is out of file descriptors.
        used = unreclaimable_bytes().unwrap_or(used);
        let is_high = threshold.is_high(used, pressure::is_high());
        pressure::set_high(is_high);
        gauge.set(is_high.into());
        let now = Instant::now();
        if is_high && now >= next_warning {
            next_warning = now + WARNING_INTERVAL;
            tracing::warn!(
                used_mib = used >> 20,
                "memory is nearly full: requests wait, and new connections and groups may be refused; raise --memory"
            );
            if let Err(error) = ring::allocations::stop_using_huge_pages() {
                tracing::warn!(%error, "cannot turn huge pages off: freed memory may stay in use");
            }
        }
        let trim_interval = if is_high {
            TRIM_INTERVAL_MIN
        } else {
            FREED_MEMORY_KEPT
        };
        if now >= trimmed + trim_interval {
            trimmed = now;
            ring::allocations::give_back_freed();
        }
        thread::sleep(threshold.interval(used));
    }
}

impl Threshold {
    fn is_high(self, used: usize, was_high: bool) -> bool {
        let working = self.bytes.saturating_sub(self.tail_bytes);
        let hysteresis = if was_high { working / 16 } else { 0 };
        used > self.bytes - hysteresis
    }

    fn interval(self, used: usize) -> Duration {
        let headroom = self.bytes.saturating_sub(used) as f64;
        let seconds = headroom / (SHARD_BYTES_PER_SECOND * self.shards as f64);
        Duration::from_secs_f64(seconds).clamp(INTERVAL_MIN, FREED_MEMORY_KEPT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLD: Threshold = Threshold {
        bytes: 16_000_000_000,
        tail_bytes: 0,
        shards: 2,
    };

    #[test]
    fn pressure_ends_below_the_use_at_which_it_begins() {
        let used = [14_900_000_000, 15_500_000_000, 16_100_000_000];
        let rising = used.map(|it| THRESHOLD.is_high(it, false));
        let falling = used.map(|it| THRESHOLD.is_high(it, true));
        assert_eq!(rising, [false, false, true]);
        assert_eq!(falling, [false, true, true]);
    }

    #[test]
    fn pressure_can_end_beside_a_large_tail() {
        let threshold = Threshold {
            tail_bytes: 15_000_000_000,
            ..THRESHOLD
        };
        assert!(!threshold.is_high(15_500_000_000, true));
    }

    #[test]
    fn checks_are_frequent_only_near_the_threshold() {
        let used = [0, 14_000_000_000, 17_000_000_000];
        let expected = [FREED_MEMORY_KEPT, Duration::from_secs(1), INTERVAL_MIN];
        assert_eq!(used.map(|it| THRESHOLD.interval(it)), expected);
    }
}
