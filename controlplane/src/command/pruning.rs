//! The body of the command that removes packed transactional ids.

use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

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
