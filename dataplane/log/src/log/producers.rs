//! What idempotent producers have appended (KIP-98): enough to refuse gaps and to recognise what is sent twice.
//!
//! The append path checks and notes every batch that carries a producer id; the checkpoint stores the state and recovery rebuilds
//! it. The rules are those of Kafka's `ProducerStateManager`: a producer that is not known (any more) may begin
//! with any sequence, a new epoch begins with 0, and within an epoch each batch continues the one before.
//!
//! A batch whose sequences were used before the remembered batches is told apart from a gap. Both
//! are out of order, but a gap may still be filled, so the partition first asks for a retry.
//!
//! Compaction removes the last batches of a producer that has expired or was evicted, and may keep older ones. State that is derived from
//! such a log may be behind the producer, which is then allowed to skip sequences once.

pub(crate) mod evicted;
pub(crate) mod eviction;
mod failover;
mod id_map;
mod sequences;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use wire::marker::TransactionMarker;

use self::evicted::{EvictedProducers, EvictedRange};
use self::eviction::{Activity, Class, Counts, EvictionOrder};
use self::failover::FailoverBatches;
use self::id_map::IdMap;
pub(crate) use self::sequences::{Producer, ProducerBatch, Repeated, Sequenced};
use self::sequences::{ROW_MAX, SEQUENCES, next_sequence};
use crate::io::prefetch;
use crate::log::format::filler::is_filler;
use crate::log::limits::{PRODUCER_BATCHES, PRODUCERS_MAX};
use crate::log::transactions::state::{ProducerTransaction, Transactions};
use crate::log::types::{AppendError, Offset};

/// How far a producer has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveProducer {
    pub id: i64,
    pub epoch: i16,
    pub last_sequence: i32,
    pub last_ms: i64,
    /// Of its open transaction.
    pub first_offset: Option<Offset>,
    pub marker_number: Option<i32>,
}

#[derive(Clone, Debug, Default)]
#[repr(C)]
pub struct Producers {
    states: IdMap<Producer>,
    /// The end of the last filler that was copied or recovered.
    removed_end: Offset,
    /// Producers have written to another log of this name since their batches before this offset.
    /// Only a leader knows it.
    pub(crate) outdated_before: Offset,
    /// Whether a producer without a state may have appended batches.
    has_forgotten: bool,
    pub(crate) transactions: Transactions,
    pub(crate) failover: FailoverBatches,

    // An append by a known producer uses none of the following.
    /// Has each producer with a state or a marker once. It is built on first use.
    order: Option<EvictionOrder>,
    evictions: Counts,
    pub(crate) evicted: EvictedProducers,
}

/// Compares what a checkpoint stores.
impl PartialEq for Producers {
    fn eq(&self, other: &Producers) -> bool {
        self.iter().eq(other.iter())
            && self.transactions == other.transactions
            && self.evicted == other.evicted
    }
}

impl Eq for Producers {}

/// What the log adds to a batch's header for [`Producers::note`].
pub(crate) struct Noted {
    pub(crate) offset: Offset,
    pub(crate) marker: Option<TransactionMarker>,
    pub(crate) log_append_time_ms: i64,
    /// The producer expires counting from this time.
    pub(crate) active_ms: i64,
    pub(crate) is_compacted: bool,
}

impl Producers {
    pub(crate) const HOT_BYTES: usize = std::mem::offset_of!(Self, order);

    /// `Ok(None)`: the batch may be appended. `Ok(Some(_))`: it has been before.
    pub(crate) fn check(&self, batch: &Sequenced) -> Result<Option<Repeated>, AppendError> {
        match self.check_known(batch) {
            Err(_) if self.skips_forgotten(batch) => Ok(None),
            Ok(Some(_)) | Err(AppendError::OutOfOrderSequence { .. })
                if self.is_outdated(batch.producer_id) =>
            {
                Ok(None)
            }
            checked => checked,
        }
    }

