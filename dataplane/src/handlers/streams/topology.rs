//! Validates the topology of a joining Streams member, and converts it to the stored form.

use crate::handlers::new_topics::is_topic_name;
use crate::handlers::rosters::TEXT_BYTES_MAX;
use crate::messages::roster::Refusal;
use config_tables::topic_config::is_reserved_topic;
use control_api::groups::topology::{InternalTopic, Subtopology, Topology};
use std::borrow::Cow;
use wire::messages::streams_group_heartbeat as message;
use wire::{Array, ErrorCode};

const SUBTOPOLOGIES_MAX: usize = 2_000;
const TOPOLOGY_BYTES_MAX: usize = 2 << 20;

/// Every topic name, with repetitions.
pub(crate) fn topics<'a>(topology: &message::Topology<'a>) -> Vec<&'a str> {
    let mut names = Vec::new();
    for it in topology.subtopologies.iter() {
        names.extend(
            it.source_topics
                .iter()
                .chain(it.repartition_sink_topics.iter()),
        );
        names.extend(
            it.repartition_source_topics
                .iter()
                .chain(it.state_changelog_topics.iter())
                .map(|topic| topic.name),
        );
    }
    names
}

pub(crate) fn check_names(names: &[&str]) -> Result<(), Refusal> {
    if let Some(name) = names.iter().find(|name| is_reserved_topic(name)) {
        return Err(invalid(format!(
            "Use of Kafka internal topics {name} in a Kafka Streams topology is prohibited."
        )));
    }
    match names.iter().find(|name| !is_topic_name(name)) {
        Some(name) => Err(invalid(format!(
            "Topic names {name:.255} are not valid topic names."
        ))),
        None => Ok(()),
    }
}

/// The topic names were checked.
pub(crate) fn convert(topology: &message::Topology<'_>) -> Result<Topology, Refusal> {
    if topology.subtopologies.len() > SUBTOPOLOGIES_MAX {
        return Err(invalid(format!(
            "The topology has more than {SUBTOPOLOGIES_MAX} subtopologies."
        )));
    }
    let mut subtopologies = topology
        .subtopologies
        .iter()
        .map(|it| subtopology(&it))
        .collect::<Result<Vec<_>, _>>()?;
    subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
    if subtopologies
        .windows(2)
        .any(|pair| pair[0].id == pair[1].id)
    {
        return Err(invalid("Two subtopologies have the same id."));
    }
    let converted = Topology {
        epoch: topology.epoch,
        subtopologies,
    };
    match converted.bytes() <= TOPOLOGY_BYTES_MAX {
        true => Ok(converted),
        false => Err(invalid(format!(
            "The topology is larger than {TOPOLOGY_BYTES_MAX} bytes."
        ))),
    }
}

fn subtopology(it: &message::Subtopology<'_>) -> Result<Subtopology, Refusal> {
    if !it.source_topic_regex.is_empty() {
        return Err(Refusal::invalid(
            "Regular expressions for source topics are not supported yet.",
        ));
    }
    if let Some(topic) = it
        .state_changelog_topics
        .iter()
        .find(|topic| topic.partitions != 0)
    {
        return Err(invalid(format!(
            "Changelog topic {} must have an undefined partition count, but it is set to {}.",
            topic.name, topic.partitions
        )));
    }
    let names = |names: &Array<'_, &str>| Vec::from_iter(names.iter().map(str::to_owned));
    let mut converted = Subtopology {
        id: text(it.subtopology_id)?,
        sources: names(&it.source_topics),
        repartition_sinks: names(&it.repartition_sink_topics),
        repartition_sources: internal_topics(&it.repartition_source_topics)?,
        changelogs: internal_topics(&it.state_changelog_topics)?,
        copartition_groups: Vec::new(),
    };
    for group in it.copartition_groups.iter() {
        let sources = group
            .source_topics
            .iter()
            .map(|index| converted.sources.get(index as usize));
        let repartitioned = group
            .repartition_source_topics
            .iter()
            .map(|index| Some(&converted.repartition_sources.get(index as usize)?.name));
        let members: Option<Vec<String>> = sources
            .chain(repartitioned)
            .map(|name| name.cloned())
            .collect();
        converted.copartition_groups.push(members.ok_or(invalid(
            "A copartition group names a topic that its subtopology does not have.",
        ))?);
    }
    Ok(converted)
}

fn internal_topics(
    topics: &Array<'_, message::TopicInfo<'_>>,
) -> Result<Vec<InternalTopic>, Refusal> {
    let convert = |topic: message::TopicInfo<'_>| {
        let configs = topic
            .topic_configs
            .iter()
            .map(|it| Ok((text(it.key)?, text(it.value)?)));
        Ok(InternalTopic {
            name: topic.name.to_owned(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: configs.collect::<Result<_, Refusal>>()?,
        })
    };
    topics.iter().map(convert).collect()
}

pub(crate) fn text(text: &str) -> Result<String, Refusal> {
    match text.len() <= TEXT_BYTES_MAX {
        true => Ok(text.to_owned()),
        false => Err(Refusal::invalid("A string is too long.")),
    }
}

fn invalid(message: impl Into<Cow<'static, str>>) -> Refusal {
    Refusal::new(ErrorCode::StreamsInvalidTopology, message)
}
