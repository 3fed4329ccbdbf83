//! Collects the records of `millrace topic produce` into batches, on the thread that reads stdin.
//!
//! The producer takes everything that has accumulated whenever its previous requests are
//! acknowledged. Batches therefore grow with the round trip, and a lone record waits for no timer.

use super::partitioner::partition_of;
use anyhow::Result;
use kafka_client::clock::wall_clock_ms;
use rand::seq::IndexedRandom;
use std::collections::BTreeMap;
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use wire::{BATCH_HEADER_BYTES, BatchBuilder};

/// A broker recognizes a retry of a producer's last five batches in a partition.
const PARTITION_BATCHES_MAX: usize = 5;
const BATCH_BYTES_MAX: usize = 512 << 10;
const PENDING_BYTES_MAX: usize = 16 << 20;
/// Upper bounds for the lengths, deltas and attributes around a record and a header.
const RECORD_OVERHEAD_BYTES: usize = 36;
const HEADER_OVERHEAD_BYTES: usize = 10;

pub(super) struct NewRecord<'a> {
    /// `None` leaves the choice to the accumulator.
    pub(super) partition: Option<i32>,
    /// `None` is the current time.
    pub(super) timestamp: Option<i64>,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: &'a [(&'a [u8], Option<&'a [u8]>)],
}

pub(super) struct OpenBatch {
    pub(super) builder: BatchBuilder,
    pub(super) records: i32,
}

/// For each partition, its batches in order.
pub(super) type OpenBatches = BTreeMap<i32, Vec<OpenBatch>>;

/// The producer drains it, and one [`Appender`] fills it.
pub(super) struct Accumulator {
    partitions: i32,
    /// The topic's `max.message.bytes`.
    message_bytes_max: usize,
    pending: Mutex<Pending>,
    changed: Condvar,
}

#[derive(Default)]
struct Pending {
    batches: OpenBatches,
    bytes: usize,
    /// The partitions that have a leader, as far as the producer knows.
    available: Vec<i32>,
    /// Where records without a key go, until that batch is full or drained.
    sticky_partition: Option<i32>,
    /// Whether the producer may drain the batches.
    is_ready: bool,
    has_ended: bool,
}

/// Dropping it ends the input.
pub(super) struct Appender(pub(super) Arc<Accumulator>);

impl Accumulator {
    pub(super) fn new(partitions: i32, available: Vec<i32>, message_bytes_max: usize) -> Self {
        Accumulator {
            partitions,
            message_bytes_max,
            pending: Mutex::new(Pending {
                available,
                ..Pending::default()
            }),
            changed: Condvar::new(),
        }
    }

    /// Blocks until there are batches to send. Returns `None` after the last ones.
    pub(super) fn drain(&self) -> Option<OpenBatches> {
        let mut pending = self.wait(self.lock(), |it| it.is_ready || it.has_ended);
        pending.bytes = 0;
        pending.sticky_partition = None;
        pending.is_ready = false;
        self.changed.notify_all();
        Some(std::mem::take(&mut pending.batches)).filter(|it| !it.is_empty())
    }

    pub(super) fn set_available(&self, available: Vec<i32>) {
        self.lock().available = available;
    }

    fn lock(&self) -> MutexGuard<'_, Pending> {
        self.pending.lock().expect("no thread should panic")
    }

    fn wait<'a>(
        &self,
        pending: MutexGuard<'a, Pending>,
        is_done: impl Fn(&Pending) -> bool,
    ) -> MutexGuard<'a, Pending> {
        let waited = self.changed.wait_while(pending, |it| !is_done(it));
        waited.expect("no thread should panic")
    }

    fn wait_until_drained<'a>(
        &self,
        mut pending: MutexGuard<'a, Pending>,
    ) -> MutexGuard<'a, Pending> {
        self.make_ready(&mut pending);
        self.wait(pending, |it| it.batches.is_empty())
    }

    fn make_ready(&self, pending: &mut Pending) {
        if !pending.is_ready && !pending.batches.is_empty() {
            pending.is_ready = true;
            self.changed.notify_all();
        }
    }
}

impl Appender {
    pub(super) fn has_partition(&self, index: i32) -> bool {
        (0..self.0.partitions).contains(&index)
    }

    /// Adds a record to a batch of its partition. Blocks while the accumulator is full.
    pub(super) fn append(&self, record: &NewRecord<'_>) {
        let accumulator = &*self.0;
        let bytes = record.bytes_max();
        let by_key = || Some(partition_of(record.key?, accumulator.partitions));
        let partition = record.partition.or_else(by_key);
        let batch_bytes_max = accumulator.message_bytes_max.min(BATCH_BYTES_MAX);
        // Such a record is sent alone. If the broker refuses it, exactly those before it are stored.
        let is_oversized = BATCH_HEADER_BYTES + bytes > accumulator.message_bytes_max;
        let mut pending = accumulator.lock();
        if is_oversized {
            pending = accumulator.wait_until_drained(pending);
        }
        while !pending.try_append(record, partition, batch_bytes_max) {
            pending = accumulator.wait_until_drained(pending);
        }
        if is_oversized {
            drop(accumulator.wait_until_drained(pending));
        }
    }

