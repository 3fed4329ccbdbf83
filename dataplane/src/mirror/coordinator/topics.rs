//! Creates the copies of new topics, and follows their partition counts and configs. It never deletes a topic.

use super::round::source_has;
use crate::io::Io;
use crate::mirror::configs::{self, DELETE_RETENTION_MS, FOLLOWED, Translation};
use crate::mirror::selection::Selection;
use crate::mirror::source::Source;
use anyhow::{Context, Result};
use config_tables::topic_config::broker_configs;
use control_api::calls::{AddMirroredTopics, AlterConfigs};
use control_api::ids::TopicId;
use control_api::message::{
    ConfigChange, ConfigOperation, ConfigResource, NewPartitions, NewTopic,
};
use control_api::mirror::{MirrorChange, NewMirroredTopic, StopReason};
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::EARLIEST;
use std::collections::{BTreeMap, BTreeSet};

const TOPICS_PER_CALL_MAX: usize = 100;
/// A new topic names the log start of each partition.
const PARTITIONS_PER_CALL_MAX: usize = 20_000;

/// Adds the topics and partitions that only the source has. Returns whether there were any.
pub(super) async fn add_missing<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    metadata: &Metadata,
    selection: &Selection,
    problems: &mut Vec<String>,
) -> Result<bool> {
    let image = source.shard.image();
    let mirror = image
        .mirrors
        .by_name
        .get(&source.name)
        .context("the mirror was deleted")?;
    let (mut new, mut has_grown) = (Vec::new(), false);
    for (name, partitions) in &metadata.topics {
        if !selection.has_topic(name) || mirror.promoted.contains(name) {
            continue;
        }
        let Some(local) = image.topic(name) else {
            new.push(name.as_str());
            continue;
        };
        let Some(record) = image
            .mirrors
            .topics
            .get(&local.id)
            .filter(|it| it.mirror == source.name)
        else {
            problems.push(format!("topic {name} is not copied, because another topic of that name exists here; exclude it, or finish its `mirror reverse`"));
            continue;
        };
        if record.is_deleted_at_source() && source_has(metadata, name, record) {
            problems.push(format!(
                "topic {name} is back at the source; `mirror resume` continues its copy"
            ));
        } else if record.is_deleted_at_source() {
            problems.push(format!(
                "topic {name} was created again at the source, and is not copied"
            ));
            let stops = record
                .stopped
                .keys()
                .map(|number| (local.id, *number, StopReason::Recreated));
            source.change(MirrorChange::Stop(stops.collect())).await?;
        }
        if source_has(metadata, name, record) && partitions.len() > local.partitions.len() {
            let count = i32::try_from(partitions.len()).unwrap_or(i32::MAX);
            let added = source
                .change(MirrorChange::AddPartitions(NewPartitions {
                    topic: local.id,
                    count,
                    assignment: Vec::new(),
                }))
                .await;
            has_grown |= added.is_ok();
            problems.extend(
                added
                    .err()
                    .map(|error| format!("cannot add partitions to topic {name}: {error}")),
            );
        }
    }
    let widest = new
        .iter()
        .filter_map(|name| metadata.topics.get(*name))
        .map(|it| it.len())
        .max();
    let per_call =
        (PARTITIONS_PER_CALL_MAX / widest.unwrap_or(1).max(1)).clamp(1, TOPICS_PER_CALL_MAX);
    for names in new.chunks(per_call) {
        has_grown |= create(source, client, metadata, names, problems).await?;
    }
    Ok(has_grown)
}

async fn create<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    metadata: &Metadata,
    names: &[&str],
    problems: &mut Vec<String>,
) -> Result<bool> {
    let (shard, mut topics, mut omissions) = (&source.shard, Vec::new(), Vec::new());
    let numbers = |name: &str| (0_u32..).take(metadata.topics.get(name).map_or(0, |it| it.len()));
    let key = |name: &str, number: u32| (name.to_owned(), number as i32);
    let all = Vec::from_iter(
        names
            .iter()
            .flat_map(|name| numbers(name).map(|number| key(name, number))),
    );
    let starts = client
        .offsets_at(&all, EARLIEST)
        .await
        .context("cannot read the log starts of new topics")?;
    for (name, Translation { configs, omitted }) in
        read_configs(source, client, names, problems).await?
    {
        let (Some(partitions), Some(id)) =
            (metadata.topics.get(name), metadata.topic_ids.get(name))
        else {
            continue;
        };
        if TopicId(id.0) == TopicId::ZERO {
            problems.push(format!("topic {name} is not copied, because it has no topic id; the source needs Kafka 3.1 or later"));
            continue;
        }
        let first_offsets: Option<BTreeMap<u32, i64>> = numbers(name)
            .map(|number| Some((number, *starts.get(&key(name, number))?)))
            .collect();
        let Some(mut first_offsets) = first_offsets else {
            problems.push(format!(
                "topic {name} is not copied yet, because a partition has no leader at the source"
            ));
            continue;
        };
        first_offsets.retain(|_, start| *start > 0);
        // A partition that is being moved lists more replicas.
        let replicas = partitions
            .values()
            .map(|it| it.replicas.len())
            .min()
            .unwrap_or(1);
        let replicas = replicas.min(shard.with_image(|it| it.brokers.len())).max(1);
        let topic = NewTopic {
            name: name.to_owned(),
            id: TopicId::random(|| shard.io.random_u64()),
            partitions: i32::try_from(partitions.len()).unwrap_or(i32::MAX),
            replication_factor: source
                .definition
                .replication_factor
                .unwrap_or(i16::try_from(replicas).unwrap_or(i16::MAX)),
            assignment: Vec::new(),
            configs,
        };
        topics.push(NewMirroredTopic {
            topic,
            source_id: TopicId(id.0),
            first_offsets,
            created_ms: shard.io.wall_clock_ms(),
        });
        omissions.push((name, omitted));
    }
    let results = shard
        .peers
        .call_controller_batch(AddMirroredTopics {
            name: source.name.clone(),
            topics,
        })
        .await;
    let has_grown = results.iter().any(Result::is_ok);
    for ((topic, omitted), result) in omissions.into_iter().zip(results) {
        match result {
            Ok(()) => tracing::info!(
                mirror = source.name,
                topic,
                ?omitted,
                "began to mirror a topic"
            ),
            Err(error) => problems.push(format!("cannot create topic {topic}: {error}")),
        }
    }
    Ok(has_grown)
}

