//! What a leader does when its follower refuses a partition.

use super::{Fed, Sender};
use crate::io::Io;
use crate::partition::leader::successors::Successor;
use crate::replica::protocol::{Refusal, Slot};

/// A follower that is not ready for this long is logged.
const REFUSALS_MS_MAX: u64 = 10_000;
/// A leader gets the metadata that its follower has within this time, unless it is cut off.
const METADATA_DELAY_MS_MAX: u64 = 500;

impl<I: Io> Sender<I> {
    pub(super) fn record_successor(&self, slot: Slot, successor: Successor) {
        let lease = &self.shard.partitions.lease;
        if lease.is_cut_off(self.io.now())
            && successor.broker != self.shard.broker
            && let Some(fed) = self.with_slot(slot)
        {
            lease.successors().record(fed.key, successor);
        }
    }

    pub(super) fn handle_refusal(&self, fed: &Fed<I>, refusal: Refusal) {
        if refusal == Refusal::Superseded {
            let now = self.io.now();
            let since = fed.refused_since.get().unwrap_or(now);
            let expects_metadata = now < since.after_ms(METADATA_DELAY_MS_MAX)
                && !self.shard.partitions.lease.is_cut_off(now);
            fed.partition
                .leader()
                .note_superseded(fed.epoch, self.follower, expects_metadata);
        }
        if matches!(refusal, Refusal::Failed | Refusal::Committed) {
            fed.partition.leader().unheard(fed.epoch, self.follower);
        }
        if refusal == Refusal::Committed && fed.is_extended.get() {
            fed.partition.verification().retry_hand_over();
            self.begin_hand_over(fed);
        }
        self.note_refusal(fed, refusal);
        fed.change(|feed| feed.refused(refusal, self.io.now()));
        if refusal == Refusal::NotYet
            && fed.partition.leader().counts_on(self.follower)
            && let Some(since) = fed.refused_since.get()
        {
            fed.change(|feed| feed.retry_early(since, self.io.now()));
        }
        fed.subscription.tell();
    }

    /// A follower's metadata is often a moment behind or ahead, so those refusals count only when they last.
    fn note_refusal(&self, fed: &Fed<I>, refusal: Refusal) {
        let now = self.io.now();
        let since = fed.refused_since.get().unwrap_or(now);
        let is_lasting = now >= since.after_ms(REFUSALS_MS_MAX);
        let cause = match refusal {
            Refusal::NotYet if is_lasting => {
                "the follower's log is not open, or its metadata is behind"
            }
            Refusal::Superseded if is_lasting => "the follower knows a newer leader epoch",
            Refusal::NotYet | Refusal::Superseded => return fed.refused_since.set(Some(since)),
            Refusal::Failed => "the follower cannot store the records; see its log",
            Refusal::Committed => "the follower holds committed records that this leader lacks",
        };
        fed.refused_since.set(None);
        self.note_failure(fed, cause);
    }
}
