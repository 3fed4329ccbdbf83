//! A cursor in a Produce request, from which it resumes after a wait or a yield.

use super::pending::PendingProduce;
use crate::io::Io;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use wire::{Array, Iter};

/// What is left of a request. One whose batches are appended in turns keeps it from turn to turn: to find the place anew would take as long
/// as there are batches before it.
#[derive(Clone)]
pub(crate) struct Walk<'a> {
    pub(super) topics: Iter<'a, TopicProduceData<'a>>,
    /// The one that was begun last.
    pub(super) topic: Option<TopicProduceData<'a>>,
    pub(super) partitions: Iter<'a, PartitionProduceData<'a>>,
    /// What lies behind it: so many topics, and of the last one so many partitions.
    topics_begun: usize,
    partitions_begun: usize,
}

impl<'a> Walk<'a> {
    /// At the request's beginning.
    #[inline]
    pub(crate) fn new(request: &ProduceRequest<'a>) -> Self {
        Walk {
            topics: request.topic_data.iter(),
            topic: None,
            partitions: Array::default().into_iter(),
            topics_begun: 0,
            partitions_begun: 0,
        }
    }

    /// Passes over what has been begun.
    #[inline]
    pub(crate) fn catch_up<I: Io>(&mut self, pending: &PendingProduce<I>) {
        if let Some(last) = pending.topics.last() {
            self.pass(pending.topics.len(), last.partitions);
        }
    }

    fn pass(&mut self, topics: usize, partitions: usize) {
        if topics > self.topics_begun {
            self.topic = self.topics.nth(topics - self.topics_begun - 1);
            if let Some(topic) = &self.topic {
                self.partitions = topic.partition_data.iter();
            }
            (self.topics_begun, self.partitions_begun) = (topics, 0);
        }
        if partitions > self.partitions_begun {
            self.partitions.nth(partitions - self.partitions_begun - 1);
            self.partitions_begun = partitions;
        }
    }
}
