//! Finds the records that a change of configs would delete, on a topic or on those that inherit it.

use super::units::Change;
use crate::model::records::{RecordCount, name_all};
use crate::model::size::{self, LocalSizes};
use crate::model::time_search::EARLIEST_LOCAL;
use anyhow::{Context, Result};
use config_tables::topic_config::{REMOTE_STORAGE_ENABLE, TopicConfig, topic_key};
use kafka_client::Client;
use kafka_client::clock::wall_clock_ms;
use kafka_client::configs::{Config, Resource};
use kafka_client::metadata::Metadata;
use kafka_client::offsets::{Offsets, TopicPartition};
use std::collections::{BTreeMap, BTreeSet};

/// The topic configs that decide which records stay.
const KEYS: [&str; 6] = [
    "cleanup.policy",
    "delete.retention.ms",
    "min.compaction.lag.ms",
    REMOTE_STORAGE_ENABLE,
    "retention.bytes",
    "retention.ms",
];
/// Records that a shorter retention deletes within this time count too.
const HORIZON_MS: i64 = 3_600_000;
const TOPICS_PER_REQUEST: usize = 100;

type Values = BTreeMap<String, String>;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct BeforeAndAfter {
    before: Values,
    after: Values,
}

/// The ways in which a topic would keep less than it does now.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Tightening {
    retention_ms: Option<u64>,
    retention_bytes: Option<u64>,
    compacts_more: bool,
    drops_remote_tier: bool,
}

/// Whether a topic or broker config can make topics keep less.
pub(crate) fn decides_retention(name: &str) -> bool {
    let of_brokers = |key: &str| topic_key(key).and_then(|it| it.broker_key);
    KEYS.iter()
        .any(|key| *key == name || of_brokers(key) == Some(name))
}

