//! The topology of a Streams group, as its first member sent it (KIP-1071).

use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    pub epoch: i32,
    /// Sorted by id.
    pub subtopologies: Vec<Subtopology>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtopology {
    pub id: String,
    pub sources: Vec<String>,
    pub repartition_sinks: Vec<String>,
    pub repartition_sources: Vec<InternalTopic>,
    pub changelogs: Vec<InternalTopic>,
    /// The topics of each group need equal partition counts.
    pub copartition_groups: Vec<Vec<String>>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    pub name: String,
    /// 0 lets the coordinator choose.
    pub partitions: i32,
    /// 0 for the cluster's default.
    pub replication_factor: i16,
    pub configs: BTreeMap<String, String>,
}

impl Topology {
    /// An estimate of its memory, and an upper bound of its size in a request.
    pub fn bytes(&self) -> usize {
        const STRUCT_BYTES: usize = 160;
        const NAME_BYTES: usize = 32;
        let of_subtopology = |it: &Subtopology| {
            let configs = it.internal_topics().flat_map(|topic| &topic.configs);
            let configs = configs.flat_map(|(key, value)| [key, value]);
            let copartitioned = it.copartition_groups.iter().flatten();
            let names = it.topics().chain(configs).chain(copartitioned);
            let structs = 1 + it.internal_topics().count() + it.copartition_groups.len();
            let names = names.chain([&it.id]).map(|name| NAME_BYTES + name.len());
            structs * STRUCT_BYTES + names.sum::<usize>()
        };
        self.subtopologies.iter().map(of_subtopology).sum()
    }

    pub fn index_of(&self, subtopology: &str) -> Option<u32> {
        let found = (self.subtopologies).binary_search_by(|it| it.id.as_str().cmp(subtopology));
        found.ok().map(|index| index as u32)
    }

    /// Every topic name, with repetitions.
    pub fn topics(&self) -> impl Iterator<Item = &String> {
        self.subtopologies.iter().flat_map(Subtopology::topics)
    }
}

impl Subtopology {
    /// The topics that its tasks consume.
    pub fn inputs(&self) -> impl Iterator<Item = &String> {
        let repartitioned = self.repartition_sources.iter().map(|topic| &topic.name);
        self.sources.iter().chain(repartitioned)
    }

    pub fn internal_topics(&self) -> impl Iterator<Item = &InternalTopic> {
        self.repartition_sources.iter().chain(&self.changelogs)
    }

    fn topics(&self) -> impl Iterator<Item = &String> {
        let changelogs = self.changelogs.iter().map(|topic| &topic.name);
        (self.inputs().chain(&self.repartition_sinks)).chain(changelogs)
    }
}
