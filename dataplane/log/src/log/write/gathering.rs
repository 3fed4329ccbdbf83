//! Lets a small write wait for more bytes if nobody waits for the disk: fewer and larger writes cost less.
//!
//! That applies to topics with `write.caching` where memory survives the process. The wait lasts up to [`GATHERING_MS_MAX`], or until somebody
//! needs the bytes on disk, and only so many logs wait at once that memory is left for others.

use std::rc::Rc;

use crate::io::Io;
use crate::log::limits::{GATHERED_BYTES, GATHERING_MS_MAX, GATHERING_PARTS_OF_FLUSH};
use crate::log::write::writer::Writer;

impl<I: Io> Writer<I> {
    /// Writes what is ready, unless it may wait for more.
    pub(super) fn write_or_gather(self: &Rc<Self>) {
        let bytes = self.tail.borrow().unsubmitted_bytes();
        let is_small = 0 < bytes && bytes < GATHERED_BYTES && !self.is_writing_back();
        if !is_small || !(self.schedule.gathers_until.get().is_some() || self.begin_gathering()) {
            self.submit();
        }
    }

    fn begin_gathering(self: &Rc<Self>) -> bool {
        let config = self.state.config.get();
        let may_wait = config.write_caching && !self.state.is_closed();
        if !may_wait || !self.backlog().is_some_and(|it| it.begin_gathering()) {
            return false;
        }
        let wait_ms = (config.flush_ms / GATHERING_PARTS_OF_FLUSH).min(GATHERING_MS_MAX);
        let deadline = self.state.io.now().after_ms(wait_ms);
        self.schedule.gathers_until.set(Some(deadline));
        let writer = Rc::clone(self);
        self.state.io.spawn(async move {
            writer.state.io.sleep_until(deadline).await;
            // Somebody may have needed the bytes since, and others may be waiting now.
            if writer.schedule.gathers_until.get() == Some(deadline) {
                writer.end_gathering();
            }
        });
        true
    }

    fn end_gathering(self: &Rc<Self>) {
        if self.schedule.gathers_until.take().is_some() {
            if let Some(backlog) = self.backlog() {
                backlog.end_gathering();
            }
            self.submit();
        }
    }

    /// Starts every write that was put off, for a caller that waits for the segment files.
    pub(crate) fn write_now(self: &Rc<Self>) {
        self.write_back();
        self.end_gathering();
    }
}
