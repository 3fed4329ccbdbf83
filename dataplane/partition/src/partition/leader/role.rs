//! What a leader knows about its followers: what each has stored, and whether it is in the ISR.

use std::rc::Rc;

use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};

use crate::io::Io;
use crate::log::{Log, Offset};
use crate::partition::leader::watermark::{Follower, Stored, Watermark};
use crate::partition::leadership::{Leadership, Tenure};
use crate::partition::maintenance::worklist::Task;

/// A replica that does not lead, or leads alone, has no followers.
pub struct LeaderRole<'a, I: Io> {
    pub(crate) log: &'a Log<I>,
    pub(crate) leadership: &'a Rc<Leadership>,
}

impl<I: Io> LeaderRole<'_, I> {
    /// A follower has stored the log so far, in this leader epoch.
    pub fn acknowledged(&self, epoch: LeaderEpoch, follower: BrokerId, stored: Stored) {
        if epoch == self.leadership.epoch() {
            let note = |watermark: &mut Watermark| watermark.acknowledged(follower, stored);
            if self.leadership.with_watermark(note).is_some() {
                self.log.tell_owner();
            }
        }
    }

    /// Nobody knows any more what a follower has stored.
    pub fn unheard(&self, epoch: LeaderEpoch, follower: BrokerId) {
        if epoch == self.leadership.epoch() {
            let forget = |watermark: &mut Watermark| watermark.forget(follower);
            self.leadership.with_watermark(forget);
            self.leadership.worklists.join(Task::Isr);
        }
    }

    /// A follower refuses this epoch's batches, because it knows a newer one.
    pub fn note_superseded(&self, epoch: LeaderEpoch, follower: BrokerId, expects_metadata: bool) {
        if epoch != self.leadership.epoch() || !self.counts_on(follower) {
            return;
        }
        let tenure = match expects_metadata {
            true => Tenure::Superseded,
            false => Tenure::Deposed,
        };
        if self.leadership.tenure.get() < tenure {
            self.leadership.tenure.set(tenure);
            self.leadership.wake_all();
        }
    }

    /// While the leader is resigning, it acknowledges only what the whole ISR has.
    pub fn set_resigning(&self, is_resigning: bool) {
        if self.leadership.tenure.get() <= Tenure::Resigning {
            self.leadership.tenure.set(if is_resigning {
                Tenure::Resigning
            } else {
                Tenure::Stable
            });
        }
    }

    /// Whether this member of the ISR has every record that was acknowledged, also with `acks=1`.
    pub fn has_all_acknowledged(&self, broker: BrokerId) -> bool {
        let stored = self
            .follower(broker)
            .and_then(|it| it.stored)
            .unwrap_or_default();
        stored.written.max(self.log.high_watermark()) >= self.leadership.leader_acked_end.get()
    }

    /// What is known of the followers; `None` if there are none.
    pub fn with_followers<R>(&self, look: impl FnOnce(&Watermark) -> R) -> Option<R> {
        self.leadership.with_watermark(|watermark| look(watermark))
    }

    /// Whether this broker leads a replica of that one.
    pub fn has_follower(&self, broker: BrokerId) -> bool {
        self.follower(broker).is_some()
    }

    /// Whether the other broker's replica is in sync, or may be at any moment, so that producers wait for it.
    pub fn counts_on(&self, broker: BrokerId) -> bool {
        self.follower(broker)
            .is_some_and(|follower| follower.in_sync || follower.proposed)
    }

    /// Whether the follower's removal from the ISR was proposed.
    pub fn is_lagging(&self, broker: BrokerId) -> bool {
        self.follower(broker).is_some_and(|it| it.lagging)
    }

    /// The followers in the ISR that are not among these are proposed for removal.
    pub fn keep_only(&self, members: &[BrokerId]) {
        self.leadership.with_watermark(|it| it.keep_only(members));
    }

    /// Whether it is known what a follower has stored.
    pub fn has_heard(&self, broker: BrokerId) -> bool {
        let follower = self.follower(broker);
        follower.is_some_and(|follower| follower.stored.is_some())
    }

    /// One of these brokers from which a client can go on at this offset. What is in the oldest segment others may have
    /// deleted already.
    pub fn nearer_replica(&self, near: &[BrokerId], offset: Offset) -> Option<BrokerId> {
        if near.is_empty() || self.log.is_in_oldest_segment(offset) {
            return None;
        }
        let best = |known: &Watermark| {
            let followers = known.followers().iter();
            let there = followers.filter(|it| it.in_sync && near.contains(&it.broker));
            let has_it = there.filter_map(|it| Some((it.stored?.written, it.broker)));
            has_it.filter(|(end, _)| *end >= offset).max()
        };
        let (_, broker) = self.with_followers(best).flatten()?;
        Some(broker)
    }

    pub(crate) fn follower(&self, broker: BrokerId) -> Option<Follower> {
        let find = |known: &Watermark| {
            let mut followers = known.followers().iter();
            followers.find(|it| it.broker == broker).copied()
        };
        self.with_followers(find).flatten()
    }

    pub fn followers(&self) -> Vec<BrokerId> {
        let brokers = |known: &Watermark| known.followers().iter().map(|it| it.broker).collect();
        self.with_followers(brokers).unwrap_or_default()
    }

    /// Where the epoch of a leader with followers began, and the partition epoch that it knows.
    pub fn led_since(&self) -> Option<(Offset, PartitionEpoch)> {
        self.leadership.led_since()
    }

    /// These followers may join the ISR at any moment, so the high watermark waits for them.
    pub fn propose(&self, joining: &[BrokerId]) {
        let propose = |watermark: &mut Watermark| {
            joining.iter().for_each(|broker| watermark.propose(*broker))
        };
        self.leadership.with_watermark(propose);
    }
}
