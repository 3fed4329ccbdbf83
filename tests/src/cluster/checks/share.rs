//! The invariants of a share group.
//!
//! 1. Within a leader epoch, a record has at most one holder.
//! 2. A record is not delivered after its acceptance or rejection was confirmed, unless an unclean election came in between.
//! 3. The start offset passes only records that were accepted, have a dead letter, or are deleted.
//! 4. The window and the delivery counts are bounded.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

use dataplane::io::Instant;
use dataplane::messages::share::AckKind;

use crate::cluster::by_id::Place;
use crate::cluster::client::Produced;
use crate::cluster::transactional::{is_marker, is_transactional};

pub const DELIVERIES_MAX: i16 = 4;
pub const LOCKS_MAX: i64 = 100;
pub const LOCK_MS: u64 = 15_000;
/// The window may exceed its limit by one batch.
const BATCH_RECORDS_MAX: i64 = 10;

/// What was true when a request was sent, or when its response arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    pub at: Instant,
    /// The leader epoch of the last claim at the controllers, and the start offset there.
    pub claim_epoch: i32,
    pub start: i64,
    /// An upper bound of the oldest offset that is neither finished nor deleted.
    pub window_start_max: i64,
    /// The leader epoch of the last unclean election.
    pub counts_from: i32,
}

/// One delivery of one offset.
#[derive(Clone, Debug)]
pub struct Hold {
    pub member: String,
    pub offset: i64,
    pub deliveries: i16,
    /// `None` for a gap.
    pub record: Option<Produced>,
    /// Of the fetch and of its response.
    pub moments: [Moment; 2],
}

#[derive(Default)]
pub struct Shares {
    pub is_read_committed: Cell<bool>,
    partitions: RefCell<BTreeMap<Place, Partition>>,
}

#[derive(Default)]
struct Partition {
    /// The member and the moments of each offset's last delivery.
    last: BTreeMap<i64, (String, [Moment; 2])>,
    /// Offsets with the leader epochs of their records, whether or not the acceptance was confirmed.
    accepted: BTreeSet<(i64, i32)>,
    confirmed: BTreeMap<i64, Moment>,
}

impl Shares {
    pub fn note_delivered(&self, place: &Place, hold: &Hold, has_gaps: bool) {
        let Hold {
            offset,
            moments: [sent, received],
            ..
        } = *hold;
        assert!(
            (1..=DELIVERIES_MAX).contains(&hold.deliveries),
            "{place}: {hold:?}"
        );
        assert!(
            has_gaps || hold.record.is_some(),
            "{place}@{offset} was acquired but not sent"
        );
        let is_same_log = sent.counts_from == received.counts_from;
        let is_in_window = offset - LOCKS_MAX - BATCH_RECORDS_MAX < received.window_start_max;
        assert!(
            has_gaps || !is_same_log || is_in_window,
            "{place}: beyond the window: {hold:?}"
        );
        self.with(place, |partition| {
            if let Some(confirmed) = partition.confirmed.get(&offset) {
                let is_excused = sent.at < confirmed.at || confirmed.counts_from != received.counts_from;
                assert!(is_excused, "{place}@{offset} was delivered after its confirmation at {confirmed:?}: {hold:?}");
            }
            partition.last.insert(offset, (hold.member.clone(), hold.moments));
        });
    }

    /// Returns a description of a delivery to another member while one of these locks should have lasted. That is a fault if the
    /// session turns out to be alive.
    pub fn note_sent(&self, place: &Place, acks: &[(Hold, AckKind)]) -> Option<String> {
        self.with(place, |partition| {
            let accepted = acks.iter().filter(|(_, kind)| *kind == AckKind::Accept);
            partition.accepted.extend(
                accepted.filter_map(|(hold, _)| {
                    Some((hold.offset, hold.record.as_ref()?.leader_epoch))
                }),
            );
            acks.iter().find_map(|(hold, _)| {
                let (other, [requested, received]) = &partition.last[&hold.offset];
                let sent = hold.moments[0];
                // A response that arrives late may carry locks of the epoch of its request.
                let is_same_epoch = requested.claim_epoch >= sent.claim_epoch
                    && received.claim_epoch == sent.claim_epoch;
                let is_rival = *other != hold.member
                    && is_same_epoch
                    && received.at < sent.at.after_ms(LOCK_MS);
                is_rival.then(|| {
                    format!(
                        "{place}@{} went to {other} between {requested:?} and {received:?}, after {hold:?}",
                        hold.offset
                    )
                })
            })
        })
    }

    pub fn note_confirmed(&self, place: &Place, acks: &[(Hold, AckKind)], received: Moment) {
        self.with(place, |partition| {
            for (hold, _) in acks.iter().filter(|(_, kind)| *kind != AckKind::Release) {
                // A leader from before an unclean election may still serve, and confirm, until its successor claims the state.
                if hold.moments[0].claim_epoch >= received.counts_from {
                    partition.confirmed.insert(hold.offset, received);
                }
            }
        });
    }

    /// The start offset has passed these records. One with a dead letter is excused, and one that a replica may have removed.
    pub fn check_finished(
        &self,
        place: &Place,
        records: &[Produced],
        is_excused: impl Fn(i64) -> bool,
    ) {
        let may_be_skipped = |it: &Produced| {
            is_marker(&it.value) || (self.is_read_committed.get() && is_transactional(&it.value))
        };
        self.with(place, |partition| {
            for Produced {
                offset,
                leader_epoch,
                ..
            } in records.iter().filter(|it| !may_be_skipped(it))
            {
                let is_finished =
                    partition.accepted.contains(&(*offset, *leader_epoch)) || is_excused(*offset);
                assert!(
                    is_finished,
                    "{place}@{offset} was neither accepted nor dead-lettered; last delivery: {:?}",
                    partition.last.get(offset)
                );
            }
        });
    }

    fn with<T>(&self, place: &Place, action: impl FnOnce(&mut Partition) -> T) -> T {
        action(
            self.partitions
                .borrow_mut()
                .entry(place.clone())
                .or_default(),
        )
    }
}
