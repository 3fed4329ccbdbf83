//! The delivery state of every share group, by partition. [`control_api::share`] describes the protocol.

use super::usage::Usage;
use control_api::ids::TopicId;
use control_api::map::Map;
use control_api::message::ControlError;
use control_api::share::{
    DeliveryState, NO_START, PartitionId, ShareAction, ShareChange, ShareOutcome, ShareReset,
    ShareSummary, StoredRange,
};
use control_api::share_delta;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

// Applying a command depends on these limits, so another value needs another feature level.
pub(crate) const PARTITIONS_MAX: usize = 250_000;
const RANGES_MAX: usize = 1_000_000;
/// A partition may always have this many, so that groups with large states do not stop the others.
const RANGES_GUARANTEED: usize = 8;

const NO_TOKEN: u64 = 0;

/// Cheap to clone, like the rest of the state.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct ShareStore {
    groups: Map<Arc<str>, Arc<Partitions>>,
    last_token: u64,
    /// The number of entries for each topic.
    topics: Map<TopicId, usize>,
    partitions: usize,
    ranges: usize,
}

type Partitions = BTreeMap<PartitionId, Entry>;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq)]
struct Entry {
    state: DeliveryState,
    leader_epoch: i32,
    claim_request: u64,
    token: u64,
    sequence: u64,
}

impl Entry {
    /// `all_ranges` counts the ranges of all entries.
    fn write(
        &mut self,
        sequence: u64,
        state: DeliveryState,
        all_ranges: &mut usize,
    ) -> ShareOutcome {
        let old = self.state.ranges.len();
        let new = state.ranges.len();
        let total = *all_ranges - old + new;
        if total > RANGES_MAX && new > old.max(RANGES_GUARANTEED) {
            return ShareOutcome::Full;
        }
        *all_ranges = total;
        self.state = state;
        self.sequence = sequence;
        ShareOutcome::Done
    }

    fn summary(&self, partition: PartitionId) -> ShareSummary {
        ShareSummary {
            partition,
            start: self.state.start,
            leader_epoch: self.leader_epoch,
            finished: self.state.finished(),
        }
    }
}

/// One group's partitions, detached from the store.
pub(super) struct ShareView(Arc<Partitions>);

impl ShareView {
    pub(super) fn summaries(&self) -> impl Iterator<Item = ShareSummary> {
        self.0
            .iter()
            .map(|(partition, entry)| entry.summary(*partition))
    }
}

/// The store in a snapshot.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq)]
pub(super) struct ShareImage {
    groups: Vec<(String, Partitions)>,
    last_token: u64,
}

impl ShareStore {
    pub(super) fn apply(&mut self, change: &ShareChange) -> ShareOutcome {
        let partitions = self.groups.get_mut(change.group.as_str());
        let Some(entry) = partitions.and_then(|it| Arc::make_mut(it).get_mut(&change.partition))
        else {
            return ShareOutcome::Unknown;
        };
        match &change.action {
            ShareAction::Claim { leader_epoch, .. } if *leader_epoch < entry.leader_epoch => {
                ShareOutcome::Fenced
            }
            ShareAction::Claim {
                leader_epoch,
                request,
            } => {
                if entry.token == NO_TOKEN || entry.claim_request != *request {
                    self.last_token += 1;
                    (entry.token, entry.sequence) = (self.last_token, 0);
                    (entry.leader_epoch, entry.claim_request) = (*leader_epoch, *request);
                }
                let (token, state) = (entry.token, entry.state.clone());
                ShareOutcome::Claimed { token, state }
            }
            ShareAction::Write { token, .. }
            | ShareAction::Delta { token, .. }
            | ShareAction::Check { token }
                if *token != entry.token =>
            {
                ShareOutcome::Fenced
            }
            ShareAction::Write { sequence, .. } | ShareAction::Delta { sequence, .. }
                if *sequence <= entry.sequence =>
            {
                ShareOutcome::Done
            }
            ShareAction::Write {
                sequence, state, ..
            } => entry.write(*sequence, state.clone(), &mut self.ranges),
            ShareAction::Delta { base_sequence, .. } if *base_sequence != entry.sequence => {
                ShareOutcome::Fenced
            }
            ShareAction::Delta {
                sequence, state, ..
            } => {
                let state = share_delta::apply(&entry.state, state);
                entry.write(*sequence, state, &mut self.ranges)
            }
            ShareAction::Check { .. } => ShareOutcome::Done,
        }
    }