/// The topics that would keep less.
pub(super) async fn find_tightened(
    client: &mut Client,
    resource: Resource<'_>,
    changes: &[Change<'_>],
) -> Result<BTreeMap<String, Tightening>> {
    let mut tightened = BTreeMap::new();
    if !changes.iter().any(|(key, _)| decides_retention(key)) {
        return Ok(tightened);
    }
    let metadata = match resource {
        Resource::Topic(name) => client.metadata(Some(&[name])).await?,
        Resource::Broker(_) => client.metadata(None).await?,
        Resource::Group(_) => return Ok(tightened),
    };
    let is_of_topic = matches!(resource, Resource::Topic(_));
    let of_brokers = match broker_defaults(client, &metadata, resource, changes).await {
        // A topic's administrator need not have the permission to read them.
        Err(_) if is_of_topic && changes.iter().all(|(_, value)| value.is_some()) => {
            BTreeSet::from([BeforeAndAfter::default()])
        }
        defaults => defaults?,
    };
    let names = Vec::from_iter(metadata.topics.keys().map(String::as_str));
    for names in names.chunks(TOPICS_PER_REQUEST) {
        for (name, configs) in client.topic_configs(names).await? {
            let configs = configs.with_context(|| format!("topic {name}"))?;
            let mut own = BeforeAndAfter::of(configs.iter().filter(|it| it.source == "topic"));
            let mut inherited = Values::new();
            if is_of_topic {
                changes.iter().for_each(|it| own.apply(*it));
                inherited = inherited_by(&configs);
            }
            let resolve = |own: &Values, of_broker: &Values| {
                let mut defaults = inherited.clone();
                defaults.extend(of_broker.clone());
                TopicConfig::resolve(own, &defaults)
            };
            let mut tightening = Tightening::default();
            for defaults in &of_brokers {
                let before = resolve(&own.before, &defaults.before);
                tightening.add(&before, &resolve(&own.after, &defaults.after));
            }
            if tightening != Tightening::default() {
                tightened.insert(name, tightening);
            }
        }
    }
    Ok(tightened)
}

/// What the brokers give a topic that has no value of its own. They may differ.
async fn broker_defaults(
    client: &mut Client,
    metadata: &Metadata,
    resource: Resource<'_>,
    changes: &[Change<'_>],
) -> Result<BTreeSet<BeforeAndAfter>> {
    let of_cluster = client.configs(Resource::Broker(None)).await?;
    let of_cluster = BeforeAndAfter::of(of_cluster.iter()).before;
    let mut all = BTreeSet::new();
    for id in metadata.brokers.keys() {
        let configs = client.configs(Resource::Broker(Some(*id))).await?;
        let mut defaults = BeforeAndAfter::of(configs.iter());
        for &(key, value) in changes {
            let is_own = |it: &Config| it.name == key && it.source == "broker";
            match resource {
                Resource::Broker(None) if !configs.iter().any(is_own) => {
                    defaults.apply((key, value));
                }
                Resource::Broker(Some(changed)) if changed == *id => {
                    defaults.apply((key, value.or(of_cluster.get(key).map(String::as_str))));
                }
                _ => {}
            }
        }
        all.insert(defaults);
    }
    Ok(all)
}

/// Under the brokers' keys. Kafka's brokers may have the same value in another unit.
fn inherited_by(topic: &[Config]) -> Values {
    let inherited = topic.iter().filter(|it| it.source != "topic");
    let values = inherited.filter_map(|it| {
        let key = topic_key(&it.name)?.broker_key?;
        Some((key.to_owned(), it.value.clone()?))
    });
    values.collect()
}

impl BeforeAndAfter {
    fn of<'a>(configs: impl Iterator<Item = &'a Config>) -> Self {
        let configs = configs.filter(|it| decides_retention(&it.name));
        let values = configs.filter_map(|it| Some((it.name.clone(), it.value.clone()?)));
        let before = Values::from_iter(values);
        BeforeAndAfter {
            after: before.clone(),
            before,
        }
    }

    fn apply(&mut self, (key, value): Change<'_>) {
        match value {
            Some(value) => self.after.insert(key.to_owned(), value.to_owned()),
            None => self.after.remove(key),
        };
    }
}

impl Tightening {
    fn add(&mut self, before: &TopicConfig, after: &TopicConfig) {
        let lowest = |known: Option<u64>, before: Option<u64>, after: Option<u64>| {
            let lowered = after.filter(|it| *it < before.unwrap_or(u64::MAX));
            known.into_iter().chain(lowered).min()
        };
        self.retention_ms = lowest(self.retention_ms, before.retention_ms, after.retention_ms);
        self.retention_bytes = lowest(
            self.retention_bytes,
            before.retention_bytes,
            after.retention_bytes,
        );
        self.compacts_more |= after.compaction.is_some_and(|after| {
            before.compaction.is_none_or(|before| {
                after.delete_retention_ms < before.delete_retention_ms
                    || after.min_lag_ms < before.min_lag_ms
            })
        });
        self.drops_remote_tier |= before.tiering.is_enabled && !after.tiering.is_enabled;
    }
}

/// Completes the sentence "This ...". `None` if no record would be deleted soon.
pub(super) async fn describe_loss(
    client: &mut Client,
    tightened: &BTreeMap<String, Tightening>,
) -> Result<Option<String>> {
    if tightened.is_empty() {
        return Ok(None);
    }
    let names = Vec::from_iter(tightened.keys().map(String::as_str));
    let partitions = client.partitions(&names, &[]).await?;
    let ranges = client.log_ranges(&partitions).await?;
    let mut kept_from = first_kept(client, &partitions, tightened).await?;
    let mut count = RecordCount::default();
    let mut topics = BTreeSet::new();
    for partition in &partitions {
        let kept_from = kept_from.remove(partition).unwrap_or(0);
        match ranges.get(partition) {
            Some(log) if kept_from.min(log.end) <= log.start => continue,
            Some(log) => {
                let records = kept_from.min(log.end).abs_diff(log.start);
                count.records = count.records.saturating_add(records);
            }
            None => count.offline_partitions += 1,
        }
        topics.insert(partition.0.as_str());
    }
    let topics = Vec::from_iter(topics);
    Ok((!topics.is_empty()).then(|| {
        let topics = name_all("topic", &topics);
        format!("lets the brokers delete {count} of {topics} within the next hour")
    }))
}

/// For each partition that may lose records, the offset from which all stay.
async fn first_kept(
    client: &mut Client,
    partitions: &[TopicPartition],
    tightened: &BTreeMap<String, Tightening>,
) -> Result<Offsets> {
    let sizes = sizes(client, tightened).await?;
    let now_ms = wall_clock_ms();
    let mut kept_from = Offsets::new();
    let mut by_timestamp: BTreeMap<i64, Vec<TopicPartition>> = BTreeMap::new();
    for partition in partitions {
        let Some(tightening) = tightened.get(&partition.0) else {
            continue;
        };
        let exceeds = |limit| sizes.get(partition).is_none_or(|it| *it > limit);
        if tightening.compacts_more || tightening.retention_bytes.is_some_and(exceeds) {
            kept_from.insert(partition.clone(), i64::MAX);
            continue;
        }
        let retention_ms = tightening.retention_ms;
        let expiry =
            retention_ms.map(|ms| (now_ms + HORIZON_MS).saturating_sub_unsigned(ms).max(0));
        let local_start = tightening.drops_remote_tier.then_some(EARLIEST_LOCAL);
        for timestamp in expiry.into_iter().chain(local_start) {
            let asked = by_timestamp.entry(timestamp).or_default();
            asked.push(partition.clone());
        }
    }
    for (timestamp, partitions) in by_timestamp {
        let found = client.offsets_at(&partitions, timestamp).await?;
        for partition in partitions {
            let offset = found.get(&partition).copied().unwrap_or(i64::MAX);
            let known = kept_from.entry(partition).or_default();
            *known = offset.max(*known);
        }
    }
    Ok(kept_from)
}

/// An upper bound of each partition's bytes. It is empty unless a size limit is lowered.
async fn sizes(
    client: &mut Client,
    tightened: &BTreeMap<String, Tightening>,
) -> Result<BTreeMap<TopicPartition, u64>> {
    let mut sizes = BTreeMap::new();
    let limited = tightened.iter().filter(|it| it.1.retention_bytes.is_some());
    let names = Vec::from_iter(limited.map(|it| it.0.as_str()));
    if names.is_empty() {
        return Ok(sizes);
    }
    let metadata = client.metadata(Some(&names)).await?;
    let remote = size::remote_by_partition(client, &metadata).await?;
    // A partition without a size counts as too large.
    let local = LocalSizes::read(client, &metadata, &mut Vec::new()).await;
    for (partition, bytes) in local.0.into_values().flatten() {
        let bytes = bytes.saturating_add(remote.get(&partition).copied().unwrap_or(0));
        let known = sizes.entry(partition).or_default();
        *known = bytes.unsigned_abs().max(*known);
    }
    Ok(sizes)
}
