//! Derives the number of tasks and the partition counts of internal topics from a topology and the existing topics.

use crate::messages::roster::StreamsStatus;
use control_api::groups::topology::{InternalTopic, Subtopology, Topology};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// For each subtopology. Empty while there is a `problem`.
    pub(super) task_counts: Vec<u32>,
    pub(super) problem: Option<(StreamsStatus, String)>,
    pub(super) missing_topics: Vec<InternalTopic>,
}

/// Bounds the tasks, so that one member with all of them can be stored.
const INPUT_PARTITIONS_MAX: u64 = 50_000;

/// Partition counts by topic name.
pub(super) type Counts<'a> = BTreeMap<&'a str, i32>;

enum Failure {
    /// An operator can solve it while the members wait.
    Status(StreamsStatus, String),
    Invalid(&'static str),
}

/// The error says why no set of topics would fit the topology.
pub(super) fn resolve(topology: &Topology, existing: &Counts<'_>) -> Result<Layout, &'static str> {
    let mut resolver = Resolver {
        topology,
        existing,
        decided: Counts::new(),
    };
    match resolver.resolve() {
        Ok(layout) => Ok(layout),
        Err(Failure::Status(status, text)) => Ok(Layout {
            problem: Some((status, text)),
            ..Layout::default()
        }),
        Err(Failure::Invalid(reason)) => Err(reason),
    }
}

struct Resolver<'a> {
    topology: &'a Topology,
    existing: &'a Counts<'a>,
    /// For internal topics.
    decided: Counts<'a>,
}

impl<'a> Resolver<'a> {
    fn resolve(&mut self) -> Result<Layout, Failure> {
        let subtopologies = &self.topology.subtopologies;
        let sources = subtopologies
            .iter()
            .flat_map(|it| &it.sources)
            .map(String::as_str);
        let absent = BTreeSet::from_iter(sources.filter(|name| !self.existing.contains_key(name)));
        if !absent.is_empty() {
            let text = format!("Source topics {} are missing.", summarize(&absent));
            return Err(Failure::Status(StreamsStatus::MissingSourceTopics, text));
        }
        let repartitioned = subtopologies.iter().flat_map(|it| &it.repartition_sources);
        let requested =
            Counts::from_iter(repartitioned.map(|it| (it.name.as_str(), it.partitions)));
        self.decide_repartition_topics(&requested)?;
        for group in subtopologies.iter().flat_map(|it| &it.copartition_groups) {
            self.copartition(group, &requested)?;
        }
        let mut task_counts = Vec::new();
        for subtopology in subtopologies {
            let count = subtopology
                .inputs()
                .filter_map(|name| self.count(name))
                .max();
            let count = count.ok_or(Failure::Invalid("A subtopology has no source topic."))?;
            (self.decided).extend(
                subtopology
                    .changelogs
                    .iter()
                    .map(|it| (it.name.as_str(), count)),
            );
            task_counts.push(count.max(0) as u32);
        }
        let inputs = subtopologies
            .iter()
            .zip(&task_counts)
            .map(|(it, tasks)| it.inputs().count() as u64 * u64::from(*tasks));
        if inputs.sum::<u64>() > INPUT_PARTITIONS_MAX {
            return Err(Failure::Invalid(
                "The tasks of the topology have more than 50,000 input partitions.",
            ));
        }
        let missing_topics = self.missing_topics()?;
        if missing_topics.is_empty() {
            return Ok(Layout {
                task_counts,
                ..Layout::default()
            });
        }
        let names = missing_topics.iter().map(|it| it.name.as_str()).collect();
        let text = format!("Internal topics are missing: {}", summarize(&names));
        Ok(Layout {
            task_counts: Vec::new(),
            problem: Some((StreamsStatus::MissingInternalTopics, text)),
            missing_topics,
        })
    }

    fn count(&self, topic: &str) -> Option<i32> {
        self.existing
            .get(topic)
            .or(self.decided.get(topic))
            .copied()
    }