    /// Lets the producer send the records so far. It does not wait for that.
    pub(super) fn flush(&self) {
        self.0.make_ready(&mut self.0.lock());
    }

    /// Runs `fill` on a new thread. Its result is known once `drain` has returned `None`.
    pub(super) fn spawn(
        self,
        fill: impl FnOnce(&Appender) -> Result<()> + Send + 'static,
    ) -> Result<std::thread::JoinHandle<Result<()>>> {
        Ok(std::thread::Builder::new().spawn(move || fill(&self))?)
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.0.lock().has_ended = true;
        self.0.changed.notify_all();
    }
}

impl Pending {
    /// Returns false if the batches must be drained first, which is never so without batches.
    fn try_append(
        &mut self,
        record: &NewRecord<'_>,
        partition: Option<i32>,
        batch_bytes_max: usize,
    ) -> bool {
        let bytes = record.bytes_max();
        if self.bytes > 0 && self.bytes + bytes > PENDING_BYTES_MAX {
            return false;
        }
        let has_capacity = |batches: &[OpenBatch]| {
            let used = batches.last().map(|it| it.builder.records().len());
            used.is_some_and(|used| BATCH_HEADER_BYTES + used + bytes <= batch_bytes_max)
        };
        let partition = partition.unwrap_or_else(|| {
            let is_open = |it: &i32| self.batches.get(it).is_some_and(|it| has_capacity(it));
            let sticky = self.sticky_partition.filter(is_open);
            let random = || self.available.choose(&mut rand::rng()).copied();
            *self
                .sticky_partition
                .insert(sticky.or_else(random).unwrap_or(0))
        });
        let timestamp = record.timestamp.unwrap_or_else(wall_clock_ms);
        let batches = self.batches.entry(partition).or_default();
        if !has_capacity(batches) {
            if batches.len() == PARTITION_BATCHES_MAX {
                return false;
            }
            batches.push(OpenBatch {
                builder: BatchBuilder::new(timestamp),
                records: 0,
            });
        }
        let batch = batches.last_mut().expect("a batch should be open");
        (batch.builder).record_with_headers(timestamp, record.key, record.value, record.headers);
        batch.records += 1;
        self.bytes += bytes;
        true
    }
}

impl NewRecord<'_> {
    fn bytes_max(&self) -> usize {
        let length = |bytes: Option<&[u8]>| bytes.map_or(0, <[u8]>::len);
        let headers = self.headers.iter();
        let headers = headers.map(|it| HEADER_OVERHEAD_BYTES + it.0.len() + length(it.1));
        RECORD_OVERHEAD_BYTES + length(self.key) + length(self.value) + headers.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of records in each batch, for each time that the accumulator was drained.
    fn drained(partitions: i32, message_bytes_max: usize, sizes: Vec<usize>) -> Vec<Vec<i32>> {
        let available = Vec::from_iter(0..partitions);
        let accumulator = Arc::new(Accumulator::new(partitions, available, message_bytes_max));
        let fill = move |appender: &Appender| {
            for size in sizes {
                appender.append(&NewRecord {
                    partition: None,
                    timestamp: None,
                    key: None,
                    value: Some(&vec![0; size]),
                    headers: &[],
                });
            }
            Ok(())
        };
        Appender(Arc::clone(&accumulator)).spawn(fill).unwrap();
        let counts = |it: OpenBatches| it.values().flatten().map(|it| it.records).collect();
        std::iter::from_fn(|| accumulator.drain().map(counts)).collect()
    }

    #[test]
    fn a_partition_has_at_most_five_batches_within_the_topics_limit() {
        let expected = [vec![2; 5], vec![2, 1]];
        assert_eq!(drained(1, 2_500, vec![1_000; 13]), expected);
    }

    #[test]
    fn a_short_input_without_keys_stays_in_one_partition() {
        assert_eq!(drained(100, 1 << 20, vec![10; 500]), [[500]]);
    }

    #[test]
    fn a_record_that_the_broker_may_refuse_is_sent_alone() {
        let expected = [[2], [1], [1]];
        assert_eq!(drained(3, 2_500, vec![10, 10, 2_500, 10]), expected);
    }

    #[test]
    fn the_pending_bytes_are_limited() {
        let batches = drained(1_000, 16 << 20, vec![5 << 20; 4]);
        assert_eq!(batches, [vec![1; 3], vec![1]]);
    }
}
