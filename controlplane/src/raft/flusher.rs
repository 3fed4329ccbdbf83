//! Group commit for a Raft log.
//!
//! One thread writes the log, with one flush in progress at a time. Writes that arrive meanwhile share
//! the next. Under load it spaces the flushes out, so that each covers more writes.

use super::log_writer::copy_of;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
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

/// Dropping it flushes the log once more, and releases it.
pub(super) struct Flusher {
    /// The thread is going to write the records that need no flush.
    is_write_due: Arc<AtomicBool>,
    thread: Option<(SyncSender<Request>, JoinHandle<()>)>,
}

struct Worker<W> {
    write: W,
    is_write_due: Arc<AtomicBool>,
}

enum Request {
    Flush(Callback),
    Write,
}

impl Flusher {
    /// `write` writes what the log has buffered, and also flushes the log if it gets `true`.
    pub(super) fn start(
        write: impl FnMut(bool) -> io::Result<()> + Send + 'static,
    ) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let is_write_due = Arc::new(AtomicBool::new(false));
        let worker = Worker {
            write,
            is_write_due: Arc::clone(&is_write_due),
        };
        let builder = thread::Builder::new().name("raft-flusher".to_owned());
        let thread = builder.spawn(move || worker.run(&receiver))?;
        Ok(Flusher {
            is_write_due,
            thread: Some((sender, thread)),
        })
    }

    /// Calls `done` when everything written so far is on stable storage. Callbacks run in the order of their requests.
    /// The caller must not hold the lock of the log.
    pub(super) fn request(
        &self,
        done: impl FnOnce(io::Result<()>) + Send + 'static,
    ) -> io::Result<()> {
        self.send(Request::Flush(Box::new(done)))
    }

    /// Blocks until everything written so far is on stable storage.
    pub(super) fn flush(&self) -> io::Result<()> {
        let (sender, receiver) = sync_channel(1);
        self.request(move |result| drop(sender.send(result)))?;
        receiver.recv().map_err(|_| stopped())?
    }

    /// Writes what the log has buffered, without a flush: at once if the log is quiet, and otherwise mostly with its next entry.
    pub(super) fn write_soon(&self) -> io::Result<()> {
        match self.is_write_due.swap(true, Ordering::AcqRel) {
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

impl<W: FnMut(bool) -> io::Result<()>> Worker<W> {
    fn run(mut self, requests: &Receiver<Request>) {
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
                    self.write_unrequested(false);
                    continue;
                }
                Err(_) => return self.write_unrequested(true),
            };
            let mut batch = Vec::new();
            for request in std::iter::once(first).chain(requests.try_iter().take(WAITING_MAX)) {
                match request {
                    Request::Flush(done) => batch.push(done),
                    Request::Write => is_write_due = true,
                }
            }
            match batch.is_empty() {
                true => self.write_unrequested(false),
                false => self.flush_for(batch),
            }
        }
    }

    fn flush_for(&mut self, batch: Vec<Callback>) {
        let count = batch.len();
        let result = (self.write)(true);
        for done in batch {
            done(result.as_ref().copied().map_err(copy_of));
        }
        if count >= LOADED_WRITES_MIN {
            thread::sleep(LOADED_WAIT);
        }
    }

    fn write_unrequested(&mut self, flush: bool) {
        // The log has failed for good, so its next flush stops the node.
        if let Err(error) = (self.write)(flush) {
            tracing::error!(%error, "cannot write to the Raft log");
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the flush thread of the Raft log has stopped")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::{Sender, channel};

    /// A flusher, whether each write of its log is a flush, and where to send the writes' results.
    fn flusher() -> (Flusher, Receiver<bool>, Sender<io::Result<()>>) {
        let (began, writes) = channel();
        let (end, ends) = channel();
        let write = move |flush| {
            began.send(flush).unwrap();
            ends.recv().unwrap_or(Ok(()))
        };
        (Flusher::start(write).unwrap(), writes, end)
    }

    #[test]
    fn writes_during_a_flush_share_the_next_and_its_result() {
        let (flusher, writes, end) = flusher();
        let (report, reports) = channel();
        let request = |number: u32| {
            let report = report.clone();
            let done = move |result: io::Result<()>| report.send((number, result.is_ok())).unwrap();
            flusher.request(done).unwrap();
        };
        request(0);
        assert!(writes.recv().unwrap());
        (1..4).for_each(request);
        end.send(Ok(())).unwrap();
        end.send(Err(io::Error::other("no disk"))).unwrap();
        drop(end);
        drop(flusher);
        let reports: Vec<_> = reports.try_iter().collect();
        assert_eq!(reports, Vec::from_iter((0..4).map(|it| (it, it == 0))));
        // The second is that of the drop.
        assert_eq!(writes.try_iter().collect::<Vec<_>>(), [true, true]);
    }

    #[test]
    fn a_record_that_needs_no_flush_is_written_also_if_no_entry_follows() {
        let (flusher, writes, end) = flusher();
        drop(end);
        flusher.write_soon().unwrap();
        assert!(!writes.recv().unwrap());
        flusher.write_soon().unwrap();
        assert!(!writes.recv().unwrap());
    }
}
