//! One group, detached from the state, for readers that visit all groups.
//!
//! While a clone of the whole state exists, `apply` copies each group that it changes. A reader
//! that holds one view at a time makes it copy at most one.

use super::share::ShareView;
use super::{ConsumerGroup, OffsetsState};
use control_api::share::{PartitionId, ShareSummary};
use std::ops::Bound;
use std::sync::Arc;

pub(crate) struct GroupView {
    pub(crate) name: Arc<str>,
    group: Arc<ConsumerGroup>,
    shares: Option<ShareView>,
}

impl GroupView {
    /// The first group from `from` on, in name order. It copies no offsets.
    pub(crate) fn first(state: &OffsetsState, from: Bound<&str>) -> Option<GroupView> {
        let (name, group) = state
            .groups
            .range::<str, _>((from, Bound::Unbounded))
            .next()?;
        Some(GroupView {
            name: name.clone(),
            group: group.clone(),
            shares: state.shares.view(name),
        })
    }

    pub(crate) fn is_share_group(&self) -> bool {
        self.group.is_share_group()
    }

    /// `None` if the group has never had members.
    pub(crate) fn members(&self) -> Option<usize> {
        self.group.completed.as_ref().map(|it| it.members.len())
    }

    /// The time of its last commit, or of the last change of its members.
    pub(crate) fn used_ms(&self) -> Option<i64> {
        let commits = self.group.offsets.values().map(|it| it.timestamp_ms);
        let members = self
            .group
            .completed
            .as_ref()
            .map(|it| it.members.timestamp_ms());
        commits.chain(members).max()
    }

    /// In topic and partition order.
    pub(crate) fn offsets(&self) -> impl Iterator<Item = (PartitionId, i64)> {
        self.group.offsets.iter().map(|(key, it)| (*key, it.offset))
    }

    /// In topic and partition order.
    pub(crate) fn shares(&self) -> impl Iterator<Item = ShareSummary> {
        self.shares.iter().flat_map(ShareView::summaries)
    }
}
