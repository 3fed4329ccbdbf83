//! The calls of an export are `ExportOffsets`, with the token as the group and the number of the page
//! as the partition. Decisions and start offsets are committed offsets with flags in the partition.

use crate::ids::TopicId;
use crate::message::{CommittedOffset, Request};
use crate::offsets_export::{Decision, ExportPage, ShareStart};
use crate::share::PartitionId;
use crate::tiering::{OffsetKey, OffsetPage};

const EXPORT_TOPIC: TopicId = TopicId([0xff; 16]);
const BEGIN: u32 = u32::MAX;
const SHARE_START_FLAG: u32 = 1 << 31;
const COMMIT_FLAG: u32 = 1 << 30;
const ABORT_FLAGS: u32 = SHARE_START_FLAG | COMMIT_FLAG;

pub(super) fn begin_request(token: u64) -> Request {
    read_request(token, BEGIN)
}

pub(super) fn read_request(token: u64, number: u32) -> Request {
    Request::ExportOffsets {
        after: Some((token.to_string(), EXPORT_TOPIC, number)),
    }
}

/// `None` for an ordinary key.
pub(super) fn upgrade_request((group, topic, number): &OffsetKey) -> Option<Request> {
    if *topic != EXPORT_TOPIC {
        return None;
    }
    let token = group.parse().ok()?;
    Some(match *number {
        BEGIN => Request::BeginExport { token },
        number => Request::ReadExport { token, number },
    })
}

pub(super) fn downgrade_page(page: &ExportPage) -> OffsetPage {
    let mut old = page.offsets.clone();
    let mut push = |group: &str, entry| match old.0.last_mut() {
        Some((last, entries)) if last == group => entries.push(entry),
        _ => old.0.push((group.to_owned(), vec![entry])),
    };
    for it in &page.decisions {
        let flags = if it.is_commit {
            COMMIT_FLAG
        } else {
            ABORT_FLAGS
        };
        push("", entry(it.partition, flags, it.producer_id, it.number));
    }
    for (group, starts) in &page.share_starts {
        for it in starts {
            push(group, entry(it.partition, SHARE_START_FLAG, it.start, -1));
        }
    }
    old
}

pub(crate) fn upgrade_page(old: OffsetPage) -> ExportPage {
    let mut page = ExportPage::default();
    for (group, entries) in old.0 {
        let mut offsets = Vec::new();
        let mut starts = Vec::new();
        for entry in entries {
            let flags = entry.partition & ABORT_FLAGS;
            let partition = (entry.topic, entry.partition & !flags);
            match flags {
                SHARE_START_FLAG => starts.push(ShareStart {
                    partition,
                    start: entry.offset,
                }),
                COMMIT_FLAG | ABORT_FLAGS => page.decisions.push(Decision {
                    partition,
                    producer_id: entry.offset,
                    number: entry.leader_epoch,
                    is_commit: flags == COMMIT_FLAG,
                }),
                _ => offsets.push(entry),
            }
        }
        if !starts.is_empty() {
            page.share_starts.push((group.clone(), starts));
        }
        if !offsets.is_empty() {
            page.offsets.0.push((group, offsets));
        }
    }
    page
}

fn entry(partition: PartitionId, flags: u32, offset: i64, leader_epoch: i32) -> CommittedOffset {
    CommittedOffset {
        topic: partition.0,
        partition: partition.1 | flags,
        offset,
        leader_epoch,
        metadata: String::new(),
        timestamp_ms: 0,
    }
}
