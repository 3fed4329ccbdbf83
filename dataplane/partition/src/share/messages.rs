//! What the shard of a share session asks the shards that lead its partitions (KIP-932).

use crate::io::Instant;
use crate::partition::placement::routes::{PartitionKey, ShardId};
use crate::partition::reading::fetch::ReadLimit;
use crate::partition::reading::fetch_watch::Watch;
use crate::partition::reading::response_memory::KeptRecords;
use std::ops::Range;
use std::sync::Arc;
use wire::ErrorCode;

pub struct ShareRequest {
    pub group: Arc<str>,
    pub holder: Holder,
    pub operation: ShareOperation,
}

/// The owner of a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    pub member: Arc<str>,
    /// When its session was opened.
    pub session: Instant,
    /// Where and when the first session was opened that this one has replaced, or else this one.
    pub origin: (ShardId, Instant),
}

/// Whose locks end with a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseScope {
    /// Its own, and those of the sessions that it has replaced. No others, because a request that
    /// the member has abandoned may have opened it after the live one.
    Session,
    /// Also those of the member's earlier sessions, because the member has asked to close it.
    Member,
}

pub enum ShareOperation {
    Acknowledge(Vec<(PartitionKey, Vec<Ack>)>),
    Fetch(Vec<PartitionFetch>, FetchLimit),
    Release(Vec<PartitionKey>, ReleaseScope),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ack {
    pub offsets: Range<i64>,
    pub kind: AckKind,
}

/// Kafka's acknowledgement types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckKind {
    Gap = 0,
    Accept = 1,
    Release = 2,
    Reject = 3,
    Renew = 4,
}

pub struct PartitionFetch {
    pub key: PartitionKey,
    /// Reports when there may be something to acquire.
    pub watch: Option<Watch>,
    /// The session has just added the partition. An operator may have reset the group before that.
    pub is_new: bool,
}

/// What a fetch may still take.
#[derive(Clone, Copy, Debug)]
pub struct FetchLimit {
    pub records: i64,
    /// The `record_limit` mode (KIP-1206). Otherwise the last batch is acquired whole.
    pub is_strict: bool,
    /// The client's `batch_size`.
    pub unit_records: i64,
    pub read: ReadLimit,
    pub bytes_min: usize,
    pub received: Instant,
}

/// One for each partition of the request, in order.
pub struct ShareReply(pub Vec<Result<Delivery, ErrorCode>>);

/// Only a fetch fills it in.
#[derive(Debug, Default)]
pub struct Delivery {
    pub progress: Progress,
    pub acquired: Vec<Acquired>,
    pub records: KeptRecords,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acquired {
    pub offsets: Range<i64>,
    pub deliveries: i16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// There is nothing to acquire until the watch reports.
    #[default]
    CaughtUp,
    /// The same, because the state is being loaded or the window is full.
    Blocked,
    /// There is less than `bytes_min`.
    TooLittle,
    /// The records cannot be read now, and no watch will report when they can.
    Starved,
    /// The controllers did not confirm the state in time. The fetch ends, because it may be long past its deadline.
    Unconfirmed,
    /// The limit was used up, or the offsets had no records.
    Skipped,
    /// Records were acquired. Those of aborted transactions were dropped again, so none may be left.
    Delivered,
}

impl AckKind {
    pub const ALL: [AckKind; 5] = [
        AckKind::Gap,
        AckKind::Accept,
        AckKind::Release,
        AckKind::Reject,
        AckKind::Renew,
    ];
}

impl Delivery {
    pub fn empty(progress: Progress) -> Delivery {
        Delivery {
            progress,
            ..Delivery::default()
        }
    }

    pub fn count(&self) -> i64 {
        self.acquired
            .iter()
            .map(|it| it.offsets.end - it.offsets.start)
            .sum()
    }
}

impl FetchLimit {
    pub fn deduct(&mut self, delivery: &Delivery) {
        self.records -= delivery.count();
        self.read = self.read.after(delivery.records.bytes);
        if delivery.records.bytes > 0 {
            self.bytes_min = 0;
        }
    }

    pub fn is_used_up(&self) -> bool {
        self.records <= 0 || self.read.bytes_max == 0
    }
}
