//! Limits each receive while much is unread, so that a burst from many connections stays in the
//! kernel's socket buffers, where TCP holds the senders back.
//!
//! A socket starts with a short receive, which is enough for its reader to see the length of a
//! frame and to wait for memory. The limit doubles for as long as the reader takes everything.

use std::cell::Cell;

const FIRST_RECEIVE_BYTES: usize = 512;

/// Whether receives are limited. The gap between the two thresholds keeps changes rare.
pub(crate) fn is_needed(was_needed: bool, unread_bytes: usize, unread_bytes_max: usize) -> bool {
    let parts = if was_needed { 4 } else { 2 };
    unread_bytes > unread_bytes_max / parts
}

/// Of one socket.
#[derive(Default)]
pub(crate) struct ReceiveLimit {
    /// Of the receive in flight. `None` for a multishot receive.
    current: Cell<Option<usize>>,
    /// The length of the last receive if it reached its limit, or else 0.
    filled_bytes: Cell<usize>,
}

impl ReceiveLimit {
    pub(crate) fn current(&self) -> Option<usize> {
        self.current.get()
    }

    /// Chooses the limit of a receive that is about to start.
    pub(crate) fn begin(&self, is_needed: bool, buffer_bytes: usize) {
        let bytes = || FIRST_RECEIVE_BYTES.max(2 * self.filled_bytes.get());
        (self.current).set(is_needed.then(|| bytes().min(buffer_bytes)));
    }

    pub(crate) fn received(&self, bytes: usize) {
        let has_more = self.current.get() == Some(bytes);
        self.filled_bytes.set(if has_more { bytes } else { 0 });
    }

    /// The reader has given bytes back.
    pub(crate) fn reset(&self) {
        self.filled_bytes.set(0);
    }
}
