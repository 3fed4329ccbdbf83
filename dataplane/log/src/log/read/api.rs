//! Reads of batches, and lookups by timestamp. [`Reader`] documents each of them.

use std::rc::Rc;

use crate::io::Io;
use crate::log::read::batches::Read;
use crate::log::read::lookup::FoundRecord;
use crate::log::read::reader::{BulkRead, Reader};
use crate::log::types::{Bound, Offset, ReadError};
use crate::task::boxed::boxed;

/// Reads batches, and finds offsets by timestamp.
#[derive(Clone)]
pub struct LogReader<'a, I: Io> {
    pub(crate) reader: &'a Rc<Reader<I>>,
}

impl<'a, I: Io> LogReader<'a, I> {
    pub fn begin_bulk_read(&self) -> BulkRead<'a> {
        self.reader.begin_bulk_read()
    }

    /// The most that one read from this offset finds in the log's segments now. It needs no I/O.
    pub fn readable_bytes(&self, from: Offset) -> usize {
        let segment = self.reader.state.segments.containing(from);
        let known = self.reader.read_ends.borrow().find(from, segment.base);
        let position = known.unwrap_or_else(|| segment.boundary_before(from).position);
        segment.bytes.get().saturating_sub(position) as usize
    }

    /// How many bytes one fetch may read at a time from the logs of this shard.
    pub fn bytes_in_flight_max(&self) -> usize {
        let state = &self.reader.state;
        state.shared.load.read_bytes_in_flight_max(state.io.now())
    }

    pub async fn read(
        self,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
        bound: Bound,
    ) -> Result<Read, ReadError> {
        let reader = self.reader;
        match reader.read_staged(from, bytes_max, bound) {
            Some(read) => Ok(read),
            // Boxed, so that the callers' futures stay small.
            None => boxed(|| reader.read(from, bytes_max, at_least_one, bound)).await,
        }
    }

    pub async fn offset_for_timestamp(
        self,
        timestamp: i64,
    ) -> Result<Option<FoundRecord>, ReadError> {
        let reader = self.reader;
        (reader.despite_swaps(|| reader.offset_for_timestamp(timestamp))).await
    }

    pub async fn max_timestamp(self) -> Result<Option<FoundRecord>, ReadError> {
        let reader = self.reader;
        reader.despite_swaps(|| reader.max_timestamp()).await
    }

    pub async fn max_timestamp_to_log_end(self) -> Result<Option<FoundRecord>, ReadError> {
        let reader = self.reader;
        (reader.despite_swaps(|| reader.max_timestamp_to_log_end())).await
    }
}
