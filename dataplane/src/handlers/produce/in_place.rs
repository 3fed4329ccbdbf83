//! Finds the large batches of a Produce request that is arriving, and the logs that they are for.

use std::rc::Rc;

use control_api::ids::TopicId;
use wire::{BatchHeader, ProduceScan, Reader, ScannedTopic};

use crate::connection::frame::BatchFinder;
use crate::io::{BufferLoan, Io};
use crate::limits::FRAME_BYTES_HELD_MAX;
use crate::partition::admission::checks::may_be_stored_as_sent;
use crate::partition::placement::routes::Place;
use crate::shard::Shard;

pub(crate) struct ProduceBatches<I: Io> {
    shard: Rc<Shard<I>>,
    /// At the batch of the last loan.
    scan: Option<Box<ProduceScan>>,
}

impl<I: Io> ProduceBatches<I> {
    pub(crate) fn new(shard: Rc<Shard<I>>) -> Self {
        ProduceBatches { shard, scan: None }
    }

    /// The reader stands at the batch.
    fn lend(&mut self, scan: ProduceScan, mut reader: Reader<'_>) -> Option<BufferLoan> {
        // A smaller batch would leave most of its buffer unused.
        if scan.records_bytes < FRAME_BYTES_HELD_MAX {
            return None;
        }
        let received_bytes = reader.remaining();
        let attributes = BatchHeader::parse(&reader.read_array().ok()?).attributes;
        let route = match &scan.topic {
            ScannedTopic::Name(name) => self.shard.partitions.topic_named(name),
            ScannedTopic::Id(id) => self.shard.partitions.topic_with_id(TopicId(id.0)),
        }?;
        if !may_be_stored_as_sent(&route.config, attributes, scan.records_bytes) {
            return None;
        }
        let Ok(Place::Here(partition)) = route.leader(scan.partition) else {
            return None;
        };
        let appender = partition.log().appender();
        let loan = appender.lend_buffers(scan.records_bytes, received_bytes)?;
        self.scan = Some(Box::new(scan));
        Some(loan)
    }
}

impl<I: Io> BatchFinder for ProduceBatches<I> {
    fn first(&mut self, received: &[u8]) -> Option<BufferLoan> {
        let mut reader = Reader::new(received);
        let scan = ProduceScan::first(&mut reader)?;
        self.lend(scan, reader)
    }

    fn next(&mut self, received: &[u8]) -> Option<BufferLoan> {
        let mut reader = Reader::new(received);
        let scan = ProduceScan::next(*self.scan.take()?, &mut reader)?;
        self.lend(scan, reader)
    }
}
