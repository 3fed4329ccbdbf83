//! Pages of one unchanging state: committed offsets, the start offsets of share groups, and the
//! decisions whose markers may be missing. [`control_api::offsets_export`] has the types.

use super::{OffsetsState, export};
use control_api::message::CommittedOffset;
use control_api::offsets_export::{Decision, ExportPage, ShareStart};
use control_api::share::PartitionId;
use control_api::tiering::OffsetKey;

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
    pub(crate) entries: ExportPage,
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
    let mut entries = ExportPage::default();
    let mut skipped = match cursor {
        Cursor::Extras { skipped } => skipped,
        Cursor::Offsets { after } => {
            entries.offsets = export::page(state, after, bytes_max);
            let after = entries.offsets.last_key();
            if after.is_some() && !export::page(state, after.clone(), 1).0.is_empty() {
                let next = Cursor::Offsets { after };
                return Page { entries, next };
            }
            0
        }
    };
    let mut bytes = 0;
    for entry in entries_after_offsets(state).skip(skipped) {
        if bytes >= bytes_max / 2 && bytes > 0 {
            break;
        }
        match entry {
            Entry::Decision(decision) => entries.decisions.push(decision),
            Entry::ShareStart(group, start) => match entries.share_starts.last_mut() {
                Some((last, starts)) if last == group => starts.push(start),
                _ => {
                    entries.share_starts.push((group.to_owned(), vec![start]));
                    bytes += group.len();
                }
            },
        }
        // Below feature level 12 an entry is as large as an offset.
        bytes += size_of::<CommittedOffset>();
        skipped += 1;
    }
    let next = Cursor::Extras { skipped };
    Page { entries, next }
}

enum Entry<'a> {
    Decision(Decision),
    /// With its group.
    ShareStart(&'a str, ShareStart),
}

fn entries_after_offsets(state: &OffsetsState) -> impl Iterator<Item = Entry<'_>> {
    let decided = state.transactions().flat_map(|it| &it.unfinished);
    let decisions = decided.flat_map(|decided| {
        let decision = |partition: &PartitionId| Decision {
            partition: *partition,
            producer_id: decided.marker.producer.id,
            number: decided.marker.number,
            is_commit: decided.marker.commit,
        };
        decided.partitions.iter().map(decision).map(Entry::Decision)
    });
    let starts = state.shares.group_names().flat_map(|group| {
        state.shares.summaries(group, None).map(move |it| {
            let start = ShareStart {
                partition: it.partition,
                start: it.start,
            };
            Entry::ShareStart(group, start)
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
        let start = |number| ShareStart {
            partition: (topic, number),
            start: 9,
        };
        let offsets = (0..5).map(|it| ("readers", offset(it)));
        let starts = (0..5).map(|it| ("workers", start(it)));
        let mut state = export::import(Level::NEWEST, offsets);
        export::import_share_starts(&mut state, starts);
        assert_eq!(state.offset_count(), 5);
        assert_eq!(state.shares().partition_count(), 5);
        for bytes_max in [1, 300, 1 << 20] {
            let first = page(&state, Cursor::Offsets { after: None }, bytes_max);
            let next = |it: &Page| Some(page(&state, it.next.clone(), bytes_max));
            let pages = std::iter::successors(Some(first), next).map(|it| it.entries);
            let pages = Vec::from_iter(pages.take_while(|it| !it.is_empty()));
            let groups = pages.iter().flat_map(|page| &page.offsets.0);
            let found = groups.flat_map(|(name, all)| all.iter().map(|it| (&**name, it.clone())));
            let mut imported = export::import(Level::NEWEST, found);
            let groups = pages.iter().flat_map(|page| &page.share_starts);
            let found = groups.flat_map(|(name, all)| all.iter().map(|it| (&**name, *it)));
            export::import_share_starts(&mut imported, found);
            assert!(imported == state);
        }
    }
}
