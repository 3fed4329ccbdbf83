//! The memory budgets of one shard, scaled to the memory that it has.

use super::{
    COPIED_BYTES_MAX, FRAME_BYTES_MAX, GROUPS_BYTES_MAX, LARGE_FRAME_BYTES_MAX,
    LARGE_FRAME_RESERVE_BYTES, LOGS_OPENED_AT_ONCE_MAX, LOGS_OPENED_AT_START_MAX,
    MOVED_FRAME_BYTES_MAX, PLAIN_REQUEST_BYTES_MAX, REPLICA_FRAME_BYTES_MAX, REQUEST_ELEMENT_BYTES,
    REQUEST_ELEMENTS_MAX, REQUEST_MEMORY_BYTES_MAX,
};
use config_tables::topic_config::BATCH_BYTES_MAX;

const MIB: usize = 1 << 20;

/// With this much working memory, a shard's buffers have the full sizes of `limits.rs`. It is about their sum.
const FULL_BYTES: usize = 1536 * MIB;

/// An open partition takes about half of this.
const WORKING_BYTES_PER_PARTITION: usize = 16 << 10;

/// What a connection takes with a waiting fetch and its socket, apart from the budgets.
const CONNECTION_BYTES: usize = 32 << 10;

/// In bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budgets {
    /// The largest frame, and so the reserve for large frames.
    pub frame: usize,
    pub large_frames: usize,
    pub replica_frames: usize,
    pub moved_frames: usize,
    pub unread: usize,
    pub tls_sends: usize,
    pub requests: usize,
    /// For responses that grow with the cluster and not with their requests.
    pub listings: usize,
    /// The cache of encoded Metadata responses.
    pub shared_responses: usize,
    pub copied_records: usize,
    pub groups: usize,
    /// For the delivery state of share groups, and as much again for their sessions.
    pub shares: usize,
    /// The stored size of idle transactional ids. They take about three times as much memory.
    pub transactional_ids: usize,
    pub cleaner_map: usize,
    pub indexes: usize,
    pub producers: usize,
    /// The cache of what was read from the object store.
    pub remote_reads: usize,
    pub remote_uploads: usize,
    /// For the responses of mirrors' sources.
    pub mirrors: usize,
    /// A count. More partitions are served, with a warning.
    pub partitions: usize,
    /// A count. More connections are refused.
    pub connections: usize,
}

impl Budgets {
    /// `working_bytes`: the shard's memory besides its tail. Each budget keeps a minimum with which the largest batch still passes.
    pub fn new(working_bytes: usize, shards: usize) -> Budgets {
        let scaled = |full: usize, min: usize| {
            (full / MIB * working_bytes.min(FULL_BYTES) / FULL_BYTES * MIB).max(min)
        };
        Budgets {
            frame: (working_bytes / 4 / MIB * MIB).clamp(BATCH_BYTES_MAX + MIB, FRAME_BYTES_MAX),
            large_frames: scaled(LARGE_FRAME_BYTES_MAX - LARGE_FRAME_RESERVE_BYTES, 8 * MIB),
            replica_frames: scaled(REPLICA_FRAME_BYTES_MAX, 4 * MIB),
            moved_frames: scaled(MOVED_FRAME_BYTES_MAX, PLAIN_REQUEST_BYTES_MAX + MIB),
            unread: scaled(32 * MIB, 16 * MIB),
            tls_sends: scaled(64 * MIB, 8 * MIB),
            requests: scaled(REQUEST_MEMORY_BYTES_MAX, 16 * MIB),
            listings: scaled(128 * MIB, 8 * MIB),
            shared_responses: scaled(64 * MIB, 4 * MIB),
            copied_records: scaled(COPIED_BYTES_MAX, BATCH_BYTES_MAX + 4 * MIB),
            // One large group lies on one shard, so it may take the shares of up to four.
            groups: (working_bytes / 8 * shards.min(4)).min(GROUPS_BYTES_MAX),
            shares: scaled(64 * MIB, 4 * MIB),
            transactional_ids: working_bytes / 24,
            cleaner_map: working_bytes / 4,
            indexes: working_bytes / 8,
            producers: working_bytes / 4,
            remote_reads: scaled(128 * MIB, 8 * MIB),
            remote_uploads: scaled(64 * MIB, 8 * MIB),
            mirrors: scaled(48 * MIB, BATCH_BYTES_MAX + 2 * MIB),
            partitions: working_bytes / WORKING_BYTES_PER_PARTITION,
            connections: working_bytes / 2 / CONNECTION_BYTES,
        }
    }

    /// How many logs are opened at a time while the broker starts. Each may read a largest batch, and no log is cleaned yet.
    pub fn logs_opened_at_start(&self) -> usize {
        (self.cleaner_map / BATCH_BYTES_MAX)
            .clamp(LOGS_OPENED_AT_ONCE_MAX, LOGS_OPENED_AT_START_MAX)
    }

    /// The array elements that one request may have.
    pub fn request_elements(&self) -> usize {
        (self.requests / REQUEST_ELEMENT_BYTES).min(REQUEST_ELEMENTS_MAX)
    }
}

impl Default for Budgets {
    /// For unlimited memory.
    fn default() -> Budgets {
        Budgets::new(usize::MAX, 1)
    }
}
