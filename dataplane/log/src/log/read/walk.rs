//! Walks the batches of a segment through the tail and the chunk cache, and verifies those that come from disk.

use std::rc::Rc;

use crate::io::Io;
use crate::log::limits::{CRC_BYTES_PER_STEP, LOOKUP_BYTES};
use crate::log::read::corruption::ranges::Entry;
use crate::log::read::reader::Reader;
use crate::log::read::window::Window;
use crate::log::segments::segment::Segment;
use crate::log::types::{Boundary, ReadError};
use crate::task::pace::Pace;

pub(crate) struct Walk<'a, I: Io> {
    reader: &'a Reader<I>,
    segment: &'a Rc<Segment<I>>,
    window: Window,
    pace: Pace,
}

impl<'a, I: Io> Walk<'a, I> {
    pub(crate) fn new(reader: &'a Reader<I>, segment: &'a Rc<Segment<I>>) -> Walk<'a, I> {
        Walk {
            reader,
            segment,
            window: Window::default(),
            pace: Pace::default(),
        }
    }

    /// What follows a boundary; `None` at the end of the segment.
    pub(crate) async fn entry(&mut self, at: Boundary) -> Result<Option<Entry>, ReadError> {
        let (reader, segment) = (self.reader, self.segment);
        if at.position >= segment.bytes.get() {
            return Ok(None);
        }
        if self.window.header(at.position).is_none() {
            self.window = reader.window(segment, at.position, LOOKUP_BYTES, 0).await?;
        }
        if let Some((header, end)) = self.window.checked_header(&reader.state, segment, at) {
            if !self.window.is_from_disk(at.position) {
                return Ok(Some(Entry::Batch { header, end }));
            }
            let bytes = (end.position - at.position) as usize;
            if end.position > self.window.end() {
                let wanted = bytes.max(LOOKUP_BYTES);
                self.window = reader.window(segment, at.position, wanted, 0).await?;
            }
            self.pace.steps(1 + bytes / CRC_BYTES_PER_STEP).await;
            if self.window.has_crc(&header, at.position..end.position) {
                return Ok(Some(Entry::Batch { header, end }));
            }
        }
        self.window = Window::default();
        reader.diagnose(segment, at).await.map(Some)
    }
}
