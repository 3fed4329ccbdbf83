//! How the partitions of topics are shared out among the members that read them: by the coordinator, and never by a member (KIP-848).

use crate::messages::consumer_group::Partitions;
use crate::messages::group::Name;
use control_api::ids::TopicId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// What a member reads: its topics, and how many partitions each has.
pub type Topics = BTreeMap<TopicId, u32>;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Assignor {
    /// As many for each as can be, and whoever has a partition keeps it if that allows it.
    #[default]
    Uniform,
    /// Of each topic a run of neighbours, so that members which read topics of one size get the same numbers of all of them.
    Range,
}

/// A member as the assignors see it.
pub struct Candidate<'a> {
    pub id: &'a Name,
    pub instance_id: Option<&'a Name>,
    pub topics: &'a Arc<Topics>,
    /// What it was to have until now.
    pub had: &'a Partitions,
}

impl Assignor {
    pub const ALL: [Assignor; 2] = [Assignor::Uniform, Assignor::Range];

    pub fn name(self) -> &'static str {
        match self {
            Assignor::Uniform => "uniform",
            Assignor::Range => "range",
        }
    }

    pub fn of_name(name: &str) -> Option<Assignor> {
        Assignor::ALL.into_iter().find(|one| one.name() == name)
    }

    /// What each is to have, in their order. A partition that somebody reads goes to one of those who do.
    pub fn assign(self, candidates: &[Candidate<'_>]) -> Vec<Partitions> {
        match self {
            Assignor::Uniform => Shares::new(candidates).balance(),
            Assignor::Range => ranges(candidates),
        }
    }
}

