//! The checks by which a partition delays or refuses a batch, in the order in which they run.
//!
//! | Check | Shard | Refuses | Waits for |
//! |---|---|---|---|
//! | [`check_lease`] | both | without a lease | |
//! | [`check_writable`] | client's | a mirrored or reserved topic | |
//! | [`find_leader`] | client's | if another broker leads | a move or an election |
//! | [`check_batch`] | client's | a small ISR, or invalid records | a slow step |
//! | [`check_history`] | partition's | by the producer's earlier batches | |
//! | [`judge_append_error`] | partition's | what the log refused | a tail buffer |
//!
//! The Produce handler has those of the request itself: permissions, quotas, memory, the topic's
//! name, `acks`, the version, and the tickets of transactional batches. The broker's own writers
//! begin at [`check_writable`], and their lease and leader are checked on the partition's shard.

use crate::io::{ClockReading, Instant, Io};
use crate::log::{AppendError, Appended};
use crate::partition::Partition;
use crate::partition::admission::bad_records::RecordRules;
use crate::partition::admission::interruption::Gap;
use crate::partition::admission::lease::LeaseState;
use crate::partition::admission::recompression::{self, Recompressed};
use crate::partition::admission::slow_steps::{Prepared, SchemaCheck, SlowStep, Work, needs};
use crate::partition::admission::transactional;
use crate::partition::admission::validation::{self, TakesLong, Validated};
use crate::partition::admission::verdict::{LeaderChange, TailBuffer, Verdict};
use crate::partition::errors;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Place, TopicRoute};
use config_tables::topic_config::TopicConfig;
use config_tables::topic_config::{Origin, is_reserved_topic};
use control_api::offsets_topic::is_offsets_topic;
use wire::{Batch, BatchAttributes, Compression, ErrorCode, Records};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// A producer, or a broker that writes dead letters for a consumer.
    Client,
    OffsetsTopicWriter,
}

pub struct Admitted<'a> {
    /// As it is to be stored.
    pub batch: Batch<'a>,
    pub validated: Validated,
    /// The memory of `batch`, if that is not the writer's.
    pub recompressed: Option<&'a Recompressed>,
}

/// What the log knows of a batch that has passed [`check_history`].
pub(crate) enum History {
    /// The batch is in the log already.
    Duplicate(Appended),
    /// The batch starts above sequence 0, and the log does not know its producer.
    UnknownProducer,
    /// The log checks the sequence as it appends.
    Ordinary,
}

/// Without a lease, only a batch that followers will confirm is accepted. `acks` must come from
/// [`LeaseState::required_acks`].
#[inline]
pub fn check_lease<I: Io>(
    partitions: &Partitions<I>,
    route: Option<&TopicRoute<I>>,
    partition: i32,
    acks: i16,
    state: LeaseState,
    now: Instant,
) -> Result<(), ErrorCode> {
    if state == LeaseState::Held {
        return Ok(());
    }
    let is_replicated = route.is_some_and(|it| partitions.min_isr.is_replicated(it, partition));
    if partitions.lease.allows_replicated(is_replicated, acks, now) {
        Ok(())
    } else {
        Err(ErrorCode::NotLeaderOrFollower)
    }
}

#[inline]
pub fn check_writable<I: Io>(route: &TopicRoute<I>, author: Author) -> Result<(), ErrorCode> {
    let is_allowed = match author {
        // Earlier releases let clients create these topics. They stay readable.
        Author::Client => !is_reserved_topic(route.name()),
        Author::OffsetsTopicWriter => is_offsets_topic(route.name(), route.id),
    };
    if !is_allowed {
        return Err(ErrorCode::InvalidTopicException);
    }
    match route.config.origin {
        Origin::Mirror => Err(ErrorCode::PolicyViolation),
        _ => Ok(()),
    }
}

/// The shard that leads the partition.
#[inline(always)]
pub fn find_leader<I: Io>(
    partitions: &Partitions<I>,
    route: &TopicRoute<I>,
    key: PartitionKey,
    may_wait_for_election: impl FnOnce() -> bool,
) -> Result<Place<I>, Verdict<LeaderChange>> {
    if partitions.move_gate.is_closed_for(key) {
        return Err(Verdict::Wait(LeaderChange::Move));
    }
    route.leader(key.partition).map_err(|error| {
        if route.is_pending(key.partition) && may_wait_for_election() {
            return Verdict::Wait(LeaderChange::Election);
        }
        let now = partitions.io.now();
        partitions.early.refused(route.id, key.partition, now);
        Verdict::Refuse(error)
    })
}

