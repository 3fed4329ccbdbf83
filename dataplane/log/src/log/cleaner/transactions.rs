//! What a pass needs to know about transactions: which batches were aborted, and which commit markers have no batches left.

use std::collections::BTreeMap;
use std::ops::Range;

use wire::BatchHeader;

use crate::io::Io;
use crate::log::cleaner::types::CleanError;
use crate::log::handle::Log;
use crate::log::types::Offset;

/// A window over the log's index of aborted transactions.
pub(super) struct AbortedBatches<'a, I: Io> {
    log: &'a Log<I>,
    /// No batch from here on is looked up.
    end: Offset,
    window: Range<Offset>,
    /// The first offset of each transaction that overlaps the window, by producer id and marker offset.
    first_offsets: BTreeMap<(i64, Offset), Offset>,
}

impl<'a, I: Io> AbortedBatches<'a, I> {
    pub(super) fn new(log: &'a Log<I>, end: Offset) -> Self {
        AbortedBatches {
            log,
            end,
            window: end..end,
            first_offsets: BTreeMap::new(),
        }
    }

    /// Whether the batch holds records of an aborted transaction. It must lie below the last stable offset.
    pub(super) async fn contain(&mut self, header: &BatchHeader) -> Result<bool, CleanError> {
        if !header.attributes.is_transactional() || header.attributes.is_control() {
            return Ok(false);
        }
        // The log start may lie inside the batch.
        let offset = Offset(header.last_offset());
        if !self.window.contains(&offset) {
            let (aborted, end) = self
                .log
                .abort_index()
                .aborted_transactions(offset, self.end)
                .await?;
            let aborted = aborted.into_iter();
            self.first_offsets = aborted
                .map(|it| ((it.producer_id, it.marker_offset), it.first_offset))
                .collect();
            self.window = offset..end;
        }
        let producer = header.producer_id;
        let later = (producer, offset)..=(producer, Offset(i64::MAX));
        let next = self.first_offsets.range(later).next();
        Ok(next.is_some_and(|(_, first)| *first <= offset))
    }
}

/// Follows the batches of a log in order, from its start, to find the commit markers that can be removed.
///
/// Abort markers always stay: a consumer that is told of an aborted transaction skips the producer's batches until it reads the marker.
#[derive(Clone)]
pub(super) struct Markers {
    /// Markers from here on stay.
    removable_end: Offset,
    /// The producers that have had a transactional batch since their last marker, and whether the pass keeps any of those.
    in_transaction: BTreeMap<i64, bool>,
    /// The first commit marker that stays although its records do not.
    pub(super) first_obsolete: Option<Offset>,
}

impl Markers {
    pub(super) fn new(removable_end: Offset) -> Self {
        Markers {
            removable_end,
            in_transaction: BTreeMap::new(),
            first_obsolete: None,
        }
    }

    /// Takes the next batch, and returns whether it is a marker to remove.
    pub(super) fn removes<I: Io>(
        &mut self,
        log: &Log<I>,
        header: &BatchHeader,
        payload: &[u8],
    ) -> bool {
        let (producer, offset) = (header.producer_id, Offset(header.base_offset));
        if !header.attributes.is_transactional() {
            return false;
        }
        if !header.attributes.is_control() {
            self.in_transaction.entry(producer).or_default();
            return false;
        }
        // A new replica learns the producer's epoch and transaction number from its last marker.
        let is_last = || {
            let last = log
                .producer_table()
                .transaction_of(producer)
                .and_then(|it| it.last_marker);
            last.is_some_and(|(_, last)| last <= offset)
        };
        let keeps_records = self.in_transaction.remove(&producer);
        let is_obsolete = keeps_records != Some(true)
            && wire::marker::decode(payload).is_some_and(|marker| marker.commit)
            && !is_last();
        let removes = is_obsolete && keeps_records.is_none() && offset < self.removable_end;
        if is_obsolete && !removes {
            self.first_obsolete.get_or_insert(offset);
        }
        removes
    }

    /// The pass keeps records of the batch that [`Self::removes`] took last.
    pub(super) fn note_kept(&mut self, header: &BatchHeader) {
        if let Some(keeps_records) = self.in_transaction.get_mut(&header.producer_id) {
            *keeps_records = true;
        }
    }
}