    /// Whether a transactional batch with the sequences of `original` counts as its retry.
    ///
    /// librdkafka gives the sequences of batches that were unacknowledged at an abort to new
    /// records. The old batch is before the marker, or has arrived late and is after it. In the
    /// second case only the bytes tell them apart. Those cannot decide in general, because kafkajs
    /// gives a retry new timestamps.
    pub(crate) fn is_retry_in_transaction(
        &self,
        batch: &Sequenced,
        original: &ProducerBatch,
    ) -> bool {
        let open = self.transactions.open().get(&batch.producer_id);
        let marker = self.transactions.last_markers.get(&batch.producer_id);
        let follows_abort = marker.is_some_and(|it| it.may_be_abort && it.epoch == batch.epoch);
        open.is_some_and(|it| it.first_offset <= original.base_offset)
            && !(follows_abort && original.differs_from(batch))
    }

    /// Whether a batch with the same sequences and other bytes is remembered.
    pub(crate) fn has_different_original(&self, batch: &Sequenced) -> bool {
        matches!(self.check(batch), Ok(Some(Repeated::This(it))) if it.differs_from(batch))
    }

    /// False unless a producer was evicted or has expired.
    #[inline]
    pub(crate) fn has_forgotten(&self) -> bool {
        self.has_forgotten
    }

    /// Puts back what a checkpoint stored.
    pub(crate) fn restore_evicted(&mut self, evicted: EvictedProducers) {
        self.has_forgotten = true;
        self.evicted = evicted;
    }

    /// Where the log may have the batch although it is not remembered.
    pub(crate) fn evicted_range(&self, batch: &Sequenced) -> Option<EvictedRange> {
        let range = self.evicted.range_of(batch.producer_id)?;
        let producer = self.states.get(&batch.producer_id);
        let is_known = producer.is_some_and(|it| !it.batches.is_empty())
            && !matches!(
                self.check_known(batch),
                Err(AppendError::OutOfOrderSequence { .. })
            );
        (!is_known).then(|| range.clone())
    }

    #[inline]
    pub(crate) fn prefetch_state(&self, producer_id: i64) {
        self.states.prefetch(producer_id);
    }

    #[inline]
    pub(crate) fn prefetch_batches(&self, producer_id: i64) {
        if let Some(producer) = self.states.get(&producer_id) {
            producer.batches.iter().for_each(prefetch::value);
        }
    }

    /// Whether the batch leaves a gap in the sequences that forgotten batches may have filled.
    pub(crate) fn skips_forgotten(&self, batch: &Sequenced) -> bool {
        let Err(AppendError::OutOfOrderSequence { expected, found }) = self.check_known(batch)
        else {
            return false;
        };
        let skipped = (i64::from(found) - i64::from(expected)).rem_euclid(SEQUENCES);
        match self.states.get(&batch.producer_id) {
            Some(producer) => skipped <= self.missing_records_max(producer),
            None => self.has_forgotten,
        }
    }

    /// Whether the batch would be accepted although its producer's previous sequence is unknown.
    #[inline]
    pub(crate) fn is_unchecked(&self, batch: &Sequenced) -> bool {
        !self.is_current(batch.producer_id)
            && (!self.knows(batch.producer_id) || self.skips_forgotten(batch))
            || self.outdated_before.0 > 0 && self.is_outdated(batch.producer_id)
    }

    /// Whether the producer may have written to another log of this name since its last batch.
    #[cold]
    pub(crate) fn is_outdated(&self, producer_id: i64) -> bool {
        let last = self
            .states
            .get(&producer_id)
            .and_then(|it| it.batches.back());
        let marker = || Some(self.transaction_of(producer_id)?.last_marker?.1);
        let offset = last.map(|it| it.last_offset).or_else(marker);
        offset.is_some_and(|it| it < self.outdated_before)
    }

    /// Whether the producer's next sequence is certain.
    pub(crate) fn is_current(&self, producer_id: i64) -> bool {
        match self.states.get(&producer_id) {
            Some(producer) => self.missing_records_max(producer) == 0,
            None => !self.has_forgotten && self.knows(producer_id),
        }
    }

