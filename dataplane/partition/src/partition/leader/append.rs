//! Appends a batch that was checked, and says what its producer is told of it once it is as safe as asked.

use crate::io::{Instant, Io};
use crate::log::{Acknowledgement, Appended, Level, WaitError};
use crate::partition::Partition;
use crate::partition::admission::checks::{History, check_history, judge_append_error};
use crate::partition::admission::lease::LeaseState;
use crate::partition::admission::validation::Validated;
use crate::partition::admission::verdict::{TailBuffer, Verdict};
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::TopicRoute;
use std::rc::Rc;
use wire::{Batch, ErrorCode};

/// What a producer is told of one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProduceOutcome {
    pub error: ErrorCode,
    pub base_offset: i64,
    pub log_append_time_ms: i64,
    pub log_start_offset: i64,
    /// The whole ISR has stored the batch, and the ISR includes a follower.
    pub is_replicated: bool,
}

impl ProduceOutcome {
    pub fn refused(error: ErrorCode) -> Self {
        ProduceOutcome {
            error,
            base_offset: -1,
            log_append_time_ms: -1,
            log_start_offset: -1,
            is_replicated: false,
        }
    }

    pub fn refused_with_log_start<I: Io>(error: ErrorCode, partition: &Partition<I>) -> Self {
        ProduceOutcome {
            log_start_offset: partition.earliest_offset().0,
            ..ProduceOutcome::refused(error)
        }
    }

    /// For an error of [`append`]. It has the log start offset where Kafka's response has.
    #[cold]
    pub fn not_appended<I: Io>(
        error: ErrorCode,
        partition: &Partition<I>,
        batch: &Batch<'_>,
    ) -> Self {
        let has_log_start = match error {
            ErrorCode::InvalidRecord
            | ErrorCode::InvalidTimestamp
            | ErrorCode::OutOfOrderSequenceNumber => true,
            // In a transaction, these errors come from Kafka's coordinator.
            ErrorCode::InvalidProducerEpoch | ErrorCode::InvalidTxnState => {
                !batch.header.attributes.is_transactional()
            }
            _ => false,
        };
        match has_log_start {
            true => ProduceOutcome::refused_with_log_start(error, partition),
            false => ProduceOutcome::refused(error),
        }
    }

    pub fn unless_superseded(self, lease: LeaseState) -> Self {
        let may_acknowledge = lease.may_acknowledge(self.is_replicated);
        match self.error {
            ErrorCode::None if !may_acknowledge => {
                ProduceOutcome::refused(ErrorCode::NotLeaderOrFollower)
            }
            _ => self,
        }
    }

    fn accepted<I: Io>(
        partition: &Partition<I>,
        appended: &Appended,
        level: Option<Level>,
    ) -> Self {
        let is_replicated = level.is_some_and(Level::needs_followers)
            && partition
                .leader()
                .with_followers(|all| all.followers().iter().any(|it| it.in_sync))
                == Some(true);
        assert!(!appended.forgotten, "an acknowledged batch has an offset");
        ProduceOutcome {
            error: ErrorCode::None,
            base_offset: appended.base_offset.0,
            log_append_time_ms: appended.log_append_time_ms,
            log_start_offset: partition.earliest_offset().0,
            is_replicated,
        }
    }
}

/// Appends a batch that was checked, unless it is refused and was never appended.
pub fn append<I: Io>(
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    batch: &Batch<'_>,
    validated: Validated,
    acks: i16,
    partitions: &Partitions<I>,
) -> Result<Appended, Verdict<TailBuffer>> {
    let history = check_history(partitions, route, partition, batch, validated)?;
    if let History::Duplicate(known) = history {
        return check_duplicate(known);
    }
    let is_transactional = batch.header.attributes.is_transactional();
    // A commit waits for its batches, and `write.caching` is a choice of low latency.
    let may_wait = partitions.linger.is_enabled()
        && validated.may_wait
        && !partition.leadership.is_alone()
        && !is_transactional
        && !partition.write_caching();
    let acknowledgement = match acks {
        -1 if may_wait => partitions.linger.delay(partitions.io.coarse_now()),
        -1 => Acknowledgement::AfterFlush,
        _ => Acknowledgement::FromMemory,
    };
    let appended = partition.append(batch, acknowledgement);
    let judge = |error| judge_append_error(partitions, route, partition, batch, error);
    let appended = appended.map_err(judge)?;
    if matches!(history, History::UnknownProducer) {
        (partition.interruption).forget_unknown(batch.header.producer_id);
    }
    if is_transactional {
        partition.deferred.forget(batch.header.producer_id);
    }
    if !appended.duplicate {
        (partition.interruption).appended(batch.header.producer_id, || partitions.io.now());
        route.metrics.bytes_in.inc_by(batch.bytes.len() as u64);
        route
            .metrics
            .messages_in
            .inc_by(batch.header.records_count.max(0) as u64);
    }
    check_duplicate(appended)
}

