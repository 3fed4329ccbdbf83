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
