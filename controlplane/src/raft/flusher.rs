//! Group commit for a Raft log.
//!
//! A write to an idle log is flushed at once, without a hand-off to this module's thread. Writes that arrive meanwhile go to that thread,
//! which has one flush in progress at a time. Under load it spaces them out, so that each covers more writes.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The log counts as loaded after a flush that covered this many writes.
const LOADED_WRITES_MIN: usize = 4;
/// How long a loaded log collects writes for the next flush.
const LOADED_WAIT: Duration = Duration::from_millis(1);
/// Writers block when this many are waiting for a flush.
const WAITING_MAX: usize = 4_096;
/// Records that need no flush of their own wait this long for another write.
const UNFLUSHED_WAIT: Duration = Duration::from_millis(50);

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Receives the result of a flush, or an error if it is dropped without one.
pub(super) struct Flushed(Option<Callback>);

/// Dropping it waits for the flushes of its thread, and releases the log.
pub(super) struct Flusher {
    shared: Arc<Shared>,
    thread: Option<(SyncSender<Request>, JoinHandle<()>)>,
}

struct Shared {
    write: Box<dyn Fn(Option<Flushed>) -> io::Result<()> + Send + Sync>,
    /// Requested flushes that have not ended. Callbacks share it, and must not keep the log alive.
    unfinished: Arc<AtomicUsize>,
    /// The thread is going to write the records that need no flush.
    is_write_due: AtomicBool,
}

enum Request {
    Flush(Callback),
    Write,
}

impl Flusher {
    /// `write` starts to write what the log has buffered, and also flushes it if it gets a [`Flushed`]. Flushes must end in order.
    pub(super) fn start(
        write: impl Fn(Option<Flushed>) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let shared = Arc::new(Shared {
            write: Box::new(write),
            unfinished: Arc::default(),
            is_write_due: AtomicBool::new(false),
        });
        let (builder, of_thread) = (thread::Builder::new(), Arc::clone(&shared));
        let thread =
            (builder.name("raft-flusher".to_owned())).spawn(move || of_thread.run(&receiver))?;
        let thread = Some((sender, thread));
        Ok(Flusher { shared, thread })
    }

    /// Calls `done` when everything written so far is on stable storage. Callbacks run in the order of their requests.
    /// The caller must not hold the lock of the log.
    pub(super) fn request(
        &self,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        if self.shared.unfinished.fetch_add(1, Ordering::AcqRel) > 0 {
            return self.send(Request::Flush(Box::new(done)));
        }
        let unfinished = Arc::clone(&self.shared.unfinished);
        (self.shared.write)(Some(Flushed(Some(Box::new(move |result| {
            // First, so that the request which `done` leads to finds the log idle.
            unfinished.fetch_sub(1, Ordering::AcqRel);
            done(result);
        })))))
    }

    /// Blocks until everything written so far is on stable storage.
    pub(super) fn flush(&self) -> io::Result<()> {
        self.shared.flush()
    }

    /// Writes what the log has buffered, without a flush: at once if the log is quiet, and otherwise mostly with its next entry.
    pub(super) fn write_soon(&self) -> io::Result<()> {
        match self.shared.is_write_due.swap(true, Ordering::AcqRel) {
            true => Ok(()),
            false => self.send(Request::Write),
        }
    }

    fn send(&self, request: Request) -> io::Result<()> {
        let sender = self.thread.as_ref().map(|(sender, _)| sender);
        let sent = sender.and_then(|sender| sender.send(request).ok());
        sent.ok_or_else(stopped)
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        if let Some((sender, thread)) = self.thread.take() {
            drop(sender);
            if thread.join().is_err() {
                tracing::error!("the flush thread of the Raft log panicked");
            }
        }
    }
}

