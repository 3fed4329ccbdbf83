//! Queries and upkeep of a log's producers and their transactions.

use std::cell::RefCell;
use std::collections::VecDeque;

use crate::io::Io;
use crate::log::checkpointer::Checkpointer;
use crate::log::cleaner::status::CleanerStatus;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::producer_budget::ProducerAccount;
use crate::log::producers::{ActiveProducer, Producers};
use crate::log::state::LogState;
use crate::log::transactions::state::{OpenTransaction, ProducerTransaction};
use crate::log::types::Offset;

/// An idle log keeps this many committed markers that a truncation can undo.
const IDLE_MARKERS_MAX: usize = 16;

/// The log's producers and their open transactions.
pub struct ProducerTable<'a, I: Io> {
    pub(crate) state: &'a LogState<I>,
    pub(crate) producers: &'a RefCell<Producers>,
    pub(crate) checkpointer: &'a Checkpointer<I>,
    pub(crate) producer_account: &'a ProducerAccount,
    pub(crate) cleaner: &'a CleanerStatus,
}

impl<I: Io> ProducerTable<'_, I> {
    /// A producer without a batch from this offset on may continue with any sequence.
    pub fn ignore_sequences_before(&self, offset: Offset) {
        self.producers.borrow_mut().outdated_before = offset;
    }

    pub fn knows_producer(&self, id: i64) -> bool {
        self.producers.borrow().knows(id)
    }

    /// The idempotent producers that it remembers.
    pub fn producers(&self) -> Vec<ActiveProducer> {
        self.producers.borrow().active()
    }

    pub fn knows_next_sequence(&self, producer_id: i64) -> bool {
        let producers = self.producers.borrow();
        producers.is_current(producer_id) && !producers.is_outdated(producer_id)
    }

    /// The high watermark, or the first offset of the oldest transaction whose marker is not below it. Never below the log start.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let stable = (self.producers.borrow().transactions).last_stable_offset(high_watermark);
        let unreliable_from = self.checkpointer.unreliable_from.get();
        let stable = unreliable_from.map_or(stable, |offset| offset.min(stable));
        stable.max(self.state.progress.log_start().min(high_watermark))
    }

    /// `None` if the producer is unknown.
    pub fn transaction_of(&self, producer_id: i64) -> Option<ProducerTransaction> {
        self.producers.borrow().transaction_of(producer_id)
    }

    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        let producers = self.producers.borrow();
        producers.transactions.open().values().copied().collect()
    }

    /// Whether all batches of the producer lie before the log start.
    pub fn has_deleted_batches_of(&self, producer_id: i64) -> bool {
        self.last_offset_of(producer_id) < Some(self.state.progress.log_start())
    }

    fn last_offset_of(&self, producer_id: i64) -> Option<Offset> {
        let producers = self.producers.borrow();
        let open = producers.transactions.open().get(&producer_id);
        producers
            .last_offset_of(producer_id)
            .max(open.map(|it| it.first_offset))
    }

    /// Ends an open transaction without a marker, if all its batches were deleted. Returns whether it did.
    pub fn forget_transaction(&self, producer_id: i64) -> bool {
        self.has_deleted_batches_of(producer_id)
            && self.producers.borrow_mut().end_transaction(producer_id)
    }

    /// As a follower: ends the transactions whose commit markers were compacted before it copied them. Returns how many there were.
    ///
    /// The leader cleans only below its last stable offset, so their markers lay below a high watermark that it sent after its cleaned
    /// offset. Abort markers are never compacted.
    #[inline]
    pub fn end_compacted_transactions(&self, leader_high_watermark: Offset) -> usize {
        let decided = self.state.progress.log_start()..self.cleaner.decided_end();
        if decided.is_empty() || self.state.progress.log_end() < leader_high_watermark {
            return 0;
        }
        let mut ended: Vec<i64> = self
            .producers
            .borrow()
            .transactions
            .open_before(decided.end)
            .collect();
        // A later batch belongs to the producer's next transaction, whose marker ends both.
        ended.retain(|id| {
            self.last_offset_of(*id)
                .is_some_and(|last| decided.contains(&last))
        });
        for id in &ended {
            self.producers.borrow_mut().end_transaction(*id);
            self.state.owner.range_changed();
        }
        ended.len()
    }

    pub fn producer_count(&self) -> usize {
        self.producers.borrow().len()
    }

    /// Frees the memory that a burst of markers has left, and updates the shard's budget after an expiry or a truncation.
    pub fn trim_producers(&self) {
        if self.state.is_truncating() {
            return;
        }
        let mut producers = self.producers.borrow_mut();
        let transactions = &mut producers.transactions;
        if transactions.recent.len() > IDLE_MARKERS_MAX {
            transactions.settle(self.state.progress.high_watermark());
        }
        release_spare_capacity(&mut transactions.recent);
        release_spare_capacity(&mut transactions.aborts);
        drop(producers);
        self.producer_account.update();
    }

    /// What a follower that starts at `offset` cannot derive about transactional producers, for `Truncation::begin_with_producers`. A tiered
    /// log adds the idempotent ones. Empty if there is nothing.
    pub fn producer_snapshot(&self, offset: Offset) -> Vec<u8> {
        let producers = (self.producers.borrow()).before(offset, self.state.config.get().is_tiered);
        encode_snapshot(producers, offset)
    }

    /// The whole state of an empty log, so that it can start at another offset. A snapshot may have
    /// given it a producer's batches without the marker that shows the producer to be transactional.
    pub fn snapshot_of_empty_log(&self) -> Vec<u8> {
        let start = self.state.progress.log_start();
        debug_assert_eq!(start, self.state.progress.log_end());
        encode_snapshot(self.producers.borrow().all_before(start), start)
    }
}

fn encode_snapshot(producers: Producers, offset: Offset) -> Vec<u8> {
    if producers == Producers::default() {
        return Vec::new();
    }
    Checkpoint {
        producers,
        ..Checkpoint::of_start(offset, offset)
    }
    .encode()
}

/// Shrinks a queue that uses less than a quarter of its memory.
fn release_spare_capacity<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > 4 * queue.len().max(4) {
        queue.shrink_to(2 * queue.len());
    }
}
