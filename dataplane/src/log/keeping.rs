//! When what was appended counts as kept: at once where memory survives the process, unless too much of it waits for the disk.

use std::rc::{Rc, Weak};

use super::backlog::{Backlog, Keeper};
use super::types::Offset;
use super::{Inner, Log};
use crate::io::Io;

impl<I: Io> Log<I> {
    /// A batch was appended.
    pub(super) fn keep(&self, end: Offset, bytes: usize) {
        let weak = || -> Weak<dyn Keeper> { Rc::downgrade(&self.0) as Weak<Inner<I>> };
        if let Some(backlog) = self.0.backlog()
            && backlog.appended(weak, end, bytes, || self.0.io.now())
        {
            self.0.progress.advance_kept(end);
        }
    }
}

impl<I: Io> Inner<I> {
    /// `None` where the log's buffers do not survive the process.
    pub(super) fn backlog(&self) -> Option<&Backlog> {
        let is_noted = self.tail.borrow().is_noted();
        self.shared.backlog().filter(|_| is_noted)
    }
}

impl<I: Io> Keeper for Inner<I> {
    fn keep_until(self: Rc<Self>, end: Offset) {
        // It may have been cut since.
        let end = end.min(self.progress.log_end());
        self.progress.advance_kept(end);
        let log = Log(self);
        log.tell_owner();
        log.0.changed.notify();
    }
}
