//! What idempotent producers have appended (KIP-98): enough to refuse gaps and to recognise what is sent twice.
//!
//! The append path checks and notes every batch that carries a producer id; the checkpoint stores the state and recovery rebuilds
//! it. The rules are those of Kafka's `ProducerStateManager`: a producer that is not known (any more) may begin
//! with any sequence, a new epoch begins with 0, and within an epoch each batch continues the one before.
//!
//! In one thing it knows more than Kafka: a batch that is older than those that are remembered was appended all the same if it belongs to
//! the unbroken row that they end. A client may send such a one, when the answer was lost while later ones came from another leader. Told
//! that it is out of order, Java's sends it for ever, and nothing behind it (KAFKA-14359 has the other half of that).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::log::limits::{PRODUCER_BATCHES, PRODUCERS_MAX};
use crate::log::transactions::state::{ProducerTransaction, Transactions};
use crate::log::types::{AppendError, Offset};

/// One batch as its producer numbers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProducerBatch {
    pub(crate) first_sequence: i32,
    pub(crate) last_sequence: i32,
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) log_append_time_ms: i64,
}

impl ProducerBatch {
    /// How many records are in a row with it, as `in_row` were with the last one. Followers and recovery take what a leader took that had
    /// forgotten the producer, so it may begin another one.
    fn row_after(&self, last: Option<&ProducerBatch>, in_row: u32) -> u32 {
        let goes_on =
            |last: &&ProducerBatch| next_sequence(last.last_sequence) == self.first_sequence;
        let before = last.filter(goes_on).map_or(0, |_| i64::from(in_row));
        let records = self.last_offset.0.saturating_sub(self.base_offset.0);
        (before + records.clamp(-1, ROW_MAX) + 1).min(ROW_MAX) as u32
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Producer {
    pub(crate) epoch: i16,
    /// When this producer last appended.
    pub(crate) last_ms: i64,
    /// How many records it has appended without a gap in their sequences, up to [`ROW_MAX`].
    pub(crate) in_row: u32,
    /// Oldest first, at most [`PRODUCER_BATCHES`].
    pub(crate) batches: VecDeque<ProducerBatch>,
}

/// Sequences run from 0 to 2^31-1 and then begin again at 0.
const SEQUENCES: i64 = 1 << 31;

/// Sequences begin again after twice as many, so one that is ahead is never taken for one that is behind.
const ROW_MAX: i64 = 1 << 30;

/// A batch that was appended before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeated {
    This(ProducerBatch),
    /// Somewhere before this one.
    Before(ProducerBatch),
}

/// What a producer's batch carries in its header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sequenced {
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
    pub(crate) first_sequence: i32,
    pub(crate) last_offset_delta: i32,
}

impl Sequenced {
    /// `None` unless an idempotent producer sent the batch. Control batches carry no sequence.
    pub(crate) fn of(header: &wire::BatchHeader) -> Option<Sequenced> {
        (header.producer_id >= 0 && header.base_sequence >= 0).then_some(Sequenced {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            first_sequence: header.base_sequence,
            last_offset_delta: header.last_offset_delta,
        })
    }

    fn last_sequence(&self) -> i32 {
        ((i64::from(self.first_sequence) + i64::from(self.last_offset_delta)) % SEQUENCES) as i32
    }

    fn records(&self) -> i64 {
        i64::from(self.last_offset_delta) + 1
    }
}

impl Producer {
    /// As far as the batches that are remembered tell.
    pub(crate) fn row_of<'a>(batches: impl IntoIterator<Item = &'a ProducerBatch>) -> u32 {
        let row = batches
            .into_iter()
            .fold((None, 0), |(last, in_row), batch| {
                (Some(batch), batch.row_after(last, in_row))
            });
        row.1
    }

    /// Returns whether the producer has records before `offset`.
    fn rewind(&mut self, offset: Offset, first_removed: Option<&Sequenced>) -> bool {
        let kept = self.batches.partition_point(|it| it.base_offset < offset);
        let (Some(removed), Some(last)) = (self.batches.get(kept), self.batches.back()) else {
            // Without batches its epoch is that of a marker, which may be removed. Recovery adds it again.
            return !self.batches.is_empty();
        };
        let (epoch, next) = first_removed.map_or((self.epoch, removed.first_sequence), |it| {
            (it.epoch, it.first_sequence)
        });
        let records =
            (i64::from(next_sequence(last.last_sequence)) - i64::from(next)).rem_euclid(SEQUENCES);
        let in_row = match epoch == self.epoch {
            true => (i64::from(self.in_row) - records).max(0),
            false => i64::from(next).min(ROW_MAX),
        };
        self.batches.truncate(kept);
        self.epoch = epoch;
        self.in_row = (in_row as u32).max(Producer::row_of(&self.batches));
        if kept == 0 && in_row > 0 {
            // The offsets of its earlier batches are unknown. An empty batch says which sequence comes next, and that they end before it.
            self.batches.push_back(ProducerBatch {
                first_sequence: next,
                last_sequence: (i64::from(next) - 1).rem_euclid(SEQUENCES) as i32,
                base_offset: offset,
                last_offset: Offset(offset.0 - 1),
                log_append_time_ms: -1,
            });
        }
        !self.batches.is_empty()
    }

    /// The oldest batch that is remembered, if this one was appended before it.
    fn forgot(&self, batch: &Sequenced) -> Option<ProducerBatch> {
        let (oldest, last) = (self.batches.front()?, self.batches.back()?);
        let behind = |sequence: i32| {
            let ahead = i64::from(sequence) - i64::from(batch.first_sequence);
            ahead.rem_euclid(SEQUENCES)
        };
        let (before_oldest, before_last) =
            (behind(oldest.first_sequence), behind(last.last_sequence));
        let is_older = (1..=before_oldest).contains(&batch.records());
        // An empty batch, which a truncation leaves, starts one behind the row.
        let is_empty = oldest.last_offset < oldest.base_offset;
        let is_in_row =
            (before_oldest - i64::from(is_empty)).max(before_last) < i64::from(self.in_row);
        (is_older && is_in_row).then_some(*oldest)
    }
}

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

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Producers {
    states: BTreeMap<i64, Producer>,
    pub(crate) transactions: Transactions,
}

