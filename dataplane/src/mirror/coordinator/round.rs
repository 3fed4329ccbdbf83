//! The end offsets of a mirror's topics on both sides, at one time.

use crate::io::Io;
use crate::mirror::source::Source;
use crate::shard::calls::internal_client;
use anyhow::Result;
use control_api::handover::{CONFIG_KEY, Handover};
use control_api::ids::TopicId;
use control_api::mirror::{MirrorState, MirroredTopic};
use kafka_client::Client;
use kafka_client::metadata::Metadata;
use kafka_client::offsets::{LATEST, Offsets, TopicPartition};

pub(super) struct Round {
    /// The wall clock before the source was asked.
    pub(super) started_ms: i64,
    /// Those that the source still has, without the ones that were promoted by force.
    pub(super) topics: Vec<Topic>,
    /// The others that wait for their promotion.
    pub(super) missing: Vec<(String, MirroredTopic)>,
}

/// An offset is `None` while its partition has no leader.
pub(super) struct Topic {
    pub(super) id: TopicId,
    pub(super) name: String,
    pub(super) record: MirroredTopic,
    pub(super) source_ends: Vec<Option<i64>>,
    /// The high watermarks here. Empty once the topic is promoted.
    pub(super) local_ends: Vec<Option<i64>>,
}

impl Topic {
    pub(super) fn partitions(&self) -> impl Iterator<Item = TopicPartition> {
        (0..self.source_ends.len() as i32).map(|number| (self.name.clone(), number))
    }

    pub(super) fn pick(&self, offsets: &Offsets) -> Vec<Option<i64>> {
        self.partitions()
            .map(|key| offsets.get(&key).copied())
            .collect()
    }

    pub(super) fn end_sum(&self) -> Option<i64> {
        self.source_ends
            .iter()
            .try_fold(0_i64, |sum, end| Some(sum.saturating_add((*end)?)))
    }

    pub(super) fn has_reached(&self, ends: &[Option<i64>]) -> bool {
        let mut pairs = ends.iter().zip(&self.local_ends);
        ends.len() <= self.local_ends.len()
            && pairs.all(|(end, local)| end.is_some() && local >= end)
    }

    /// After the promotion, the offsets that were written to the source since.
    pub(super) fn lag(&self) -> Option<u64> {
        if let MirrorState::Promoted { end_sum } = self.record.state {
            return Some(
                self.end_sum()?
                    .saturating_sub(end_sum?)
                    .max(0)
                    .unsigned_abs(),
            );
        }
        self.source_ends
            .iter()
            .enumerate()
            .try_fold(0_u64, |sum, (index, end)| {
                let local = self.local_ends.get(index).copied().unwrap_or(Some(0))?;
                Some(sum.saturating_add((*end)?.saturating_sub(local).max(0).unsigned_abs()))
            })
    }
}

/// Whether the source has that very topic.
pub(super) fn source_has(metadata: &Metadata, name: &str, record: &MirroredTopic) -> bool {
    metadata
        .topic_ids
        .get(name)
        .is_some_and(|id| TopicId(id.0) == record.source_id)
}

/// A source that copies a promoted topic back grows, but has no late writes.
async fn remove_reversed(client: &mut Client, topics: &mut Vec<Topic>) -> Result<()> {
    let grown = topics
        .iter()
        .filter(|it| it.record.is_promoted() && it.lag() > Some(0));
    let names = Vec::from_iter(grown.map(|it| it.name.as_str()));
    let handovers = client.topic_config_values(&names, CONFIG_KEY).await?;
    topics.retain(|topic| {
        let handover = handovers
            .get(&topic.name)
            .and_then(|it| it.parse::<Handover>().ok());
        handover.is_none_or(|it| it.source_id != topic.id)
    });
    Ok(())
}

impl Round {
    pub(super) async fn measure<I: Io>(
        source: &Source<I>,
        client: &mut Client,
        metadata: &Metadata,
    ) -> Result<Round> {
        let (image, started_ms) = (source.shard.image(), source.shard.io.wall_clock_ms());
        let (mut topics, mut missing, mut local) = (Vec::new(), Vec::new(), Vec::new());
        for (id, record) in image.mirrors.topics_of(&source.name) {
            let Some(topic) = image
                .topics
                .get(&id)
                .filter(|_| record.state != MirrorState::Promoted { end_sum: None })
            else {
                continue;
            };
            if record.is_frozen || record.is_rolled_back() {
                continue;
            }
            let (name, record) = (topic.name.clone(), record.clone());
            let Some(partitions) = metadata
                .topics
                .get(&name)
                .filter(|_| source_has(metadata, &name, &record))
            else {
                missing.extend((!record.is_promoted()).then_some((name, record)));
                continue;
            };
            let count = if record.is_promoted() {
                0
            } else {
                topic.partitions.len()
            };
            local.extend((0..count as u32).map(|number| (id, number)));
            topics.push(Topic {
                id,
                name,
                record,
                source_ends: vec![None; partitions.len()],
                local_ends: vec![None; count],
            });
        }
        let ends = client
            .offsets_at(
                &Vec::from_iter(topics.iter().flat_map(Topic::partitions)),
                LATEST,
            )
            .await?;
        let mut local_ends = internal_client::list_ends(&source.shard, &local)
            .await
            .into_iter();
        for topic in &mut topics {
            topic.source_ends = topic.pick(&ends);
            topic.local_ends.fill_with(|| local_ends.next()?.ok());
        }
        remove_reversed(client, &mut topics).await?;
        Ok(Round {
            started_ms,
            topics,
            missing,
        })
    }

    /// Of the promoted topics, or of the others.
    pub(super) fn lag(&self, is_promoted: bool) -> u64 {
        let topics = self
            .topics
            .iter()
            .filter(|it| it.record.is_promoted() == is_promoted);
        topics.filter_map(Topic::lag).fold(0, u64::saturating_add)
    }
}
