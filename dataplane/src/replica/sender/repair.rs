//! The leader's side of repair: it answers a follower's requests, and asks for the batches that are corrupt in its own log.

use std::rc::Rc;

use wire::Records;

use super::{Fed, Sender};
use crate::io::Io;
use crate::log::Offset;
use crate::metrics::health::ReplicaEvent;
use crate::replica::outbound::Outbound;
use crate::replica::protocol::ToFollower;
use crate::replica::repair::read_for_repair;

impl<I: Io> Sender<I> {
    /// Adds the batches that a follower needs for a repair; returns how many bytes that is.
    pub(super) async fn resend(&self, fed: &Fed<I>, from: Offset, message: &mut Outbound) -> usize {
        let slot = fed.slot.get();
        let read = read_for_repair(&fed.partition, from).await;
        fed.subscription.tell();
        match read {
            Ok(read) if fed.is_current(self.follower) => {
                let records = Records::external(read.bytes);
                let repair = ToFollower::Repair { slot, records };
                message.add_with_records(&repair, read.slices, read.bytes);
                return read.bytes;
            }
            Ok(_) => {}
            Err(error) => self.note_failure(fed, error),
        }
        0
    }

    /// Asks a follower whose log was reconciled for a corrupt range. A compacted segment is rebuilt only on a follower.
    pub(super) fn request_repair(&self, fed: &Fed<I>, message: &mut Outbound) {
        let log = fed.partition.log();
        if log.corruption().corrupt_ranges().is_empty() {
            // This clears the partition's flag.
            return fed.partition.follower().request_repair();
        }
        if fed.feed.get().is_reconciled()
            && log.config().compaction.is_none()
            && !log.cleaner().was_cleaned()
            && let Some(from) = fed.repair.request(&fed.partition, &self.io)
        {
            let slot = fed.slot.get();
            message.add(&ToFollower::Resend { slot, from });
        }
    }

    /// Writes a follower's batches in place. The stream does not wait for that.
    pub(super) fn apply_repair(&self, fed: Rc<Fed<I>>, batches: Vec<u8>) {
        if !fed.is_current(self.follower) || fed.is_repairing.replace(true) {
            return;
        }
        let (shard, follower) = (self.shard.clone(), self.follower);
        self.io.spawn(async move {
            let records = Records::from_slice(&batches);
            let repaired = fed.repair.apply(&fed.partition, &records).await;
            fed.is_repairing.set(false);
            // Another follower's answer may have come first.
            if let Err(error) = repaired && !fed.partition.log().corruption().corrupt_ranges().is_empty() {
                (shard.metrics.families.replicas.health).count(ReplicaEvent::RepairFailed);
                tracing::warn!(partition = %fed.partition.identity(), %follower, %error, "cannot repair corrupt batches; retrying");
            }
        });
    }
}
