//! The sticky task assignor of Streams groups.
//!
//! Members get equal numbers of active tasks and of those with state, each within one. The tasks of
//! a subtopology are spread as far as that allows. Within these limits a task stays where it is, or
//! prefers a member that has its state. No process gets two replicas of one task.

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
    let select = |wanted: bool| {
        let selected = tasks.iter().filter(|(_, has_state)| *has_state == wanted);
        Vec::from_iter(BTreeSet::from_iter(selected.map(|(task, _)| *task)))
    };
    let stateful = select(true);
    plan.set_total(stateful.len());
    plan.spread_extras_over_processes();
    place_active(&mut plan, &stateful, &preferences);
    plan.set_total(tasks.len());
    place_active(&mut plan, &select(false), &preferences);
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

/// `tasks` is sorted. Those that can stay are placed first, then those that can move to their
/// state, then the rest.
fn place_active(plan: &mut Plan<'_>, tasks: &[Task], preferences: &Preferences) {
    let members = plan.candidates.len();
    let subtopologies = || tasks.chunk_by(|a, b| a.0 == b.0);
    for rank_max in [Rank::Active, Rank::HasState(Reverse(i64::MIN))] {
        // A member gets its even share of every subtopology before the remainder of any.
        for takes_remainder in [false, true] {
            for siblings in subtopologies() {
                let share = siblings.len() / members;
                let mut counts = plan.counts(siblings);
                let above = counts.values().filter(|it| **it > share).count();
                let mut remainder = siblings.len() % members - above;
                for task in plan.unplaced(siblings) {
                    let limit = share + usize::from(takes_remainder && remainder > 0);
                    let mut preferred = preferences.get(&task).into_iter().flatten();
                    let found = preferred.find(|(rank, member)| {
                        *rank <= rank_max
                            && plan.has_room(*member)
                            && *counts.get(member).unwrap_or(&0) < limit
                    });
                    if let Some(&(_, member)) = found {
                        plan.add_active(task, member);
                        let count = counts.entry(member).or_default();
                        remainder -= usize::from(*count == share);
                        *count += 1;
                    }
                }
            }
        }
    }
    // After a failure, a quick takeover matters more than the spread.
    for task in plan.unplaced(tasks) {
        let preferred = preferences.get(&task).into_iter().flatten();
        let mut heirs = preferred.take_while(|(rank, _)| *rank != Rank::Active);
        if let Some(&(_, member)) = heirs.find(|(_, member)| plan.is_within_quota(*member)) {
            plan.add_active(task, member);
        }
    }
    // Again the even shares come first.
    for siblings in subtopologies().filter(|it| it.len() >= members) {
        fill(plan, siblings, siblings.len() / members);
    }
    for siblings in subtopologies() {
        fill(plan, siblings, usize::MAX);
    }
}

/// Gives each unplaced task to a member with the fewest of its subtopology, up to `limit` for each.
fn fill(plan: &mut Plan<'_>, siblings: &[Task], limit: usize) {
    let mut unplaced = plan.unplaced(siblings).into_iter();
    let mut counts = plan.counts(siblings);
    for level in 0..limit.min(siblings.len()) {
        if unplaced.len() == 0 {
            return;
        }
        for member in Vec::from_iter(plan.least_loaded()) {
            if plan.has_room(member) && *counts.get(&member).unwrap_or(&0) <= level {
                let Some(task) = unplaced.next() else {
                    return;
                };
                plan.add_active(task, member);
                *counts.entry(member).or_default() += 1;
            }
        }
    }
}

type Preferences = BTreeMap<Task, BTreeSet<(Rank, usize)>>;

/// Why a member is a good place for a task, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Active,
    Standby,
    /// With the offset that its local state has reached.
    HasState(Reverse<i64>),
}

