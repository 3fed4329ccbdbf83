//! The optional, read-only `__consumer_offsets` topic: a sampled copy of the committed offsets, for monitors that consume it.
//!
//! The controllers remain the authority, and no commit waits for this task. One shard creates the topic, and the one that leads its only
//! partition writes to it.

mod format;
mod writer;

use self::writer::{WriteError, Writer};
use crate::coordination::ownership::{check_coordinator, home_of};
use crate::io::Io;
use crate::partition::placement::routes::PartitionKey;
use crate::shard::Shard;
use config_tables::topic_config::OFFSETS_TOPIC;
use control_api::calls::CreateTopics;
use control_api::ids::TopicId;
use control_api::image::MetadataImage;
use control_api::message::{ControlError, NewTopic};
use control_api::offsets_topic::{is_enabled, is_offsets_topic, mark};
use std::rc::Rc;
use wire::ErrorCode;

const INTERVAL_MS: u64 = 5_000;
const REPLICAS_MAX: usize = 3;
/// A failure that lasts is logged once in this many rounds.
const ROUNDS_PER_WARNING: u64 = 60;
/// Each new leader reads the whole log, so it is kept short.
const CONFIGS: [(&str, &str); 3] = [
    ("cleanup.policy", "compact"),
    ("compression.type", "producer"),
    ("segment.bytes", "16777216"),
];

/// Runs for as long as the shard does.
pub(crate) async fn run<I: Io>(shard: Rc<Shard<I>>) {
    let (mut writer, mut failures) = (None, 0_u64);
    while !shard.stopping.get() {
        let seen = shard.metadata.changed.generation();
        if !shard.with_image(is_enabled) || !shard.metadata.is_registered() {
            writer = None;
            shard.metadata.changed.changed_since(seen).await;
            continue;
        }
        match round(&shard, &mut writer).await {
            Ok(()) => failures = 0,
            Err(error) => {
                shard.metrics.families.share.offsets_topic_failures.inc();
                failures += 1;
                // A single failure is normal during an election.
                if failures % ROUNDS_PER_WARNING == 2 {
                    tracing::warn!(%error, "cannot copy the committed offsets to {OFFSETS_TOPIC}");
                }
            }
        }
        shard
            .io
            .sleep_until(shard.io.now().after_ms(INTERVAL_MS))
            .await;
    }
}

async fn round<'a, I: Io>(
    shard: &'a Shard<I>,
    writer: &mut Option<Writer<'a, I>>,
) -> Result<(), WriteError> {
    let (image, previous) = (shard.image(), writer.take());
    let is_creator = check_coordinator(&image, shard.broker, OFFSETS_TOPIC).is_ok()
        && home_of(OFFSETS_TOPIC, shard.peers.count()) == shard.id;
    let key = match image.topic(OFFSETS_TOPIC) {
        Some(topic) if is_offsets_topic(&topic.name, topic.id) => PartitionKey {
            topic: topic.id,
            partition: 0,
        },
        _ if !is_creator => return Ok(()),
        Some(_) => {
            let text =
                "a user created a topic of that name with an earlier release; delete it first";
            return Err(ControlError::InvalidTopic(text.to_owned()).into());
        }
        None => return Ok(create(shard, &image).await?),
    };
    drop(image);
    match shard.partitions.held_here(key) {
        Ok(_) => {}
        Err(error @ ErrorCode::KafkaStorageError) => return Err(WriteError::Log(error)),
        Err(_) => return Ok(()),
    }
    let mut current = match previous.filter(|writer| writer.is_valid_for(key)) {
        Some(writer) => writer,
        None => Writer::load(shard, key).await?,
    };
    current.catch_up().await?;
    *writer = Some(current);
    Ok(())
}

async fn create<I: Io>(shard: &Shard<I>, image: &MetadataImage) -> Result<(), ControlError> {
    let topic = NewTopic {
        name: OFFSETS_TOPIC.to_owned(),
        id: mark(TopicId::random(|| shard.io.random_u64())),
        partitions: 1,
        replication_factor: image.live_brokers().count().clamp(1, REPLICAS_MAX) as i16,
        assignment: Vec::new(),
        configs: CONFIGS
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into(),
    };
    let call = CreateTopics {
        topics: vec![topic],
        validate_only: false,
    };
    let results = shard.peers.call_controller(call).await?;
    results.into_iter().try_for_each(|result| result.map(drop))
}
