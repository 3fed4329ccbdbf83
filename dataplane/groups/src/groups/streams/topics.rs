//! A Streams group's topology together with the current state of its topics. It translates between tasks and partitions.

use super::layout::{self, Counts, Layout};
use crate::messages::roster::{NamedTasks, Refusal, StreamsHeartbeat, TaskProgress, TaskSets};
use control_api::groups::roster::Task;
use control_api::groups::topology::Topology;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use wire::ErrorCode;

pub(super) struct Topics {
    topology: Topology,
    bytes: usize,
    /// The metadata index of the fields below. `None` until the first heartbeat.
    index: Option<u64>,
    /// The id and the partition count of each topic that exists.
    existing: BTreeMap<String, (TopicId, i32)>,
    /// The subtopologies that consume each topic.
    consumers: BTreeMap<TopicId, Vec<u32>>,
    layout: Layout,
}

impl Topics {
    pub(super) fn new(topology: Topology) -> Topics {
        Topics {
            // The layout repeats most of it.
            bytes: 3 * topology.bytes(),
            topology,
            index: None,
            existing: BTreeMap::new(),
            consumers: BTreeMap::new(),
            layout: Layout::default(),
        }
    }

    pub(super) fn topology(&self) -> &Topology {
        &self.topology
    }

    pub(super) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether a topic has changed.
    pub(super) fn refresh(&mut self, image: &MetadataImage) -> Result<bool, Refusal> {
        if self.index == Some(image.index) {
            return Ok(false);
        }
        let records = self.topology.topics().filter_map(|name| image.topic(name));
        let existing = BTreeMap::from_iter(
            records.map(|it| (it.name.clone(), (it.id, it.partitions.len() as i32))),
        );
        let has_changed = self.index.is_none() || existing != self.existing;
        if has_changed {
            let counts = Counts::from_iter(
                existing
                    .iter()
                    .map(|(name, (_, count))| (name.as_str(), *count)),
            );
            let invalid =
                |reason: &'static str| Refusal::new(ErrorCode::StreamsInvalidTopology, reason);
            self.layout = layout::resolve(&self.topology, &counts).map_err(invalid)?;
            self.consumers.clear();
            for (index, subtopology) in (0..).zip(&self.topology.subtopologies) {
                for (id, _) in subtopology.inputs().filter_map(|name| existing.get(name)) {
                    self.consumers.entry(*id).or_default().push(index);
                }
            }
            self.existing = existing;
        }
        self.index = Some(image.index);
        Ok(has_changed)
    }

    /// Every task, and whether it has state. Ordered by partition, so that consecutive tasks belong to different subtopologies.
    /// `None` until the topics are known.
    pub(super) fn tasks(&self) -> Option<Vec<(Task, bool)>> {
        self.index?;
        let subtopologies = (0..)
            .zip(&self.topology.subtopologies)
            .zip(&self.layout.task_counts);
        let mut tasks = Vec::from_iter(subtopologies.flat_map(|((index, subtopology), count)| {
            (0..*count)
                .map(move |partition| ((index, partition), !subtopology.changelogs.is_empty()))
        }));
        // Rotating the subtopologies keeps a round robin from giving each member only one of them.
        let count = self.topology.subtopologies.len() as u32;
        tasks.sort_by_key(|((index, partition), _)| (*partition, (index + partition) % count));
        Some(tasks)
    }

    pub(super) fn consumers_of(&self, topic: TopicId) -> impl Iterator<Item = &u32> {
        self.consumers.get(&topic).into_iter().flatten()
    }

    /// The partitions that these tasks consume, by topic name.
    pub(super) fn inputs_of<'a>(&self, tasks: impl IntoIterator<Item = &'a Task>) -> NamedTasks {
        let mut inputs: BTreeMap<&String, Vec<i32>> = BTreeMap::new();
        for (index, partition) in tasks {
            let subtopology = self.topology.subtopologies.get(*index as usize);
            for name in subtopology.into_iter().flat_map(|it| it.inputs()) {
                if self
                    .existing
                    .get(name)
                    .is_some_and(|(_, count)| (*partition as i32) < *count)
                {
                    inputs.entry(name).or_default().push(*partition as i32);
                }
            }
        }
        inputs
            .into_iter()
            .map(|(name, partitions)| (name.clone(), partitions))
            .collect()
    }

    pub(super) fn described(&self) -> Topology {
        let mut topology = self.topology.clone();
        let subtopologies = topology
            .subtopologies
            .iter_mut()
            .filter(|_| self.layout.problem.is_none());
        for topic in
            subtopologies.flat_map(|it| it.changelogs.iter_mut().chain(&mut it.repartition_sources))
        {
            topic.partitions = self
                .existing
                .get(&topic.name)
                .map_or(topic.partitions, |(_, count)| *count);
        }
        topology
    }

    /// The tasks that a member reports. It is never assigned warm-up tasks, so they are only checked.
    pub(super) fn owned(
        &self,
        [active, standby, warmup]: &[NamedTasks; 3],
    ) -> Result<TaskSets, Refusal> {
        self.parse(warmup)?;
        Ok(TaskSets {
            active: self.parse(active)?,
            standby: self.parse(standby)?,
        })
    }

    pub(super) fn update_offsets(&self, progress: &mut TaskProgress, heartbeat: &StreamsHeartbeat) {
        let entry = |(id, partition, offset): &(String, i32, i64)| {
            Some((self.task(id, *partition)?, *offset))
        };
        if let Some(offsets) = &heartbeat.task_offsets {
            progress.offsets = offsets.iter().filter_map(entry).collect();
        }
        if let Some(offsets) = &heartbeat.task_end_offsets {
            progress.end_offsets = offsets.iter().filter_map(entry).collect();
        }
    }

    fn task(&self, subtopology: &str, partition: i32) -> Option<Task> {
        Some((
            self.topology.index_of(subtopology)?,
            u32::try_from(partition).ok()?,
        ))
    }

    /// While topics are missing, any task may be reported.
    fn parse(&self, named: &NamedTasks) -> Result<BTreeSet<Task>, Refusal> {
        let (mut tasks, is_ready) = (BTreeSet::new(), self.layout.problem.is_none());
        for (id, partitions) in named {
            for partition in partitions {
                let exists = |(index, number): Task| {
                    self.layout
                        .task_counts
                        .get(index as usize)
                        .is_some_and(|count| number < *count)
                };
                let task = self.task(id, *partition);
                if is_ready && !task.is_some_and(exists) {
                    return Err(Refusal::invalid(format!(
                        "Task {id:.200}_{partition} does not exist in the topology."
                    )));
                }
                tasks.extend(task);
            }
        }
        Ok(tasks)
    }
}
