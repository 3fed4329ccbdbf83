//! Writes rejected and exhausted records to a group's dead-letter topic (KIP-1191).
//!
//! The intent is stored first and the result last, so a failover repeats an unfinished write and may duplicate a letter. A topic that is
//! missing or refuses the letters does not hold up the group: they are dropped, as in Kafka, with a warning.

use super::letter::{LetterBatch, Limits, Source};
use super::partition::SharePartition;
use super::store::Store;
use crate::io::Io;
use crate::log::gate::Gate;
use crate::partition::batch_admission::{self, Author};
use crate::shard::reconcile::configs_of_broker;
use crate::shard::{Shard, internal_client};
use crate::task::log_limit::LogLimit;
use crate::task::turns::Turns;
use config_tables::share_config::DeadLetterConfig;
use config_tables::topic_config::broker_value;
use control_api::calls::{CreateTopics, ReportFailure};
use control_api::failures::FailureKind;
use control_api::ids::TopicId;
use control_api::message::{ControlError, NewTopic};
use control_api::share::PartitionId;
use dataplane_partition::share::window::DeadLetters;
use std::rc::Rc;
use wire::ErrorCode;

const LETTERS_PER_BATCH_MAX: i64 = 500;
/// Each write holds a batch in memory.
const WRITES_AT_ONCE_MAX: usize = 4;
const RETRY_MS: u64 = 500;
const ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";

pub(super) struct DeadLetterWriter<I: Io> {
    store: Rc<Store<I>>,
    turns: Turns,
    large_lock: Rc<Gate>,
    size_warnings: LogLimit,
    drop_warnings: LogLimit,
    retry_warnings: LogLimit,
}

struct Target {
    partition: PartitionId,
    limits: Limits,
    copies_records: bool,
}

/// How many letters of a successful write are incomplete.
struct Omissions {
    /// Left out for lack of a key.
    keyless: u64,
    /// Written without their records.
    oversized: u64,
}

enum Failure {
    Temporary(String),
    Permanent(String),
}

impl<I: Io> DeadLetterWriter<I> {
    pub(super) fn new(store: Rc<Store<I>>) -> Self {
        DeadLetterWriter {
            store,
            turns: Turns::new(WRITES_AT_ONCE_MAX),
            large_lock: Rc::default(),
            size_warnings: LogLimit::default(),
            drop_warnings: LogLimit::default(),
            retry_warnings: LogLimit::default(),
        }
    }

    /// Starts a task for the partition if it has letters to write and no such task.
    pub(super) fn start(self: &Rc<Self>, partition: &Rc<SharePartition<I>>) {
        if partition.window().dead_letters(1).is_empty()
            || partition.is_writing_letters.replace(true)
        {
            return;
        }
        let (writer, partition, io) = (self.clone(), partition.clone(), &partition.shard.io);
        io.spawn(async move {
            while partition.log().is_ok() && !partition.window().dead_letters(1).is_empty() {
                if !writer.write_some(&partition).await {
                    let io = &partition.shard.io;
                    io.sleep_until(io.now().after_ms(RETRY_MS)).await;
                }
            }
            partition.is_writing_letters.set(false);
        });
    }

    /// False if it has to be tried again.
    async fn write_some(&self, partition: &Rc<SharePartition<I>>) -> bool {
        let (io, metrics) = (&partition.shard.io, partition.metrics());
        let _turn = self.turns.take(io).await;
        let mut letters = partition.window().dead_letters(LETTERS_PER_BATCH_MAX);
        let result = write(partition, &mut letters, &self.large_lock).await;
        let count = letters
            .iter()
            .map(|it| (it.offsets.end - it.offsets.start) as u64)
            .sum();
        let (group, first_offset) = (&partition.group, letters.first().map(|it| it.offsets.start));
        let source = partition
            .log()
            .map(|log| log.identity().to_string())
            .unwrap_or_default();
        let report_dropped = |count: u64, reason: &str| {
            metrics.dropped_dead_letters.inc_by(count);
            if let Some(suppressed) = self.drop_warnings.allow(io.now()) {
                tracing::warn!(
                    ?group,
                    partition = source,
                    first_offset,
                    count,
                    ?reason,
                    suppressed,
                    "dropped dead letters"
                );
                let shard = partition.shard.clone();
                let report = ReportFailure {
                    broker: shard.broker,
                    kind: FailureKind::DeadLetters,
                    text: format!("group {group}, partition {source}: {reason}"),
                };
                io.spawn(async move { drop(shard.peers.call_controller(report).await) });
            }
        };
        match result {
            Ok(Omissions { keyless, oversized }) => {
                metrics.dead_letters.inc_by(count - keyless);
                (partition.shard.metrics.families.oversized_dead_letters).inc_by(oversized);
                if keyless > 0 {
                    report_dropped(keyless, "the topic is compacted, and they have no key");
                }
                if oversized > 0
                    && let Some(suppressed) = self.size_warnings.allow(io.now())
                {
                    tracing::warn!(
                        ?group,
                        partition = source,
                        first_offset,
                        count = oversized,
                        suppressed,
                        "records are too large to copy; raise the dead-letter topic's max.message.bytes"
                    );
                }
            }
            Err(Failure::Temporary(reason)) => {
                metrics.dead_letter_retries.inc();
                if let Some(suppressed) = self.retry_warnings.allow(io.now()) {
                    tracing::warn!(
                        ?group,
                        partition = source,
                        ?reason,
                        suppressed,
                        "cannot write dead letters; retrying"
                    );
                }
                return false;
            }
            Err(Failure::Permanent(reason)) => report_dropped(count, &reason),
        }
        partition.change(|window, _| {
            letters.iter().for_each(|it| window.finish(&it.offsets));
            window.settle();
        });
        self.store.flush(partition);
        true
    }
}

