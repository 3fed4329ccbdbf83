//! Keyed producers at maximum throughput. Like an application that blocks on a full producer buffer, it adds a record whenever an
//! acknowledgement has freed space. A record's latency counts from that moment.

use std::time::Duration;

use anyhow::Result;

use super::router::Router;
use crate::clock::{now, wall_clock_ms};
use crate::run::Run;
use crate::timer::Timer;

/// The connections run after this many records.
const TURN_RECORDS_MAX: u64 = 4096;
/// How often a full buffer is checked for space.
const FULL_PAUSE: Duration = Duration::from_micros(250);

/// Keeps up to `buffered_max` records unacknowledged until the run's time or bytes are used up.
pub async fn saturate(
    run: &Run,
    router: &Router,
    buffered_max: u64,
    value_bytes: u64,
) -> Result<()> {
    let timer = Timer::new()?;
    let mut made = 0;
    loop {
        let (at, at_ns, timestamp_ms) = (now(), run.elapsed_ns(), wall_clock_ms());
        let space = buffered_max - (made - run.counts.borrow().records);
        for _ in 0..space.min(TURN_RECORDS_MAX) {
            if !run.claim(value_bytes, at) {
                router.close();
                return Ok(());
            }
            router.append(at_ns, timestamp_ms);
            made += 1;
        }
        if run.is_over(at) {
            router.close();
            return Ok(());
        }
        router.ripen(at_ns);
        let is_full = space <= TURN_RECORDS_MAX;
        timer
            .wait(if is_full { at + FULL_PAUSE } else { at })
            .await?;
    }
}