fn ranges(candidates: &[Candidate<'_>]) -> Vec<Partitions> {
    let mut order: Vec<usize> = (0..candidates.len()).collect();
    // Who has an instance id comes back with it, and so to its place.
    order.sort_by_key(|place| {
        let Candidate {
            id, instance_id, ..
        } = &candidates[*place];
        (instance_id.is_none(), *instance_id, *id)
    });
    let mut readers: BTreeMap<TopicId, (u32, Vec<usize>)> = BTreeMap::new();
    for place in order {
        for (topic, count) in &**candidates[place].topics {
            let readers = readers.entry(*topic).or_insert((*count, Vec::new()));
            readers.1.push(place);
        }
    }
    let mut assigned = vec![Partitions::new(); candidates.len()];
    for (topic, (count, readers)) in readers {
        let each = count as usize / readers.len();
        let one_more = count as usize % readers.len();
        let mut partitions = (0..count).map(|partition| (topic, partition));
        for (nth, place) in readers.into_iter().enumerate() {
            let share = each + usize::from(nth < one_more);
            assigned[place].extend(partitions.by_ref().take(share));
        }
    }
    assigned
}

/// Who has what, while that is evened out.
struct Shares {
    assigned: Vec<Partitions>,
    /// Members that read the same topics are of one kind: by how much they have, who has least first.
    kinds: Vec<BTreeSet<(usize, usize)>>,
    kind_of: Vec<usize>,
    /// How many partitions each topic has, and which kinds read it.
    topics: BTreeMap<TopicId, (u32, Vec<usize>)>,
}

impl Shares {
    /// Each has what it had, as far as it still reads that.
    fn new(candidates: &[Candidate<'_>]) -> Self {
        let mut shares = Shares {
            assigned: Vec::with_capacity(candidates.len()),
            kinds: Vec::new(),
            kind_of: Vec::with_capacity(candidates.len()),
            topics: BTreeMap::new(),
        };
        let mut known: BTreeMap<&Topics, usize> = BTreeMap::new();
        // Members with one subscription share its topics, which spares comparing them.
        let mut shared: BTreeMap<*const Topics, usize> = BTreeMap::new();
        let mut taken = Partitions::new();
        for (place, candidate) in candidates.iter().enumerate() {
            let topics = &**candidate.topics;
            let new_kind = || {
                let kind = shares.kinds.len();
                shares.kinds.push(BTreeSet::new());
                for (topic, count) in topics {
                    let readers = shares.topics.entry(*topic).or_insert((*count, Vec::new()));
                    readers.1.push(kind);
                }
                kind
            };
            let kind = shared.entry(Arc::as_ptr(candidate.topics));
            let kind = *kind.or_insert_with(|| *known.entry(topics).or_insert_with(new_kind));
            let had = candidate.had.iter();
            let reads = |(topic, partition): &&(TopicId, u32)| {
                topics.get(topic).is_some_and(|count| partition < count)
            };
            let kept = had.filter(reads).filter(|one| taken.insert(**one));
            let kept: Partitions = kept.copied().collect();
            shares.kinds[kind].insert((kept.len(), place));
            shares.kind_of.push(kind);
            shares.assigned.push(kept);
        }
        shares.hand_out(&taken);
        shares
    }

    /// What nobody has goes to whoever has least; topics with few readers first, as these have no choice.
    fn hand_out(&mut self, taken: &Partitions) {
        let mut topics: Vec<(usize, TopicId, u32)> = self
            .topics
            .iter()
            .map(|(topic, (count, kinds))| {
                let readers = kinds.iter().map(|kind| self.kinds[*kind].len());
                (readers.sum(), *topic, *count)
            })
            .collect();
        topics.sort_unstable();
        for (_, topic, count) in topics {
            for partition in (0..count).map(|partition| (topic, partition)) {
                if taken.contains(&partition) {
                    continue;
                }
                if let Some((_, place)) = self.least(topic) {
                    self.change(place, |assigned| assigned.insert(partition));
                }
            }
        }
    }

    /// Whoever has most gives to whoever has least, until that would only turn them round.
    fn balance(mut self) -> Vec<Partitions> {
        loop {
            let mut moved = false;
            let members = self.assigned.iter().enumerate();
            let mut open: BTreeSet<(usize, Reverse<usize>)> = members
                .map(|(place, assigned)| (assigned.len(), Reverse(place)))
                .collect();
            while let Some((has, Reverse(place))) = open.pop_last() {
                let Some((partition, to)) = self.to_give(place) else {
                    continue;
                };
                let had = self.assigned[to].len();
                self.change(place, |assigned| assigned.remove(&partition));
                self.change(to, |assigned| assigned.insert(partition));
                open.insert((has - 1, Reverse(place)));
                if open.remove(&(had, Reverse(to))) {
                    open.insert((had + 1, Reverse(to)));
                }
                moved = true;
            }
            if !moved {
                return self.assigned;
            }
        }
    }

    /// What this member should give to whom: of what it has the last, as in Kafka. Each such step brings the two closer to each other, so there are not many.
    fn to_give(&self, place: usize) -> Option<((TopicId, u32), usize)> {
        let own = &self.assigned[place];
        let mut last = None;
        for partition in own.iter().rev() {
            // All partitions of a topic have the same readers.
            if last.replace(partition.0) == Some(partition.0) {
                continue;
            }
            match self.least(partition.0) {
                Some((least, to)) if least + 1 < own.len() => return Some((*partition, to)),
                _ => {}
            }
        }
        None
    }

    /// Who has least of those that read a topic, and how much.
    fn least(&self, topic: TopicId) -> Option<(usize, usize)> {
        let (_, kinds) = self.topics.get(&topic)?;
        let least = kinds.iter().filter_map(|kind| self.kinds[*kind].first());
        least.min().copied()
    }

    fn change(&mut self, place: usize, change: impl FnOnce(&mut Partitions) -> bool) {
        let assigned = &mut self.assigned[place];
        let kind = &mut self.kinds[self.kind_of[place]];
        kind.remove(&(assigned.len(), place));
        change(assigned);
        kind.insert((assigned.len(), place));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic(number: u8) -> TopicId {
        TopicId([number; 16])
    }

    /// Members that read these topics, with so many partitions each, and what they had.
    struct Group {
        ids: Vec<Name>,
        topics: Vec<Arc<Topics>>,
        had: Vec<Partitions>,
    }

    impl Group {
        fn new(members: &[&[(u8, u32)]]) -> Self {
            let topics = members.iter().map(|topics| {
                let topics = topics
                    .iter()
                    .map(|(number, count)| (topic(*number), *count));
                Arc::new(topics.collect())
            });
            Group {
                ids: (0..members.len())
                    .map(|place| Name::from(format!("m{place:04}")))
                    .collect(),
                topics: topics.collect(),
                had: vec![Partitions::new(); members.len()],
            }
        }

        fn assign(&self, assignor: Assignor) -> Vec<Partitions> {
            let members = self.ids.iter().zip(&self.topics).zip(&self.had);
            let candidates = members.map(|((id, topics), had)| Candidate {
                id,
                instance_id: None,
                topics,
                had,
            });
            let candidates: Vec<_> = candidates.collect();
            let assigned = assignor.assign(&candidates);
            self.check(&assigned);
            assigned
        }

        /// Each partition that is read has one owner, who reads it.
        fn check(&self, assigned: &[Partitions]) {
            let mut owned = Partitions::new();
            for (own, topics) in assigned.iter().zip(&self.topics) {
                for (topic, partition) in own {
                    assert!(*partition < topics[topic]);
                    assert!(owned.insert((*topic, *partition)), "it has one owner");
                }
            }
            let read: BTreeSet<_> = self.topics.iter().flat_map(|one| one.iter()).collect();
            let all = read.iter().map(|(_, count)| **count as usize);
            assert_eq!(owned.len(), all.sum::<usize>());
        }
    }

    fn sizes(assigned: &[Partitions]) -> Vec<usize> {
        assigned.iter().map(Partitions::len).collect()
    }

    #[test]
    fn ranges_are_of_neighbours_and_the_same_for_topics_of_one_size() {
        let group = Group::new(&[&[(1, 5), (2, 5)][..]; 2]);
        let assigned = group.assign(Assignor::Range);
        let numbers = |place: usize, of: u8| -> Vec<u32> {
            let own = assigned[place].iter().filter(|one| one.0 == topic(of));
            own.map(|one| one.1).collect()
        };
        for of in [1, 2] {
            assert_eq!(numbers(0, of), [0, 1, 2]);
            assert_eq!(numbers(1, of), [3, 4]);
        }
    }

    #[test]
    fn whoever_comes_gets_its_share_and_nothing_else_moves() {
        let mut group = Group::new(&[&[(1, 8)][..]; 3]);
        let third = group.ids.pop();
        let topics = group.topics.pop();
        group.had.pop();
        group.had = group.assign(Assignor::Uniform);
        assert_eq!(sizes(&group.had), [4, 4]);
        group.ids.extend(third);
        group.topics.extend(topics);
        group.had.push(Partitions::new());
        let assigned = group.assign(Assignor::Uniform);
        let mut shares = sizes(&assigned);
        shares.sort_unstable();
        assert_eq!(shares, [2, 3, 3]);
        for (now, before) in assigned.iter().zip(&group.had).take(2) {
            assert!(now.is_subset(before));
        }
        // Nor when nothing has changed.
        group.had = assigned;
        assert_eq!(group.assign(Assignor::Uniform), group.had);
    }

    #[test]
    fn who_reads_more_topics_leaves_the_others_what_only_they_can_have() {
        let both = [(1, 4), (2, 4)];
        let group = Group::new(&[&both, &both[..1], &both[..1]]);
        assert_eq!(sizes(&group.assign(Assignor::Uniform)), [4, 2, 2]);
        let empty = Group::new(&[&[], &both]);
        assert_eq!(sizes(&empty.assign(Assignor::Uniform)), [0, 8]);
        assert_eq!(sizes(&empty.assign(Assignor::Range)), [0, 8]);
    }

    /// Groups of all kinds, one after the other, from what the last one had.
    #[test]
    fn shares_are_even_whatever_came_before() {
        let mut random = 1_u64;
        let mut below = |end: u64| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            random % end
        };
        for _ in 0..500 {
            let sizes_of: Vec<u32> = (0..4).map(|_| below(9) as u32).collect();
            let members: Vec<Vec<(u8, u32)>> = (0..1 + below(6))
                .map(|_| {
                    let topics = (0..4).filter(|_| below(3) > 0);
                    topics.map(|one| (one as u8, sizes_of[one])).collect()
                })
                .collect();
            let members: Vec<&[(u8, u32)]> = members.iter().map(Vec::as_slice).collect();
            let mut group = Group::new(&members);
            for had in &mut group.had {
                let any = (0..below(12)).map(|_| (topic(below(4) as u8), below(9) as u32));
                *had = any.collect();
            }
            let assigned = group.assign(Assignor::Uniform);
            // Nobody has two more than another one who reads the same.
            for own in &assigned {
                let others = assigned.iter().zip(&group.topics);
                let sharing =
                    others.filter(|(_, topics)| own.iter().any(|one| topics.contains_key(&one.0)));
                for (other, _) in sharing {
                    assert!(own.len() <= other.len() + 1);
                }
            }
            group.had = assigned;
            assert_eq!(group.assign(Assignor::Uniform), group.had);
            group.assign(Assignor::Range);
        }
    }
}
