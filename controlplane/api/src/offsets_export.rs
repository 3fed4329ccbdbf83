//! An export of the `offsets` state at one log index, for a snapshot in the object store. It needs
//! feature level 11.
//!
//! [`ExportOffsets`] and [`CommittedOffset`] are released and cannot grow, so the export uses values
//! that no topic and no partition has.

use crate::calls::ExportOffsets;
use crate::ids::TopicId;
use crate::message::CommittedOffset;
use crate::share::PartitionId;

const EXPORT_TOPIC: TopicId = TopicId([0xff; 16]);
const BEGIN: u32 = u32::MAX;
const SHARE_START_FLAG: u32 = 1 << 31;
const COMMIT_FLAG: u32 = 1 << 30;
const ABORT_FLAGS: u32 = SHARE_START_FLAG | COMMIT_FLAG;

/// A call of one export. The caller chooses a random token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportStep {
    /// The leader keeps its current state for the pages, until another export begins.
    Begin { token: u64 },
    /// Pages are numbered from 0, and an empty one follows the last.
    Page { token: u64, number: u32 },
}

impl ExportStep {
    pub fn call(self) -> ExportOffsets {
        let key = match self {
            ExportStep::Begin { token } => (token.to_string(), EXPORT_TOPIC, BEGIN),
            ExportStep::Page { token, number } => (token.to_string(), EXPORT_TOPIC, number),
        };
        ExportOffsets { after: Some(key) }
    }

    /// `None` for an ordinary call.
    pub fn of(call: &ExportOffsets) -> Option<ExportStep> {
        let (token, _, number) = call.after.as_ref().filter(|it| it.1 == EXPORT_TOPIC)?;
        let token = token.parse().ok()?;
        Some(match *number {
            BEGIN => ExportStep::Begin { token },
            number => ExportStep::Page { token, number },
        })
    }
}

/// An entry of a page that is no committed offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExtraEntry {
    /// The start offset of a share group.
    ShareStart { partition: PartitionId, start: i64 },
    /// A decided transaction whose marker may be missing from the partition.
    Decision {
        partition: PartitionId,
        producer_id: i64,
        number: i32,
        is_commit: bool,
    },
}

impl ExtraEntry {
    pub fn encode(self) -> CommittedOffset {
        let entry = |(topic, number): PartitionId, flag, offset, leader_epoch| CommittedOffset {
            topic,
            partition: number | flag,
            offset,
            leader_epoch,
            metadata: String::new(),
            timestamp_ms: 0,
        };
        match self {
            ExtraEntry::ShareStart { partition, start } => {
                entry(partition, SHARE_START_FLAG, start, -1)
            }
            ExtraEntry::Decision {
                partition,
                producer_id,
                number,
                is_commit,
            } => {
                let flags = if is_commit { COMMIT_FLAG } else { ABORT_FLAGS };
                entry(partition, flags, producer_id, number)
            }
        }
    }

    /// `None` for a committed offset.
    pub fn decode(entry: &CommittedOffset) -> Option<ExtraEntry> {
        let flags = entry.partition & (SHARE_START_FLAG | COMMIT_FLAG);
        let partition = (entry.topic, entry.partition & !flags);
        match flags {
            SHARE_START_FLAG => Some(ExtraEntry::ShareStart {
                partition,
                start: entry.offset,
            }),
            COMMIT_FLAG | ABORT_FLAGS => Some(ExtraEntry::Decision {
                partition,
                producer_id: entry.offset,
                number: entry.leader_epoch,
                is_commit: flags == COMMIT_FLAG,
            }),
            _ => None,
        }
    }
}
