//! A shard's supply of producer ids. The controllers allocate blocks of ids, so most producers get theirs without a round trip.

use crate::io::Io;
use crate::shard::calls::peers::Peers;
use crate::shard::metadata::view::MetadataView;
use crate::task::event::Event;
use control_api::calls::{AllocateProducerIds, ProducerIdBlock};
use control_api::ids::BrokerId;
use std::cell::RefCell;
use std::rc::Rc;
use wire::ErrorCode;

/// How often a producer that finds the block used up again by others waits for the next.
const ATTEMPTS_MAX: usize = 4;

/// How long a request waits for the metadata of a broker that has just started.
const METADATA_WAIT_MS_MAX: u64 = 1_000;

/// The ids that a shard may still give out.
#[derive(Default)]
pub(crate) struct ProducerIds {
    next: i64,
    left: i32,
    allocating: bool,
    /// The end of an allocation, whether it brought ids or not.
    allocated: Rc<Event>,
}

impl ProducerIds {
    pub(crate) fn take(&mut self) -> Option<i64> {
        self.left = self.left.checked_sub(1).filter(|left| *left >= 0)?;
        let id = self.next;
        self.next += 1;
        Some(id)
    }

    fn fill(&mut self, first: i64, count: i32) {
        self.next = first;
        self.left = count.max(0);
    }
}

/// The next id of the block. The first caller that finds the block empty refills it, and the others wait.
pub(crate) async fn producer_id<I: Io>(
    io: &I,
    broker: BrokerId,
    metadata: &MetadataView<I>,
    peers: &Peers<I>,
    ids: &RefCell<ProducerIds>,
) -> Result<i64, ErrorCode> {
    // Until the metadata is complete, the controllers may be behind this broker and allocate ids that are in use.
    let deadline = io.now().after_ms(METADATA_WAIT_MS_MAX);
    metadata
        .wait_until(deadline, || metadata.is_complete())
        .await;
    for _ in 0..ATTEMPTS_MAX {
        if !metadata.is_complete() {
            break;
        }
        if let Some(id) = ids.borrow_mut().take() {
            return Ok(id);
        }
        match Allocation::begin(ids) {
            Some(allocation) => allocation.run(broker, metadata, peers).await?,
            None => {
                let allocated = ids.borrow().allocated.clone();
                allocated.changed_since(allocated.generation()).await;
            }
        }
    }
    // The client waits a little and asks again.
    Err(ErrorCode::CoordinatorLoadInProgress)
}

/// The one allocation that a shard has in flight; over when it is dropped.
struct Allocation<'a> {
    block: &'a RefCell<ProducerIds>,
}

impl<'a> Allocation<'a> {
    /// `None` while another one is in flight.
    fn begin(block: &'a RefCell<ProducerIds>) -> Option<Self> {
        let was_allocating = std::mem::replace(&mut block.borrow_mut().allocating, true);
        (!was_allocating).then_some(Allocation { block })
    }

    async fn run<I: Io>(
        self,
        broker: BrokerId,
        metadata: &MetadataView<I>,
        peers: &Peers<I>,
    ) -> Result<(), ErrorCode> {
        let unused_from = metadata.image().next_producer_id;
        let epoch = metadata
            .image()
            .brokers
            .get(&broker)
            .map(|record| record.epoch);
        let answer = match epoch {
            Some(epoch) => peers.call_controller(AllocateProducerIds { broker, epoch }),
            // Not registered yet.
            None => return Err(ErrorCode::CoordinatorLoadInProgress),
        };
        match answer.await {
            // Restored controllers can respond before the metadata stream has shown that they are behind.
            Ok(ProducerIdBlock { first, .. }) if first < unused_from => {
                tracing::warn!(
                    first,
                    unused_from,
                    "the controllers allocated producer ids that are in use"
                );
                Err(ErrorCode::CoordinatorLoadInProgress)
            }
            Ok(ProducerIdBlock { first, count }) => {
                self.block.borrow_mut().fill(first, count);
                Ok(())
            }
            // Whatever is in the way, no majority or a registration that is being renewed, passes.
            Err(error) => {
                tracing::warn!(%error, "cannot allocate producer ids from the controllers");
                Err(ErrorCode::CoordinatorLoadInProgress)
            }
        }
    }
}

impl Drop for Allocation<'_> {
    fn drop(&mut self) {
        let mut block = self.block.borrow_mut();
        block.allocating = false;
        block.allocated.notify();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_gives_out_each_id_once() {
        let mut block = ProducerIds::default();
        assert_eq!(block.take(), None);
        block.fill(1000, 2);
        assert_eq!([block.take(), block.take()], [Some(1000), Some(1001)]);
        assert_eq!([block.take(), block.take()], [None, None]);
        block.fill(5, -1);
        assert_eq!(block.take(), None);
    }

    #[test]
    fn there_is_one_allocation_at_a_time() {
        let block = RefCell::new(ProducerIds::default());
        let first = Allocation::begin(&block);
        assert!(first.is_some());
        assert!(Allocation::begin(&block).is_none());
        drop(first);
        assert!(Allocation::begin(&block).is_some());
    }
}