/// Sequences from before the producer's last five batches do not prove a retry: sarama up to 1.46.2
/// gives them to new records, and takes DUPLICATE_SEQUENCE_NUMBER for a success.
#[inline]
fn check_duplicate(appended: Appended) -> Result<Appended, Verdict<TailBuffer>> {
    match appended.forgotten {
        true => Err(Verdict::Refuse(ErrorCode::OutOfOrderSequenceNumber)),
        false => Ok(appended),
    }
}

/// Asks for the topic's marker. Meanwhile the batch waits for its flush, because nothing would report its loss.
#[cold]
fn level_without_marker<I: Io>(
    route: &TopicRoute<I>,
    partition: &Partition<I>,
    appended: &Appended,
    level: Level,
    partitions: &Partitions<I>,
) -> Level {
    let wanted = &partitions.wanted_markers;
    if !wanted.is_enabled.get() {
        return level;
    }
    if partition.log.keeps_before_flush() {
        wanted.add(route.id, &route.unflushed);
    }
    partition.log.start_flush(appended.next_offset);
    if level.needs_followers() {
        Level::FlushedAndVisible
    } else {
        Level::Flushed
    }
}

/// What has become of a batch of this shard.
pub enum AppendState<I: Io> {
    Done(ProduceOutcome),
    Waiting {
        partition: Rc<Partition<I>>,
        appended: Appended,
        level: Level,
    },
}

impl<I: Io> AppendState<I> {
    pub fn of(
        route: &TopicRoute<I>,
        partition: Rc<Partition<I>>,
        appended: Appended,
        acks: i16,
        partitions: &Partitions<I>,
    ) -> Self {
        let acks = partition
            .acks()
            .required(acks, &appended, &partitions.lease);
        let mut level = partition.acks().level_for(acks, &appended);
        let precedes_flush = match level {
            Some(Level::Kept) => true,
            Some(Level::Visible) => partition.write_caching(),
            Some(Level::Flushed | Level::FlushedAndVisible) | None => false,
        };
        if precedes_flush && !route.unflushed.covers_batch() {
            level =
                level.map(|it| level_without_marker(route, &partition, &appended, it, partitions));
        }
        match level {
            Some(level) => AppendState::Waiting {
                partition,
                appended,
                level,
            },
            None => AppendState::Done(ProduceOutcome::accepted(&partition, &appended, None)),
        }
    }

    pub fn is_ready(&self) -> bool {
        match self {
            AppendState::Done(_) => true,
            AppendState::Waiting {
                partition,
                appended,
                level,
            } => partition.acks().has_reached(appended, *level),
        }
    }

    /// Waits until it is as safe as asked, or cannot become so.
    pub async fn settle(&self, deadline: Instant) -> ProduceOutcome {
        let AppendState::Waiting {
            partition,
            appended,
            level,
        } = self
        else {
            return self.outcome();
        };
        match partition
            .acks()
            .wait_until(appended, *level, deadline)
            .await
        {
            Ok(()) => ProduceOutcome::accepted(partition, appended, Some(*level)),
            Err(WaitError::Poisoned) => ProduceOutcome::refused(ErrorCode::KafkaStorageError),
            // It may yet be written: nobody can say.
            Err(WaitError::Stalled) => ProduceOutcome::refused(ErrorCode::RequestTimedOut),
            Err(WaitError::LeaderEpochChanged) => {
                ProduceOutcome::refused(ErrorCode::NotLeaderOrFollower)
            }
            Err(WaitError::TooFewReplicas) => {
                ProduceOutcome::refused(ErrorCode::NotEnoughReplicasAfterAppend)
            }
        }
    }

    /// Once ready.
    pub fn outcome(&self) -> ProduceOutcome {
        match self {
            AppendState::Done(outcome) => *outcome,
            AppendState::Waiting {
                partition,
                appended,
                level,
            } => ProduceOutcome::accepted(partition, appended, Some(*level)),
        }
    }
}