impl Producers {
    /// `Ok(None)`: the batch may be appended. `Ok(Some(_))`: it has been before.
    pub(crate) fn check(&self, batch: &Sequenced) -> Result<Option<Repeated>, AppendError> {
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
            return Ok(Some(Repeated::Before(later)));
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
                    && matches!(self.check(&batch), Ok(None))
            })
    }

    /// Notes a batch that was appended.
    pub(crate) fn append(
        &mut self,
        batch: &Sequenced,
        base_offset: Offset,
        log_append_time_ms: i64,
        now_ms: i64,
    ) {
        self.make_room(batch.producer_id);
        let producer = self
            .states
            .entry(batch.producer_id)
            .or_insert_with(|| Producer {
                epoch: batch.epoch,
                last_ms: now_ms,
                in_row: 0,
                batches: VecDeque::with_capacity(PRODUCER_BATCHES),
            });
        if producer.epoch != batch.epoch {
            producer.epoch = batch.epoch;
            producer.batches.clear();
        }
        let last = producer.batches.back().copied();
        if producer.batches.len() == PRODUCER_BATCHES {
            producer.batches.pop_front();
        }
        producer.last_ms = now_ms;
        let new = ProducerBatch {
            first_sequence: batch.first_sequence,
            last_sequence: batch.last_sequence(),
            base_offset,
            last_offset: Offset(base_offset.0 + i64::from(batch.last_offset_delta)),
            log_append_time_ms,
        };
        producer.in_row = new.row_after(last.as_ref(), producer.in_row);
        producer.batches.push_back(new);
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
    }

    /// What a log that starts at `offset` cannot derive about the transactional producers. Each keeps its last batch before it.
    pub(crate) fn transactional_before(&self, offset: Offset) -> Producers {
        let all = &self.transactions;
        let is_transactional =
            |id: &i64| all.open().contains_key(id) || all.last_markers.contains_key(id);
        let states = self.iter().filter(|(id, _)| is_transactional(id));
        let states = states.filter_map(|(id, producer)| {
            let last = producer
                .batches
                .back()
                .filter(|it| it.last_offset < offset)?;
            Some((
                id,
                Producer {
                    batches: [*last].into(),
                    ..*producer
                },
            ))
        });
        Producers {
            states: states.collect(),
            transactions: all.before(offset),
        }
    }

    /// After recovery, a producer that is known only by a marker may have lost its batches to retention or a truncation. Like an unknown
    /// producer, it may then continue with any sequence.
    pub(crate) fn allow_unknown_sequences(&mut self) {
        for (id, marker) in &self.transactions.last_markers {
            if self.states.len() < PRODUCERS_MAX {
                self.states.entry(*id).or_insert_with(|| Producer {
                    epoch: marker.epoch,
                    last_ms: marker.written_ms,
                    in_row: 0,
                    batches: VecDeque::new(),
                });
            }
        }
    }

    pub(crate) fn expire(&mut self, now_ms: i64, expiration_ms: i64) {
        let is_recent = |ms: i64| now_ms.saturating_sub(ms) < expiration_ms;
        let mut markers = std::mem::take(&mut self.transactions.last_markers);
        let open = self.transactions.open();
        self.states.retain(|id, producer| {
            is_recent(producer.last_ms)
                || open.contains_key(id)
                || markers.get(id).is_some_and(|it| is_recent(it.written_ms))
        });
        markers.retain(|id, marker| is_recent(marker.written_ms) || self.states.contains_key(id));
        self.transactions.last_markers = markers;
    }

    /// The base offsets of all remembered batches.
    pub(crate) fn batch_offsets(&self) -> BTreeSet<Offset> {
        let batches = self.states.values().flat_map(|producer| &producer.batches);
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
        self.states.iter().map(|(id, producer)| (*id, producer))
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
    }

    fn make_room(&mut self, for_id: i64) {
        if self.states.len() < PRODUCERS_MAX || self.states.contains_key(&for_id) {
            return;
        }
        let silent = self
            .states
            .iter()
            .min_by_key(|(id, producer)| {
                (self.transactions.open().contains_key(id), producer.last_ms)
            })
            .map(|(id, _)| *id);
        if let Some(id) = silent {
            self.states.remove(&id);
            // A marker alone would make the producer's next sequence look like a gap.
            self.transactions.last_markers.remove(&id);
        }
    }
}

fn next_sequence(last: i32) -> i32 {
    if last == i32::MAX { 0 } else { last + 1 }
}

fn expect_sequence(expected: i32, found: i32) -> Result<Option<Repeated>, AppendError> {
    if expected == found {
        Ok(None)
    } else {
        Err(AppendError::OutOfOrderSequence { expected, found })
    }
}

#[cfg(test)]
mod tests;
