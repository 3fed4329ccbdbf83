//! The work on a batch that yields to the shard's other tasks, and its results.

use crate::connection::frame_memory::{FrameMemory, SharedRecords};
use crate::io::{ClockReading, Io};
use crate::partition::admission::bad_records::{AllowedIds, BadRecords, RecordRules};
use crate::partition::admission::recompression::{Recompressed, Recompression};
use crate::partition::admission::verdict::Verdict;
use crate::partition::partitions::Partitions;
use config_tables::schema_validation::SchemaValidation;
use config_tables::topic_config::TopicConfig;
use std::rc::Rc;
use wire::{Batch, BatchHeader, Compression, ErrorCode, RecordTimes};

/// The results of the work that has been done on one batch, so that none is repeated.
#[derive(Default)]
pub struct Prepared {
    pub(crate) times: Option<Result<RecordTimes, ErrorCode>>,
    pub(crate) recompressed: Option<Result<Recompressed, ErrorCode>>,
    pub bad_records: Option<Box<BadRecords>>,
    /// Whether the schema ids could be checked. `bad_records` has the result.
    pub(crate) has_schema_ids: Option<bool>,
}

/// Work on a batch that yields to the shard's other tasks.
pub struct SlowStep {
    header: BatchHeader,
    work: Work,
}

pub(crate) enum Work {
    Validate,
    FindBadRecords(RecordRules),
    CheckSchemaIds(SchemaCheck),
    Recompress {
        codec: Compression,
        bytes_max: usize,
    },
}

/// A step that needs the ids of the topic's subjects, which only the shard can look up.
pub struct SchemaCheck {
    pub topic: String,
    pub validation: SchemaValidation,
    pub(crate) header: BatchHeader,
    pub(crate) rules: RecordRules,
}

impl SchemaCheck {
    /// Returns whether every record has one of these ids.
    pub async fn run<I: Io>(
        &self,
        partitions: &Partitions<I>,
        schema_ids: AllowedIds,
        payload: &SharedRecords,
        prepared: &mut Prepared,
    ) -> bool {
        let mut rules = self.rules.clone();
        rules.schema_ids = schema_ids;
        let found = partitions
            .inspector
            .find_bad_records(rules, &self.header, payload.slices());
        let found = found.await;
        let is_valid = !found.has_bad_schema_id;
        prepared.bad_records = found.error().map(|_| Box::new(found));
        prepared.has_schema_ids = Some(true);
        is_valid
    }
}

impl Prepared {
    /// The producer is told to retry.
    pub fn lacks_schema_ids(&mut self) {
        self.bad_records = None;
        self.has_schema_ids = Some(false);
    }

    /// The final error of a refused batch. It depends on its bad records, if it is well-formed.
    #[cold]
    pub(crate) fn explain(
        &self,
        error: ErrorCode,
        batch: &Batch<'_>,
        config: &TopicConfig,
        clock: ClockReading,
    ) -> Result<ErrorCode, Verdict<Box<SlowStep>>> {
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
    pub fn schema_check(&self) -> Option<&SchemaCheck> {
        match &self.work {
            Work::CheckSchemaIds(check) => Some(check),
            _ => None,
        }
    }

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
            Work::CheckSchemaIds(_) => prepared.lacks_schema_ids(),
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

pub(crate) fn needs(batch: &Batch<'_>, work: Work) -> Verdict<Box<SlowStep>> {
    let header = batch.header;
    Verdict::Wait(Box::new(SlowStep { header, work }))
}
