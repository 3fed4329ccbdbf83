//! The sticky task assignor of Streams groups.
//!
//! Members get equal numbers of active tasks, within one. A task stays where it is if that allows it, and otherwise prefers a member
//! that has its state. No process gets two replicas of one task.

use crate::messages::roster::{TaskProgress, TaskSets};
use config_tables::streams_config::StreamsConfig;
use control_api::groups::roster::{StreamsMember, Task};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// How many of the least loaded members are examined for one with other rack tags.
const RACK_CANDIDATES_MAX: usize = 64;

/// A member, with its previous target and the offsets of its local state.
pub(super) type Candidate<'a> = (&'a StreamsMember, &'a TaskProgress);

/// `tasks` says of each task whether it has state. Returns the candidates' targets, in order.
pub(super) fn assign(
    candidates: &[Candidate<'_>],
    tasks: &[(Task, bool)],
    config: &StreamsConfig,
) -> Vec<TaskSets> {
    if candidates.is_empty() {
        return Vec::new();
    }
    let mut plan = Plan::new(candidates);
    let preferences = preferences(candidates);
    let preferred = |task: &Task| preferences.get(task).into_iter().flatten().copied();
    plan.set_total(tasks.len());
    // All tasks that can stay are placed first, then those that can move to their state, then the rest.
    for rank_max in [Rank::Active, Rank::HasState(Reverse(i64::MIN))] {
        for (task, _) in tasks {
            let mut eligible = preferred(task).filter(|(rank, _)| *rank <= rank_max);
            if let Some((_, member)) = eligible.find(|(_, member)| plan.has_room(*member)) {
                plan.add_active(*task, member);
            }
        }
    }
    for (task, _) in tasks {
        let least_loaded = plan.least_loaded().next();
        if let Some(member) = least_loaded {
            plan.add_active(*task, member);
        }
    }
    let stateful = Vec::from_iter(
        tasks
            .iter()
            .filter(|(_, has_state)| *has_state)
            .map(|(task, _)| *task),
    );
    let processes = BTreeSet::from_iter(candidates.iter().map(|(member, _)| &member.process_id));
    let replicas = config.standby_replicas.min(processes.len() - 1);
    for round in 1..=replicas {
        plan.set_total(tasks.len() + round * stateful.len());
        let mut unplaced = Vec::new();
        for task in &stateful {
            let fits = |member: &usize| {
                plan.has_room(*member) && plan.is_apart(*task, *member, &config.rack_tags)
            };
            match preferred(task).map(|(_, member)| member).find(fits) {
                Some(member) => plan.add_standby(*task, member),
                None => unplaced.push(*task),
            }
        }
        for task in unplaced {
            let eligible = || {
                plan.least_loaded()
                    .filter(|member| plan.is_apart(task, *member, &[]))
            };
            let mut nearby = eligible().take(RACK_CANDIDATES_MAX);
            let chosen = nearby.find(|member| plan.is_apart(task, *member, &config.rack_tags));
            drop(nearby);
            if let Some(member) = chosen.or_else(|| eligible().next()) {
                plan.add_standby(task, member);
            }
        }
    }
    plan.targets
}

/// Why a member is a good place for a task, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Active,
    Standby,
    /// With the offset that its local state has reached.
    HasState(Reverse<i64>),
}

fn preferences(candidates: &[Candidate<'_>]) -> BTreeMap<Task, BTreeSet<(Rank, usize)>> {
    let mut preferences: BTreeMap<Task, BTreeSet<(Rank, usize)>> = BTreeMap::new();
    for (member, (_, progress)) in candidates.iter().enumerate() {
        let active = progress
            .target
            .active
            .iter()
            .map(|task| (task, Rank::Active));
        let standby = progress
            .target
            .standby
            .iter()
            .map(|task| (task, Rank::Standby));
        let stored = progress
            .offsets
            .iter()
            .map(|(task, offset)| (task, Rank::HasState(Reverse(*offset))));
        for (task, rank) in active.chain(standby).chain(stored) {
            preferences.entry(*task).or_default().insert((rank, member));
        }
    }
    preferences
}

struct Plan<'a> {
    candidates: &'a [Candidate<'a>],
    targets: Vec<TaskSets>,
    /// Each member's position among the members of its process. Ordering by it spreads tasks over the processes.
    positions: Vec<usize>,
    /// Task count, position and index of each member.
    by_load: BTreeSet<(usize, usize, usize)>,
    holders: BTreeMap<Task, Vec<usize>>,
    /// Every member may have this many tasks.
    quota: usize,
    /// How many members may still get one more.
    extra: usize,
}