    /// A repartition topic without a requested count gets as many partitions as the largest input of the subtopology that writes it.
    fn decide_repartition_topics(&mut self, requested: &Counts<'a>) -> Result<(), Failure> {
        self.decided
            .extend(requested.iter().filter(|(_, count)| **count != 0));
        let mut open: Vec<&'a Subtopology> = self.topology.subtopologies.iter().collect();
        while !open.is_empty() {
            let before = open.len();
            open.retain(|subtopology| !self.decide_sinks(subtopology));
            if open.len() == before {
                return Err(Failure::Invalid(
                    "The partition counts of the repartition topics depend on each other in a loop.",
                ));
            }
        }
        match requested.keys().all(|name| self.decided.contains_key(name)) {
            true => Ok(()),
            false => Err(Failure::Invalid(
                "A repartition source topic is never used as a sink topic.",
            )),
        }
    }

    /// False if no input has a count yet.
    fn decide_sinks(&mut self, subtopology: &'a Subtopology) -> bool {
        let external = subtopology
            .sources
            .iter()
            .filter_map(|name| self.existing.get(name.as_str()));
        let internal = subtopology.repartition_sources.iter();
        let internal = internal.filter_map(|it| self.decided.get(it.name.as_str()));
        let count = external.chain(internal).max().copied();
        let mut sinks = subtopology.repartition_sinks.iter();
        sinks.all(|sink| match count {
            Some(count) => {
                self.decided.entry(sink).or_insert(count);
                true
            }
            None => self.decided.contains_key(sink.as_str()),
        })
    }

    /// Source topics and requested counts are fixed. The other repartition topics follow them, or else the largest of their own.
    fn copartition(&mut self, group: &'a [String], requested: &Counts<'a>) -> Result<(), Failure> {
        let counts = Counts::from_iter(
            group
                .iter()
                .filter_map(|name| Some((name.as_str(), self.count(name)?))),
        );
        let is_fixed = |name: &str| requested.get(name).is_none_or(|count| *count != 0);
        let fixed = BTreeSet::from_iter(
            counts
                .iter()
                .filter(|(name, _)| is_fixed(name))
                .map(|(_, count)| *count),
        );
        if fixed.len() > 1 {
            let listed = Vec::from_iter(
                counts
                    .iter()
                    .take(10)
                    .map(|(name, count)| format!("{name}={count}")),
            );
            let text = format!(
                "Following topics do not have the same number of partitions: [{}]",
                listed.join(", ")
            );
            return Err(Failure::Status(
                StreamsStatus::IncorrectlyPartitionedTopics,
                text,
            ));
        }
        if let Some(count) = fixed.first().or(counts.values().max()) {
            let flexible = counts.keys().filter(|name| !is_fixed(name));
            self.decided.extend(flexible.map(|name| (*name, *count)));
        }
        Ok(())
    }

    fn missing_topics(&self) -> Result<Vec<InternalTopic>, Failure> {
        let mut missing = BTreeMap::new();
        for topic in self
            .topology
            .subtopologies
            .iter()
            .flat_map(Subtopology::internal_topics)
        {
            let name = topic.name.as_str();
            let partitions = self.decided.get(name).copied().unwrap_or(topic.partitions);
            match self.existing.get(name) {
                Some(found) if *found == partitions => {}
                Some(found) => {
                    let text = format!(
                        "Existing topic {name} has different number of partitions: expected {partitions}, found {found}"
                    );
                    return Err(Failure::Status(
                        StreamsStatus::IncorrectlyPartitionedTopics,
                        text,
                    ));
                }
                None => drop(missing.insert(
                    name,
                    InternalTopic {
                        partitions,
                        ..topic.clone()
                    },
                )),
            }
        }
        Ok(missing.into_values().collect())
    }
}

fn summarize(topics: &BTreeSet<&str>) -> String {
    const SHOWN_MAX: usize = 3;
    let shown = Vec::from_iter(topics.iter().copied().take(SHOWN_MAX)).join(", ");
    match topics.len().saturating_sub(SHOWN_MAX) {
        0 => shown,
        more => format!("{shown} and {more} additional topics"),
    }
}
