//! A partition's side of a move between shards: when it may leave, and the state that it takes
//! along. The log itself is closed, and opened again from its files.

use std::rc::Rc;

use control_api::ids::LeaderEpoch;
use control_api::replica_health::LogPosition;

use crate::io::{Instant, Io};
use crate::log::Offset;
use crate::partition::Partition;
use crate::partition::admission::deferred::DeferredBatches;
use crate::partition::admission::interruption::Interruption;
use crate::partition::follower::completeness::CompletenessState;
use crate::partition::follower::truncation_guard::GuardState;
use crate::partition::leader::verification::VerificationState;
use crate::partition::leadership::{HandOver, SavedRole, Tenure};
use crate::partition::maintenance::deletion::DeletionState;

/// What a partition knows that its files do not say.
pub struct SavedState {
    /// The reopened log must end here.
    pub log_end: Offset,
    pub committed: LogPosition,
    role: SavedRole,
    verification: VerificationState,
    interruption: Interruption,
    deferred: DeferredBatches,
    completeness: CompletenessState,
    deletion: DeletionState,
    truncation_guard: GuardState,
    stays_until: Instant,
    removed_tombstones_end: Offset,
}

/// The estimated cost of the partition since the last call, in bytes.
pub fn take_load<I: Io>(partition: &Partition<I>) -> u64 {
    partition.leadership.load.take()
}

/// Whether the replica is healthy, and no decision about it is pending.
pub fn is_movable<I: Io>(partition: &Partition<I>) -> bool {
    let log = partition.log();
    let guard = partition.truncation_guard();
    !partition.mobility.is_pinned()
        && !log.is_poisoned()
        && !log.is_stalled()
        && !partition.is_being_cut()
        && !log.truncation().needs_rescan()
        && log.corruption().corrupt_ranges().is_empty()
        && !log.tiered_producers().lacks_producers()
        && !partition.completeness().has_lost_records()
        && !guard.is_truncation_undecided()
        && guard.watermark_cap().is_none()
        && (!partition.leads() || is_stable_leader(partition))
}

fn is_stable_leader<I: Io>(partition: &Partition<I>) -> bool {
    let leadership = &partition.leadership;
    let epoch = leadership.epoch();
    let is_isr_changing = partition.leader().with_followers(|known| {
        let mut followers = known.followers().iter();
        followers.any(|it| it.proposed || it.lagging)
    });
    leadership.is_alone()
        || (is_isr_changing == Some(false)
            && leadership.has_enough_in_sync()
            && leadership.tenure.get() == Tenure::Stable
            && !matches!(leadership.hand_over.get(), HandOver::To(_))
            && (epoch == LeaderEpoch(0) || partition.completeness().has_begun(epoch)))
}

/// Whether the segments have every batch, and no producer waits for an acknowledgement.
pub fn is_drained<I: Io>(partition: &Partition<I>) -> bool {
    let end = partition.log_end();
    partition.log().synced() == end && (!partition.leads() || partition.high_watermark() == end)
}

impl SavedState {
    /// Takes the partition out of service. Responses that are still to be sent stay valid.
    pub fn retire<I: Io>(partition: &Partition<I>) -> Box<SavedState> {
        assert!(is_movable(partition));
        assert!(is_drained(partition));
        partition.leadership.begin_closing();
        partition.follower().fence_slots();
        Box::new(SavedState {
            log_end: partition.log_end(),
            committed: partition.completeness().committed(),
            role: partition.leadership.save_role(),
            verification: partition.verification.clone(),
            interruption: partition.interruption.clone(),
            deferred: partition.deferred.clone(),
            completeness: partition.completeness.clone(),
            deletion: partition.deletion.clone(),
            truncation_guard: partition.truncation_guard.clone(),
            stays_until: partition.mobility.stays_until.get(),
            removed_tombstones_end: partition.log().cleaner().removed_tombstones_end(),
        })
    }

    /// For a partition that was just opened, and has lost nothing.
    pub fn restore<I: Io>(self, partition: &mut Rc<Partition<I>>) {
        let partition = Rc::get_mut(partition).expect("nothing else has the partition yet");
        assert_eq!(partition.log_end(), self.log_end);
        partition.leadership.restore_role(self.role);
        partition.verification = self.verification;
        partition.interruption = self.interruption;
        partition.deferred = self.deferred;
        partition.completeness = self.completeness;
        partition.deletion = self.deletion;
        partition.truncation_guard = self.truncation_guard;
        partition.mobility.stays_until.set(self.stays_until);
        (partition.log().cleaner()).resume_after_reload(self.removed_tombstones_end);
    }
}
