//! Reads the snapshots of release 475ee4b and applies its log entries, by that release's rules.
//!
//! The release logged requests before it validated them, so its entries cannot be translated to current commands one by one. Each
//! controller has its snapshot at a different index, and all must reach the same state: nothing here may change its results.
//!
//! `raft/migration.rs` applies the committed entries. The others stay in the log as they are, and `raft/machines.rs` applies them if
//! they get committed.

mod configs;
pub(crate) mod format;
mod meta;
mod offsets;

use control_api::codec::{CodecError, Decode};
use control_api::compat::unversioned::decode;
use control_api::compat::unversioned::format::VERSION;
use control_api::ids::Position;
use control_api::image::MetadataEvent;

/// Replaces a leader's blank entry, so that it too can be recognized as an entry of that release.
pub(crate) const NO_OP: &[u8] = &[VERSION];

/// A current state that can be built from the files of that release.
pub(crate) trait Replay: Default {
    fn from_snapshot(at: Position, state: &[u8]) -> Result<Self, CodecError>;
    fn replay(&mut self, at: Position, entry: &[u8]) -> Result<Vec<MetadataEvent>, CodecError>;
}

fn command<T: Decode>(entry: &[u8]) -> Result<Option<T>, CodecError> {
    (entry != NO_OP).then(|| decode(entry)).transpose()
}
