//! Builds a batch of dead letters in Kafka's format. A letter has no key and no value if its record is gone or too large for any batch.

use crate::io::Io;
use crate::log::limits::BATCH_BYTES_MAX;
use crate::log::record_stream::RecordStream;
use crate::partition::Isolation;
use crate::partition::admission::compressed_records::contiguous;
use crate::partition::partitions::Partitions;
use crate::partition::placement::routes::{PartitionKey, Readable};
use crate::partition::reading::fetch::{self, PartitionRead, ReadLimit};
use crate::task::lock::{Lock, LockGuard};
use control_api::share::DeadLetterCause;
use dataplane_partition::share::window::DeadLetters;
use std::io;
use std::iter::Peekable;
use wire::{BATCH_HEADER_BYTES, Batch, BatchBuilder, ErrorCode, RecordIter, Records};

const READ_BYTES: usize = 256 << 10;
/// Only a batch of one letter is larger than this.
const SMALL_BYTES_MAX: usize = 1_000_000;
/// An upper bound of a letter's size without its key, its value and the names in its headers.
const LETTER_BYTES: usize = 300;

const NO_KEY: &str = "the dead-letter topic is compacted, and the letter has no key";
const TOO_LARGE: &str = "the letter exceeds the dead-letter topic's max.message.bytes";

pub(super) struct Source<'a> {
    pub(super) group: &'a str,
    pub(super) topic: &'a str,
    pub(super) key: PartitionKey,
}

/// What the dead-letter topic accepts.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// The largest batch of one letter.
    pub(super) bytes_max: usize,
    /// The largest batch of several letters.
    pub(super) fill_bytes: usize,
    /// The topic is compacted, so one letter without a key would make it refuse the whole batch.
    pub(super) needs_keys: bool,
}

pub(super) struct LetterBatch<'a> {
    source: Source<'a>,
    now_ms: i64,
    limits: Limits,
    builder: BatchBuilder,
    /// Lets a shard hold only one record of over [`SMALL_BYTES_MAX`] at a time.
    large_lock: &'a Lock,
    large_guard: Option<LockGuard<'a>>,
    /// Why the topic cannot take the first letter.
    pub(super) refusal: Option<&'static str>,
    /// Letters whose records are too large for any batch.
    pub(super) oversized: u64,
    /// The offset after the last letter.
    end: i64,
}

type Letter<'a> = (i64, &'a DeadLetters);

impl<'a> LetterBatch<'a> {
    pub(super) fn new(
        source: Source<'a>,
        now_ms: i64,
        limits: Limits,
        large_lock: &'a Lock,
    ) -> Self {
        LetterBatch {
            source,
            now_ms,
            limits,
            builder: BatchBuilder::new(now_ms),
            large_lock,
            large_guard: None,
            refusal: None,
            oversized: 0,
            end: 0,
        }
    }

    /// Takes the letters out, to free their memory.
    pub(super) fn build(&mut self) -> Option<Vec<u8>> {
        let builder = std::mem::replace(&mut self.builder, BatchBuilder::new(self.now_ms));
        (!builder.records().is_empty()).then(|| builder.build())
    }

    /// Adds the first of the letters, at least one, and returns the offset after the last.
    pub(super) fn add_references(&mut self, letters: &[DeadLetters]) -> i64 {
        each(letters).all(|letter| self.add(letter, None, None));
        self.end
    }

    /// The same with the keys and the values, for the letters that one read reaches.
    pub(super) async fn add_copies<I: Io>(
        &mut self,
        partitions: &Partitions<I>,
        letters: &[DeadLetters],
    ) -> Result<i64, ErrorCode> {
        let (key, offset) = (
            self.source.key,
            letters.first().map_or(0, |it| it.offsets.start),
        );
        let mut pending = each(letters).peekable();
        let read = PartitionRead {
            key,
            offset,
            bytes_max: READ_BYTES,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            readable: Readable::Leader,
            isolation: Isolation::ReadUncommitted,
        };
        let outcome = match fetch::read_one(
            partitions,
            read,
            ReadLimit {
                bytes_max: READ_BYTES,
                at_least_one: true,
            },
        )
        .await
        {
            Ok(outcome) => outcome,
            Err(ErrorCode::OffsetOutOfRange) => {
                self.add_below(
                    &mut pending,
                    partitions
                        .held_here(key)?
                        .earliest_offset()
                        .0
                        .max(offset + 1),
                );
                return Ok(self.end);
            }
            Err(error) => return Err(error),
        };
        let bytes = contiguous(&outcome.records.slices);
        for batch in Records::from_slice(&bytes).batches() {
            let batch = batch.map_err(|error| error.code())?;
            let end = batch.header.last_offset() + 1;
            let is_needed = pending.peek().is_some_and(|(offset, _)| *offset < end);
            // A batch that cannot be decoded may be why its records failed.
            let has_room = !is_needed || self.copy_from(&batch, &mut pending).await.unwrap_or(true);
            if !has_room || !self.add_below(&mut pending, end) {
                break;
            }
        }
        match self.end <= offset && self.refusal.is_none() {
            true => Err(ErrorCode::OffsetNotAvailable),
            false => Ok(self.end),
        }
    }

