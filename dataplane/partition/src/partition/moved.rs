//! The methods that released versions had on [`Partition`] itself. Nothing in this repository calls them.

use std::ops::Range;

use control_api::ids::{BrokerId, LeaderEpoch, PartitionEpoch};
use control_api::replica_health::{LogPosition, LogSummary};
use dataplane_base::moved_to;
use wire::{Batch, ErrorCode, Records};

use super::watermark::{Stored, Watermark};
use super::{
    ActiveProducer, CleaningProgress, EpochEnd, ListedOffset, OffsetQuery, Partition, Permission,
};
use crate::io::{Instant, Io};
use crate::log::{
    AppendError, Appended, CleanError, CleanerLimits, CleaningNeed, Level, LogError, Offset,
    PassStats, ReadError, RepairError, WaitError,
};

impl<I: Io> Partition<I> {
    moved_to! {
        adding_replicas:
        fn adding_replica_count() -> usize;
        fn epoch_with_unknown_adding_replicas() -> Option<PartitionEpoch>;
        fn set_adding_replicas(epoch: PartitionEpoch, brokers: Vec<BrokerId>);
    }

    moved_to! {
        compaction:
        fn is_compacted() -> bool;
        fn is_uncleanable() -> bool;
        fn set_uncleanable(is_uncleanable: bool);
        fn cleaning_progress() -> Option<CleaningProgress>;
        fn note_cleaned(epoch: LeaderEpoch, follower: BrokerId, cleaned: Option<Offset>);
        fn review_tombstone_floor();
        async fn clean(limits: CleanerLimits) -> Result<PassStats, CleanError>;
    }

    moved_to! {
        log.cleaner:
        fn cleaning_need() -> CleaningNeed;
        fn roll_for_cleaning() -> bool;
        fn set_cleaning_rate(bytes_per_second: u64);
        fn cleaned() -> Offset;
        fn tombstone_floor() -> Offset;
        async fn end_copy(leader_high_watermark: Offset) -> Result<(), LogError>;
    }

    moved_to! {
        log.corruption:
        fn take_repair_request() -> Option<Offset>;
        fn corrupt_ranges() -> Vec<Range<Offset>>;
        async fn repair(records: &Records<'_>) -> Result<u64, RepairError>;
    }

    moved_to! {
        log:
        fn is_io_hung(now: Instant) -> bool;
        fn bytes_from(offset: Offset) -> u64;
        fn fills_segments() -> bool;
        async fn clear_loss() -> Result<(), LogError>;
    }

    moved_to! {
        log.producer_table:
        fn producers() -> Vec<ActiveProducer>;
        fn producer_snapshot(offset: Offset) -> Vec<u8>;
    }

    moved_to! {
        log.checkpoints:
        fn wants_checkpoint() -> bool;
    }

    moved_to! {
        log.retention:
        async fn enforce_retention(now_ms: i64) -> Result<usize, LogError>;
    }

    moved_to! {
        follower:
        fn has_finished_copy(leader_high_watermark: Offset) -> bool;
        fn agreed_with_leader();
        fn request_repair();
        fn hear_high_watermark(high_watermark: Offset);
        fn append_as_follower(batch: &Batch<'_>) -> Result<Appended, AppendError>;
        fn has(batch: &Batch<'_>) -> bool;
        async fn follow_cleaning(progress: CleaningProgress) -> Result<bool, LogError>;
        async fn forget_earlier_leaders() -> Result<(), LogError>;
        async fn begin_copy() -> Result<(), LogError>;
        async fn follow_deletion(before: Offset) -> Result<Offset, LogError>;
        async fn discard_if_prefix_is_lost() -> Result<bool, LogError>;
        async fn truncate(to: Offset) -> Result<Offset, LogError>;
        async fn begin_at(at: Offset) -> Result<Offset, LogError>;
        async fn begin_with_producers(at: Offset, snapshot: Vec<u8>) -> Result<Offset, LogError>;
    }

    moved_to! {
        truncation_guard:
        fn must_copy_again(to: Offset) -> Permission;
        fn holds_committed_from(offset: Offset) -> bool;
        fn may_lose_committed() -> Permission;
        fn wants_unclean_epoch() -> bool;
        fn learn_unclean_epoch(asked_in: LeaderEpoch, unclean: Option<LeaderEpoch>);
        fn is_diverged() -> bool;
    }

    moved_to! {
        completeness:
        fn committed() -> LogPosition;
        fn restore_committed(committed: LogPosition) -> bool;
        fn has_lost_records() -> bool;
        fn lacks_prefix() -> bool;
        fn summary() -> LogSummary;
        async fn remove_batch_of_unknown_epoch() -> bool;
    }

    moved_to! {
        verification:
        fn may_lack_records() -> bool;
        fn note_unclean_restart();
        fn is_roll_call_due() -> bool;
        fn note_full_isr();
        fn note_follower_log(follower: BrokerId, is_ahead: bool) -> bool;
        fn awaits_followers() -> bool;
        fn begin_hand_over(follower: BrokerId) -> bool;
        fn retry_hand_over();
        fn successor() -> Option<BrokerId>;
        fn knows_its_end() -> bool;
    }

    moved_to! {
        deletion:
        fn has_followed_deletions(follower: BrokerId) -> bool;
        fn deletion_for_successor(log_start: Offset, common_end: Offset) -> Option<Offset>;
        fn awaits_deletion_by(successor: BrokerId) -> bool;
        fn deleted(epoch: LeaderEpoch, follower: BrokerId, log_start: Offset);
        async fn delete_records(before: i64, deadline: Instant) -> Result<Offset, ErrorCode>;
        async fn delete_before(to: Offset) -> Result<Offset, LogError>;
    }

    moved_to! {
        upkeep:
        fn corrupt_range() -> Option<Range<Offset>>;
        fn unflushed_bytes() -> u64;
        fn has_outgrown_checkpoint() -> bool;
        async fn checkpoint() -> Result<(), LogError>;
    }

    moved_to! {
        leader:
        fn acknowledged(epoch: LeaderEpoch, follower: BrokerId, stored: Stored);
        fn unheard(epoch: LeaderEpoch, follower: BrokerId);
        fn has_follower(broker: BrokerId) -> bool;
        fn counts_on(broker: BrokerId) -> bool;
        fn is_lagging(broker: BrokerId) -> bool;
        fn keep_only(members: &[BrokerId]);
        fn has_heard(broker: BrokerId) -> bool;
        fn nearer_replica(near: &[BrokerId], offset: Offset) -> Option<BrokerId>;
        fn followers() -> Vec<BrokerId>;
        fn led_since() -> Option<(Offset, PartitionEpoch)>;
        fn propose(joining: &[BrokerId]);
    }

    moved_to! {
        acks:
        fn level_for(acks: i16, batch: &Appended) -> Option<Level>;
        fn has_reached(batch: &Appended, level: Level) -> bool;
        async fn wait_until(batch: &Appended, level: Level, deadline: Instant) -> Result<(), WaitError>;
    }

    moved_to! {
        offsets:
        fn epoch_end(epoch: i32) -> EpochEnd;
        async fn list_offset(query: OffsetQuery) -> Result<ListedOffset, ReadError>;
    }

    #[deprecated(note = "use `Partition::leader`")]
    pub fn with_followers<R>(&self, look: impl FnOnce(&Watermark) -> R) -> Option<R> {
        self.leader().with_followers(look)
    }

    #[deprecated(note = "use `Partition::log`")]
    pub fn log_bytes(&self) -> u64 {
        self.log().bytes()
    }
}