impl<'a> Plan<'a> {
    fn new(candidates: &'a [Candidate<'a>]) -> Self {
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        let positions = Vec::from_iter(candidates.iter().map(|(member, _)| {
            *seen
                .entry(&member.process_id)
                .and_modify(|count| *count += 1)
                .or_default()
        }));
        Plan {
            candidates,
            targets: vec![TaskSets::default(); candidates.len()],
            by_load: (0..)
                .zip(&positions)
                .map(|(member, position)| (0, *position, member))
                .collect(),
            positions,
            holders: BTreeMap::new(),
            quota: 0,
            extra: 0,
        }
    }

    fn set_total(&mut self, tasks: usize) {
        let members = self.candidates.len();
        self.quota = tasks / members;
        let above = (0..members).filter(|member| self.load(*member) > self.quota);
        self.extra = (tasks % members).saturating_sub(above.count());
    }

    fn load(&self, member: usize) -> usize {
        self.targets[member].active.len() + self.targets[member].standby.len()
    }

    fn has_room(&self, member: usize) -> bool {
        self.load(member) < self.quota + usize::from(self.extra > 0)
    }

    fn least_loaded(&self) -> impl Iterator<Item = usize> + use<'_, 'a> {
        self.by_load.iter().map(|(_, _, member)| *member)
    }

    /// Whether the member differs from the task's holders in its process, and in each of these tags that both have.
    fn is_apart(&self, task: Task, member: usize, tags: &[String]) -> bool {
        let own = self.candidates[member].0;
        let holders = self.holders.get(&task).into_iter().flatten();
        holders
            .map(|holder| self.candidates[*holder].0)
            .all(|other| {
                let is_shared = |tag: &String| {
                    own.tags
                        .get(tag)
                        .is_some_and(|it| other.tags.get(tag) == Some(it))
                };
                other.process_id != own.process_id && !tags.iter().any(is_shared)
            })
    }

    /// Does nothing if the task is placed.
    fn add_active(&mut self, task: Task, member: usize) {
        if !self.holders.contains_key(&task) {
            self.count(task, member);
            self.targets[member].active.insert(task);
        }
    }

    fn add_standby(&mut self, task: Task, member: usize) {
        self.count(task, member);
        self.targets[member].standby.insert(task);
    }

    fn count(&mut self, task: Task, member: usize) {
        let (load, position) = (self.load(member), self.positions[member]);
        self.extra = self.extra.saturating_sub(usize::from(load == self.quota));
        self.by_load.remove(&(load, position, member));
        self.by_load.insert((load + 1, position, member));
        self.holders.entry(task).or_default().push(member);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two members for each process. A process's zone is its number modulo 2.
    fn run(
        previous: &[TaskSets],
        members: usize,
        tasks: u32,
        config: &StreamsConfig,
    ) -> Vec<TaskSets> {
        let members = Vec::from_iter((0..members).map(|index| {
            let member = StreamsMember {
                process_id: (index / 2).to_string(),
                tags: BTreeMap::from([("zone".to_owned(), (index / 2 % 2).to_string())]),
                ..StreamsMember::default()
            };
            let target = previous.get(index).cloned().unwrap_or_default();
            (
                member,
                TaskProgress {
                    target,
                    ..TaskProgress::default()
                },
            )
        }));
        let candidates =
            Vec::from_iter(members.iter().map(|(member, progress)| (member, progress)));
        assign(
            &candidates,
            &Vec::from_iter((0..tasks).map(|partition| ((0, partition), true))),
            config,
        )
    }

    #[test]
    fn a_growing_group_stays_balanced_and_moves_only_what_the_new_member_gets() {
        let config = StreamsConfig {
            standby_replicas: 2,
            ..StreamsConfig::default()
        };
        let mut previous = Vec::new();
        for members in 1..=9 {
            let targets = run(&previous, members, 23, &config);
            assert!(
                targets
                    .iter()
                    .all(|it| it.active.len().abs_diff(23 / members) <= 1)
            );
            assert!(
                targets
                    .iter()
                    .zip(&previous)
                    .all(|(new, old)| new.active.is_subset(&old.active))
            );
            for task in (0..23).map(|partition| (0, partition)) {
                let holds = |index: &usize| {
                    targets[*index].active.contains(&task)
                        || targets[*index].standby.contains(&task)
                };
                let processes = Vec::from_iter((0..members).filter(holds).map(|index| index / 2));
                assert_eq!(
                    targets
                        .iter()
                        .filter(|it| it.active.contains(&task))
                        .count(),
                    1
                );
                assert_eq!(processes.len(), members.div_ceil(2).min(3));
                assert!(
                    processes.is_sorted_by(|a, b| a < b),
                    "a process has {task:?} twice"
                );
            }
            previous = targets;
        }
    }

    #[test]
    fn a_standby_is_in_another_zone_and_takes_over_when_its_active_leaves() {
        let rack_tags = vec!["zone".to_owned()];
        let config = StreamsConfig {
            standby_replicas: 1,
            rack_tags,
            ..StreamsConfig::default()
        };
        let targets = run(&[], 8, 4, &config);
        for (index, target) in targets.iter().enumerate() {
            let mut same_zone = targets
                .iter()
                .enumerate()
                .filter(|(other, _)| other / 2 % 2 == index / 2 % 2);
            assert!(same_zone.all(|(_, other)| other.standby.is_disjoint(&target.active)));
        }
        let mut without_first = targets.clone();
        let lost = std::mem::take(&mut without_first[0].active);
        let after = run(&without_first, 8, 4, &config);
        let heir = after.iter().position(|it| it.active == lost).unwrap();
        assert_eq!(targets[heir].standby, lost);
    }
}