    /// How many records the producer may have appended after its last known batch.
    fn missing_records_max(&self, producer: &Producer) -> i64 {
        // The cleaner leaves an empty batch only for one of the last five. If the fifth from the end is empty, none was removed after it.
        let is_complete = producer.emptied & (1 << (PRODUCER_BATCHES - 1)) != 0;
        match producer.batches.back().filter(|_| producer.in_row > 0) {
            None => ROW_MAX,
            Some(last) if is_complete || self.removed_end <= last.last_offset => 0,
            Some(last) => (self.removed_end.0 - 1)
                .saturating_sub(last.last_offset.0)
                .min(ROW_MAX),
        }
    }

    /// The value of [`Producer::in_row`] to store.
    pub(crate) fn stored_row(&self, producer: &Producer) -> u32 {
        match self.missing_records_max(producer) {
            0 => producer.in_row,
            _ => 0,
        }
    }

    fn check_known(&self, batch: &Sequenced) -> Result<Option<Repeated>, AppendError> {
        let marker = self.transactions.last_markers.get(&batch.producer_id);
        if let Some(marker) = marker.filter(|it| batch.epoch < it.epoch) {
            return Err(AppendError::InvalidProducerEpoch {
                current: marker.epoch,
                found: batch.epoch,
            });
        }
        let Some(producer) = self.states.get(&batch.producer_id) else {
            return marker.map_or(Ok(None), |_| expect_sequence(0, batch.first_sequence));
        };
        if batch.epoch < producer.epoch {
            return Err(AppendError::InvalidProducerEpoch {
                current: producer.epoch,
                found: batch.epoch,
            });
        }
        // Of a producer without an epoch, the sequences mean nothing.
        let has_order = producer.epoch >= 0;
        if batch.epoch > producer.epoch {
            return match has_order {
                true => expect_sequence(0, batch.first_sequence),
                false => Ok(None),
            };
        }
        let same = |known: &&ProducerBatch| {
            known.first_sequence == batch.first_sequence
                && known.last_sequence == batch.last_sequence()
        };
        if let Some(known) = producer.batches.iter().find(same) {
            return Ok(Some(Repeated::This(*known)));
        }
        if !has_order {
            return Ok(None);
        }
        if let Some(later) = producer.forgot(batch) {
            let retried = self.failover.find(batch);
            return Ok(Some(
                retried.map_or(Repeated::Before(later), Repeated::This),
            ));
        }
        match producer.batches.back() {
            Some(last) => expect_sequence(next_sequence(last.last_sequence), batch.first_sequence),
            None => Ok(None),
        }
    }

    /// What a leader checks beside the sequence. Open transactions are never evicted, so there must be room for another.
    #[inline]
    pub(crate) fn check_transaction(&self, header: &wire::BatchHeader) -> Result<(), AppendError> {
        let open = self.transactions.open();
        if open.is_empty() || header.attributes.is_control() {
            return Ok(());
        }
        match (
            header.attributes.is_transactional(),
            open.contains_key(&header.producer_id),
        ) {
            (false, true) => Err(AppendError::InsideTransaction),
            (true, false) if open.len() + 1 >= PRODUCERS_MAX => Err(AppendError::TooManyProducers),
            _ => Ok(()),
        }
    }

    /// Whether the header of a batch that fails its CRC check can be relied on for transactions: either it continues its producer's
    /// batches, or it has nothing to do with any. A wrong one would hide a transaction's start, or open one that never ends.
    pub(crate) fn confirms(&self, header: &wire::BatchHeader) -> bool {
        let is_transactional = header.attributes.is_transactional();
        if !is_transactional && (header.producer_id == -1 || self.transactions.is_empty()) {
            return true;
        }
        let known = self.transaction_of(header.producer_id);
        Sequenced::of(header)
            .zip(known)
            .is_some_and(|(batch, known)| {
                let uses_transactions = known.first_offset.is_some() || known.last_marker.is_some();
                is_transactional == uses_transactions
                    && !header.attributes.is_control()
                    && batch.epoch == known.epoch
                    && matches!(self.check_known(&batch), Ok(None))
            })
    }

