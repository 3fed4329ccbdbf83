//! Walks the batches of a segment through the tail and the chunk cache, and verifies those that come from disk.

use std::rc::Rc;

use super::Log;
use super::corruption::{Boundary, Entry};
use super::limits::{CRC_BYTES_PER_STEP, LOOKUP_BYTES};
use super::segment::Segment;
use super::types::ReadError;
use super::window::Window;
use crate::io::Io;
use crate::task::pace::Pace;

pub(super) struct Walk<'a, I: Io> {
    log: &'a Log<I>,
    segment: &'a Rc<Segment<I>>,
    window: Window,
    pace: Pace,
}

impl<'a, I: Io> Walk<'a, I> {
    pub(super) fn new(log: &'a Log<I>, segment: &'a Rc<Segment<I>>) -> Walk<'a, I> {
        Walk {
            log,
            segment,
            window: Window::default(),
            pace: Pace::default(),
        }
    }

    /// What follows a boundary; `None` at the end of the segment.
    pub(super) async fn entry(&mut self, at: Boundary) -> Result<Option<Entry>, ReadError> {
        let (log, segment) = (self.log, self.segment);
        if at.position >= segment.bytes.get() {
            return Ok(None);
        }
        if self.window.header(at.position).is_none() {
            self.window = log.window(segment, at.position, LOOKUP_BYTES, 0).await?;
        }
        if let Some((header, end)) = self.window.checked_header(&log.0, segment, at) {
            if !self.window.is_from_disk(at.position) {
                return Ok(Some(Entry::Batch { header, end }));
            }
            let bytes = (end.position - at.position) as usize;
            if end.position > self.window.end() {
                let wanted = bytes.max(LOOKUP_BYTES);
                self.window = log.window(segment, at.position, wanted, 0).await?;
            }
            self.pace.steps(1 + bytes / CRC_BYTES_PER_STEP).await;
            if self.window.has_crc(&header, at.position..end.position) {
                return Ok(Some(Entry::Batch { header, end }));
            }
        }
        self.window = Window::default();
        log.diagnose(segment, at).await.map(Some)
    }
}
