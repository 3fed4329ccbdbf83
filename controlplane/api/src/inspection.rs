//! Questions that any controller answers from its own state. They need feature level 11.
//!
//! They have a frame kind of their own, which is never relayed to a leader.

use crate::server_security::ServerSecurity;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Inspection {
    Disk,
    Owners,
    /// Applies these settings of `process_support::log_levels` first.
    LogLevels(Vec<LogLevel>),
    Store,
    /// Needs feature level 12.
    Security,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Inspected {
    Disk(DiskState),
    /// The largest first.
    Owners(Vec<StateOwner>),
    LogLevels(Vec<LogLevel>),
    Store(StoreState),
    Security(ServerSecurity),
}

/// What the metadata says about the object store.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoreState {
    /// The number of the newest snapshot, which may still be on its way. 0 without a store.
    pub snapshot: u64,
    pub tiered_partitions: u64,
    pub tiered_bytes: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LogLevel {
    pub logger: String,
    /// `None` restores the level that the process was started with.
    pub level: Option<String>,
}

impl LogLevel {
    pub fn new(logger: String, level: Option<String>) -> LogLevel {
        LogLevel { logger, level }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    pub available_bytes: u64,
    pub reserve_bytes: u64,
    /// The controller runs on its reserve.
    pub is_full: bool,
    /// The reserve is not enough, and a Raft group waits for space.
    pub is_blocked: bool,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct StateOwner {
    /// Principal, group or transactional id.
    pub kind: String,
    /// A client's text.
    pub name: String,
    pub bytes: u64,
    pub groups: u64,
    pub offsets: u64,
    pub share_partitions: u64,
    pub transactional_ids: u64,
    /// The limit that leaves it little or no room.
    pub reached_limit: Option<String>,
}

crate::formats! {
    enum Inspection {
        1 Disk,
        2 Owners,
        3 LogLevels(Vec<LogLevel>),
        4 Store,
        5 Security,
    }
}

crate::formats! {
    enum Inspected {
        1 Disk(DiskState),
        2 Owners(Vec<StateOwner>),
        3 LogLevels(Vec<LogLevel>),
        4 Store(StoreState),
        5 Security(ServerSecurity),
    }
}
