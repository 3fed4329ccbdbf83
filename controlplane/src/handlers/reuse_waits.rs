//! The waits of `name_reuse.rs` for brokers to stop taking writes. Only the leader's memory has them.

use control_api::ids::BrokerId;
use control_api::image::BrokerRecord;
use control_api::isolation::REUSE_WAIT_MS;
use std::collections::BTreeMap;
use std::time::Duration;

/// For each broker, oldest first.
#[derive(Default)]
pub(super) struct ReuseWaits(BTreeMap<BrokerId, Vec<Wait>>);

struct Wait {
    /// It covers the deletions up to this index.
    index: u64,
    is_fenced: bool,
    end: Duration,
}

impl ReuseWaits {
    pub(super) fn retain(&mut self, keeps: impl Fn(&BrokerId) -> bool) {
        self.0.retain(|id, _| keeps(id));
    }

    /// Starts a wait at the current `index`, unless one covers the deletion.
    pub(super) fn has_waited(
        &mut self,
        broker: &BrokerRecord,
        deleted_at: u64,
        index: u64,
        now: Duration,
    ) -> bool {
        let waits = self.0.entry(broker.id).or_default();
        // A broker keeps its peers' support until they know that it is fenced.
        waits.retain(|it| it.is_fenced == broker.fenced);
        let ended = waits.partition_point(|it| it.end <= now);
        waits.drain(..ended.saturating_sub(1));
        if let Some(wait) = waits.iter().find(|it| it.index >= deleted_at) {
            return wait.end <= now;
        }
        waits.push(Wait {
            index,
            is_fenced: broker.fenced,
            end: now + Duration::from_millis(REUSE_WAIT_MS),
        });
        false
    }
}
