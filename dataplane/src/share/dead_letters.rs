//! Writes rejected and exhausted records to a group's dead-letter topic (KIP-1191).
//!
//! The intent is stored first and the result last, so a failover repeats an unfinished write and may duplicate a letter. While the topic is
//! missing or refuses the letters, their records stay unfinished. Kafka drops them.

use super::letter::{LetterBatch, Limits, Source};
use super::partition::SharePartition;
use super::store::Store;
use crate::io::{Instant, Io};
use crate::partition::admission::checks::{Author, check_writable};
use crate::partition::admission::validation::{batch_bytes_max, batch_fill_bytes};
use crate::shard::Shard;
use crate::shard::calls::internal_client;
use crate::shard::metadata::reconcile::configs_of_broker;
use crate::task::lock::Lock;
use crate::task::lock::{LocalSemaphore, semaphore};
use crate::task::log_limit::LogLimit;
use config_tables::share_config::DeadLetterConfig;
use config_tables::topic_config::broker_value;
use control_api::calls::{CreateTopics, ReportFailure};
use control_api::failures::FailureKind;
use control_api::ids::TopicId;
use control_api::message::{ControlError, NewTopic};
use control_api::share::PartitionId;
use dataplane_partition::share::window::DeadLetters;
use std::cell::Cell;
use std::rc::Rc;
use wire::ErrorCode;

const LETTERS_PER_BATCH_MAX: i64 = 500;
/// Each write holds a batch in memory.
const WRITES_AT_ONCE_MAX: usize = 4;
const RETRY_MS: u64 = 500;
/// A refusal lasts until an operator acts.
const REFUSED_RETRY_MS: u64 = 2_000;
/// How often a shard tells the controllers that letters wait.
const REPORT_INTERVAL_MS: u64 = 10_000;
const ENABLE_KEY: &str = "errors.deadletterqueue.group.enable";

pub(super) struct DeadLetterWriter<I: Io> {
    store: Rc<Store<I>>,
    turns: LocalSemaphore,
    large_lock: Lock,
    size_warnings: LogLimit,
    drop_warnings: LogLimit,
    retry_warnings: LogLimit,
    next_report: Cell<Instant>,
}

struct Target {
    partition: PartitionId,
    limits: Limits,
    copies_records: bool,
}

enum Outcome {
    /// So many letters lack their records, which no topic could take.
    Written { oversized: u64 },
    /// The group has no dead-letter topic any more.
    Unwanted,
}

enum Failure {
    Temporary(String),
    Refused(String),
}