    /// Takes any batch that was appended or recovered. Returns whether the number of evictable producers may have changed.
    #[inline]
    pub(crate) fn note(&mut self, header: &wire::BatchHeader, noted: Noted) -> bool {
        let (id, offset) = (header.producer_id, noted.offset);
        if id < 0 {
            if is_filler(header) {
                self.removed_end = Offset(offset.0 + i64::from(header.last_offset_delta) + 1);
                self.has_forgotten = true;
            }
            return false;
        }
        let (batch, is_marker) = (Sequenced::of(header), noted.marker.is_some());
        let is_new = (batch.is_some() || is_marker) && !self.knows(id);
        if is_new {
            self.make_room();
            self.order().push_new(id, offset);
        }
        if let Some(batch) = batch {
            let producer = self.append(&batch, offset, noted.log_append_time_ms, noted.active_ms);
            producer.emptied |= u8::from(header.records_count == 0);
        }
        if is_marker {
            self.order().unpin(id, offset);
        }
        if header.attributes.is_transactional() {
            (self.transactions).append(
                header,
                offset,
                noted.marker,
                noted.active_ms,
                noted.is_compacted,
            );
        }
        is_new || is_marker
    }

    /// Ends an open transaction without a marker. Returns whether there was one.
    pub(crate) fn end_transaction(&mut self, producer_id: i64) -> bool {
        let ended = self.transactions.end(producer_id);
        if let Some(ended) = ended {
            self.order().unpin(producer_id, ended.first_offset);
        }
        ended.is_some()
    }

    /// Advances the producer's sequence. [`Self::note`] has made room for it.
    pub(crate) fn append(
        &mut self,
        batch: &Sequenced,
        base_offset: Offset,
        log_append_time_ms: i64,
        now_ms: i64,
    ) -> &mut Producer {
        let producer = self
            .states
            .get_or_insert_with(batch.producer_id, || Producer {
                epoch: batch.epoch,
                last_ms: now_ms,
                in_row: 0,
                emptied: 0,
                batches: VecDeque::with_capacity(1),
            });
        if producer.epoch != batch.epoch {
            producer.epoch = batch.epoch;
            producer.batches.clear();
            producer.emptied = 0;
        }
        let last = producer.batches.back().copied();
        if producer.batches.len() == PRODUCER_BATCHES
            && let Some(oldest) = producer.batches.pop_front()
        {
            self.failover.note_displaced(oldest, batch, now_ms);
        } else if last.is_some() {
            producer
                .batches
                .reserve_exact(PRODUCER_BATCHES - producer.batches.len());
        }
        producer.emptied <<= 1;
        producer.last_ms = now_ms;
        let new = ProducerBatch {
            first_sequence: batch.first_sequence,
            last_sequence: batch.last_sequence(),
            base_offset,
            last_offset: Offset(base_offset.0 + i64::from(batch.last_offset_delta)),
            log_append_time_ms,
            fingerprint: batch.fingerprint,
        };
        producer.in_row = new.row_after(last.as_ref(), producer.in_row);
        producer.batches.push_back(new);
        producer
    }

    /// The producers whose remembered batches all start at or behind `offset`.
    pub(crate) fn only_from(&self, offset: Offset) -> BTreeSet<i64> {
        let is_behind = |it: &Producer| it.batches.iter().all(|it| it.base_offset >= offset);
        let behind = self.iter().filter(|(_, producer)| is_behind(producer));
        behind.map(|(id, _)| id).collect()
    }