/// Shortens `letters` to those that fit in one batch.
async fn write<I: Io>(
    partition: &SharePartition<I>,
    letters: &mut Vec<DeadLetters>,
    large_lock: &Rc<Gate>,
) -> Result<Omissions, Failure> {
    let shard = &partition.shard;
    let resolve = || {
        let config = partition
            .config()
            .dead_letters
            .clone()
            .ok_or("the group has no dead-letter topic any more".to_owned())?;
        find_target(shard, &config, partition.key.partition)
    };
    if resolve().is_err() {
        // The topic may be newer than this shard's metadata.
        internal_client::refresh_metadata(shard).await?;
        if let Some(config) = &partition.config().dead_letters {
            create_topic(shard, config).await?;
        }
    }
    let mut target = resolve().map_err(Failure::Permanent)?;
    let log = partition.log()?;
    loop {
        let source = Source {
            group: &partition.group,
            topic: &log.identity().topic,
            key: partition.key,
        };
        let now_ms = shard.io.wall_clock_ms();
        let mut batch = LetterBatch::new(source, now_ms, target.limits, large_lock.clone());
        let end = match target.copies_records {
            true => batch.add_copies(&shard.partitions, letters).await?,
            false => batch.add_references(letters),
        };
        letters.retain_mut(|it| {
            it.offsets.end = it.offsets.end.min(end);
            !it.offsets.is_empty()
        });
        if let Some(bytes) = batch.build() {
            let size = bytes.len();
            match internal_client::append(shard, target.partition, bytes).await {
                // Compression has enlarged the batch, or the leader knows a lower limit.
                Err(ErrorCode::MessageTooLarge) if size <= target.limits.bytes_max => {
                    target.limits.bytes_max = size - 1;
                    target.limits.fill_bytes = 0;
                    continue;
                }
                result => result?,
            }
        }
        return Ok(Omissions {
            keyless: batch.keyless,
            oversized: batch.oversized,
        });
    }
}

fn find_target<I: Io>(
    shard: &Shard<I>,
    config: &DeadLetterConfig,
    source: i32,
) -> Result<Target, String> {
    let DeadLetterConfig { topic, prefix, .. } = config;
    if !topic.starts_with(prefix) {
        return Err(format!(
            "the name of topic {topic} does not start with {prefix}"
        ));
    }
    let route = shard
        .partitions
        .topic_named(topic)
        .ok_or_else(|| format!("topic {topic} does not exist"))?;
    if !route
        .record
        .configs
        .get(ENABLE_KEY)
        .is_some_and(|it| it.trim().eq_ignore_ascii_case("true"))
    {
        return Err(format!("topic {topic} lacks {ENABLE_KEY}=true"));
    }
    batch_admission::check_writable(&route, Author::Client).map_err(|error| match error {
        ErrorCode::PolicyViolation => format!("topic {topic} is a read-only mirror"),
        other => format!("topic {topic} is not writable: {other}"),
    })?;
    let number = source as u32 % route.record.partitions.len().max(1) as u32;
    let partition = (route.id, number);
    let bytes_max = batch_admission::batch_bytes_max(&route.config)
        .min(internal_client::batch_bytes_max(shard, partition));
    Ok(Target {
        partition,
        limits: Limits {
            bytes_max,
            fill_bytes: batch_admission::batch_fill_bytes(&route.config).min(bytes_max),
            needs_keys: route.config.compaction.is_some(),
        },
        copies_records: config.copies_record,
    })
}

async fn create_topic<I: Io>(shard: &Shard<I>, config: &DeadLetterConfig) -> Result<(), Failure> {
    if !config.creates_topic
        || !config.topic.starts_with(&config.prefix)
        || shard.partitions.topic_named(&config.topic).is_some()
    {
        return Ok(());
    }
    let topic = NewTopic {
        name: config.topic.clone(),
        id: TopicId::random(|| shard.io.random_u64()),
        partitions: broker_value(
            &configs_of_broker(&shard.image(), shard.broker),
            "num.partitions",
        )
        .parse()
        .unwrap_or(1),
        replication_factor: -1,
        assignment: Vec::new(),
        configs: [(ENABLE_KEY.to_owned(), "true".to_owned())].into(),
    };
    let call = CreateTopics {
        topics: vec![topic],
        validate_only: false,
    };
    match shard.peers.call_controller_batch(call).await.pop() {
        Some(Err(error @ ControlError::InvalidTopic(_))) => {
            Err(Failure::Permanent(error.to_string()))
        }
        Some(Err(ControlError::TopicExists) | Ok(_)) | None => {
            Ok(internal_client::refresh_metadata(shard).await?)
        }
        Some(Err(error)) => Err(error.into()),
    }
}

impl From<ControlError> for Failure {
    fn from(error: ControlError) -> Failure {
        Failure::Temporary(error.to_string())
    }
}

impl From<ErrorCode> for Failure {
    fn from(error: ErrorCode) -> Failure {
        use ErrorCode::{
            InvalidRecord, InvalidTimestamp, InvalidTopicException, MessageTooLarge,
            RecordListTooLarge,
        };
        match error {
            InvalidRecord
            | InvalidTimestamp
            | InvalidTopicException
            | MessageTooLarge
            | RecordListTooLarge => Failure::Permanent(format!("the topic refused them: {error}")),
            _ => Failure::Temporary(error.to_string()),
        }
    }
}