impl<I: Io> DeadLetterWriter<I> {
    pub(super) fn new(store: Rc<Store<I>>) -> Self {
        DeadLetterWriter {
            store,
            turns: semaphore(WRITES_AT_ONCE_MAX),
            large_lock: Lock::default(),
            size_warnings: LogLimit::default(),
            drop_warnings: LogLimit::default(),
            retry_warnings: LogLimit::default(),
            next_report: Cell::default(),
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
            let (io, waiting) = (&partition.shard.io, &partition.metrics().dead_letter_waits);
            let mut is_waiting = false;
            while partition.log().is_ok() && !partition.window().dead_letters(1).is_empty() {
                let result = writer.write_some(&partition).await;
                waiting.add(i64::from(result.is_err()) - i64::from(is_waiting));
                is_waiting = result.is_err();
                if let Err(failure) = result {
                    let pause_ms = writer.report(&partition, &failure);
                    io.sleep_until(io.now().after_ms(pause_ms)).await;
                }
            }
            waiting.sub(is_waiting.into());
            partition.is_writing_letters.set(false);
        });
    }

    async fn write_some(&self, partition: &Rc<SharePartition<I>>) -> Result<(), Failure> {
        let (io, metrics) = (&partition.shard.io, partition.metrics());
        let _turn = self.turns.acquire(1).await;
        let mut letters = partition.window().dead_letters(LETTERS_PER_BATCH_MAX);
        let outcome = write(partition, &mut letters, &self.large_lock).await?;
        let count = letters
            .iter()
            .map(|it| (it.offsets.end - it.offsets.start) as u64)
            .sum();
        let (group, first_offset) = (&partition.group, letters.first().map(|it| it.offsets.start));
        match outcome {
            Outcome::Written { oversized } => {
                metrics.dead_letters.inc_by(count);
                (partition.shard.metrics.families.oversized_dead_letters).inc_by(oversized);
                if oversized > 0
                    && let Some(suppressed) = self.size_warnings.allow(io.now())
                {
                    tracing::warn!(
                        ?group,
                        partition = source_name(partition),
                        first_offset,
                        count = oversized,
                        suppressed,
                        "records are too large for any batch; their dead letters only name them"
                    );
                }
            }
            Outcome::Unwanted => {
                metrics.dropped_dead_letters.inc_by(count);
                if let Some(suppressed) = self.drop_warnings.allow(io.now()) {
                    tracing::warn!(
                        ?group,
                        partition = source_name(partition),
                        first_offset,
                        count,
                        suppressed,
                        "dropped dead letters, because the group has no dead-letter topic any more"
                    );
                }
            }
        }
        partition.change(|window, _| {
            letters.iter().for_each(|it| window.finish(&it.offsets));
            window.settle();
        });
        self.store.flush(partition);
        Ok(())
    }

    /// Returns the pause before the next attempt.
    fn report(&self, partition: &SharePartition<I>, failure: &Failure) -> u64 {
        let shard = partition.shard.clone();
        let (group, source) = (&partition.group, source_name(partition));
        let (Failure::Temporary(reason) | Failure::Refused(reason)) = failure;
        let now = shard.io.now();
        partition.metrics().dead_letter_retries.inc();
        if let Some(suppressed) = self.retry_warnings.allow(now) {
            tracing::warn!(
                ?group,
                partition = source,
                ?reason,
                suppressed,
                "cannot write dead letters; retrying"
            );
        }
        if let Failure::Temporary(_) = failure {
            return RETRY_MS;
        }
        if now >= self.next_report.get() {
            self.next_report.set(now.after_ms(REPORT_INTERVAL_MS));
            let report = ReportFailure {
                broker: shard.broker,
                kind: FailureKind::DeadLetters,
                text: format!("group {group} waits in partition {source}: {reason}"),
            };
            let io = &partition.shard.io;
            io.spawn(async move { drop(shard.peers.call_controller(report).await) });
        }
        REFUSED_RETRY_MS
    }
}

fn source_name<I: Io>(partition: &SharePartition<I>) -> String {
    let name = partition.log().map(|log| log.identity().to_string());
    name.unwrap_or_default()
}

/// Shortens `letters` to those that fit in one batch.
async fn write<I: Io>(
    partition: &SharePartition<I>,
    letters: &mut Vec<DeadLetters>,
    large_lock: &Lock,
) -> Result<Outcome, Failure> {
    let shard = &partition.shard;
    let resolve = || {
        let config = partition.config().dead_letters.clone()?;
        Some(find_target(shard, &config, partition.key.partition))
    };
    if !matches!(resolve(), Some(Ok(_))) {
        // The topic may be newer than this shard's metadata.
        internal_client::refresh_metadata(shard).await?;
        if let Some(config) = &partition.config().dead_letters {
            create_topic(shard, config).await?;
        }
    }
    let Some(target) = resolve() else {
        return Ok(Outcome::Unwanted);
    };
    let mut target = target.map_err(Failure::Refused)?;
    let log = partition.log()?;
    loop {
        let source = Source {
            group: &partition.group,
            topic: &log.identity().topic,
            key: partition.key,
        };
        let now_ms = shard.io.wall_clock_ms();
        let mut batch = LetterBatch::new(source, now_ms, target.limits, large_lock);
        let end = match target.copies_records {
            true => batch.add_copies(&shard.partitions, letters).await?,
            false => batch.add_references(letters),
        };
        if let Some(refusal) = batch.refusal {
            return Err(Failure::Refused(refusal.to_owned()));
        }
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
        return Ok(Outcome::Written {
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
    check_writable(&route, Author::Client).map_err(|error| match error {
        ErrorCode::PolicyViolation => format!("topic {topic} is a read-only mirror"),
        other => format!("topic {topic} is not writable: {other}"),
    })?;
    let number = source as u32 % route.record.partitions.len().max(1) as u32;
    let partition = (route.id, number);
    let bytes_max = batch_bytes_max(&route.config);
    Ok(Target {
        partition,
        limits: Limits {
            bytes_max,
            fill_bytes: batch_fill_bytes(&route.config).min(bytes_max),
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
            Err(Failure::Refused(error.to_string()))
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
            | RecordListTooLarge => Failure::Refused(format!("the topic refused them: {error}")),
            _ => Failure::Temporary(error.to_string()),
        }
    }
}
