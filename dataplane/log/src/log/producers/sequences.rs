//! One producer's last batches, and the arithmetic of their sequences.

use std::collections::VecDeque;

use crate::log::types::Offset;

/// One batch as its producer numbers it.
#[derive(Clone, Copy, Debug, Eq)]
pub(crate) struct ProducerBatch {
    pub(crate) first_sequence: i32,
    pub(crate) last_sequence: i32,
    pub(crate) base_offset: Offset,
    pub(crate) last_offset: Offset,
    pub(crate) log_append_time_ms: i64,
    /// It is not stored.
    pub(crate) fingerprint: Fingerprint,
}

/// Compares what a checkpoint stores.
impl PartialEq for ProducerBatch {
    fn eq(&self, other: &ProducerBatch) -> bool {
        self.first_sequence == other.first_sequence
            && self.last_sequence == other.last_sequence
            && self.base_offset == other.base_offset
            && self.last_offset == other.last_offset
            && self.log_append_time_ms == other.log_append_time_ms
    }
}

impl ProducerBatch {
    /// Whether it is known to have other bytes than this batch.
    pub(super) fn differs_from(&self, batch: &Sequenced) -> bool {
        self.fingerprint != Fingerprint::default() && self.fingerprint != batch.fingerprint
    }

    /// How many records are in a row with it, as `in_row` were with the last one. Followers and recovery take what a leader took that had
    /// forgotten the producer, so it may begin another one.
    pub(super) fn row_after(&self, last: Option<&ProducerBatch>, in_row: u32) -> u32 {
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
    /// How many records it has appended without a gap in their sequences, up to [`ROW_MAX`]. 0 if later batches may be missing.
    pub(crate) in_row: u32,
    /// A bit for each batch that compaction had emptied, with the newest in bit 0. It is not stored.
    pub(crate) emptied: u8,
    /// Oldest first, at most `PRODUCER_BATCHES`.
    pub(crate) batches: VecDeque<ProducerBatch>,
}

/// Sequences run from 0 to 2^31-1 and then begin again at 0.
pub(super) const SEQUENCES: i64 = 1 << 31;

/// Sequences begin again after twice as many, so one that is ahead is never taken for one that is behind.
pub(super) const ROW_MAX: i64 = 1 << 30;

/// A batch that was appended before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Repeated {
    This(ProducerBatch),
    /// Somewhere before this one.
    Before(ProducerBatch),
}

/// What a producer's batch carries in its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sequenced {
    pub(crate) producer_id: i64,
    pub(crate) epoch: i16,
    pub(crate) first_sequence: i32,
    pub(crate) last_offset_delta: i32,
    pub(crate) fingerprint: Fingerprint,
}

impl Sequenced {
    /// `None` unless an idempotent producer sent the batch. Control batches carry no sequence.
    pub(crate) fn of(header: &wire::BatchHeader) -> Option<Sequenced> {
        (header.producer_id >= 0 && header.base_sequence >= 0).then_some(Sequenced {
            producer_id: header.producer_id,
            epoch: header.producer_epoch,
            first_sequence: header.base_sequence,
            last_offset_delta: header.last_offset_delta,
            fingerprint: Fingerprint::of(header),
        })
    }

    pub(crate) fn has_epoch_of(&self, other: &Sequenced) -> bool {
        self.producer_id == other.producer_id && self.epoch == other.epoch
    }

    pub(crate) fn has_sequences_of(&self, other: &Sequenced) -> bool {
        self.first_sequence == other.first_sequence
            && self.last_offset_delta == other.last_offset_delta
    }

    pub(crate) fn is_after(&self, other: &Sequenced) -> bool {
        let ahead = i64::from(self.first_sequence) - i64::from(other.first_sequence);
        (1..ROW_MAX).contains(&ahead.rem_euclid(SEQUENCES))
    }

    pub(crate) fn last_sequence(&self) -> i32 {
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
    pub(super) fn rewind(&mut self, offset: Offset, first_removed: Option<&Sequenced>) -> bool {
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
        self.emptied = 0;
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
                fingerprint: Fingerprint::default(),
            });
        }
        !self.batches.is_empty()
    }

    /// The oldest batch that is remembered, if this one was appended before it.
    pub(super) fn forgot(&self, batch: &Sequenced) -> Option<ProducerBatch> {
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

/// Header fields that a retry repeats and that an append does not change, as it may the CRC.
/// The default matches no batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The low bits.
    base_timestamp: u32,
    batch_length: i32,
}

impl Fingerprint {
    fn of(header: &wire::BatchHeader) -> Self {
        Fingerprint {
            base_timestamp: header.base_timestamp as u32,
            batch_length: header.batch_length,
        }
    }
}

pub(super) fn next_sequence(last: i32) -> i32 {
    if last == i32::MAX { 0 } else { last + 1 }
}
