//! The methods that releases had on [`Log`] itself. Nothing in this repository calls them.

use std::io;
use std::ops::Range;

use control_api::ids::LeaderEpoch;
use dataplane_base::moved_to;
use wire::{Batch, Records};

use super::*;
use crate::io::Io;

impl<I: Io> Log<I> {
    moved_to! {
        appender:
        fn append_as_leader(batch: &Batch<'_>, epoch: LeaderEpoch) -> Result<Appended, AppendError>;
        fn append_as_follower(batch: &Batch<'_>) -> Result<Appended, AppendError>;
        fn expect_history_until(leader_high_watermark: Offset);
        fn appended_before(batch: &Batch<'_>) -> Result<Option<Appended>, AppendError>;
        async fn room(bytes: usize);
    }

    moved_to! {
        reader:
        fn begin_bulk_read() -> BulkRead<'_>;
        async fn read(from: Offset, bytes_max: usize, at_least_one: bool, bound: Bound) -> Result<Read, ReadError>;
        async fn offset_for_timestamp(timestamp: i64) -> Result<Option<FoundRecord>, ReadError>;
        async fn max_timestamp() -> Result<Option<FoundRecord>, ReadError>;
        async fn max_timestamp_to_log_end() -> Result<Option<FoundRecord>, ReadError>;
    }

    moved_to! {
        checkpoints:
        async fn checkpoint() -> Result<(), LogError>;
        async fn advance_recovery_point() -> Result<(), LogError>;
        fn wants_checkpoint() -> bool;
        fn bytes_since_checkpoint() -> u64;
    }

    moved_to! {
        abort_index:
        fn may_have_aborts(from: Offset) -> bool;
        async fn aborted_transactions(from: Offset, to: Offset) -> Result<(Vec<AbortedTransaction>, Offset), ReadError>;
    }

    moved_to! {
        producer_table:
        fn knows_producer(id: i64) -> bool;
        fn producers() -> Vec<ActiveProducer>;
        fn last_stable_offset(high_watermark: Offset) -> Offset;
        fn transaction_of(producer_id: i64) -> Option<ProducerTransaction>;
        fn open_transactions() -> Vec<OpenTransaction>;
        fn has_deleted_batches_of(producer_id: i64) -> bool;
        fn forget_transaction(producer_id: i64) -> bool;
        fn end_compacted_transactions(leader_high_watermark: Offset) -> usize;
        fn has_open_transactions() -> bool;
        fn producer_snapshot(offset: Offset) -> Vec<u8>;
    }

    moved_to! {
        retention:
        async fn enforce_retention(now_ms: i64) -> Result<usize, LogError>;
        fn set_uploaded_end(end: Offset);
        async fn delete_before(to: Offset) -> Result<(), LogError>;
    }

    moved_to! {
        cleaner:
        fn cleaning_need() -> CleaningNeed;
        async fn clean(limits: CleanerLimits) -> Result<PassStats, CleanError>;
        fn set_cleaning_rate(bytes_per_second: u64);
        fn roll_for_cleaning() -> bool;
        fn cleaned() -> Offset;
        fn was_cleaned() -> bool;
        fn tombstone_floor() -> Offset;
        fn raise_tombstone_floor(floor: Offset);
        fn forget_cleaning_from(kept: Offset);
        fn may_miss_tombstones(floor: Offset) -> bool;
        async fn follow_cleaning(floor: Offset, cleaned: Offset) -> Result<(), LogError>;
        fn is_copying() -> bool;
        async fn begin_copy(epoch: LeaderEpoch) -> Result<(), LogError>;
        async fn end_copy(end: Offset) -> Result<(), LogError>;
        fn copy_depending_on(offset: Offset) -> Option<LeaderEpoch>;
    }

    moved_to! {
        corruption:
        fn corrupt_ranges() -> Vec<Range<Offset>>;
        fn take_corruptions_found() -> u64;
        fn forget_deleted_corruption();
        async fn scrub(cursor: &mut ScrubCursor, bytes_max: u64) -> Result<u64, ReadError>;
        async fn recheck_corrupt_ranges(bytes_max: u64) -> io::Result<()>;
        async fn repair(records: &Records<'_>) -> Result<u64, RepairError>;
        fn take_repair_request() -> Option<Offset>;
    }

    moved_to! {
        truncation:
        async fn truncate(to: Offset) -> Result<Offset, LogError>;
        async fn begin_at(at: Offset) -> Result<Offset, LogError>;
        async fn begin_with_producers(at: Offset, snapshot: &[u8]) -> Result<Offset, LogError>;
        fn needs_rescan() -> bool;
        async fn rescan() -> Result<Offset, LogError>;
        fn is_emptied_by_truncation(to: Offset) -> bool;
        fn is_being_cut() -> bool;
        async fn cut_has_ended();
    }
}
