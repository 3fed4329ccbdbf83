//! openraft's side of the control plane: one Raft group per state machine, with its log, snapshots and network.

mod acknowledged;
pub(crate) mod addresses;
pub(crate) mod connections;
mod digest;
mod flusher;
pub(crate) mod identity;
pub(crate) mod log;
mod log_dump;
mod log_files;
mod log_format;
mod log_space;
mod log_writer;
pub(crate) mod machine;
mod machines;
pub mod member;
pub(crate) mod memory;
pub(crate) mod migration;
pub(crate) mod network;
pub(crate) mod offline;
mod repair;
pub(crate) mod reserve;
pub(crate) mod snapshot;
#[cfg(test)]
mod store_tests;
pub(crate) mod timeouts;
mod types;
pub mod wire;

pub use log_dump::{Record, read_records};
pub use log_format::read_payload;
pub use machine::Machine;
pub use machine::read_state;
pub use snapshot::{encode_snapshot, read_snapshot};
#[cfg(test)]
pub(crate) use types::Entry;
pub use types::{Applied, Membership, Proposal, SnapshotMeta, StoredMembership, TypeConfig};
pub(crate) use types::{LogId, Snapshot};

pub(crate) type Raft<M> = openraft::Raft<TypeConfig, machine::Applier<M>>;

/// The name of a group, in directories, metrics and status.
pub fn group_name(group: u8) -> &'static str {
    match group {
        control_api::frame::META_GROUP => "meta",
        _ => "offsets",
    }
}
