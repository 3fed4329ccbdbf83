//! What must hold at each step of replication. Builds with debug assertions check it, so that the
//! simulator stops at the step that is wrong.
//!
//! These are conditions on this broker's own state. A wrong frame from a peer gets a refusal.

use super::leader::{Standing, Wanted};
use crate::io::Io;
use crate::log::{Appended, Offset};
use crate::partition::Partition;
use crate::partition::leader::watermark::Stored;
use std::ops::Range;

/// A leader is about to send the batches with these offsets.
pub(super) fn sending<I: Io>(partition: &Partition<I>, offsets: Range<Offset>) {
    debug_assert!(!offsets.is_empty(), "a send must advance: {offsets:?}");
    debug_assert!(
        offsets.end <= partition.log_end(),
        "a leader must not send past its log end offset: {offsets:?}"
    );
}

/// A follower has appended a batch of its leader.
pub(super) fn appended<I: Io>(partition: &Partition<I>, batch: &Appended) {
    debug_assert!(!partition.leads(), "a leader must not replicate batches");
    debug_assert_eq!(
        partition.log().latest_epoch(),
        Some(batch.leader_epoch),
        "the epoch history must end with the epoch of the last batch"
    );
    debug_assert!(
        partition.high_watermark() <= batch.next_offset,
        "a follower's high watermark must not pass its last batch"
    );
}

/// A follower is about to tell its leader what it has stored.
pub(super) fn acknowledging<I: Io>(partition: &Partition<I>, stored: Stored) {
    debug_assert!(!partition.leads(), "a leader acknowledges to nobody");
    debug_assert!(
        stored.flushed <= partition.log().flushed() && stored.written <= partition.log().kept(),
        "a follower must not acknowledge more than it has stored: {stored:?}"
    );
}

/// A leader is about to propose this ISR.
pub(super) fn proposing<I: Io>(partition: &Partition<I>, standing: Standing, isr: &Wanted) {
    if !cfg!(debug_assertions) {
        return;
    }
    partition.leader().with_followers(|known| {
        let members = known
            .followers()
            .iter()
            .filter(|it| isr.in_sync.contains(&it.broker));
        for added in members.filter(|it| !it.in_sync) {
            let end = added.stored.map(|it| it.end(standing.write_caching));
            assert!(
                end >= Some(partition.high_watermark()),
                "a new ISR member lacks committed records: {added:?}"
            );
            assert!(
                end >= Some(standing.epoch_start),
                "a new ISR member lacks records of earlier epochs: {added:?}"
            );
            assert!(
                isr.joining.contains(&added.broker),
                "a new ISR member must hold back the high watermark: {added:?}"
            );
        }
    });
}
