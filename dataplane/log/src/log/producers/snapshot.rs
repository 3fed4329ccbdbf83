//! The producer state that a log cannot derive from its own batches, because it starts after theirs.

use std::collections::VecDeque;

use super::{Producer, ProducerBatch, Producers, next_sequence};
use crate::log::limits::{PRODUCER_BATCHES, PRODUCERS_MAX};
use crate::log::types::Offset;

impl Producers {
    pub(crate) fn before(&self, offset: Offset, is_tiered: bool) -> Producers {
        match is_tiered {
            true => self.all_before(offset),
            false => self.transactional_before(offset),
        }
    }

    /// What a log that starts at `offset` cannot derive about the transactional producers. Each keeps the batches that it may retry.
    pub(crate) fn transactional_before(&self, offset: Offset) -> Producers {
        let all = &self.transactions;
        let is_transactional =
            |id: &i64| all.open().contains_key(id) || all.last_markers.contains_key(id);
        let states = self.iter().filter(|(id, _)| is_transactional(id));
        let states = states.filter_map(|(id, producer)| {
            (producer.batches.back()).filter(|it| it.last_offset < offset)?;
            Some((
                id,
                Producer {
                    batches: producer.batches.clone(),
                    in_row: self.stored_row(producer),
                    ..*producer
                },
            ))
        });
        Producers {
            states: states.collect(),
            transactions: all.before(offset),
            ..Producers::default()
        }
    }

    /// As [`Producers::transactional_before`], with the idempotent producers too. In a tiered log their earlier batches can still be
    /// read, so a retry of one must be recognized.
    pub(crate) fn all_before(&self, offset: Offset) -> Producers {
        Producers {
            transactions: self.transactions.before(offset),
            ..self.sequences_before(offset)
        }
    }

    /// The batches before `offset` that are remembered, without anything about transactions.
    pub(crate) fn sequences_before(&self, offset: Offset) -> Producers {
        let states = self.iter().filter_map(|(id, producer)| {
            let batches = producer.batches.iter().copied();
            let (batches, later): (VecDeque<_>, VecDeque<_>) =
                batches.partition(|it| it.last_offset < offset);
            let records = |it: &ProducerBatch| it.last_offset.0 - it.base_offset.0 + 1;
            let later_records = later.iter().map(records).sum::<i64>();
            let in_row = (i64::from(self.stored_row(producer)) - later_records).max(0) as u32;
            let earlier = Producer {
                batches,
                in_row,
                ..*producer
            };
            (!earlier.batches.is_empty()).then_some((id, earlier))
        });
        Producers {
            states: states.collect(),
            ..Producers::default()
        }
    }

    /// Adds the batches of `earlier`, which all lie before those of the log.
    pub(crate) fn add_earlier(&mut self, earlier: &Producers) {
        self.order = None;
        let mut room = PRODUCERS_MAX.saturating_sub(self.order().total());
        for (id, old) in earlier.iter() {
            let newest_epoch = self.transaction_of(id).map(|it| it.epoch);
            if newest_epoch > Some(old.epoch) || newest_epoch.is_none() && room == 0 {
                continue;
            }
            room -= usize::from(newest_epoch.is_none());
            // It may have appended more and been forgotten, so it may skip sequences.
            let known = self.states.get_or_insert_with(id, || Producer {
                batches: VecDeque::new(),
                in_row: 0,
                ..*old
            });
            if known.epoch == old.epoch {
                known.prepend(&old.batches);
            }
        }
        self.order = None;
    }
}

impl Producer {
    /// Takes the batches that lead up to its oldest one.
    fn prepend(&mut self, earlier: &VecDeque<ProducerBatch>) {
        for batch in earlier.iter().rev() {
            let precedes = |next: &ProducerBatch| {
                batch.last_offset < next.base_offset
                    && next_sequence(batch.last_sequence) == next.first_sequence
            };
            if self.batches.len() < PRODUCER_BATCHES && self.batches.front().is_none_or(precedes) {
                self.batches.push_front(*batch);
            }
        }
        if self.in_row > 0 {
            self.in_row = self.in_row.max(Producer::row_of(&self.batches));
        }
    }
}
