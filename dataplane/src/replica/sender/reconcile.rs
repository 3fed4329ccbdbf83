//! Compares a follower's log with the leader's, and either truncates the follower or hands the partition to it.

use control_api::level::Level;

use super::{Fed, Sender};
use crate::io::Io;
use crate::log::{EpochStart, Offset};
use crate::metrics::health::ReplicaEvent;
use crate::replica::divergence::{self, History};
use crate::replica::protocol::{Refusal, ToFollower};
use crate::shard::new_epochs::is_verified_by_election;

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
        let has_reports = self.shard.image().feature_level >= Level::REPLICA_REPORTS;
        let may_hand_over = has_reports && !is_verified_by_election(&self.shard.image(), fed.key);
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
        let must_wait = partition
            .verification()
            .note_follower_log(self.follower, is_ahead);
        let should_lead = match fed.is_extended.get() && partition.verification().may_lack_records()
        {
            _ if may_hand_over && must_wait => {
                if !fed.has_logged_wait.replace(true)
                    && let Some(suppressed) = self.failure_lines.allow(self.io.now())
                {
                    let partition = partition.identity();
                    tracing::info!(%partition, suppressed, "after an unclean restart, this leader waits up to 10 s for all replicas");
                }
                None
            }
            false if elected.is_some_and(is_newer) => {
                match is_emptied && partition.leader().counts_on(self.follower) {
                    true => Some(true),
                    false => fed.eligibility.get(
                        &self.shard.io,
                        &self.shard.peers,
                        &self.shard.image(),
                        fed.key,
                        self.follower,
                    ),
                }
            }
            should_lead => Some(should_lead),
        };
        if should_lead == Some(true) {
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
        let would_regress = has_reports
            && !lacks_prefix
            && theirs.log_start > ours.log_start
            && divergence::resume_point(ours, theirs, in_sync).is_none()
            && divergence::resume_point(ours, theirs, !fed.is_extended.get()).is_some();
        let is_complete = match would_regress {
            true => fed.eligibility.get(
                &self.shard.io,
                &self.shard.peers,
                &self.shard.image(),
                fed.key,
                self.follower,
            ),
            false => Some(in_sync),
        };
        // The logs may part anywhere in such a range, which only its repair will tell.
        let last_common = Offset(divergence::common_end(ours, theirs).0.saturating_sub(1));
        let is_uncertain = uncertain.iter().any(|it| it.contains(&last_common));
        let is_undecided = should_lead.is_none() || is_complete.is_none() || is_uncertain;
        let in_sync = is_complete == Some(true);
        if would_regress && in_sync {
            tracing::info!(partition = %partition.identity(), follower = %self.follower, "an eligible replica that retention has emptied keeps its log end");
        }
        let resume = divergence::resume_point(ours, theirs, in_sync);
        let at = resume.unwrap_or(ours.log_start);
        let producers = &match divergence::lacks_producers(resume, theirs, in_sync) {
            true if self.shard.image().feature_level >= Level::TRANSACTIONS => {
                partition.log().producer_table().producer_snapshot(at)
            }
            true | false => Vec::new(),
        };
        let order = match resume {
            // No follower is truncated or admitted to the ISR by a leader that is about to step down.
            _ if is_undecided || partition.verification().successor().is_some() => {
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
