//! Whether every shard still runs.
//!
//! Heartbeats have a thread of their own, so they would go on beside a shard that spins, or waits in the kernel for good: the broker would stay
//! in service and be given partitions that nobody serves. Pure, as the machine is that keeps it.

use crate::io::Instant;
use crate::limits::SHARD_SILENT_MS_MAX;
use crate::partition::placement::routes::ShardId;

#[derive(Clone)]
pub(super) struct Watchdog(Vec<Watched>);

#[derive(Clone, Copy)]
enum Watched {
    Runs { heard: Instant },
    Stuck,
}

impl Watchdog {
    pub(super) fn new(shards: usize, now: Instant) -> Watchdog {
        Watchdog(vec![Watched::Runs { heard: now }; shards])
    }

    /// A shard says that it runs.
    pub(super) fn heard(&mut self, shard: ShardId, now: Instant) {
        if let Watched::Stuck = self.0[shard.0] {
            tracing::info!(shard = shard.0, "the shard is responding again");
        }
        self.0[shard.0] = Watched::Runs { heard: now };
    }

    /// The whole process did not run, so no shard could say anything.
    pub(super) fn excuse(&mut self, now: Instant) {
        for watched in &mut self.0 {
            if let Watched::Runs { heard } = watched {
                *heard = now;
            }
        }
    }

    /// Whether a shard is stuck that was not at the last look.
    pub(super) fn look(&mut self, now: Instant) -> bool {
        let before = self.stuck();
        for (shard, watched) in self.0.iter_mut().enumerate() {
            if let Watched::Runs { heard } = *watched
                && now > heard.after_ms(SHARD_SILENT_MS_MAX)
            {
                *watched = Watched::Stuck;
                tracing::error!(
                    shard,
                    "the shard is stuck; suspending heartbeats so that other brokers take over leadership until it responds"
                );
            }
        }
        self.stuck() > before
    }

    pub(super) fn stuck(&self) -> usize {
        let stuck = self.0.iter().filter(|it| matches!(it, Watched::Stuck));
        stuck.count()
    }
}
