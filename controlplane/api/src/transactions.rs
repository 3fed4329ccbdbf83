//! The transaction state that the `offsets` group stores for coordinators. Needs [`Level::TRANSACTIONS`](crate::level::Level::TRANSACTIONS).

pub mod calls;
pub mod config;
pub mod packing;
pub mod record;

use self::record::TransactionRecord;
use crate::groups::PartitionOffset;
use crate::ids::TopicId;
use crate::message::CommittedOffset;
use rkyv::{Archive, Deserialize, Serialize};

/// Partitions in one transaction.
pub const PARTITIONS_MAX: usize = 20_000;
/// Decided transactions of one transactional id whose markers are not flushed yet.
pub const UNFINISHED_MAX: usize = 8;
/// Entries in one `Request::ResolveTransactions`.
pub const RESOLUTIONS_MAX: usize = 4_096;

pub type PartitionId = (TopicId, u32);

#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
pub struct Producer {
    pub id: i64,
    pub epoch: i16,
}

/// The outcome of one transaction, as it is written to each of its partitions.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Marker {
    pub producer: Producer,
    pub number: i32,
    pub commit: bool,
}

impl Marker {
    /// The marker of a commit that has raised the epoch to that of `producer`, if that producer's
    /// next transaction is `number`.
    pub fn commit_before(producer: Producer, number: i32) -> Marker {
        Marker {
            producer,
            number: number.wrapping_sub(1) & i32::MAX,
            commit: true,
        }
    }
}

/// Whether transaction `number` is later than `other`. Numbers are never negative and wrap around after `i32::MAX`.
pub fn is_after(number: i32, other: i32) -> bool {
    let distance = number.wrapping_sub(other) & i32::MAX;
    (1..1 << 30).contains(&distance)
}

pub fn next_number(number: i32) -> i32 {
    number.wrapping_add(1) & i32::MAX
}

/// Offsets that are committed if the transaction commits (TxnOffsetCommit).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StagedOffsets {
    pub transactional_id: String,
    pub producer: Producer,
    pub number: i32,
    pub offsets: Vec<PartitionOffset>,
}

/// Records in the order of their ids. The next page starts after the last id of this one.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct TransactionPage {
    pub records: Vec<TransactionRecord>,
    pub is_last: bool,
}

/// The result of an OffsetFetch with `require_stable` (KIP-447).
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub struct StableOffsets {
    /// Without the partitions in `unstable`.
    pub offsets: Vec<CommittedOffset>,
    /// The selected partitions for which an open transaction has staged an offset, in order.
    pub unstable: Vec<PartitionId>,
}

/// What the controllers know about a producer's transaction in one partition.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The ongoing transaction or the reservation includes the partition, and no unfinished one does.
    Open,
    /// The oldest unfinished transaction of the producer id that includes the partition.
    Decided(Marker),
    Unknown,
}

/// The owner of a reservation that resolved an entry. Its coordinator may not know that the transaction exists.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ReservationOwner {
    /// The index of the entry in the request.
    pub entry: u32,
    pub transactional_id: String,
    pub producer: Producer,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ResolutionsWithOwners {
    pub resolutions: Vec<Resolution>,
    pub owners: Vec<ReservationOwner>,
}

/// Totals for `status` and metrics. Times are coordinators' wall clocks, in milliseconds since 1970.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct TransactionSummary {
    pub ids: u64,
    pub bytes: u64,
    pub open: u64,
    pub staged_offsets: u64,
    /// Decided transactions whose markers are not known to be flushed.
    pub unfinished: u64,
    /// The start time and the transactional id.
    pub oldest_open: Option<(i64, String)>,
    /// The start time and the transactional id.
    pub oldest_unfinished: Option<(i64, String)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transaction_numbers_wrap_around() {
        assert_eq!(next_number(i32::MAX), 0);
        for number in [0, 1, 1 << 30, i32::MAX - 1, i32::MAX] {
            assert!(is_after(next_number(number), number));
            assert!(!is_after(number, next_number(number)));
            assert!(!is_after(number, number));
        }
    }
}
