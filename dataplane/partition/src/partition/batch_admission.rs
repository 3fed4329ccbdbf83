//! Applies a topic's rules and configs to a new batch. Produce and the broker's own writers use it.
//!
//! A writer calls [`check_writable`] and then [`admit`]. That does only short work itself. For
//! longer work it returns a [`SlowStep`], which the writer runs before it calls [`admit`] again.

use crate::connection::frame_memory::{FrameMemory, SharedRecords};
use crate::io::{ClockReading, Io};
use crate::partition::bad_records::{BadRecords, RecordRules};
use crate::partition::batch_checks::{self, Unsettled, Verdict};
use crate::partition::partitions::Partitions;
use crate::partition::recompression::{self, Recompressed, Recompression};
use crate::partition::routes::TopicRoute;
use config_tables::topic_config::{Origin, TopicConfig, is_reserved_topic};
use control_api::offsets_topic::is_offsets_topic;
use std::rc::Rc;
use wire::{Batch, BatchHeader, Compression, ErrorCode, RecordTimes, Records};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// A producer, or a broker that writes dead letters for a consumer.
    Client,
    OffsetsTopicWriter,
}

/// The results of the work that has been done on one batch, so that none is repeated.
#[derive(Default)]
pub struct Prepared {
    times: Option<Result<RecordTimes, ErrorCode>>,
    recompressed: Option<Result<Recompressed, ErrorCode>>,
    pub bad_records: Option<Box<BadRecords>>,
}

pub struct Admitted<'a> {
    /// As it is to be stored.
    pub batch: Batch<'a>,
    pub verdict: Verdict,
    /// The memory of `batch`, if that is not the writer's.
    pub recompressed: Option<&'a Recompressed>,
}

pub enum NotAdmitted {
    Refused(ErrorCode),
    Needs(Box<SlowStep>),
}

/// Work on a batch that yields to the shard's other tasks.
pub struct SlowStep {
    header: BatchHeader,
    work: Work,
}

enum Work {
    Validate,
    FindBadRecords(RecordRules),
    Recompress {
        codec: Compression,
        bytes_max: usize,
    },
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

/// The largest batch that the topic accepts.
pub fn batch_bytes_max(config: &TopicConfig) -> usize {
    (config.max_message_bytes as usize).min(config.segment_bytes as usize)
}

/// How far a writer may fill a batch. Compression can enlarge it a little.
pub fn batch_fill_bytes(config: &TopicConfig) -> usize {
    let bytes_max = batch_bytes_max(config);
    bytes_max.saturating_sub(bytes_max / 64 + 64)
}

/// Checks the one batch in `records`, and converts it to the topic's codec.
#[inline(always)]
pub fn admit<'a, I: Io>(
    partitions: &Partitions<I>,
    route: &TopicRoute<I>,
    partition: i32,
    acks: i16,
    records: &Records<'a>,
    prepared: &'a mut Prepared,
) -> Result<Admitted<'a>, NotAdmitted> {
    if acks == -1 && !partitions.min_isr.is_met(route, partition) {
        return Err(ErrorCode::NotEnoughReplicas.into());
    }
    let config = &route.config;
    let clock = partitions.io.clock();
    let mut batch = Batch::first(records).map_err(|error| error.code())?;
    let checked = batch_checks::check(
        &partitions.inspector,
        config,
        clock,
        records,
        &mut batch,
        &mut prepared.times,
    );
    let explain = |error| prepared.explain(error, &batch, config, clock);
    let mut verdict = match checked {
        Ok(verdict) => verdict,
        Err(Unsettled::Refused(error)) => return Err(explain(error)?.into()),
        Err(Unsettled::TakesLong) => return Err(needs(&batch, Work::Validate)),
    };
    let mut recompressed = None;
    if let Some(error) = verdict.refusal {
        verdict.refusal = Some(explain(error)?);
    } else if let Some(codec) = recompression::wanted(config.compression, batch.header.attributes) {
        let Some(result) = &prepared.recompressed else {
            let bytes_max = config.max_message_bytes as usize;
            return Err(needs(&batch, Work::Recompress { codec, bytes_max }));
        };
        let stored = result.as_ref().map_err(|error| *error)?;
        batch = Batch::first(&Records::from_slice(&stored.batch)).map_err(|error| error.code())?;
        batch.max_timestamp = verdict.max_timestamp;
        recompressed = Some(stored);
    }
    Ok(Admitted {
        batch,
        verdict,
        recompressed,
    })
}

impl Prepared {
    /// The final error of a refused batch. It depends on its bad records, if it is well-formed.
    #[cold]
    fn explain(
        &self,
        error: ErrorCode,
        batch: &Batch<'_>,
        config: &TopicConfig,
        clock: ClockReading,
    ) -> Result<ErrorCode, NotAdmitted> {
        let is_about_records = matches!(self.times, Some(Ok(_)))
            && matches!(
                error,
                ErrorCode::InvalidRecord | ErrorCode::InvalidTimestamp
            );
        match &self.bad_records {
            _ if !is_about_records => Ok(error),
            Some(found) => Ok(found.error().unwrap_or(error)),
            None => Err(needs(
                batch,
                Work::FindBadRecords(RecordRules::of(config, clock)),
            )),
        }
    }
}

impl SlowStep {
    /// `payload` is what follows the batch's header.
    pub async fn run<I: Io>(
        self,
        partitions: &Partitions<I>,
        memory: &Rc<FrameMemory>,
        payload: SharedRecords,
        prepared: &mut Prepared,
    ) {
        let header = self.header;
        let inspector = &partitions.inspector;
        match self.work {
            Work::Validate => {
                prepared.times = Some(inspector.at_length(&header, payload.slices()).await);
            }
            Work::FindBadRecords(rules) => {
                // Boxed, so that other requests do not carry this future.
                let search = Box::pin(inspector.find_bad_records(rules, &header, payload.slices()));
                prepared.bad_records = Some(Box::new(search.await));
            }
            Work::Recompress { codec, bytes_max } => {
                let recompression = Recompression {
                    header,
                    records: payload,
                    codec,
                    bytes_max,
                };
                prepared.recompressed = Some(recompression.run(&partitions.io, memory).await);
            }
        }
    }
}

impl From<ErrorCode> for NotAdmitted {
    fn from(error: ErrorCode) -> Self {
        NotAdmitted::Refused(error)
    }
}

fn needs(batch: &Batch<'_>, work: Work) -> NotAdmitted {
    let header = batch.header;
    NotAdmitted::Needs(Box::new(SlowStep { header, work }))
}
