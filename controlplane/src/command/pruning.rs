//! The commands of `offsets` from feature level 11 on. `OffsetsCommand` is released and cannot grow.

use control_api::calls::Reply;
use control_api::codec::Format;
use control_api::formats;
use control_api::message::{ControlError, Response};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum ExtraOffsetsCommand {
    PruneIds(IdPruning),
}

/// Which packed transactional ids to remove.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct IdPruning {
    /// For each block to look through, a prefix of its first id that sorts after the block before.
    pub(crate) blocks: Vec<Vec<u8>>,
    pub(crate) expired_before_ms: i64,
    /// By owner.
    pub(crate) evicted_through: BTreeMap<String, IdRank>,
}

/// An owner's ids are evicted in this order.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IdRank {
    /// One less for each doubling of its length.
    pub(crate) shortness: u32,
    /// It had more than one transaction.
    pub(crate) is_reused: bool,
    pub(crate) updated_ms: i64,
}

formats! {
    enum ExtraOffsetsCommand {
        172 PruneIds(IdPruning),
    }
}

impl ExtraOffsetsCommand {
    /// Whether an entry of the `offsets` log has one of these commands.
    pub(crate) fn is_in(entry: &[u8]) -> bool {
        Self::KINDS.iter().any(|it| entry.first() == Some(&it.kind))
    }

    /// The response to a pruning.
    pub(crate) fn removed(count: usize) -> Response {
        (count as u64).into_response()
    }

    pub(crate) fn removed_count(response: Response) -> Result<u64, ControlError> {
        u64::from_response(response)
    }
}
