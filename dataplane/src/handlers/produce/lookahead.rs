//! Decodes a few partitions of a Produce request ahead of their appends, and prefetches their state.

use std::rc::Rc;

use smallvec::SmallVec;
use wire::messages::produce::PartitionProduceData;
use wire::{ErrorCode, Iter};

use crate::io::Io;
use crate::partition::placement::routes::TopicRoute;
use crate::partition::prefetch;

/// The partitions that were decoded and not yet returned, in reverse order.
#[derive(Default)]
pub(super) struct Lookahead<'a>(SmallVec<[PartitionProduceData<'a>; prefetch::WINDOW]>);

impl<'a> Lookahead<'a> {
    /// The next partition of one topic.
    #[inline]
    pub(super) fn next<I: Io>(
        &mut self,
        partitions: &mut Iter<'a, PartitionProduceData<'a>>,
        route: &Result<Rc<TopicRoute<I>>, ErrorCode>,
    ) -> Option<PartitionProduceData<'a>> {
        if !self.0.is_empty() {
            return self.0.pop();
        }
        if partitions.len() < 2 {
            return partitions.next();
        }
        self.0.extend(partitions.take(prefetch::WINDOW));
        if let (Ok(route), Some(first)) = (route, self.0.first()) {
            let numbers = self.0.iter().map(|it| it.index);
            prefetch::in_topic(route, numbers, || prefetch::producer_of(first.records));
        }
        self.0.reverse();
        self.0.pop()
    }
}
