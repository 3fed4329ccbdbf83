//! Reads the states of running controllers, and forms a new quorum from such states (feature level
//! 12). A state may be larger than a frame, so it is sent in parts.

use rkyv::{Archive, Deserialize, Serialize};

pub const PART_BYTES_MAX: usize = 4 << 20;

/// Some bytes of a Raft group's encoded state.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct StatePart {
    pub total_bytes: u64,
    pub bytes: Vec<u8>,
}

/// The steps of one restore have the same random token. New variants go last.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum RestoreStep {
    /// It is done once every controller responds, and none is in a cluster.
    Check,
    /// A part of the file that `millrace backup` would write.
    Upload {
        token: u64,
        position: u64,
        bytes: Vec<u8>,
    },
    /// It is done once the quorum serves the uploaded states.
    Form { token: u64 },
}
