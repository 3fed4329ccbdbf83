//! Pages of one unchanging state: committed offsets, the start offsets of share groups, and the
//! decisions whose markers may be missing. [`control_api::offsets_export`] has the calls.

use super::{OffsetsState, export};
use control_api::message::CommittedOffset;
use control_api::offsets_export::ExtraEntry;
use control_api::share::PartitionId;
use control_api::tiering::{OffsetKey, OffsetPage};

/// Where a page starts.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Cursor {
    Offsets { after: Option<OffsetKey> },
    Extras { skipped: usize },
}

pub(crate) struct PinnedExport {
    pub(crate) token: u64,
    pub(crate) state: OffsetsState,
    /// By the number of the page, so that a repeated call gets the same one.
    pub(crate) cursors: Vec<Cursor>,
}

pub(crate) struct Page {
    pub(crate) entries: OffsetPage,
    pub(crate) next: Cursor,
}

impl PinnedExport {
    pub(crate) fn new(token: u64, state: OffsetsState) -> Self {
        PinnedExport {
            token,
            state,
            cursors: vec![Cursor::Offsets { after: None }],
        }
    }
}

/// A small state fits one page.
pub(crate) fn page(state: &OffsetsState, cursor: Cursor, bytes_max: usize) -> Page {
    let mut entries = OffsetPage::default();
    let mut skipped = match cursor {
        Cursor::Extras { skipped } => skipped,
        Cursor::Offsets { after } => {
            entries = export::page(state, after, bytes_max);
            let after = entries.last_key();
            if after.is_some() && !export::page(state, after.clone(), 1).0.is_empty() {
                let next = Cursor::Offsets { after };
                return Page { entries, next };
            }
            0
        }
    };
    let mut bytes = 0;
    for (group, entry) in extras(state).skip(skipped) {
        if bytes >= bytes_max / 2 && bytes > 0 {
            break;
        }
        if entries.0.last().is_none_or(|(last, _)| last != group) {
            entries.0.push((group.to_owned(), Vec::new()));
            bytes += group.len();
        }
        if let Some((_, of_group)) = entries.0.last_mut() {
            of_group.push(entry.encode());
        }
        bytes += size_of::<CommittedOffset>();
        skipped += 1;
    }
    let next = Cursor::Extras { skipped };
    Page { entries, next }
}

/// Each with its group. Decisions have none.
fn extras(state: &OffsetsState) -> impl Iterator<Item = (&str, ExtraEntry)> {
    let decided = state.transactions().flat_map(|it| &it.unfinished);
    let decisions = decided.flat_map(|decided| {
        let entry = |partition: &PartitionId| ExtraEntry::Decision {
            partition: *partition,
            producer_id: decided.marker.producer.id,
            number: decided.marker.number,
            is_commit: decided.marker.commit,
        };
        decided.partitions.iter().map(entry).map(|it| ("", it))
    });
    let starts = state.shares.group_names().flat_map(|group| {
        state.shares.summaries(group, None).map(move |it| {
            let entry = ExtraEntry::ShareStart {
                partition: it.partition,
                start: it.start,
            };
            (group, entry)
        })
    });
    decisions.chain(starts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;
    use control_api::level::Level;

    #[test]
    fn pages_of_any_size_restore_the_same_state() {
        let topic = TopicId([1; 16]);
        let offset = |partition: u32| CommittedOffset {
            topic,
            partition,
            offset: 7,
            leader_epoch: 1,
            metadata: String::new(),
            timestamp_ms: 5,
        };
        let start = |number| ExtraEntry::ShareStart {
            partition: (topic, number),
            start: 9,
        };
        let offsets = (0..5).map(|it| ("readers", offset(it)));
        let starts = (0..5).map(|it| ("workers", start(it).encode()));
        let state = export::import(Level::NEWEST, offsets.chain(starts));
        assert_eq!(state.offset_count(), 5);
        assert_eq!(state.shares().partition_count(), 5);
        for bytes_max in [1, 300, 1 << 20] {
            let first = page(&state, Cursor::Offsets { after: None }, bytes_max);
            let next = |it: &Page| Some(page(&state, it.next.clone(), bytes_max));
            let pages = std::iter::successors(Some(first), next).map(|it| it.entries);
            let pages = Vec::from_iter(pages.take_while(|it| !it.0.is_empty()));
            let groups = pages.iter().flat_map(|page| &page.0);
            let found = groups.flat_map(|(name, all)| all.iter().map(|it| (&**name, it.clone())));
            assert!(export::import(Level::NEWEST, found) == state);
        }
    }
}
