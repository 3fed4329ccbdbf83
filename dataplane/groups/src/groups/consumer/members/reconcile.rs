//! Moves one member towards its target assignment without ever giving a partition two owners (Kafka's `CurrentAssignmentBuilder`).

use super::{Member, Members, Owner, Owners};
use crate::groups::classic::NEVER;
use crate::groups::consumer::assignors::Topics;
use crate::io::Instant;
use crate::messages::consumer_group::Partitions;
use crate::messages::group::Name;

/// What a member's request means for its assignment.
pub(crate) struct Report<'a> {
    /// The partitions that it says it still owns; `None` if it does not say.
    pub(crate) owned: Option<&'a Partitions>,
    pub(crate) has_resubscribed: bool,
}

impl Report<'_> {
    fn may_own_any(&self, partitions: &Partitions) -> bool {
        !partitions.is_empty()
            && self
                .owned
                .is_none_or(|owned| !owned.is_disjoint(partitions))
    }
}

impl Members {
    /// `epoch` is that of the target assignment. Returns whether the member has changed.
    pub(crate) fn reconcile(
        &mut self,
        now: Instant,
        id: &Name,
        epoch: i32,
        report: &Report<'_>,
    ) -> bool {
        let Some(member) = self.by_id.get_mut(id) else {
            return false;
        };
        if member.is_settled(epoch) && !report.has_resubscribed {
            return false;
        }
        self.totals.subtract(&member.share());
        let topics = self.subscriptions.topics(member.subscription);
        if report.has_resubscribed {
            // The next target assignment may not be due yet.
            member
                .target
                .retain(|(topic, _)| topics.contains_key(topic));
        }
        let has_changed = match report.may_own_any(&member.revoking) {
            true => report.has_resubscribed && member.revoke_unsubscribed(topics),
            false => member.advance(now, id, epoch, report, &mut self.owners),
        };
        self.totals.add(&member.share());
        has_changed
    }
}

impl Member {
    /// Adds to a revocation that is in progress.
    fn revoke_unsubscribed(&mut self, topics: &Topics) -> bool {
        let assigned = std::mem::take(&mut self.assigned).into_iter();
        let dropped: Partitions;
        (self.assigned, dropped) = assigned.partition(|(topic, _)| topics.contains_key(topic));
        self.revoking.extend(&dropped);
        !dropped.is_empty()
    }

    /// For a member that has revoked all that it was told to.
    fn advance(
        &mut self,
        now: Instant,
        id: &Name,
        epoch: i32,
        report: &Report<'_>,
        owners: &mut Owners,
    ) -> bool {
        let before = (self.epoch, self.assigned.len(), self.awaits);
        let mut released = std::mem::take(&mut self.revoking);
        self.revoked_by = NEVER;
        let mut unwanted: Partitions = self.assigned.difference(&self.target).copied().collect();
        self.assigned.retain(|one| !unwanted.contains(one));
        match report.may_own_any(&unwanted) {
            true => self.revoking = unwanted,
            false => released.append(&mut unwanted),
        }
        for one in &released {
            owners.remove(one);
        }
        if !self.revoking.is_empty() {
            // It stays at its epoch until it has revoked them.
            self.revoked_by = now.after_ms(self.rebalance_ms);
            self.move_to(self.epoch);
            return true;
        }
        let missing = self.target.difference(&self.assigned).copied();
        let (taken, free): (Vec<_>, Vec<_>) = missing.partition(|one| owners.contains_key(one));
        self.awaits = !taken.is_empty();
        for one in free {
            let (id, since) = (id.clone(), epoch);
            owners.insert(one, Owner { id, since });
            self.assigned.insert(one);
        }
        let after = (epoch, self.assigned.len(), self.awaits);
        self.move_to(epoch);
        !released.is_empty() || before != after
    }

    fn move_to(&mut self, epoch: i32) {
        // A member that may never have learnt its current epoch can only come back with the one before.
        if !self.is_unacknowledged {
            self.previous_epoch = self.epoch;
        }
        self.epoch = epoch;
    }
}