impl Shared {
    fn run(&self, requests: &Receiver<Request>) {
        let mut is_write_due = false;
        loop {
            let first = match is_write_due {
                true => requests.recv_timeout(UNFLUSHED_WAIT),
                false => requests.recv().map_err(RecvTimeoutError::from),
            };
            let first = match first {
                Ok(first) => first,
                Err(_) if std::mem::take(&mut is_write_due) => {
                    self.is_write_due.store(false, Ordering::Release);
                    self.write_unflushed();
                    continue;
                }
                Err(_) => return,
            };
            let mut batch = Vec::new();
            for request in std::iter::once(first).chain(requests.try_iter().take(WAITING_MAX)) {
                match request {
                    Request::Flush(done) => batch.push(done),
                    Request::Write => is_write_due = true,
                }
            }
            match batch.is_empty() {
                true => self.write_unflushed(),
                false => self.flush_for(batch),
            }
        }
    }

    fn flush_for(&self, batch: Vec<Callback>) {
        let (count, result) = (batch.len(), self.flush());
        for done in batch {
            done(match &result {
                Ok(()) => Ok(()),
                Err(error) => Err(io::Error::new(error.kind(), error.to_string())),
            });
        }
        if count >= LOADED_WRITES_MIN {
            thread::sleep(LOADED_WAIT);
        }
        self.unfinished.fetch_sub(count, Ordering::AcqRel);
    }

    fn flush(&self) -> io::Result<()> {
        let (sender, receiver) = sync_channel(1);
        let done = move |result| drop(sender.send(result));
        (self.write)(Some(Flushed(Some(Box::new(done)))))?;
        receiver.recv().map_err(|_| stopped())?
    }

    fn write_unflushed(&self) {
        // The log has failed for good, so its next flush stops the node.
        if let Err(error) = (self.write)(None) {
            tracing::error!(%error, "cannot write to the Raft log");
        }
    }
}

impl raft_log::Callback for Flushed {
    fn send(mut self, result: io::Result<()>) {
        if let Some(done) = self.0.take() {
            done(result);
        }
    }
}

impl Drop for Flushed {
    fn drop(&mut self) {
        if let Some(done) = self.0.take() {
            done(Err(stopped()));
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the flush thread of the Raft log has stopped")
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_log::Callback as _;
    use std::sync::mpsc::channel;

    /// A flusher, and for each write of its log the thread that began it.
    fn flusher() -> (Flusher, Receiver<(thread::ThreadId, Option<Flushed>)>) {
        let (began, writes) = channel();
        let write = move |flushed| {
            began.send((thread::current().id(), flushed)).unwrap();
            Ok(())
        };
        (Flusher::start(write).unwrap(), writes)
    }

    #[test]
    fn an_idle_log_is_flushed_by_the_caller_and_writes_during_a_flush_share_the_next() {
        let (flusher, writes) = flusher();
        let (report, reports) = channel();
        let request = |number: u32| {
            let report = report.clone();
            let done = move |result: io::Result<()>| report.send((number, result.is_ok())).unwrap();
            flusher.request(done).unwrap();
        };
        let next_flush = || {
            let (thread, flushed) = writes.recv().unwrap();
            (thread == thread::current().id(), flushed.unwrap())
        };
        request(0);
        let (is_direct, flushed) = next_flush();
        assert!(is_direct);
        flushed.send(Ok(()));

        request(1);
        request(2);
        let [(is_direct, first), (is_second_direct, second)] = [(); 2].map(|()| next_flush());
        assert!(is_direct && !is_second_direct);
        (3..6).for_each(request);
        first.send(Ok(()));
        second.send(Ok(()));
        // The log's own thread has ended.
        drop(next_flush());
        drop(flusher);
        let reports: Vec<_> = reports.try_iter().collect();
        assert_eq!(reports, Vec::from_iter((0..6).map(|it| (it, it < 3))));
        assert_eq!(writes.try_iter().count(), 0);
    }

    #[test]
    fn a_record_that_needs_no_flush_is_written_also_if_no_entry_follows() {
        let (flusher, writes) = flusher();
        flusher.write_soon().unwrap();
        assert!(writes.recv().unwrap().1.is_none());
        flusher.write_soon().unwrap();
        assert!(writes.recv().unwrap().1.is_none());
    }
}