    /// The outcome of [`ShareAction::Check`].
    pub(crate) fn check(&self, group: &str, partition: PartitionId, token: u64) -> ShareOutcome {
        match self.entry(group, partition) {
            Some(entry) if entry.token == token => ShareOutcome::Done,
            Some(_) => ShareOutcome::Fenced,
            None => ShareOutcome::Unknown,
        }
    }

    pub(crate) fn summaries(
        &self,
        group: &str,
        after: Option<PartitionId>,
    ) -> impl Iterator<Item = ShareSummary> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let partitions = self.groups.get(group).into_iter();
        let entries = partitions.flat_map(move |it| it.range((from, Bound::Unbounded)));
        entries.map(|(partition, entry)| entry.summary(*partition))
    }

    pub(super) fn group_names(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(|it| &**it)
    }

    pub(super) fn view(&self, group: &str) -> Option<ShareView> {
        self.groups.get(group).cloned().map(ShareView)
    }

    pub(crate) fn partition_count(&self) -> usize {
        self.partitions
    }

    pub(crate) fn range_bytes(&self) -> usize {
        self.ranges * size_of::<StoredRange>()
    }

    pub(super) fn topics(&self) -> impl Iterator<Item = &TopicId> {
        self.topics.keys()
    }

    /// The start offsets for those partitions of these topics that have no state, or an error if they would not fit.
    ///
    /// A partition that was added to a known topic starts at 0, so that the group misses none of its records.
    pub(super) fn missing(
        &self,
        group: &str,
        topics: &[(TopicId, u32)],
    ) -> Result<ShareReset, ControlError> {
        let mut starts = Vec::new();
        for (topic, count) in topics.iter().copied() {
            let known = self.groups.get(group);
            let mut known = known.into_iter().flat_map(|it| it.range(of_topic(topic)));
            let start = known.next().map_or(NO_START, |_| 0);
            let partitions = (0..count).map(|partition| (topic, partition));
            for partition in partitions.filter(|it| self.entry(group, *it).is_none()) {
                starts.push((partition, start));
                self.check_room(starts.len())?;
            }
        }
        let deleted_topics = Vec::new();
        Ok(ShareReset {
            starts,
            deleted_topics,
        })
    }

    pub(super) fn check_reset(&self, group: &str, reset: &ShareReset) -> Result<(), ControlError> {
        self.check_room(self.added_by(group, reset))
    }

    /// How many of the reset's partitions have no state yet.
    pub(super) fn added_by(&self, group: &str, reset: &ShareReset) -> usize {
        let starts = reset.starts.iter();
        starts
            .filter(|(it, _)| self.entry(group, *it).is_none())
            .count()
    }

    pub(super) fn usage_of(&self, group: &str) -> Usage {
        let mut usage = Usage::default();
        for entry in self
            .groups
            .get(group)
            .into_iter()
            .flat_map(|it| it.values())
        {
            usage.share_partitions += 1;
            usage.share_range_bytes += entry.state.ranges.len() * size_of::<StoredRange>();
        }
        usage
    }

    pub(super) fn reset(&mut self, group: &str, reset: &ShareReset) {
        self.remove_topics(group, reset.deleted_topics.iter());
        for (partition, start) in reset.starts.iter().copied() {
            let entry = Entry {
                state: DeliveryState::starting_at(start),
                leader_epoch: self.entry(group, partition).map_or(0, |it| it.leader_epoch),
                claim_request: 0,
                token: NO_TOKEN,
                sequence: 0,
            };
            self.insert(group, partition, entry);
        }
    }

    /// Stores a mirror's start offsets. Returns false if the group has fetched one of the
    /// partitions here, which then keeps its state.
    pub(super) fn import(
        &mut self,
        group: &str,
        starts: &[(PartitionId, i64)],
        sequence: u64,
    ) -> bool {
        let mut is_complete = true;
        for (partition, start) in starts.iter().copied() {
            let known = self.entry(group, partition);
            if known.is_some_and(|it| it.token != NO_TOKEN) {
                is_complete = false;
            } else if known.is_none_or(|it| it.sequence <= sequence) {
                let entry = Entry {
                    state: DeliveryState::starting_at(start),
                    leader_epoch: known.map_or(0, |it| it.leader_epoch),
                    claim_request: 0,
                    token: NO_TOKEN,
                    sequence,
                };
                self.insert(group, partition, entry);
            }
        }
        is_complete
    }

    pub(super) fn remove_group(&mut self, group: &str) {
        let partitions = self.groups.take(group).unwrap_or_default();
        for (partition, entry) in partitions.iter() {
            self.uncount(*partition, entry);
        }
    }

    pub(super) fn to_image(&self) -> ShareImage {
        let groups = self.groups.iter();
        ShareImage {
            groups: Vec::from_iter(groups.map(|(name, it)| (name.to_string(), (**it).clone()))),
            last_token: self.last_token,
        }
    }

    pub(super) fn from_image(image: ShareImage) -> ShareStore {
        let mut store = ShareStore {
            last_token: image.last_token,
            ..ShareStore::default()
        };
        for (group, partitions) in image.groups {
            for (partition, entry) in partitions {
                store.insert(&group, partition, entry);
            }
        }
        store
    }

    pub(super) fn has(&self, group: &str, partition: PartitionId) -> bool {
        self.entry(group, partition).is_some()
    }

    fn entry(&self, group: &str, partition: PartitionId) -> Option<&Entry> {
        self.groups.get(group)?.get(&partition)
    }

    fn check_room(&self, added: usize) -> Result<(), ControlError> {
        match self.partitions + added <= PARTITIONS_MAX {
            true => Ok(()),
            false => Err(ControlError::LimitReached(format!(
                "the limit of {PARTITIONS_MAX} partitions for all share groups is reached; delete unused groups"
            ))),
        }
    }

    fn insert(&mut self, group: &str, partition: PartitionId, entry: Entry) {
        self.partitions += 1;
        self.ranges += entry.state.ranges.len();
        *self.topics.get_or_default(partition.0) += 1;
        let partitions = Arc::make_mut(self.groups.get_or_default(group.into()));
        if let Some(replaced) = partitions.insert(partition, entry) {
            self.uncount(partition, &replaced);
        }
    }

    pub(super) fn remove_topics<'a>(
        &mut self,
        group: &str,
        topics: impl Iterator<Item = &'a TopicId>,
    ) {
        let Some(mut partitions) = self.groups.take(group) else {
            return;
        };
        let entries = topics.flat_map(|topic| partitions.range(of_topic(*topic)));
        for partition in Vec::from_iter(entries.map(|(partition, _)| *partition)) {
            if let Some(removed) = Arc::make_mut(&mut partitions).remove(&partition) {
                self.uncount(partition, &removed);
            }
        }
        if !partitions.is_empty() {
            self.groups.insert(group.into(), partitions);
        }
    }

    fn uncount(&mut self, partition: PartitionId, entry: &Entry) {
        self.partitions -= 1;
        self.ranges -= entry.state.ranges.len();
        match self.topics.get_mut(&partition.0) {
            Some(count) if *count > 1 => *count -= 1,
            _ => _ = self.topics.remove(&partition.0),
        }
    }
}