fn preferences(candidates: &[Candidate<'_>]) -> Preferences {
    let mut preferences = Preferences::new();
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
    /// The same for each process. Empty while there is no such limit.
    process_extras: BTreeMap<&'a str, usize>,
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
            process_extras: BTreeMap::new(),
        }
    }

    fn set_total(&mut self, tasks: usize) {
        let members = self.candidates.len();
        self.quota = tasks / members;
        let above = (0..members).filter(|member| self.load(*member) > self.quota);
        self.extra = (tasks % members).saturating_sub(above.count());
        self.process_extras.clear();
    }

    /// Otherwise the threads of the first process would keep all of a few tasks.
    fn spread_extras_over_processes(&mut self) {
        for (member, _) in self.candidates {
            *self.process_extras.entry(&member.process_id).or_default() += self.extra;
        }
        for extra in self.process_extras.values_mut() {
            *extra = extra.div_ceil(self.candidates.len());
        }
    }

    fn process(&self, member: usize) -> &'a str {
        &self.candidates[member].0.process_id
    }

    /// How many of these tasks each member has.
    fn counts(&self, tasks: &[Task]) -> BTreeMap<usize, usize> {
        let mut counts = BTreeMap::new();
        for member in tasks.iter().filter_map(|it| self.holders.get(it)).flatten() {
            *counts.entry(*member).or_default() += 1;
        }
        counts
    }

    fn unplaced(&self, tasks: &[Task]) -> Vec<Task> {
        Vec::from_iter(
            tasks
                .iter()
                .copied()
                .filter(|it| !self.holders.contains_key(it)),
        )
    }

    fn load(&self, member: usize) -> usize {
        self.targets[member].active.len() + self.targets[member].standby.len()
    }

    fn is_within_quota(&self, member: usize) -> bool {
        self.load(member) < self.quota + usize::from(self.extra > 0)
    }

    fn has_room(&self, member: usize) -> bool {
        let process_extra = || self.process_extras.get(self.process(member));
        self.load(member) < self.quota
            || self.is_within_quota(member) && process_extra() != Some(&0)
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

    fn add_active(&mut self, task: Task, member: usize) {
        debug_assert!(!self.holders.contains_key(&task));
        self.count(task, member);
        self.targets[member].active.insert(task);
    }

    fn add_standby(&mut self, task: Task, member: usize) {
        self.count(task, member);
        self.targets[member].standby.insert(task);
    }

    fn count(&mut self, task: Task, member: usize) {
        let (load, position) = (self.load(member), self.positions[member]);
        self.extra = self.extra.saturating_sub(usize::from(load == self.quota));
        if let Some(extra) = self.process_extras.get_mut(self.process(member)) {
            *extra = extra.saturating_sub(usize::from(load == self.quota));
        }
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
        let tasks = Vec::from_iter((0..tasks).map(|partition| ((0, partition), true)));
        run_topology(previous, members, &tasks, config)
    }

    fn run_topology(
        previous: &[TaskSets],
        members: usize,
        tasks: &[(Task, bool)],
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
        assign(&candidates, tasks, config)
    }

    #[test]
    fn any_topology_is_balanced_by_state_while_the_group_grows_and_shrinks() {
        let config = StreamsConfig::default();
        // Each digit gives a subtopology's size, and whether it has state.
        for shape in (0..24u32.pow(4)).step_by(613) {
            let tasks = Vec::from_iter((0..4u8).flat_map(|subtopology| {
                let digit = shape / 24u32.pow(subtopology.into()) % 24;
                (0..digit / 2)
                    .map(move |partition| ((subtopology.into(), partition), digit % 2 == 1))
            }));
            let mut targets = Vec::new();
            for members in [1, 2, 4, 5, 8, 3] {
                targets = run_topology(&targets, members, &tasks, &config);
                let counts = |filter: &dyn Fn(&Task) -> bool| {
                    Vec::from_iter(
                        targets
                            .iter()
                            .map(|it| it.active.iter().filter(|it| filter(it)).count()),
                    )
                };
                let spread =
                    |counts: &[usize]| counts.iter().max().unwrap() - counts.iter().min().unwrap();
                let stateful = counts(&|task| tasks.contains(&(*task, true)));
                assert!(
                    tasks
                        .iter()
                        .all(|(task, _)| counts(&|it| it == task).iter().sum::<usize>() == 1)
                );
                assert!(
                    spread(&counts(&|_| true)) <= 1 && spread(&stateful) <= 1,
                    "{shape}"
                );
                let process_max = (2 * stateful.iter().sum::<usize>()).div_ceil(members);
                assert!(
                    stateful
                        .chunks(2)
                        .all(|it| it.iter().sum::<usize>() <= process_max),
                    "{shape}"
                );
                for subtopology in 0..4 {
                    assert!(
                        spread(&counts(&|task| task.0 == subtopology)) <= 3,
                        "{shape}"
                    );
                }
                assert_eq!(
                    run_topology(&targets, members, &tasks, &config),
                    targets,
                    "{shape}"
                );
            }
        }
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
