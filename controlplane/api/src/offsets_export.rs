//! An export of the `offsets` state at one log index, for a snapshot in the object store. It needs
//! feature level 11.

use crate::share::PartitionId;
use crate::tiering::OffsetPage;
use rkyv::{Archive, Deserialize, Serialize};

/// The reply to [`crate::calls::BeginExport`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExportBegun;

/// A part of an export. All offsets come first, then all decisions, and then the start offsets.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub struct ExportPage {
    pub offsets: OffsetPage,
    pub decisions: Vec<Decision>,
    /// By share group.
    pub share_starts: Vec<(String, Vec<ShareStart>)>,
}

/// A decided transaction whose marker may be missing from the partition.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    pub partition: PartitionId,
    pub producer_id: i64,
    pub number: i32,
    pub is_commit: bool,
}

/// The start offset of a share group.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareStart {
    pub partition: PartitionId,
    pub start: i64,
}

impl ExportPage {
    /// An empty page follows the last one.
    pub fn is_empty(&self) -> bool {
        self.offsets.0.is_empty() && self.decisions.is_empty() && self.share_starts.is_empty()
    }

    /// Keeps only the committed offsets and start offsets of these partitions.
    pub fn retain(&mut self, is_kept: impl Fn(PartitionId) -> bool) {
        for (_, offsets) in &mut self.offsets.0 {
            offsets.retain(|it| is_kept((it.topic, it.partition)));
        }
        for (_, starts) in &mut self.share_starts {
            starts.retain(|it| is_kept(it.partition));
        }
    }
}

impl From<OffsetPage> for ExportPage {
    fn from(offsets: OffsetPage) -> Self {
        ExportPage {
            offsets,
            ..ExportPage::default()
        }
    }
}