fn of_topic(topic: TopicId) -> std::ops::RangeInclusive<PartitionId> {
    (topic, 0)..=(topic, u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use control_api::share::RangeStatus;

    const TOPIC: TopicId = TopicId([1; 16]);

    fn store() -> ShareStore {
        let mut store = ShareStore::default();
        let missing = store.missing("g", &[(TOPIC, 2)]).unwrap();
        store.reset("g", &missing);
        store
    }

    fn apply(store: &mut ShareStore, partition: u32, action: ShareAction) -> ShareOutcome {
        let (group, partition) = ("g".to_owned(), (TOPIC, partition));
        store.apply(&ShareChange {
            group,
            partition,
            action,
        })
    }

    fn claim(store: &mut ShareStore, leader_epoch: i32, request: u64) -> Option<(u64, i64)> {
        match apply(
            store,
            0,
            ShareAction::Claim {
                leader_epoch,
                request,
            },
        ) {
            ShareOutcome::Claimed { token, state } => Some((token, state.start)),
            _ => None,
        }
    }

    fn write(token: u64, sequence: u64, start: i64, ranges: usize) -> ShareAction {
        let (status, deliveries) = (RangeStatus::Finished, 0);
        let mut state = DeliveryState::starting_at(start);
        state.ranges = vec![
            StoredRange {
                first: start + 1,
                end: start + 2,
                status,
                deliveries
            };
            ranges
        ];
        ShareAction::Write {
            token,
            sequence,
            state,
        }
    }

    #[test]
    fn late_and_repeated_calls_undo_nothing() {
        let mut store = store();
        assert_eq!(claim(&mut store, 3, 77), Some((1, NO_START)));
        assert_eq!(apply(&mut store, 0, write(1, 2, 20, 0)), ShareOutcome::Done);
        assert_eq!(apply(&mut store, 0, write(1, 1, 10, 0)), ShareOutcome::Done);
        assert_eq!(claim(&mut store, 3, 77), Some((1, 20)));
        assert_eq!(claim(&mut store, 4, 88), Some((2, 20)));
        assert_eq!(claim(&mut store, 3, 77), None);
        assert_eq!(
            apply(&mut store, 0, write(1, 3, 30, 0)),
            ShareOutcome::Fenced
        );
        assert_eq!(store.check("g", (TOPIC, 0), 1), ShareOutcome::Fenced);
    }

    #[test]
    fn a_delta_applies_once_and_only_to_its_base() {
        let delta = |base_sequence| ShareAction::Delta {
            token: 1,
            sequence: 3,
            base_sequence,
            state: DeliveryState::starting_at(21),
        };
        let mut store = store();
        claim(&mut store, 3, 77);
        assert_eq!(apply(&mut store, 0, write(1, 2, 20, 1)), ShareOutcome::Done);
        assert_eq!(apply(&mut store, 0, delta(1)), ShareOutcome::Fenced);
        assert_eq!(claim(&mut store, 3, 77), Some((1, 20)));
        for _ in 0..2 {
            assert_eq!(apply(&mut store, 0, delta(2)), ShareOutcome::Done);
            assert_eq!(claim(&mut store, 3, 77), Some((1, 21)));
            assert_eq!(store.ranges, 1);
        }
    }

    #[test]
    fn a_reset_fences_the_leader_and_an_added_partition_starts_at_zero() {
        let mut store = store();
        claim(&mut store, 3, 77);
        let reset = ShareReset {
            starts: vec![((TOPIC, 0), 5)],
            deleted_topics: Vec::new(),
        };
        store.reset("g", &reset);
        assert_eq!(
            apply(&mut store, 0, write(1, 1, 30, 0)),
            ShareOutcome::Fenced
        );
        assert_eq!(claim(&mut store, 3, 77), Some((2, 5)));
        assert_eq!(
            store.missing("g", &[(TOPIC, 3)]).unwrap().starts,
            [((TOPIC, 2), 0)]
        );
    }

    #[test]
    fn the_state_is_bounded_and_deletion_frees_it() {
        let mut store = store();
        assert!(store.missing("other", &[(TOPIC, u32::MAX)]).is_err());
        claim(&mut store, 0, 1);
        assert_eq!(
            apply(&mut store, 0, write(1, 1, 0, RANGES_MAX)),
            ShareOutcome::Done
        );
        apply(
            &mut store,
            1,
            ShareAction::Claim {
                leader_epoch: 0,
                request: 2,
            },
        );
        assert_eq!(
            apply(&mut store, 1, write(2, 1, 0, RANGES_GUARANTEED + 1)),
            ShareOutcome::Full
        );
        assert_eq!(
            apply(&mut store, 1, write(2, 2, 0, RANGES_GUARANTEED)),
            ShareOutcome::Done
        );
        assert!(ShareStore::from_image(store.to_image()) == store);
        store.remove_topics("g", [TOPIC].iter());
        assert_eq!(
            store,
            ShareStore {
                last_token: 2,
                ..ShareStore::default()
            }
        );
    }
}
