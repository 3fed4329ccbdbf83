//! The topics that `millrace topic consume` reads, by name or by pattern, and their metadata.

use crate::output;
use anyhow::{Context, Result, ensure};
use config_tables::topic_config::is_reserved_topic;
use kafka_client::clock::now;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::TopicPartition;
use kafka_client::{Client, retry};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::{Duration, Instant};
use topic_pattern::TopicPattern;

/// Only metadata shows that a partition or a topic was added.
const METADATA_AGE_MAX: Duration = Duration::from_secs(2);

pub(super) struct Subscription {
    topics: BTreeSet<String>,
    /// If there are any, each refresh replaces `topics` with their matches.
    patterns: Vec<TopicPattern>,
    metadata: Rc<Metadata>,
    metadata_expiry: Instant,
}

impl Subscription {
    /// Each name must exist, and each pattern must match a topic.
    pub(super) async fn new(
        client: &mut Client,
        arguments: &[String],
        are_patterns: bool,
    ) -> Result<Self> {
        let names = Vec::from_iter(arguments.iter().map(String::as_str));
        let names = (!are_patterns).then_some(names.as_slice());
        let metadata = retry(async || client.metadata(names).await).await?;
        let mut topics = BTreeSet::new();
        let mut patterns = Vec::new();
        for text in arguments {
            if !are_patterns {
                metadata.topic(text)?;
                topics.insert(text.clone());
                continue;
            }
            let pattern =
                TopicPattern::new(text).with_context(|| format!("invalid pattern `{text}`"))?;
            let found = Vec::from_iter(matching(&pattern, &metadata));
            ensure!(
                !found.is_empty(),
                "no topic matches `{text}`; a pattern must match the whole name"
            );
            topics.extend(found);
            patterns.push(pattern);
        }
        Ok(Subscription {
            topics,
            patterns,
            metadata: Rc::new(metadata),
            metadata_expiry: now() + METADATA_AGE_MAX,
        })
    }

    /// From here on, topics that are created or deleted do not change the subscription.
    pub(super) fn freeze(&mut self) {
        self.patterns.clear();
    }

    pub(super) fn topics(&self) -> Vec<&str> {
        self.topics.iter().map(String::as_str).collect()
    }

    pub(super) fn has_topic(&self, topic: &str) -> bool {
        self.topics.contains(topic)
    }

    /// All partitions of the topics, as of the last refresh.
    pub(super) fn partitions(&self) -> Vec<TopicPartition> {
        let topics = self.metadata.topics.iter();
        let topics = topics.filter(|(name, _)| self.has_topic(name));
        topics
            .flat_map(|(name, it)| it.keys().map(|index| (name.clone(), *index)))
            .collect()
    }

    /// Call it after a failure, which may mean that a leader has changed.
    pub(super) fn expire_metadata(&mut self) {
        self.metadata_expiry = now();
    }

    /// Refreshes the metadata if it has expired. Fails if a named topic was deleted.
    pub(super) async fn metadata(&mut self, client: &mut Client) -> Result<Rc<Metadata>> {
        if now() >= self.metadata_expiry {
            let metadata = match self.patterns.is_empty() {
                true => client.metadata(Some(&self.topics())).await?,
                false => client.metadata(None).await?,
            };
            if !self.patterns.is_empty() {
                let patterns = self.patterns.iter();
                self.topics = patterns.flat_map(|it| matching(it, &metadata)).collect();
            }
            for topic in &self.topics {
                metadata.topic(topic)?;
            }
            self.remove_recreated(&metadata)?;
            self.metadata = Rc::new(metadata);
            self.metadata_expiry = now() + METADATA_AGE_MAX;
        }
        Ok(Rc::clone(&self.metadata))
    }

    /// Positions in the old topic mean nothing in the new one. A pattern therefore loses the topic
    /// until the next refresh, and then reads it from its start.
    fn remove_recreated(&mut self, metadata: &Metadata) -> Result<()> {
        for (topic, id) in &metadata.topic_ids {
            let is_recreated = self
                .metadata
                .topic_ids
                .get(topic)
                .is_some_and(|old| old != id);
            if is_recreated && self.topics.contains(topic) {
                let text = format!("topic {topic} was deleted and created again");
                ensure!(!self.patterns.is_empty(), text);
                output::note(&format!("{text}; its first records may be printed twice"));
                self.topics.remove(topic);
            }
        }
        Ok(())
    }
}

/// As in Kafka's consumer, a pattern never matches an internal topic.
fn matching(pattern: &TopicPattern, metadata: &Metadata) -> impl Iterator<Item = String> {
    let names = metadata.topics.keys();
    names
        .filter(|it| !is_reserved_topic(it) && pattern.matches(it))
        .cloned()
}
