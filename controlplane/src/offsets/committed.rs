//! One committed or staged offset.

use control_api::groups::Authority;
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
pub(super) struct Committed {
    pub(super) offset: i64,
    pub(super) leader_epoch: i32,
    pub(super) metadata: String,
    pub(super) timestamp_ms: i64,
    /// When it goes, if its client said so; otherwise that follows from `timestamp_ms`.
    pub(super) expires_ms: Option<i64>,
    pub(super) by: Authority,
}
