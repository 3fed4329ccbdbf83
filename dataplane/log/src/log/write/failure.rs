//! What a log does when a write fails, and while the system is short of descriptors, memory or disk space.
//!
//! An open, an allocation or a write that is refused for want of these has changed nothing that an answer told of, so nothing is in
//! doubt: what was appended stays in the tail and is tried again, until it goes well or the log is closed. A write that ended for want of
//! room in its middle is written again whole, from the same memory to the same place. A sync is not among them: one that fails, for
//! whatever reason, poisons the log.
//!
//! ```text
//!   going on --refused--> short --for STALL_MS--> stalled: nothing more is appended
//!       ^                   |                        |
//!       +--- goes well -----+------------------------+
//! ```
//! A producer whose batch was appended waits in both for as long as its request says, and is told then that its time is over.

use std::io;
use std::rc::Rc;

use crate::io::Io;
use crate::log::limits::{SHORTAGE_RETRY_MS, SHORTAGE_STALL_MS};
use crate::log::progress::Supply;
use crate::log::types::is_shortage;
use crate::log::write::writer::Writer;

impl<I: Io> Writer<I> {
    /// Takes the log offline for good. Only the first error is logged.
    pub(crate) fn poison(&self, what: &str, error: &io::Error) {
        let state = &*self.state;
        if state.progress.is_poisoned() {
            return;
        }
        let directory = state.directory.display();
        tracing::error!(
            %directory, %error,
            "cannot {what}; the log is offline and rejects appends. Check the disk, then restart the broker"
        );
        self.tail.borrow_mut().abandon();
        state.progress.poison();
        self.mark_pins_stuck();
        self.release_memory();
        state.changed.notify();
        state.owner.hindered();
    }

    /// Schedules a retry after a shortage. Any other error poisons the log, as does a shortage while it is being closed.
    pub(super) fn retry_or_poison(self: &Rc<Self>, what: &str, error: &io::Error) {
        let (state, shortage) = (&*self.state, &self.shortage);
        if !is_shortage(error) || state.is_closed() {
            return self.poison(what, error);
        }
        let now = state.io.now();
        let since = shortage.since.get().unwrap_or(now);
        shortage.since.set(Some(since));
        let supply = match now >= since.after_ms(SHORTAGE_STALL_MS) {
            true => Supply::Stalled,
            false => Supply::Short,
        };
        if state.progress.lacks(supply) {
            if supply == Supply::Stalled {
                let directory = state.directory.display();
                tracing::error!(
                    %directory, %error,
                    "cannot {what}; appends are paused. Free disk space or memory, or raise the open files limit (ulimit -n)"
                );
            }
            self.mark_pins_stuck();
            state.changed.notify();
            state.owner.hindered();
        }
        if shortage.is_retry_due.replace(true) {
            return;
        }
        let writer = Rc::clone(self);
        state.io.spawn(async move {
            writer
                .state
                .io
                .sleep_until(now.after_ms(SHORTAGE_RETRY_MS))
                .await;
            writer.shortage.is_retry_due.set(false);
            writer.submit();
        });
    }

    /// An operation that could have been refused has succeeded.
    pub(super) fn end_shortage(&self) {
        if self.shortage.since.take().is_some() && self.state.progress.go_on() {
            let directory = self.state.directory.display();
            tracing::info!(%directory, "appends to the partition have resumed");
        }
    }
}
