//! Holds back fetched records, transaction markers and DeleteRecords while a backup takes its cut.
//!
//! No client can then act on a record that the cut lacks (`docs/internals/backup.md`). Appends and
//! acknowledgements never wait here, except for a batch that must follow a held marker.

use std::cell::Cell;

use crate::io::{Instant, Io};
use crate::task::event::Event;
use crate::task::select;

#[derive(Default)]
pub struct CutGate {
    /// The gate opens by itself at that time.
    closed_until: Cell<Option<Instant>>,
    opened: Event,
}

impl CutGate {
    /// It never shortens an earlier closure.
    pub fn close_until(&self, deadline: Instant) {
        self.closed_until.update(|it| it.max(Some(deadline)));
    }

    pub fn open(&self) {
        self.closed_until.set(None);
        self.opened.notify();
    }

    /// If this is true, the deadline may still have passed.
    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.closed_until.get().is_some()
    }

    pub async fn pass<I: Io>(&self, io: &I) {
        while let Some(deadline) = self.closed_until.get() {
            if io.now() >= deadline {
                return self.closed_until.set(None);
            }
            let opened = self.opened.changed_since(self.opened.generation());
            select::until(io, deadline, opened).await;
        }
    }
}
