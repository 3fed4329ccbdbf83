//! What a log tells its partition about transactions.

use crate::io::Io;
use crate::log::format::checkpoint::Checkpoint;
use crate::log::handle::Log;
use crate::log::transactions::state::{OpenTransaction, ProducerTransaction};
use crate::log::types::Offset;

impl<I: Io> Log<I> {
    /// The high watermark, or the first offset of the oldest transaction whose marker is not below it. Never below the log start.
    #[inline]
    pub fn last_stable_offset(&self, high_watermark: Offset) -> Offset {
        let stable = (self.0.producers.borrow().transactions).last_stable_offset(high_watermark);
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
        let producers = self.0.producers.borrow();
        let open = producers.transactions.open().get(&producer_id);
        let last = producers
            .last_offset_of(producer_id)
            .max(open.map(|it| it.first_offset));
        last < Some(self.log_start())
    }

    /// Ends an open transaction without a marker, if all its batches were deleted. Returns whether it did.
    pub fn forget_transaction(&self, producer_id: i64) -> bool {
        self.has_deleted_batches_of(producer_id)
            && self
                .0
                .producers
                .borrow_mut()
                .transactions
                .end(producer_id)
                .is_some()
    }

    pub fn has_open_transactions(&self) -> bool {
        !self.0.producers.borrow().transactions.open().is_empty()
    }

    /// What a follower that starts at `offset` cannot derive about transactional producers, for [`Log::begin_with_producers`]. Empty if
    /// there is nothing.
    pub fn producer_snapshot(&self, offset: Offset) -> Vec<u8> {
        let producers = self.0.producers.borrow().transactional_before(offset);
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
