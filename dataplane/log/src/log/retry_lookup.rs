//! Finds out whether a batch of an evicted producer is a retry, by reading the log.
//!
//! An error would not do, because clients respond to one by sending the records again under a new
//! epoch. So the append fails with [`AppendError::Busy`], its caller waits as it does for memory,
//! and the next attempt finds the result here.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::rc::Rc;

use wire::{Batch, BatchHeader, Records, TimestampType};

use crate::io::Io;
use crate::log::producers::evicted::EvictedRange;
use crate::log::producers::{ProducerBatch, Producers, Sequenced};
use crate::log::read::api::LogReader;
use crate::log::read::reader::Reader;
use crate::log::state::LogState;
use crate::log::types::{AppendError, Bound, Offset, ReadError};
use crate::task::event::Event;
use crate::task::pace;

/// Further batches wait until one of these has ended.
const LOOKUPS_MAX: usize = 64;
const READ_BYTES: usize = 128 << 10;
/// In a longer stretch, the time index says where to start.
const UNINDEXED_OFFSETS_MAX: i64 = 4_096;

/// A log's lookups, oldest first.
#[derive(Default)]
pub(crate) struct RetryLookups {
    lookups: RefCell<VecDeque<Rc<Lookup>>>,
}

struct Lookup {
    batch: Sequenced,
    max_timestamp: i64,
    range: EvictedRange,
    result: RefCell<Option<Result<Option<ProducerBatch>, AppendError>>>,
    ended: Event,
}

/// What a lookup needs of its log.
pub(super) struct Searcher<I: Io> {
    pub(super) state: Rc<LogState<I>>,
    pub(super) reader: Rc<Reader<I>>,
}

/// What a stretch of the log has of a producer's epoch.
enum Found {
    Original(ProducerBatch),
    /// The original may be before the stretch.
    LaterBatch,
    Nothing,
}

impl RetryLookups {
    /// Waits until the oldest running lookup ends. Returns false at once if there is none.
    pub(super) async fn wait(&self) -> bool {
        let running = self
            .lookups
            .borrow()
            .iter()
            .find(|it| it.is_running())
            .cloned();
        let Some(lookup) = running else {
            return false;
        };
        lookup.ended.changed_since(lookup.ended.generation()).await;
        true
    }

    /// After a truncation, the offsets that were found may hold other batches.
    pub(super) fn clear(&self) {
        self.lookups.take();
    }

    /// The stored batch that `batch` repeats, if its producer was evicted since.
    #[cold]
    pub(super) fn find_original<I: Io>(
        &self,
        batch: &Batch<'_>,
        producers: &Producers,
        searcher: impl FnOnce() -> Searcher<I>,
    ) -> Result<Option<ProducerBatch>, AppendError> {
        let Some(sequenced) = Sequenced::of(&batch.header) else {
            return Ok(None);
        };
        let Some(range) = producers.evicted_range(&sequenced) else {
            return Ok(None);
        };
        let mut lookups = self.lookups.borrow_mut();
        if let Some(position) = lookups.iter().position(|it| it.batch == sequenced) {
            let result = lookups[position].result.take().ok_or(AppendError::Busy)?;
            lookups.remove(position);
            return result;
        }
        if lookups.len() == LOOKUPS_MAX {
            let abandoned = lookups.iter().position(|it| !it.is_running());
            lookups.remove(abandoned.ok_or(AppendError::Busy)?);
        }
        let lookup = Rc::new(Lookup {
            batch: sequenced,
            max_timestamp: batch.max_timestamp,
            range,
            result: RefCell::new(None),
            ended: Event::default(),
        });
        lookups.push_back(lookup.clone());
        let searcher = searcher();
        searcher.state.io.clone().spawn(searcher.run(lookup));
        Err(AppendError::Busy)
    }
}

impl Lookup {
    fn is_running(&self) -> bool {
        self.result.borrow().is_none()
    }
}

impl<I: Io> Searcher<I> {
    fn reader(&self) -> LogReader<'_, I> {
        LogReader {
            reader: &self.reader,
        }
    }

    async fn run(self, lookup: Rc<Lookup>) {
        let state = &self.state;
        let _permit = state.shared.retry_lookups.acquire(1).await;
        let result = self.look_up(&lookup).await.map_err(|error| {
            if let Some(suppressed) = state.shared.lookup_warnings.allow(state.io.now()) {
                let directory = state.directory.display();
                tracing::warn!(%directory, %error, suppressed, "cannot check whether a batch of an evicted producer is a retry; refusing it");
            }
            AppendError::Unreadable
        });
        lookup.result.replace(Some(result));
        lookup.ended.notify();
    }

    async fn look_up(&self, lookup: &Lookup) -> Result<Option<ProducerBatch>, ReadError> {
        let range = &lookup.range;
        let mut found = self.search(lookup, range.last_batches.clone()).await?;
        if let Found::LaterBatch = found {
            let earlier = range.first_offset..=*range.last_batches.start();
            found = self.search(lookup, earlier).await?;
        }
        Ok(match found {
            Found::Original(original) => Some(original),
            Found::LaterBatch | Found::Nothing => None,
        })
    }

    async fn search(
        &self,
        lookup: &Lookup,
        offsets: RangeInclusive<Offset>,
    ) -> Result<Found, ReadError> {
        let (first, last) = offsets.into_inner();
        let mut next = first;
        if last.0 - first.0 > UNINDEXED_OFFSETS_MAX {
            next = next.max(self.earliest_with(lookup.max_timestamp).await?);
        }
        let mut found = Found::Nothing;
        loop {
            next = next.max(self.state.progress.log_start());
            if next > last || next >= self.state.progress.log_end() {
                return Ok(found);
            }
            let reading = self.reader().read(next, READ_BYTES, true, Bound::LogEnd);
            let read = reading.await?;
            let bytes = Vec::from_iter(read.slices.iter().map(|it| &it[..])).concat();
            for batch in Records::from_slice(&bytes).batches().map_while(Result::ok) {
                let stored = Sequenced::of(&batch.header);
                let Some(stored) = stored.filter(|it| it.has_epoch_of(&lookup.batch)) else {
                    continue;
                };
                if stored.has_sequences_of(&lookup.batch) {
                    return Ok(Found::Original(remembered(&batch.header, &stored)));
                }
                if stored.is_after(&lookup.batch) {
                    found = Found::LaterBatch;
                }
            }
            next = read.next_offset.max(Offset(next.0 + 1));
            pace::give_way().await;
        }
    }

    /// No batch that was sent with this timestamp ends before the offset.
    async fn earliest_with(&self, timestamp: i64) -> Result<Offset, ReadError> {
        let config = self.state.config.get();
        if config.log_append_time || config.compaction.is_some() || timestamp < 0 {
            return Ok(self.state.progress.log_start());
        }
        let high_watermark = self.state.progress.high_watermark();
        let found = self.reader().offset_for_timestamp(timestamp).await?;
        Ok(found.map_or(high_watermark, |it| it.offset))
    }
}

fn remembered(header: &BatchHeader, sequenced: &Sequenced) -> ProducerBatch {
    let is_stamped = header.attributes.timestamp_type() == TimestampType::LogAppendTime;
    ProducerBatch {
        first_sequence: sequenced.first_sequence,
        last_sequence: sequenced.last_sequence(),
        base_offset: Offset(header.base_offset),
        last_offset: Offset(header.last_offset()),
        log_append_time_ms: if is_stamped { header.max_timestamp } else { -1 },
        fingerprint: sequenced.fingerprint,
    }
}
