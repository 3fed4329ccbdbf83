//! The work on a batch that yields to the shard's other tasks, and its results.

use crate::connection::frame_memory::{FrameMemory, SharedRecords};
use crate::io::{ClockReading, Io};
use crate::partition::admission::bad_records::{BadRecords, RecordRules};
use crate::partition::admission::recompression::{Recompressed, Recompression};
use crate::partition::admission::verdict::Verdict;
use crate::partition::partitions::Partitions;
use config_tables::topic_config::TopicConfig;
use std::rc::Rc;
use wire::{Batch, BatchHeader, Compression, ErrorCode, RecordTimes};

/// The results of the work that has been done on one batch, so that none is repeated.
#[derive(Default)]
pub struct Prepared {
    pub(crate) times: Option<Result<RecordTimes, ErrorCode>>,
    pub(crate) recompressed: Option<Result<Recompressed, ErrorCode>>,
    pub bad_records: Option<Box<BadRecords>>,
}

/// Work on a batch that yields to the shard's other tasks.
pub struct SlowStep {
    header: BatchHeader,
    work: Work,
}

pub(crate) enum Work {
    Validate,
    FindBadRecords(RecordRules),
    Recompress {
        codec: Compression,
        bytes_max: usize,
    },
}

impl Prepared {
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

pub(crate) fn needs(batch: &Batch<'_>, work: Work) -> Verdict<Box<SlowStep>> {
    let header = batch.header;
    Verdict::Wait(Box::new(SlowStep { header, work }))
}
