//! What a log tells its partition about transactions.

use std::collections::VecDeque;

use crate::io::Io;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::handle::Log;
use crate::log::transactions::state::{OpenTransaction, ProducerTransaction};
use crate::log::types::Offset;

/// An idle log keeps this many committed markers that a truncation can undo.
const IDLE_MARKERS_MAX: usize = 16;

impl<I: Io> Log<I> {
    /// The high watermark, or the first offset of the oldest transaction whose marker is not below it. Never below the log start.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let stable = (self.0.producers.borrow().transactions).last_stable_offset(high_watermark);
        let unreliable_from = self.0.checkpointer.unreliable_from.get();
        let stable = unreliable_from.map_or(stable, |offset| offset.min(stable));
        stable.max(self.log_start().min(high_watermark))
    }

    /// `None` if the producer is unknown.
    pub fn transaction_of(&self, producer_id: i64) -> Option<ProducerTransaction> {
        self.0.producers.borrow().transaction_of(producer_id)
    }

    pub fn open_transactions(&self) -> Vec<OpenTransaction> {
        let producers = self.0.producers.borrow();
        producers.transactions.open().values().copied().collect()
    }

    /// Whether all batches of the producer lie before the log start.
    pub fn has_deleted_batches_of(&self, producer_id: i64) -> bool {
        self.last_offset_of(producer_id) < Some(self.log_start())
    }

    fn last_offset_of(&self, producer_id: i64) -> Option<Offset> {
        let producers = self.0.producers.borrow();
        let open = producers.transactions.open().get(&producer_id);
        producers
            .last_offset_of(producer_id)
            .max(open.map(|it| it.first_offset))
    }

    /// Ends an open transaction without a marker, if all its batches were deleted. Returns whether it did.
    pub fn forget_transaction(&self, producer_id: i64) -> bool {
        self.has_deleted_batches_of(producer_id)
            && self.0.producers.borrow_mut().end_transaction(producer_id)
    }

    /// As a follower: ends the transactions whose commit markers were compacted before it copied them. Returns how many there were.
    ///
    /// The leader cleans only below its last stable offset, so their markers lay below a high watermark that it sent after its cleaned
    /// offset. Abort markers are never compacted.
    #[inline]
    pub fn end_compacted_transactions(&self, leader_high_watermark: Offset) -> usize {
        let decided = self.log_start()..self.0.cleaner.decided_end();
        if decided.is_empty() || self.log_end() < leader_high_watermark {
            return 0;
        }
        let mut ended: Vec<i64> = self
            .0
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
            self.0.producers.borrow_mut().end_transaction(*id);
            self.0.state.owner.range_changed();
        }
        ended.len()
    }

    pub fn producer_count(&self) -> usize {
        self.0.producers.borrow().len()
    }

    /// Frees the memory that a burst of markers has left, and updates the shard's budget after an expiry or a truncation.
    pub fn trim_producers(&self) {
        if self.is_being_cut() {
            return;
        }
        let mut producers = self.0.producers.borrow_mut();
        let transactions = &mut producers.transactions;
        if transactions.recent.len() > IDLE_MARKERS_MAX {
            transactions.settle(self.high_watermark());
        }
        release_spare_capacity(&mut transactions.recent);
        release_spare_capacity(&mut transactions.aborts);
        drop(producers);
        self.0.producer_account.update();
    }

    pub fn has_open_transactions(&self) -> bool {
        !self.0.producers.borrow().transactions.open().is_empty()
    }

    /// What a follower that starts at `offset` cannot derive about transactional producers, for [`Log::begin_with_producers`]. A tiered
    /// log adds the idempotent ones. Empty if there is nothing.
    pub fn producer_snapshot(&self, offset: Offset) -> Vec<u8> {
        let producers = (self.0.producers.borrow()).before(offset, self.config().is_tiered);
        if producers == Default::default() {
            return Vec::new();
        }
        Checkpoint {
            producers,
            ..Checkpoint::of_start(offset, offset)
        }
        .encode()
    }
}

/// Shrinks a queue that uses less than a quarter of its memory.
fn release_spare_capacity<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() > 4 * queue.len().max(4) {
        queue.shrink_to(2 * queue.len());
    }
}
