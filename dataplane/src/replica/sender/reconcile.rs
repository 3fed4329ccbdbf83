//! Compares a follower's log with the leader's, and either truncates the follower or hands the partition to it.

use super::{Fed, Sender};
use crate::io::Io;
use crate::log::{EpochStart, Offset};
use crate::metrics::health::ReplicaEvent;
use crate::replica::divergence::{self, History};
use crate::replica::protocol::{Refusal, ToFollower};
use crate::shard::recovery::new_epochs::is_verified_by_election;

impl<I: Io> Sender<I> {
    /// Tells the follower where to truncate, unless the partition is to be handed to it.
    pub(super) fn reconcile(&self, fed: &Fed<I>, theirs: History<'_>, lacks_prefix: bool) {
        let (partition, slot) = (&fed.partition, fed.slot.get());
        let uncertain = partition.log().corruption().ranges_before_epochs();
        let epochs = divergence::with_known_starts(partition.epochs(), &uncertain, theirs);
        let ours = History {
            log_start: partition.log_start(),
            log_end: partition.log_end(),
            epochs: &epochs,
        };
        let epoch = fed.epoch;
        let may_hand_over = !is_verified_by_election(&self.shard.image(), fed.key);
        let elected = partition
            .leader()
            .led_since()
            .filter(|_| may_hand_over && !lacks_prefix);
        let elected = elected.map(|(start, _)| EpochStart { epoch, start });
        (fed.is_extended).set(elected.is_some_and(|it| divergence::extends(ours, theirs, it)));
        let is_emptied = divergence::is_emptied_beyond(ours, theirs);
        // A leader that got the partition by a hand-over is not known to be complete, and an eligible replica is.
        let is_ahead =
            elected.is_some_and(|it| is_emptied || divergence::has_newer_records(ours, theirs, it));
        let is_newer = |it: EpochStart| {
            is_ahead
                && (it.start == ours.log_end || partition.verification().may_lack_records())
                && !partition
                    .truncation_guard()
                    .holds_committed_from(divergence::common_end(ours, theirs))
        };
        let should_lead = fed.is_extended.get() && partition.verification().may_lack_records()
            || elected.is_some_and(is_newer)
                && (is_emptied && partition.leader().counts_on(self.follower)
                    || self.is_eligible(fed));
        if should_lead {
            self.begin_hand_over(fed);
        }
        if partition.verification().successor() == Some(self.follower) {
            let common_end = divergence::common_end(ours, theirs);
            if let Some(before) = partition
                .deletion()
                .deletion_for_successor(theirs.log_start, common_end)
            {
                ToFollower::Delete { slot, before }.write(&mut self.orders.borrow_mut());
            }
        }
        let in_sync = partition.leader().counts_on(self.follower) && !fed.is_extended.get();
        // An eligible replica that retention has emptied keeps its end. If it copied from our start and were elected meanwhile, it
        // would reuse offsets.
        let would_regress = !lacks_prefix
            && theirs.log_start > ours.log_start
            && divergence::resume_point(ours, theirs, in_sync).is_none()
            && divergence::resume_point(ours, theirs, !fed.is_extended.get()).is_some();
        let in_sync = if would_regress {
            self.is_eligible(fed)
        } else {
            in_sync
        };
        // The logs may part anywhere in such a range, which only its repair will tell.
        let last_common = Offset(divergence::common_end(ours, theirs).0.saturating_sub(1));
        let is_uncertain = uncertain.iter().any(|it| it.contains(&last_common));
        if would_regress && in_sync {
            tracing::info!(partition = %partition.identity(), follower = %self.follower, "an eligible replica that retention has emptied keeps its log end");
        }
        let resume = divergence::resume_point(ours, theirs, in_sync);
        let at = resume.unwrap_or(ours.log_start);
        let producers = &if divergence::lacks_producers(resume, theirs, in_sync) {
            partition.log().producer_table().producer_snapshot(at)
        } else {
            Vec::new()
        };
        let order = match resume {
            // No follower is truncated or admitted to the ISR by a leader that is about to step down.
            _ if is_uncertain || partition.verification().successor().is_some() => {
                fed.change(|feed| feed.refused(Refusal::NotYet, self.io.now()));
                fed.subscription.tell();
                ToFollower::Close { slot }
            }
            Some(to) if producers.is_empty() => ToFollower::Cut { slot, to },
            Some(_) | None => ToFollower::Begin {
                slot,
                at,
                producers,
            },
        };
        order.write(&mut self.orders.borrow_mut());
        self.news.changed.notify();
    }

    /// Whether the follower is an eligible leader replica (KIP-966).
    fn is_eligible(&self, fed: &Fed<I>) -> bool {
        let image = self.shard.image();
        let state = image.replica_state(fed.key.topic, fed.key.partition as u32);
        state.is_some_and(|it| it.eligible.contains(&self.follower))
    }

    pub(super) fn begin_hand_over(&self, fed: &Fed<I>) {
        if !fed.is_current(self.follower)
            || !fed.partition.verification().begin_hand_over(self.follower)
        {
            return;
        }
        (self.shard.metrics.families.replicas.health).count(ReplicaEvent::HandOver);
        if let Some(suppressed) = self.failure_lines.allow(self.io.now()) {
            let (partition, follower) = (fed.partition.identity(), self.follower);
            tracing::warn!(
                %partition, %follower, suppressed,
                "the follower has records that this new leader lacks; asking the controller to transfer leadership to it"
            );
        }
    }
}