/// Checks the one batch in `records`, and converts it to the topic's codec. After a [`SlowStep`]
/// the writer calls it again.
#[inline(always)]
pub fn check_batch<'a, I: Io>(
    partitions: &Partitions<I>,
    route: &TopicRoute<I>,
    partition: i32,
    acks: i16,
    records: &Records<'a>,
    prepared: &'a mut Prepared,
) -> Result<Admitted<'a>, Verdict<Box<SlowStep>>> {
    if acks == -1 && !partitions.min_isr.is_met(route, partition) {
        return Err(ErrorCode::NotEnoughReplicas.into());
    }
    let config = &route.config;
    let clock = partitions.io.clock();
    let mut batch = Batch::first(records).map_err(|error| error.code())?;
    let checked = validation::check(
        &partitions.inspector,
        config,
        clock,
        records,
        &mut batch,
        &mut prepared.times,
    );
    if config.schema_validation.is_on() && matches!(prepared.times, Some(Ok(_))) {
        require_schema_check(route, &batch, clock, prepared)?;
    }
    let explain = |error| prepared.explain(error, &batch, config, clock);
    let mut validated = match checked {
        Ok(validated) => validated,
        Err(Verdict::Refuse(error)) => return Err(explain(error)?.into()),
        Err(Verdict::Wait(TakesLong)) => return Err(needs(&batch, Work::Validate)),
    };
    if validated.refusal.is_none()
        && let Some(error) = prepared.bad_records.as_ref().and_then(|it| it.error())
    {
        // A batch that was appended before is acknowledged again, as with the other rules.
        if batch.header.producer_id < 0 {
            return Err(error.into());
        }
        validated.refusal = Some(error);
    }
    let mut recompressed = None;
    if let Some(error) = validated.refusal {
        validated.refusal = Some(explain(error)?);
    } else if let Some(codec) = recompression::wanted(config.compression, batch.header.attributes) {
        let Some(result) = &prepared.recompressed else {
            let bytes_max = config.max_message_bytes as usize;
            return Err(needs(&batch, Work::Recompress { codec, bytes_max }));
        };
        let stored = result.as_ref().map_err(|error| *error)?;
        batch = Batch::first(&Records::from_slice(&stored.batch)).map_err(|error| error.code())?;
        batch.max_timestamp = validated.max_timestamp;
        recompressed = Some(stored);
    }
    Ok(Admitted {
        batch,
        validated,
        recompressed,
    })
}

/// Compares a batch with what its producer has sent before. The append must follow without a yield.
#[inline(always)]
pub(crate) fn check_history<I: Io>(
    partitions: &Partitions<I>,
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    batch: &Batch<'_>,
    validated: Validated,
) -> Result<History, Verdict<TailBuffer>> {
    // A corrupt range hides its batches from the check for duplicates.
    if batch.header.producer_id >= 0 && partition.log.truncation().needs_rescan() {
        let refusal = ErrorCode::KafkaStorageError;
        partition.interruption.over(refusal, partitions.io.now());
        return Err(refusal.into());
    }
    if batch.header.attributes.is_transactional() {
        let known = transactional::redeem(route, partition, batch, validated, partitions)?;
        if let Some(known) = known {
            return Ok(History::Duplicate(known));
        }
    } else if let Some(refusal) = validated.refusal {
        let known = partition.appended_before(batch).filter(|it| !it.forgotten);
        return known.map(History::Duplicate).ok_or(refusal.into());
    }
    if batch.header.base_sequence <= 0 || !partition.log.appender().is_unchecked(batch) {
        return Ok(History::Ordinary);
    }
    match partitions.expects_earlier(route, partition, batch) {
        Some(refusal) => Err(refusal.into()),
        None => Ok(History::UnknownProducer),
    }
}

#[cold]
fn require_schema_check<I: Io>(
    route: &TopicRoute<I>,
    batch: &Batch<'_>,
    clock: ClockReading,
    prepared: &Prepared,
) -> Result<(), Verdict<Box<SlowStep>>> {
    match prepared.has_schema_ids {
        Some(true) => Ok(()),
        // Producers retry it without a new lookup of the leader.
        Some(false) => Err(ErrorCode::NotEnoughReplicas.into()),
        None => Err(needs(
            batch,
            Work::CheckSchemaIds(SchemaCheck {
                topic: route.name().to_owned(),
                validation: route.config.schema_validation,
                header: batch.header,
                rules: RecordRules::of(&route.config, clock),
            }),
        )),
    }
}

/// The verdict on a batch that the log did not take.
#[cold]
pub(crate) fn judge_append_error<I: Io>(
    partitions: &Partitions<I>,
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    batch: &Batch<'_>,
    error: AppendError,
) -> Verdict<TailBuffer> {
    match error {
        AppendError::Busy => Verdict::Wait(TailBuffer),
        AppendError::OutOfOrderSequence { expected, found } => {
            let gap = Gap {
                producer: batch.header.producer_id,
                expected,
                found,
            };
            let refusal = partitions.doubts_gap(route, partition, gap);
            Verdict::Refuse(refusal.unwrap_or(ErrorCode::OutOfOrderSequenceNumber))
        }
        AppendError::TooManyProducers => {
            let refusal = errors::append_error_code(&error);
            partition.interruption.over(refusal, partitions.io.now());
            Verdict::Refuse(refusal)
        }
        other => Verdict::Refuse(errors::append_error_code(&other)),
    }
}

/// Whether a batch that is still arriving may pass the checks without a codec, which would need
/// its records in one piece.
pub fn may_be_stored_as_sent(
    config: &TopicConfig,
    attributes: BatchAttributes,
    bytes: usize,
) -> bool {
    bytes <= config.max_message_bytes as usize
        && attributes.compression() == Ok(Compression::None)
        && recompression::wanted(config.compression, attributes).is_none()
}
