//! The committed offsets as a snapshot in the object store has them: without members, fences and transactions.

use super::{Committed, OffsetsState, committed_offset};
use control_api::groups::Authority;
use control_api::level::Level;
use control_api::message::CommittedOffset;
use control_api::offsets_export::ShareStart;
use control_api::share::ShareReset;
use control_api::tiering::{OffsetKey, OffsetPage};
use std::ops::Bound;
use std::sync::Arc;

/// The offsets that follow `after`. The page exceeds `bytes_max` by at most one of them.
pub(crate) fn page(state: &OffsetsState, after: Option<OffsetKey>, bytes_max: usize) -> OffsetPage {
    let first = after.as_ref().map_or("", |(group, ..)| group);
    let (mut page, mut bytes) = (OffsetPage::default(), 0);
    for (name, group) in (state.groups).range::<str, _>((Bound::Included(first), Bound::Unbounded))
    {
        let from = match &after {
            Some((_, topic, partition)) if **name == *first => {
                Bound::Excluded((*topic, *partition))
            }
            _ => Bound::Unbounded,
        };
        let rest = group.offsets.range((from, Bound::Unbounded));
        let offsets = Vec::from_iter(rest.map(committed_offset).take_while(|it| {
            let fits = bytes < bytes_max;
            bytes += size_of::<CommittedOffset>() + it.metadata.len();
            fits
        }));
        if !offsets.is_empty() {
            bytes += name.len();
            page.0.push((name.to_string(), offsets));
        }
        if bytes >= bytes_max {
            break;
        }
    }
    page
}

/// A state that has only these offsets, each with its group. No offset may be given twice.
pub(crate) fn import<'a>(
    feature_level: Level,
    offsets: impl Iterator<Item = (&'a str, CommittedOffset)>,
) -> OffsetsState {
    let mut state = OffsetsState {
        feature_level,
        ..OffsetsState::default()
    };
    for (group, one) in offsets {
        let committed = Committed {
            offset: one.offset,
            leader_epoch: one.leader_epoch,
            metadata: one.metadata,
            timestamp_ms: one.timestamp_ms,
            expires_ms: None,
            by: Authority::default(),
        };
        state.size.add(committed.size());
        *state.topics.get_or_default(one.topic) += 1;
        let group = Arc::make_mut(state.groups.get_or_default(group.into()));
        group.offsets.insert((one.topic, one.partition), committed);
    }
    state.recount();
    state
}

/// Adds share groups to an imported state. Each start offset comes with its group.
pub(crate) fn import_share_starts<'a>(
    state: &mut OffsetsState,
    starts: impl Iterator<Item = (&'a str, ShareStart)>,
) {
    for (group, ShareStart { partition, start }) in starts {
        let reset = ShareReset {
            starts: vec![(partition, start)],
            deleted_topics: Vec::new(),
        };
        // The exported state was within the limits.
        let _ = state.reset_shares(group, Authority::default(), &reset);
    }
    state.recount();
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::ids::TopicId;

    #[test]
    fn pages_of_any_size_have_every_offset_once() {
        let offset = |number: u32| CommittedOffset {
            topic: TopicId([(number / 3) as u8; 16]),
            partition: number % 3,
            offset: number.into(),
            leader_epoch: 1,
            metadata: "m".repeat(number as usize),
            timestamp_ms: 5,
        };
        let of_group = |group| (0..7).map(move |number| (group, offset(number)));
        let all = Vec::from_iter(["", "a", "b"].into_iter().flat_map(of_group));
        let state = import(Level::TIERING, all.iter().cloned());
        assert_eq!(state.offset_count(), 21);
        for (bytes_max, pages_max) in [(1, 21), (300, 6), (1 << 20, 1)] {
            let first = page(&state, None, bytes_max);
            let next = |it: &OffsetPage| Some(page(&state, Some(it.last_key()?), bytes_max));
            let pages = Vec::from_iter(std::iter::successors(Some(first), next));
            assert!(pages.len() <= pages_max + 1);
            let groups = pages.iter().flat_map(|page| &page.0);
            let found = groups.flat_map(|(name, all)| all.iter().map(|it| (&**name, it.clone())));
            assert_eq!(Vec::from_iter(found), all);
        }
    }
}