    /// One stream finds the records and a second one copies them, so that only the wanted ones take memory. False if the batch is full.
    async fn copy_from<'b>(
        &mut self,
        batch: &Batch<'_>,
        pending: &mut Peekable<impl Iterator<Item = Letter<'b>>>,
    ) -> io::Result<bool> {
        let payload = batch.records.contiguous().unwrap_or_default();
        let mut finder = RecordStream::new(&batch.header, payload)?;
        let mut copier = RecordStream::new(&batch.header, payload)?;
        while pending
            .peek()
            .is_some_and(|(offset, _)| *offset <= batch.header.last_offset())
        {
            let start = finder.position();
            let Some(found) = finder.next(|_| {}).await? else {
                break;
            };
            if !self.add_below(pending, found.offset.0) {
                return Ok(false);
            }
            let Some(letter) = pending
                .peek()
                .copied()
                .filter(|(offset, _)| *offset == found.offset.0)
            else {
                continue;
            };
            let record_bytes = (finder.position() - start) as usize;
            if record_bytes > SMALL_BYTES_MAX && !self.builder.records().is_empty() {
                return Ok(false);
            }
            if record_bytes + self.overhead() > BATCH_BYTES_MAX {
                if !self.add_below(pending, found.offset.0 + 1) {
                    return Ok(false);
                }
                self.oversized += 1;
                continue;
            }
            if found.payload_bytes > self.limits.bytes_max as u64 {
                return Ok(self.refuse(TOO_LARGE));
            }
            if record_bytes > SMALL_BYTES_MAX && self.large_guard.is_none() {
                self.large_guard = Some(self.large_lock.lock().await);
            }
            let mut bytes = Vec::with_capacity(record_bytes);
            copier.consume(start, 0, |_| Ok(())).await?;
            let keep = |piece: &[u8]| io::Write::write_all(&mut bytes, piece);
            copier.consume(finder.position(), 0, keep).await?;
            let record = RecordIter::new(&bytes)
                .next()
                .and_then(Result::ok)
                .ok_or(io::ErrorKind::InvalidData)?;
            if !self.add(letter, record.key, record.value) {
                return Ok(false);
            }
            pending.next();
        }
        Ok(true)
    }

    /// Adds the letters below the offset without their records. False if the batch is full.
    fn add_below<'b>(
        &mut self,
        pending: &mut Peekable<impl Iterator<Item = Letter<'b>>>,
        end: i64,
    ) -> bool {
        std::iter::from_fn(|| pending.next_if(|(offset, _)| *offset < end))
            .all(|letter| self.add(letter, None, None))
    }

    fn overhead(&self) -> usize {
        BATCH_HEADER_BYTES + LETTER_BYTES + self.source.group.len() + self.source.topic.len()
    }

    /// Ends the batch before a letter that the topic cannot take. Returns false, as for a full batch.
    fn refuse(&mut self, reason: &'static str) -> bool {
        if self.builder.records().is_empty() {
            self.refusal = Some(reason);
        }
        false
    }

    /// False if the batch is full.
    fn add(
        &mut self,
        (offset, letters): Letter<'_>,
        key: Option<&[u8]>,
        value: Option<&[u8]>,
    ) -> bool {
        if self.limits.needs_keys && key.is_none() {
            return self.refuse(NO_KEY);
        }
        let (used, payload) = (
            self.builder.records().len(),
            key.map_or(0, <[u8]>::len) + value.map_or(0, <[u8]>::len),
        );
        if used > 0
            && used + payload + self.overhead() > self.limits.fill_bytes.min(SMALL_BYTES_MAX)
        {
            return false;
        }
        let message = match letters.cause {
            DeadLetterCause::Rejected => "Offset rejected by client.",
            DeadLetterCause::Exhausted => "Offset delivery count exceeded the threshold.",
        };
        let numbers = [
            self.source.key.partition.into(),
            offset,
            letters.deliveries.into(),
        ]
        .map(|it: i64| it.to_string());
        let headers = [
            ("__dlq.errors.topic", self.source.topic),
            ("__dlq.errors.partition", &numbers[0]),
            ("__dlq.errors.offset", &numbers[1]),
            ("__dlq.errors.group", self.source.group),
            ("__dlq.errors.delivery.count", &numbers[2]),
            ("__dlq.errors.message", message),
        ];
        self.builder.record(
            self.now_ms,
            key,
            value,
            &headers.map(|(name, value)| (name, Some(value.as_bytes()))),
        );
        if payload > 0 && BATCH_HEADER_BYTES + self.builder.records().len() > self.limits.bytes_max
        {
            assert_eq!(used, 0, "only a first letter may exceed the limit");
            self.builder = BatchBuilder::new(self.now_ms);
            return self.refuse(TOO_LARGE);
        }
        self.end = offset + 1;
        true
    }
}

fn each(letters: &[DeadLetters]) -> impl Iterator<Item = Letter<'_>> {
    letters
        .iter()
        .flat_map(|it| it.offsets.clone().map(move |offset| (offset, it)))
}
