//! Few bytes of a log wait for more before they are written, where nobody waits for the disk: fewer and larger writes cost less.
//!
//! That is so where memory survives the process and the topic has `write.caching`. They wait for up to [`GATHERING_MS_MAX`], or until somebody
//! wants them on the disk after all, and in no more logs than leave memory for others.

use super::Log;
use super::limits::{GATHERED_BYTES, GATHERING_MS_MAX, GATHERING_PARTS_OF_FLUSH};
use crate::io::Io;

impl<I: Io> Log<I> {
    /// Writes what is ready, unless it may wait for more.
    pub(super) fn write_or_gather(&self) {
        let bytes = self.0.tail.borrow().unsubmitted_bytes();
        let is_little = 0 < bytes && bytes < GATHERED_BYTES;
        if !is_little || !(self.0.gathers.get().is_some() || self.begin_gathering()) {
            self.write_what_is_ready();
        }
    }

    fn begin_gathering(&self) -> bool {
        let log = &*self.0;
        let may_wait = log.config.get().write_caching && !log.closed.get();
        if !may_wait
            || !log
                .backlog()
                .is_some_and(|backlog| backlog.begin_gathering())
        {
            return false;
        }
        let wait_ms = log.config.get().flush_ms / GATHERING_PARTS_OF_FLUSH;
        let deadline = log.io.now().after_ms(wait_ms.min(GATHERING_MS_MAX));
        log.gathers.set(Some(deadline));
        let log = self.clone();
        self.0.io.spawn(async move {
            log.0.io.sleep_until(deadline).await;
            // Somebody may have wanted the bytes since, and others be waiting now.
            if log.0.gathers.get() == Some(deadline) {
                log.write_gathered();
            }
        });
        true
    }

    /// For who waits for the disk.
    pub(super) fn write_gathered(&self) {
        if self.0.gathers.take().is_some() {
            if let Some(backlog) = self.0.backlog() {
                backlog.end_gathering();
            }
            self.write_what_is_ready();
        }
    }
}