/// Returns the topics whose configs may differ from the source's.
pub(super) async fn follow_configs<I: Io>(
    source: &Source<I>,
    client: &mut Client,
    metadata: &Metadata,
    keeping_up: &BTreeSet<TopicId>,
    problems: &mut Vec<String>,
) -> Result<BTreeSet<String>> {
    let image = source.shard.image();
    let copies = image
        .mirrors
        .topics_of(&source.name)
        .filter(|(_, it)| !it.is_promoted());
    let names = copies.filter_map(|(id, record)| {
        Some(image.topics.get(&id)?.name.as_str()).filter(|name| source_has(metadata, name, record))
    });
    let names = Vec::from_iter(names);
    let mut failed = BTreeSet::from_iter(names.iter().map(|it| (*it).to_owned()));
    for names in names.chunks(TOPICS_PER_CALL_MAX) {
        let (mut changes, mut changed) = (Vec::new(), Vec::new());
        for (name, wanted) in read_configs(source, client, names, problems).await? {
            let Some(local) = image.topic(name) else {
                continue;
            };
            // A longer retention would hide that the source may already have removed tombstones.
            let retention_ms = configs::delete_retention_ms(&image, &local.configs);
            let record = image.mirrors.topics.get(&local.id);
            let now_ms = source.shard.io.wall_clock_ms();
            let keeps_retention = !keeping_up.contains(&local.id)
                && record.is_some_and(|it| now_ms.abs_diff(it.current_as_of_ms) > retention_ms)
                && configs::delete_retention_ms(&image, &wanted.configs) > retention_ms;
            if !keeps_retention {
                failed.remove(name);
            }
            let differing = FOLLOWED
                .into_iter()
                .filter(|key| !(keeps_retention && *key == DELETE_RETENTION_MS))
                .filter(|key| local.configs.get(*key) != wanted.configs.get(*key));
            let operations = Vec::from_iter(differing.map(|key| match wanted.configs.get(key) {
                Some(value) => ConfigOperation::Set(key.to_owned(), value.clone()),
                None => ConfigOperation::Delete(key.to_owned()),
            }));
            if !operations.is_empty() {
                changes.push(ConfigChange {
                    resource: ConfigResource::Topic(local.id),
                    operations,
                    replace_all: false,
                });
                changed.push(name);
            }
        }
        let results = source
            .shard
            .peers
            .call_controller_batch(AlterConfigs {
                changes,
                validate_only: false,
            })
            .await;
        for (name, result) in changed.into_iter().zip(results) {
            if let Err(error) = result {
                problems.push(format!(
                    "cannot change the configs of topic {name}: {error}"
                ));
                failed.insert(name.to_owned());
            }
        }
    }
    Ok(failed)
}

async fn read_configs<'a, I: Io>(
    source: &Source<I>,
    client: &mut Client,
    names: &[&'a str],
    problems: &mut Vec<String>,
) -> Result<Vec<(&'a str, Translation)>> {
    let mut found = client
        .topic_configs(names)
        .await
        .context("cannot read the source's topic configs")?;
    let defaults = source
        .shard
        .with_image(|image| broker_configs(None, image.broker_configs.get(&None)));
    let mut translations = Vec::new();
    for name in names {
        match found
            .remove(*name)
            .context("the response lacks the topic")
            .and_then(|it| it)
        {
            Ok(configs) => translations.push((*name, configs::translate(&configs, &defaults))),
            Err(error) => problems.push(format!(
                "cannot read the configs of topic {name} at the source: {error:#}"
            )),
        }
    }
    Ok(translations)
}