    /// Forgets the batches from `offset` on. `first_removed` has the first of them for the producers of [`Producers::only_from`].
    pub(crate) fn rewind(&mut self, offset: Offset, first_removed: &BTreeMap<i64, Sequenced>) {
        (self.states).retain(|id, producer| producer.rewind(offset, first_removed.get(id)));
        self.transactions.rewind(offset);
        self.failover = FailoverBatches::default();
        self.order = None;
    }

    /// After recovery, a producer that is known only by a marker or an open transaction may have lost its batches to retention or a
    /// truncation. Like an unknown producer, it may then continue with any sequence.
    pub(crate) fn allow_unknown_sequences(&mut self) {
        let (open, markers) = (self.transactions.open(), &self.transactions.last_markers);
        let open = open.iter().map(|(id, it)| (*id, it.epoch, it.started_ms));
        let ended = markers
            .iter()
            .map(|(id, it)| (*id, it.epoch, it.written_ms));
        for (id, epoch, last_ms) in open.chain(ended) {
            if self.states.len() < PRODUCERS_MAX && !self.states.contains_key(&id) {
                self.order = None;
                self.states.insert(
                    id,
                    Producer {
                        epoch,
                        last_ms,
                        in_row: 0,
                        emptied: 0,
                        batches: VecDeque::new(),
                    },
                );
            }
        }
    }

    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        self.failover.expire(now_ms);
        let is_recent = |ms: i64| now_ms.saturating_sub(ms) < expiration_ms;
        self.evicted.expire(is_recent);
        let mut markers = std::mem::take(&mut self.transactions.last_markers);
        let entries = self.states.len() + markers.len();
        let open = self.transactions.open();
        self.states.retain(|id, producer| {
            is_recent(producer.last_ms)
                || open.contains_key(id)
                || markers.get(id).is_some_and(|it| is_recent(it.written_ms))
        });
        markers.retain(|id, marker| is_recent(marker.written_ms) || self.states.contains_key(id));
        if self.states.len() + markers.len() < entries {
            self.has_forgotten = true;
            if let Some(order) = &mut self.order {
                order.retain(|id| self.states.contains_key(&id) || markers.contains_key(&id));
            }
        }
        self.transactions.last_markers = markers;
    }

    /// The base offsets of all remembered batches.
    pub(crate) fn batch_offsets(&self) -> BTreeSet<Offset> {
        let batches = self.iter().flat_map(|(_, producer)| &producer.batches);
        batches.map(|batch| batch.base_offset).collect()
    }

    pub(crate) fn last_offset_of(&self, producer_id: i64) -> Option<Offset> {
        Some(self.states.get(&producer_id)?.batches.back()?.last_offset)
    }

    pub(crate) fn knows(&self, producer_id: i64) -> bool {
        self.states.contains_key(&producer_id)
            || self.transactions.last_markers.contains_key(&producer_id)
    }

    pub(crate) fn transaction_of(&self, producer_id: i64) -> Option<ProducerTransaction> {
        let open = self.transactions.open().get(&producer_id);
        let marker = self.transactions.last_markers.get(&producer_id);
        let of_batches = self.states.get(&producer_id).map(|it| it.epoch);
        Some(ProducerTransaction {
            epoch: of_batches
                .max(open.map(|it| it.epoch))
                .max(marker.map(|it| it.epoch))?,
            first_offset: open.map(|it| it.first_offset),
            last_marker: marker.map(|it| (it.number, it.offset)),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (i64, &Producer)> {
        self.states.iter()
    }

    pub(crate) fn active(&self) -> Vec<ActiveProducer> {
        let markers = &self.transactions.last_markers;
        let ids: BTreeSet<i64> = self.states.keys().chain(markers.keys()).copied().collect();
        let active = ids.into_iter().filter_map(|id| {
            let (state, producer) = (self.transaction_of(id)?, self.states.get(&id));
            let current = producer.filter(|it| it.epoch == state.epoch);
            Some(ActiveProducer {
                id,
                epoch: state.epoch,
                last_sequence: current
                    .and_then(|it| it.batches.back())
                    .map_or(-1, |last| last.last_sequence),
                last_ms: producer
                    .map(|it| it.last_ms)
                    .max(markers.get(&id).map(|it| it.written_ms))?,
                first_offset: state.first_offset,
                marker_number: state.last_marker.map(|(number, _)| number),
            })
        });
        active.collect()
    }

    /// Puts back what a checkpoint stored.
    pub(crate) fn restore(&mut self, producer_id: i64, producer: Producer) {
        self.states.insert(producer_id, producer);
        self.order = None;
    }

    pub(crate) fn evictable(&mut self) -> Counts {
        self.order().counts()
    }

    pub(crate) fn oldest_established_ms(&mut self) -> Option<i64> {
        self.order().oldest_established_ms()
    }

    pub(crate) fn take_evictions(&mut self) -> Counts {
        std::mem::take(&mut self.evictions)
    }

    /// Evicts the next producer of a class, unless it was active since it was queued or has an open transaction.
    pub(crate) fn try_evict(&mut self, class: Class) {
        let mut order = std::mem::take(self.order());
        if let Some(id) = order.advance(class, |id| self.activity_of(id)) {
            self.evict(id, class);
        }
        self.order = Some(order);
    }

    fn evict(&mut self, id: i64, class: Class) {
        if let Some(producer) = self.states.get(&id)
            && let Some((first, last)) = producer.batches.front().zip(producer.batches.back())
        {
            let range = EvictedRange {
                ids: id..=id,
                first_offset: first.base_offset,
                last_batches: last.base_offset..=last.base_offset,
                active_ms: producer.last_ms,
            };
            self.evicted.add(range, self.states.len());
        }
        self.states.remove(&id);
        self.transactions.last_markers.remove(&id);
        self.evictions[class as usize] += 1;
        self.has_forgotten = true;
    }

    fn make_room(&mut self) {
        while self.order().total() >= PRODUCERS_MAX {
            let counts = self.evictable();
            if counts != Counts::default() {
                self.try_evict(Class::to_evict(counts));
            } else if let Some(id) = self.order().pop_pinned() {
                // Leaders admit fewer transactions, but a follower may have missed markers. The transaction itself stays open.
                self.evict(id, Class::Established);
            }
        }
    }

    fn order(&mut self) -> &mut EvictionOrder {
        if self.order.is_none() {
            let with_marker = self.transactions.last_markers.keys();
            let only_marker = with_marker.filter(|id| !self.states.contains_key(id));
            let ids = self.states.keys().chain(only_marker);
            let all: Vec<_> = ids.map(|id| (*id, self.activity_of(*id))).collect();
            let order = self.order.insert(EvictionOrder::default());
            for (id, activity) in all {
                order.push(id, activity);
            }
        }
        self.order.get_or_insert_default()
    }

    fn activity_of(&self, id: i64) -> Activity {
        let state = self.states.get(&id);
        let last = state.and_then(|it| it.batches.back());
        let marker = self.transactions.last_markers.get(&id);
        // With KIP-890 each transaction has a new epoch, and starts at sequence 0.
        let is_established =
            last.is_some_and(|it| it.first_sequence > 0) || state.is_some_and(|it| it.epoch > 0);
        let offset = last
            .map(|it| it.base_offset)
            .max(marker.map(|it| it.offset));
        let active_ms = state
            .map(|it| it.last_ms)
            .max(marker.map(|it| it.written_ms));
        Activity {
            class: match is_established {
                true => Class::Established,
                false => Class::New,
            },
            offset: offset.unwrap_or_default(),
            active_ms: active_ms.unwrap_or_default(),
            is_in_transaction: self.transactions.open().contains_key(&id),
        }
    }
}

fn expect_sequence(expected: i32, found: i32) -> Result<Option<Repeated>, AppendError> {
    if expected == found {
        Ok(None)
    } else {
        Err(AppendError::OutOfOrderSequence { expected, found })
    }
}

#[cfg(test)]
pub(super) mod tests;
